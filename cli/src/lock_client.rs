//! The lock interface of releases up to 0.2. It wraps [`api_client::lock`], which documents the protocol and its
//! guarantees. New programs should use the `lictor-client` package directly.

use std::pin::Pin;
use std::time::Duration;

use api_client::lock::Tenure;
pub use api_client::lock::{KEY, LOCK_FLAGS, LockKind, SEMAPHORE_FLAGS, below};
use api_client::{LockError, LockOptions};

use crate::client::{self, Client};

/// The session and retry options of a lock.
#[derive(Clone, Debug)]
pub struct Terms {
    /// A human-readable name for the session.
    pub name: String,
    /// The session's TTL. The session lives for at least this long after its last renewal. Consul's clients use 15 s.
    pub ttl: Duration,
    /// How long a lock stays unavailable if its session ends without releasing it. `None` selects the servers' default
    /// of 15 s.
    pub lock_delay: Option<Duration>,
    /// The maximum number of consecutive retries of a failed request. Retries are one second apart. If all of them
    /// fail, a client that is waiting for the lock gives up, and a client that holds the lock treats it as lost.
    pub retries: u32,
}

impl Default for Terms {
    fn default() -> Self {
        Self { name: "Consul API Lock".to_owned(), ttl: Duration::from_secs(15), lock_delay: None, retries: 0 }
    }
}

impl Terms {
    /// Converts these settings to the lock options of [`api_client`].
    #[must_use = "this returns the converted settings and has no other effect"]
    pub fn to_options(&self) -> LockOptions {
        let options = LockOptions::default().name(&self.name).ttl(self.ttl).retries(self.retries);
        match self.lock_delay {
            Some(delay) => options.lock_delay(delay),
            None => options,
        }
    }
}

/// The identity of one acquisition of a lock. See [`api_client::lock::Sequencer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequencer {
    /// The key of the lock.
    pub key: String,
    /// The session that holds the lock.
    pub session: String,
    /// The key's `LockIndex`.
    pub lock_index: u64,
    /// The key's `ModifyIndex`.
    pub index: u64,
}

/// An error from acquiring, holding or releasing a lock. The messages match those of Consul's client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The session could not be created.
    #[error("failed to create session: {0}")]
    Session(client::Error),
    /// The session ended before the lock was acquired.
    #[error("the session ended or could not be renewed while waiting for the lock")]
    SessionLost,
    /// The lock's keys could not be read.
    #[error("failed to read {what}: {error}")]
    Read {
        /// Whether the keys belong to a lock or a semaphore.
        what: LockKind,
        /// The underlying error.
        error: client::Error,
    },
    /// The lock's keys could not be written.
    #[error("failed to {doing}: {error}")]
    Write {
        /// The operation that failed.
        doing: &'static str,
        /// The underlying error.
        error: client::Error,
    },
    /// The key's flags show that the key is used for another purpose.
    #[error("Existing key does not match {0} use")]
    Conflict(LockKind),
    /// This client could not register as a contender for the semaphore. A contender registers by locking its own key
    /// under the semaphore's prefix.
    #[error("failed to make contender entry: could not lock the key that registers this client with the semaphore")]
    NoContender,
    /// The semaphore's stored holder limit differs from this client's limit.
    #[error("semaphore limit conflict (lock: {theirs}, local: {ours})")]
    Limit {
        /// The stored limit.
        theirs: u64,
        /// This client's limit.
        ours: u64,
    },
    /// The semaphore's stored record is invalid.
    #[error("lock decoding failed: {0}")]
    Decoding(String),
    /// The lock or semaphore cannot be removed, because it is held or was just modified.
    #[error("{} in use", match .0 { LockKind::Lock => "Lock", LockKind::Semaphore => "Semaphore" })]
    InUse(LockKind),
}

impl From<LockError> for Error {
    fn from(error: LockError) -> Self {
        match error {
            LockError::Session(error) => Self::Session(error.into()),
            LockError::SessionLost => Self::SessionLost,
            LockError::Read { what, error } => Self::Read { what, error: error.into() },
            LockError::Write { doing, error } => Self::Write { doing, error: error.into() },
            LockError::Conflict(kind) => Self::Conflict(kind),
            LockError::NoContender => Self::NoContender,
            LockError::Limit { theirs, ours } => Self::Limit { theirs, ours },
            LockError::Decoding(why) => Self::Decoding(why),
            LockError::InUse(kind) => Self::InUse(kind),
            other => Self::Write { doing: "release lock", error: client::Error::Unsupported(other.to_string()) },
        }
    }
}

/// Result of waiting for a lock.
#[derive(Debug)]
pub enum Acquisition {
    /// The lock was acquired. The sequencer is present only for an exclusive lock, not for a semaphore.
    Held(Option<Sequencer>),
    /// The wait was cancelled.
    Cancelled,
}

/// A lock or semaphore that a session can hold.
///
/// The futures that this trait returns need not be `Send`. Dropping a future cancels its operation.
#[expect(async_fn_in_trait, reason = "the futures are never sent to other threads")]
pub trait LockClient: Sized {
    /// Returns the HTTP client.
    fn client(&self) -> &Client;

    /// Returns the session's options.
    fn terms(&self) -> &Terms;

    /// Waits until the session has acquired the lock or `cancelled` completes.
    async fn wait(&self, session: &str, cancelled: Pin<&mut impl Future<Output = ()>>) -> Result<Acquisition, Error>;

    /// Checks whether `session` holds the lock. Returns the answer and the current index of the lock's keys.
    ///
    /// This is a blocking query: it first waits for the keys to change after `index`. Pass 0 to skip the wait.
    async fn holds(&self, session: &str, index: u64) -> Result<(bool, u64), client::Error>;

    /// Releases the session's lock.
    async fn release(&self, session: &str) -> Result<(), Error>;

    /// Removes the lock's keys from the store if they are not in use.
    async fn clean_up(&self) -> Result<(), Error>;

    /// Waits until the lock is acquired. Returns `None` if `cancelled` completes first.
    async fn acquire(&self, cancelled: impl Future<Output = ()>) -> Result<Option<Held<'_, Self>>, Error> {
        let wait = |session: String| async move {
            Ok::<_, Error>(match self.wait(&session, std::pin::pin!(cancelled)).await? {
                Acquisition::Held(sequencer) => Some(sequencer),
                Acquisition::Cancelled => None,
            })
        };
        let held = Tenure::begin(self.client().api(), &self.terms().to_options(), wait).await?;
        Ok(held.map(|(tenure, sequencer)| Held { lock: self, tenure, sequencer }))
    }
}

/// A held lock. The holder must continuously await [`lost`](Self::lost), because that future renews the session.
#[derive(Debug)]
pub struct Held<'r, R> {
    lock: &'r R,
    tenure: Tenure,
    sequencer: Option<Sequencer>,
}

impl<R: LockClient> Held<'_, R> {
    /// Returns the sequencer of an exclusive lock, or `None` for a semaphore.
    #[must_use]
    pub fn sequencer(&self) -> Option<&Sequencer> {
        self.sequencer.as_ref()
    }

    /// Returns the session that holds the lock.
    #[must_use]
    pub fn session(&self) -> &str {
        self.tenure.session()
    }

    /// Renews the session, and returns once the lock is lost or may have been lost. It is safe to drop the future and
    /// call this method again.
    pub async fn lost(&mut self) {
        let (lock, session) = (self.lock, self.session().to_owned());
        self.tenure.lost(|index| lock.holds(&session, index), client::Error::is_transient).await;
    }

    /// Releases the lock, so that other clients can acquire it immediately, and destroys the session.
    ///
    /// # Errors
    /// Fails if the lock cannot be released. Other clients can then acquire the lock once the session has ended and the
    /// lock delay has passed.
    pub async fn release(self) -> Result<(), Error> {
        let released = self.lock.release(self.tenure.session()).await;
        self.tenure.end().await;
        released
    }
}

/// A lock on a prefix.
#[derive(Debug)]
pub struct Lock<'c> {
    client: &'c Client,
    terms: Terms,
    inner: api_client::Lock,
}

impl<'c> Lock<'c> {
    /// Creates a lock on `prefix`.
    #[must_use]
    pub fn new(client: &'c Client, prefix: &str, terms: Terms) -> Self {
        Self { client, inner: client.api().lock(below(prefix, KEY)).with(terms.to_options()), terms }
    }

    /// Returns the lock's key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.inner.key()
    }
}

/// A semaphore on a prefix.
#[derive(Debug)]
pub struct Semaphore<'c> {
    client: &'c Client,
    terms: Terms,
    inner: api_client::Semaphore,
}

impl<'c> Semaphore<'c> {
    /// Creates a semaphore on `prefix` that allows at most `limit` holders at a time.
    #[must_use]
    pub fn new(client: &'c Client, prefix: &str, limit: u64, terms: Terms) -> Self {
        Self { client, inner: client.api().semaphore(prefix, limit).with(terms.to_options()), terms }
    }
}

/// Implements [`LockClient`] by delegation. `$acquisition` converts the result of the inner `wait`.
macro_rules! delegate {
    ($type:ty, $acquisition:expr) => {
        impl LockClient for $type {
            fn client(&self) -> &Client {
                self.client
            }

            fn terms(&self) -> &Terms {
                &self.terms
            }

            async fn wait(
                &self,
                session: &str,
                cancelled: Pin<&mut impl Future<Output = ()>>,
            ) -> Result<Acquisition, Error> {
                Ok(self.inner.wait(session, cancelled).await.map($acquisition)?)
            }

            async fn holds(&self, session: &str, index: u64) -> Result<(bool, u64), client::Error> {
                Ok(self.inner.holds(session, index).await?)
            }

            async fn release(&self, session: &str) -> Result<(), Error> {
                Ok(self.inner.release(session).await?)
            }

            async fn clean_up(&self) -> Result<(), Error> {
                Ok(self.inner.clean_up().await?)
            }
        }
    };
}

delegate!(Lock<'_>, |held| match held {
    Some(api_client::lock::Sequencer { key, session, lock_index, index, .. }) => {
        Acquisition::Held(Some(Sequencer { key, session, lock_index, index }))
    }
    None => Acquisition::Cancelled,
});
delegate!(Semaphore<'_>, |held| if held { Acquisition::Held(None) } else { Acquisition::Cancelled });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_joined_without_empty_segments() {
        for (prefix, key) in
            [("a", "a/.lock"), ("/a", "a/.lock"), ("a/", "a/.lock"), ("a//b/", "a/b/.lock"), ("", ".lock")]
        {
            assert_eq!(below(prefix, KEY), key);
        }
    }

    #[test]
    fn errors_use_consul_messages() {
        assert_eq!(Error::Conflict(LockKind::Lock).to_string(), "Existing key does not match lock use");
        assert_eq!(Error::InUse(LockKind::Semaphore).to_string(), "Semaphore in use");
        let error = client::Error::Unsupported("x".to_owned());
        assert_eq!(Error::Read { what: LockKind::Lock, error }.to_string(), "failed to read lock: x");
    }
}
