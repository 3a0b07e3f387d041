//! A distributed semaphore, implemented as one record that lists the holders and one key for each contender.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

pub use lictor_base::api::SEMAPHORE_FLAGS;
use lictor_types::objects::Entry;
use serde::{Deserialize, Serialize};

use super::error::{LockError, LockKind};
use super::guard::{Guard, Holdable};
use super::options::{LockOptions, lock_client, while_holding, while_waiting};
use super::retries::Retries;
use super::tenure::Tenure;
use super::wait_limit::WaitLimit;
use super::{KEY, below};
use crate::client::Client;
use crate::error::Error;

/// A distributed semaphore on a key prefix. See the [module documentation](crate::lock) for its guarantees.
///
/// The lock delay does not apply: a slot is free as soon as its holder's session has ended.
#[derive(Clone, Debug)]
#[must_use]
pub struct Semaphore {
    client: Client,
    /// The prefix, which ends with a slash unless it is empty.
    prefix: String,
    limit: u64,
    options: LockOptions,
}

/// The semaphore's record in its stored JSON format.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Record {
    limit: u64,
    /// The holders, keyed by session ID. The values are unused.
    holders: Option<BTreeMap<String, bool>>,
}

/// The semaphore's record, reduced to the holders whose sessions are still alive.
struct LiveRecord {
    /// The record's `ModifyIndex`, or 0 if there is no record.
    modify_index: u64,
    limit: u64,
    holders: BTreeSet<String>,
}

impl Client {
    /// Returns the semaphore on `prefix` with at most `limit` holders. All contenders must use the same limit.
    ///
    /// If `limit` is 0, every attempt to acquire a slot fails with [`LockError::ZeroLimit`].
    pub fn semaphore(&self, prefix: &str, limit: u64) -> Semaphore {
        let prefix = below(prefix, KEY).strip_suffix(KEY).unwrap_or_default().to_owned();
        Semaphore { client: lock_client(self), prefix, limit, options: LockOptions::default() }
    }
}

impl Semaphore {
    /// Replaces the options.
    pub fn with(self, options: LockOptions) -> Self {
        Self { options, ..self }
    }

    /// Waits until a slot is acquired.
    ///
    /// If you drop the future, the session remains until its TTL expires, and the session may hold a slot. To cancel
    /// cleanly, use [`acquire_until`](Self::acquire_until) or [`acquire_within`](Self::acquire_within).
    pub async fn acquire(&self) -> Result<Guard, LockError> {
        Ok(self.acquire_until(pending()).await?.expect("a wait without a deadline cannot time out"))
    }

    /// Waits until a slot is acquired. Returns `None` if all slots are still taken after
    /// `timeout`.
    ///
    /// The first attempt completes even with a zero timeout. It fails with an error if it takes longer than both
    /// `timeout` and ten seconds. The session is created first, under the same limit.
    pub async fn acquire_within(&self, timeout: Duration) -> Result<Option<Guard>, LockError> {
        self.acquire_within_or_until(timeout, pending()).await
    }

    /// Waits until a slot is acquired. Returns `None` if `cancelled` completes first.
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
        if self.limit == 0 {
            return Err(LockError::ZeroLimit);
        }
        let wait = |session: String| async move { self.wait_within(&session, timeout, cancelled).await };
        let Some((tenure, ())) = Tenure::begin(&self.client, &self.options, timeout, wait).await? else {
            return Ok(None);
        };
        let key = self.key(tenure.session());
        Ok(Some(Guard::spawn(&self.client, self.clone(), tenure, key, None)))
    }

    async fn wait_within(
        &self,
        session: &str,
        timeout: Duration,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Option<()>, LockError> {
        let limit = WaitLimit::new(timeout);
        let mut is_contender = false;
        let acquiring = async {
            self.acquire_contender_key(session).await?;
            is_contender = true;
            let mut retries = Retries::new(&self.client, self.options.retries);
            let mut index = 0;
            loop {
                match self.attempt(session, &mut index, &limit).await {
                    Ok(true) => return Ok(Some(())),
                    Ok(false) => retries.reset(),
                    Err(error) => {
                        index = 0;
                        retries.after(error).await?;
                    }
                }
            }
        };

        let acquired = limit.run(&self.client, acquiring, cancelled).await;
        if is_contender && !matches!(acquired, Ok(Some(()))) {
            // Delete the contender's key, which would otherwise outlive its session. If that fails, only an unused key
            // is left behind.
            let _ = self.release(session).await;
        }
        acquired
    }

    /// Deletes the key that stores the semaphore's list of holders. Fails with [`LockError::InUse`] if a session still
    /// holds a slot.
    pub async fn clean_up(&self) -> Result<(), LockError> {
        let (record, _) = self.read(0).await?;
        if record.modify_index == 0 {
            return Ok(());
        }
        if record.holders.is_empty() && self.remove(&record).await.map_err(LockError::writing("remove semaphore"))? {
            return Ok(());
        }
        Err(LockError::InUse(LockKind::Semaphore))
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Blocks until the prefix's index exceeds `index`, and returns the record and the new index.
    async fn read(&self, index: u64) -> Result<(LiveRecord, u64), LockError> {
        let read = while_waiting(self.client.kv().list(&self.prefix), index).indexed().await;
        let read = read.map_err(LockError::reading(LockKind::Semaphore))?;
        Ok((self.live_record(&read.value)?, read.index))
    }

    /// Decodes the semaphore's record from `entries`, keeping only the live holders. A holder is live if its session
    /// still locks a key in `entries`.
    fn live_record(&self, entries: &[Entry]) -> Result<LiveRecord, LockError> {
        let key = self.key(KEY);
        let Some(entry) = entries.iter().find(|entry| entry.key == key) else {
            return Ok(LiveRecord { modify_index: 0, limit: self.limit, holders: BTreeSet::new() });
        };
        if entry.flags != SEMAPHORE_FLAGS {
            return Err(LockError::Conflict(LockKind::Semaphore));
        }
        let record = match entry.value.is_empty() {
            true => Record { limit: self.limit, holders: None },
            false => serde_json::from_slice(&entry.value).map_err(|error| LockError::Decoding(error.to_string()))?,
        };
        let alive: BTreeSet<&str> = entries.iter().filter_map(|entry| entry.session.as_deref()).collect();
        let holders = record.holders.unwrap_or_default().into_keys().filter(|holder| alive.contains(&**holder));
        Ok(LiveRecord { modify_index: entry.modify_index, limit: record.limit, holders: holders.collect() })
    }

    /// Writes the record with check-and-set. Returns false if the stored record has changed since it was read.
    async fn write(&self, record: &LiveRecord) -> Result<bool, Error> {
        let holders = record.holders.iter().map(|holder| (holder.clone(), true)).collect();
        let value = serde_json::to_vec(&Record { limit: record.limit, holders: Some(holders) });
        let put = self.client.kv().put(&self.key(KEY), value.expect("a record can be encoded as JSON"));
        put.cas(record.modify_index).flags(SEMAPHORE_FLAGS).await
    }

    /// Deletes the record with check-and-set. Returns false if the stored record has changed since it was read.
    async fn remove(&self, record: &LiveRecord) -> Result<bool, Error> {
        self.client.kv().delete(&self.key(KEY)).cas(record.modify_index).await
    }

    /// Acquires the contender key, which shows other contenders that the session is alive.
    async fn acquire_contender_key(&self, session: &str) -> Result<(), LockError> {
        let mut retries = Retries::new(&self.client, self.options.retries);
        let put = self.client.kv().put(&self.key(session), &self.options.value).acquire(session).flags(SEMAPHORE_FLAGS);
        loop {
            match put.clone().await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(LockError::NoContender),
                Err(error) => retries.after(LockError::Write { doing: "make contender entry", error }).await?,
            }
        }
    }

    /// Tries once to acquire a semaphore slot, and returns `true` on success.
    ///
    /// The attempt starts with a blocking query that waits for a change after `index`. It updates `index` for the next
    /// attempt.
    async fn attempt(&self, session: &str, index: &mut u64, wait: &WaitLimit) -> Result<bool, LockError> {
        let (mut record, read_at) = self.read(*index).await?;
        if record.limit != self.limit {
            return Err(LockError::Limit { theirs: record.limit, ours: self.limit });
        }
        *index = 0;
        if record.holders.contains(session) {
            // An earlier attempt succeeded, but its response was lost.
            return Ok(true);
        }
        if record.holders.len() as u64 >= record.limit {
            *index = read_at;
            // A lost check-and-set does not count, because it may leave a slot free.
            wait.note_busy();
            return Ok(false);
        }
        record.holders.insert(session.to_owned());
        self.write(&record).await.map_err(LockError::writing("update lock"))
    }

    /// Makes one attempt to remove `session` from the semaphore's record of holders. Returns false if another client
    /// changed the record concurrently.
    ///
    /// If no holder remains, this method deletes the record's key. The key therefore disappears even if `clean_up` is
    /// never called.
    async fn remove_holder(&self, session: &str) -> Result<bool, LockError> {
        let (mut record, _) = self.read(0).await?;
        if !record.holders.remove(session) {
            return Ok(true);
        }
        let written = if record.holders.is_empty() { self.remove(&record).await } else { self.write(&record).await };
        written.map_err(LockError::writing("update lock"))
    }
}

impl Holdable for Semaphore {
    /// Blocks until the prefix's index exceeds `index`. Returns whether `session` holds a slot, and the prefix's index.
    async fn holds(&self, session: &str, index: u64) -> Result<(bool, u64), Error> {
        let read = while_holding(self.client.kv().list(&self.prefix), index).indexed().await?;
        // An invalid record has no holders.
        Ok((self.live_record(&read.value).is_ok_and(|record| record.holders.contains(session)), read.index))
    }

    /// Releases the slot of `session`, and deletes its contender key.
    async fn release(&self, session: &str) -> Result<(), LockError> {
        let mut retries = Retries::new(&self.client, self.options.retries);
        loop {
            match self.remove_holder(session).await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) => retries.after(error).await?,
            }
        }
        let removed = self.client.kv().delete(&self.key(session)).await;
        removed.map(drop).map_err(LockError::writing("remove contender entry"))
    }
}
