//! A distributed lock, implemented as a key that only one session at a time can acquire.

use std::future::pending;
use std::time::Duration;

use lictor_types::objects::Entry;

use super::error::{LockError, LockKind};
use super::guard::{Guard, Holdable, Sequencer};
use super::options::{LockOptions, PAUSE, lock_client, while_holding, while_waiting};
use super::retries::Retries;
use super::tenure::Tenure;
use super::wait_limit::WaitLimit;
use crate::client::Client;
use crate::endpoints::kv::Put;
use crate::error::Error;

/// The flags that mark a key as a lock.
pub const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;

/// A distributed lock on one key. See the [module documentation](crate::lock) for its guarantees.
#[derive(Clone, Debug)]
#[must_use]
pub struct Lock {
    client: Client,
    key: String,
    options: LockOptions,
}

/// The state that is kept between attempts to acquire the lock.
#[derive(Debug, Default)]
struct Attempts {
    /// The index to block on, or 0 for a read that does not block.
    index: u64,
    /// Whether the previous attempt found the lock free but could not acquire it.
    refused: bool,
    /// Whether an earlier request may already have acquired the lock.
    may_hold: bool,
}

impl Client {
    /// Returns the lock on `key`. The key must not be used for anything else.
    pub fn lock(&self, key: impl Into<String>) -> Lock {
        Lock { client: lock_client(self), key: key.into(), options: LockOptions::default() }
    }
}

impl Lock {
    /// Replaces the options.
    pub fn with(self, options: LockOptions) -> Self {
        Self { options, ..self }
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Waits until the lock is acquired.
    ///
    /// If you drop the future, the session remains until its TTL expires, and the session may hold the lock. To cancel
    /// cleanly, use [`acquire_until`](Self::acquire_until) or [`acquire_within`](Self::acquire_within).
    pub async fn acquire(&self) -> Result<Guard, LockError> {
        Ok(self.acquire_until(pending()).await?.expect("a wait without a deadline cannot time out"))
    }

    /// Waits until the lock is acquired. Returns `None` if another holder or a lock delay still blocks it after
    /// `timeout`.
    ///
    /// The first attempt completes even with a zero timeout. It fails with an error if it takes longer than both
    /// `timeout` and ten seconds. The session is created first, under the same limit.
    pub async fn acquire_within(&self, timeout: Duration) -> Result<Option<Guard>, LockError> {
        self.acquire_within_or_until(timeout, pending()).await
    }

    /// Waits until the lock is acquired. Returns `None` if `cancelled` completes first.
    pub async fn acquire_until(&self, cancelled: impl Future<Output = ()>) -> Result<Option<Guard>, LockError> {
        self.acquire_within_or_until(Duration::MAX, cancelled).await
    }

    /// Like [`acquire_within`](Self::acquire_within), but also returns `None` if `cancelled` completes, even during the
    /// first attempt.
    pub async fn acquire_within_or_until(
        &self,
        timeout: Duration,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Option<Guard>, LockError> {
        let wait = |session: String| async move { self.wait_within(&session, timeout, cancelled).await };
        let held = Tenure::begin(&self.client, &self.options, timeout, wait).await?;
        Ok(held.map(|(tenure, token)| Guard::spawn(&self.client, self.clone(), tenure, self.key.clone(), Some(token))))
    }

    async fn wait_within(
        &self,
        session: &str,
        timeout: Duration,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Option<Sequencer>, LockError> {
        let limit = WaitLimit::new(timeout);
        let mut attempts = Attempts::default();
        let acquiring = async {
            let mut retries = Retries::new(&self.client, self.options.retries);
            loop {
                match self.attempt(session, &mut attempts).await {
                    Ok(Some(sequencer)) => return Ok(Some(sequencer)),
                    Ok(None) => {
                        limit.note_busy();
                        retries.reset();
                    }
                    Err(error) => {
                        attempts.index = 0;
                        attempts.refused = false;
                        retries.after(error).await?;
                    }
                }
            }
        };

        let acquired = limit.run(&self.client, acquiring, cancelled).await;
        let is_abandoned = matches!(acquired, Ok(None) | Err(LockError::Write { error: Error::Timeout(_), .. }));
        if is_abandoned && attempts.may_hold {
            // Release the lock explicitly. If it were released by ending the session, others would have to wait for the
            // lock delay.
            let _ = self.put().release(session).await;
        }
        acquired
    }

    /// Deletes the key. Fails with [`LockError::InUse`] if the lock is held.
    pub async fn clean_up(&self) -> Result<(), LockError> {
        let Some(entry) = self.read(0).await?.0 else { return Ok(()) };
        if entry.session.is_some() {
            return Err(LockError::InUse(LockKind::Lock));
        }
        let removed = self.client.kv().delete(&self.key).cas(entry.modify_index).await;
        if removed.map_err(LockError::writing("remove lock"))? { Ok(()) } else { Err(LockError::InUse(LockKind::Lock)) }
    }

    fn put(&self) -> Put {
        self.client.kv().put(&self.key, &self.options.value).flags(LOCK_FLAGS)
    }

    /// Blocks until the key's index exceeds `index`, and returns the entry and the new index. Fails if the key is not a
    /// lock.
    async fn read(&self, index: u64) -> Result<(Option<Entry>, u64), LockError> {
        let read = while_waiting(self.client.kv().get(&self.key), index).indexed().await;
        let read = read.map_err(LockError::reading(LockKind::Lock))?;
        if read.value.as_ref().is_some_and(|entry| entry.flags != LOCK_FLAGS) {
            return Err(LockError::Conflict(LockKind::Lock));
        }
        Ok((read.value, read.index))
    }

    /// Uses a consistent read to confirm that `session` holds the lock. Returns the fencing token, or `None` if the
    /// session is not the holder.
    async fn confirm(&self, session: &str) -> Result<Option<Sequencer>, LockError> {
        let entry = self.client.kv().get(&self.key).consistent().await.map_err(LockError::reading(LockKind::Lock))?;
        Ok(entry.filter(|entry| entry.is_held_by(session)).map(|entry| Sequencer {
            key: entry.key,
            session: session.to_owned(),
            lock_index: entry.lock_index,
            index: entry.modify_index,
        }))
    }

    /// Makes one attempt to acquire the lock.
    async fn attempt(&self, session: &str, attempts: &mut Attempts) -> Result<Option<Sequencer>, LockError> {
        let (entry, index) = self.read(attempts.index).await?;
        let was_refused = std::mem::take(&mut attempts.refused);
        attempts.index = 0;
        match entry.and_then(|entry| entry.session) {
            // An earlier attempt succeeded, but its response was lost.
            Some(holder) if holder == session => return self.confirm(session).await,
            Some(_) => {
                attempts.index = index;
                return Ok(None);
            }
            // A lock delay is active. Poll, because no index changes when the delay ends.
            None if was_refused => self.client.sleep(PAUSE).await,
            None => {}
        }
        attempts.may_hold = true;
        if self.put().acquire(session).await.map_err(LockError::writing("acquire lock"))? {
            return self.confirm(session).await;
        }
        (attempts.may_hold, attempts.refused) = (false, true);
        Ok(None)
    }
}

impl Holdable for Lock {
    /// Blocks until the key's index exceeds `index`. Returns whether `session` holds the lock, and the key's index.
    async fn holds(&self, session: &str, index: u64) -> Result<(bool, u64), Error> {
        let read = while_holding(self.client.kv().get(&self.key), index).indexed().await?;
        Ok((read.value.is_some_and(|entry| entry.is_held_by(session)), read.index))
    }

    /// Releases the lock if `session` holds it.
    async fn release(&self, session: &str) -> Result<(), LockError> {
        let mut retries = Retries::new(&self.client, self.options.retries);
        while let Err(error) = self.put().release(session).await {
            retries.after(LockError::Write { doing: "release lock", error }).await?;
        }
        Ok(())
    }
}
