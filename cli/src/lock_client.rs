//! The lock interface of releases up to 0.2, as a layer over [`api_client::lock`], which describes the protocol and its
//! guarantees. New programs should use the package `lictor-client` directly.

use std::pin::Pin;
use std::time::Duration;

use api_client::lock::Tenure;
pub use api_client::lock::{KEY, LOCK_FLAGS, LockKind, SEMAPHORE_FLAGS, below};
use api_client::{LockError, LockOptions};

use crate::client::{self, Client};

/// Options of a session and its retries.
#[derive(Clone, Debug)]
pub struct Terms {
    /// Name of the session, for people.
    pub name: String,
    /// TTL of the session: the minimal time for which it outlives its last renewal. Consul's clients use 15 s.
    pub ttl: Duration,
    /// Time for which nobody else can acquire the locks of a session that ended without releasing them; the servers'
    /// default of 15 s if absent.
    pub lock_delay: Option<Duration>,
    /// Number of consecutive failures, one second apart, after which waiting or holding is given up.
    pub retries: u32,
}

impl Default for Terms {
    fn default() -> Self {
        Self { name: "Consul API Lock".to_owned(), ttl: Duration::from_secs(15), lock_delay: None, retries: 0 }
    }
}

impl Terms {
    /// Returns the same settings for [`api_client`].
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
    /// Key of the lock.
    pub key: String,
    /// Session that holds the lock.
    pub session: String,
    /// `LockIndex` of the key.
    pub lock_index: u64,
    /// `ModifyIndex` of the key.
    pub index: u64,
}

/// Error while acquiring, holding or releasing, in the wording of Consul's client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Failure to create a session.
    #[error("failed to create session: {0}")]
    Session(client::Error),
    /// Session that ended before the lock was acquired.
    #[error("the session ended or could not be renewed while waiting for the lock")]
    SessionLost,
    /// Failure to read the keys.
    #[error("failed to read {what}: {error}")]
    Read {
        /// Lock or semaphore.
        what: LockKind,
        /// Reason of the failure.
        error: client::Error,
    },
    /// Failure to write the keys.
    #[error("failed to {doing}: {error}")]
    Write {
        /// Attempted operation.
        doing: &'static str,
        /// Reason of the failure.
        error: client::Error,
    },
    /// Key with another use, according to its flags.
    #[error("Existing key does not match {0} use")]
    Conflict(LockKind),
    /// Failure to acquire the contender's key below the semaphore's prefix.
    #[error("failed to make contender entry")]
    NoContender,
    /// Different limit of holders in the semaphore's record.
    #[error("semaphore limit conflict (lock: {theirs}, local: {ours})")]
    Limit {
        /// Limit in the record.
        theirs: u64,
        /// Limit of this client.
        ours: u64,
    },
    /// Invalid record of a semaphore.
    #[error("lock decoding failed: {0}")]
    Decoding(String),
    /// Lock or semaphore that cannot be removed because it is held or was just changed.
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
    /// Acquired lock, with its sequencer if there can be only one holder.
    Held(Option<Sequencer>),
    /// Cancelled wait.
    Cancelled,
}

/// Lock that is held by a session.
///
/// Its futures need not be polled from more than one thread. Dropping one cancels its operation.
#[expect(async_fn_in_trait, reason = "the futures are never sent to other threads")]
pub trait LockClient: Sized {
    /// Returns the HTTP client.
    fn client(&self) -> &Client;

    /// Returns the session's options.
    fn terms(&self) -> &Terms;

    /// Waits until the session has acquired the lock or `cancelled` completes.
    async fn wait(&self, session: &str, cancelled: Pin<&mut impl Future<Output = ()>>) -> Result<Acquisition, Error>;

    /// Waits until the keys' index is greater than `index`, or returns at once if that is 0. Returns whether the
    /// session holds the lock, and the keys' index.
    async fn holds(&self, session: &str, index: u64) -> Result<(bool, u64), client::Error>;

    /// Releases the session's lock.
    async fn release(&self, session: &str) -> Result<(), Error>;

    /// Removes the keys from the store if nobody uses them.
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

/// A held lock. Its owner must await [`lost`](Self::lost) all the time, because that renews the session.
#[derive(Debug)]
pub struct Held<'r, R> {
    lock: &'r R,
    tenure: Tenure,
    sequencer: Option<Sequencer>,
}

impl<R: LockClient> Held<'_, R> {
    /// Returns the sequencer, if there can be only one holder.
    #[must_use]
    pub fn sequencer(&self) -> Option<&Sequencer> {
        self.sequencer.as_ref()
    }

    /// Returns the session that holds the lock.
    #[must_use]
    pub fn session(&self) -> &str {
        self.tenure.session()
    }

    /// Renews the session until the lock is lost or may be lost. The future can be dropped and created again.
    pub async fn lost(&mut self) {
        let (lock, session) = (self.lock, self.session().to_owned());
        self.tenure.lost(|index| lock.holds(&session, index), client::Error::is_transient).await;
    }

    /// Releases the lock, so that others can acquire it at once, and destroys the session.
    ///
    /// # Errors
    /// If the release fails. Others can then acquire the lock once the session has ended and the lock delay has passed.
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
    /// Makes the lock of a prefix.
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
    /// Makes the semaphore of a prefix, with at most `limit` holders at a time.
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
    fn keys_are_put_together_without_empty_parts() {
        for (prefix, key) in
            [("a", "a/.lock"), ("/a", "a/.lock"), ("a/", "a/.lock"), ("a//b/", "a/b/.lock"), ("", ".lock")]
        {
            assert_eq!(below(prefix, KEY), key);
        }
    }

    #[test]
    fn errors_have_consuls_wording() {
        assert_eq!(Error::Conflict(LockKind::Lock).to_string(), "Existing key does not match lock use");
        assert_eq!(Error::InUse(LockKind::Semaphore).to_string(), "Semaphore in use");
        let error = client::Error::Unsupported("x".to_owned());
        assert_eq!(Error::Read { what: LockKind::Lock, error }.to_string(), "failed to read lock: x");
    }
}
