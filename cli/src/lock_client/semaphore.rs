//! Semaphore: a record of a limited number of holders, and a key for each contender.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;

use serde::{Deserialize, Serialize};

use super::entry::{self, Entry, ReadMode};
use super::retries::Retries;
use super::{Acquisition, Error, KEY, LockClient, LockKind, Terms, below};
use crate::client::{self, Client};

/// Flags of a semaphore's keys. They distinguish them from other keys.
pub const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;

/// Semaphore on a prefix.
#[derive(Debug)]
pub struct Semaphore<'c> {
    client: &'c Client,
    /// Prefix with a slash at its end, unless it is empty.
    prefix: String,
    limit: u64,
    terms: Terms,
}

/// Stored record of a semaphore.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Record {
    limit: u64,
    /// Holders by session. The values have no meaning.
    holders: Option<BTreeMap<String, bool>>,
}

/// Record without the holders whose session has ended.
struct LiveRecord {
    /// Modify index of the record; 0 if there is none.
    modify_index: u64,
    limit: u64,
    /// Holders with a live session.
    holders: BTreeSet<String>,
}

impl<'c> Semaphore<'c> {
    /// Makes the semaphore of a prefix, with at most `limit` holders at a time.
    #[must_use]
    pub fn new(client: &'c Client, prefix: &str, limit: u64, terms: Terms) -> Self {
        // The record's key without its last segment.
        let prefix = below(prefix, KEY).trim_end_matches(KEY).to_owned();
        Self { client, prefix, limit, terms }
    }

    /// Returns the record's key.
    fn key(&self) -> String {
        format!("{}{KEY}", self.prefix)
    }

    fn read_error(error: client::Error) -> Error {
        Error::Read { what: LockKind::Semaphore, error }
    }

    fn update_error(error: client::Error) -> Error {
        Error::Write { doing: "update lock", error }
    }

    /// Reads all keys of the semaphore.
    async fn read(&self, mode: ReadMode) -> Result<(Vec<Entry>, u64), client::Error> {
        entry::read(self.client, &self.prefix, true, mode).await
    }

    /// Finds the record in the entries and drops holders without a session.
    fn live_record(&self, entries: &[Entry]) -> Result<LiveRecord, Error> {
        let key = self.key();
        let Some(entry) = entries.iter().find(|entry| entry.key == key) else {
            return Ok(LiveRecord { modify_index: 0, limit: self.limit, holders: BTreeSet::new() });
        };
        if entry.flags != SEMAPHORE_FLAGS {
            return Err(Error::Conflict(LockKind::Semaphore));
        }
        let value = entry.value().unwrap_or_default();
        let record = match value.is_empty() {
            true => Record { limit: self.limit, holders: None },
            false => serde_json::from_slice(&value).map_err(|error| Error::Decoding(error.to_string()))?,
        };
        let alive: BTreeSet<&str> =
            entries.iter().map(|entry| &*entry.session).filter(|session| !session.is_empty()).collect();
        let holders = record.holders.unwrap_or_default().into_keys().filter(|holder| alive.contains(&**holder));
        Ok(LiveRecord { modify_index: entry.modify_index, limit: record.limit, holders: holders.collect() })
    }

    /// Writes the record if nobody has changed it. Returns whether it was written.
    async fn write(&self, live_record: &LiveRecord) -> Result<bool, client::Error> {
        let holders = live_record.holders.iter().map(|holder| (holder.clone(), true)).collect();
        let record = Record { limit: live_record.limit, holders: Some(holders) };
        let value = serde_json::to_vec(&record).expect("a record is JSON");
        let (index, flags) = (live_record.modify_index.to_string(), SEMAPHORE_FLAGS.to_string());
        entry::put(self.client, &self.key(), &[("cas", &index), ("flags", &flags)], value).await
    }

    /// Removes the record if nobody has changed it. Returns whether it was removed.
    async fn remove(&self, live_record: &LiveRecord) -> Result<bool, client::Error> {
        entry::delete(self.client, &self.key(), &[("cas", &live_record.modify_index.to_string())]).await
    }

    /// Acquires the contender's key, which shows that the session is alive.
    async fn acquire_contender_key(&self, session: &str) -> Result<(), Error> {
        let mut retries = Retries::new(self.terms.retries);
        let (key, flags) = (format!("{}{session}", self.prefix), SEMAPHORE_FLAGS.to_string());
        loop {
            let query = [("acquire", session), ("flags", &*flags)];
            match entry::put(self.client, &key, &query, Vec::new()).await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(Error::NoContender),
                Err(error) => {
                    let failed = |error| Error::Write { doing: "make contender entry", error };
                    retries.retry_after(error).await.map_err(failed)?;
                }
            }
        }
    }

    /// Makes one attempt to become a holder.
    async fn attempt(&self, session: &str, index: &mut u64) -> Result<bool, Error> {
        let (entries, at) = self.read(ReadMode::Blocking(*index)).await.map_err(Self::read_error)?;
        let mut live_record = self.live_record(&entries)?;
        if live_record.limit != self.limit {
            let limits = Error::Limit { theirs: live_record.limit, ours: self.limit };
            return Err(limits);
        }
        *index = 0;
        if live_record.holders.contains(session) {
            // An earlier attempt succeeded although its response was lost.
            return Ok(true);
        }
        if live_record.holders.len() as u64 >= live_record.limit {
            *index = at;
            return Ok(false);
        }
        live_record.holders.insert(session.to_owned());
        // If the record has changed meanwhile, the next attempt reads it again.
        self.write(&live_record).await.map_err(Self::update_error)
    }

    /// Removes a session from the record. The last holder removes the record as well, so that nothing remains even
    /// without a cleanup.
    async fn remove_holder(&self, session: &str) -> Result<(), Error> {
        let mut retries = Retries::new(self.terms.retries);
        loop {
            let entries = match self.read(ReadMode::Blocking(0)).await {
                Ok((entries, _)) => entries,
                Err(error) => {
                    retries.retry_after(error).await.map_err(Self::read_error)?;
                    continue;
                }
            };
            let mut live_record = self.live_record(&entries)?;
            if !live_record.holders.remove(session) {
                return Ok(());
            }
            let written = match live_record.holders.is_empty() {
                true => self.remove(&live_record).await,
                false => self.write(&live_record).await,
            };
            match written {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => retries.retry_after(error).await.map_err(Self::update_error)?,
            }
        }
    }
}

impl LockClient for Semaphore<'_> {
    fn client(&self) -> &Client {
        self.client
    }

    fn terms(&self) -> &Terms {
        &self.terms
    }

    async fn wait(
        &self,
        session: &str,
        mut cancelled: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Acquisition, Error> {
        tokio::select! {
            made = self.acquire_contender_key(session) => made?,
            () = &mut cancelled => return Ok(Acquisition::Cancelled),
        }
        let mut retries = Retries::new(self.terms.retries);
        let mut index = 0;
        loop {
            let attempt = async {
                if let Some(held) = retries.check(self.attempt(session, &mut index).await).await? {
                    return Ok::<_, Error>(held);
                }
                index = 0;
                Ok(false)
            };
            let held = tokio::select! {
                biased;
                held = attempt => held,
                () = &mut cancelled => return Ok(self.cancel(session).await),
            };
            match held {
                Ok(true) => return Ok(Acquisition::Held(None)),
                Ok(false) => {}
                Err(error) => {
                    self.cancel(session).await;
                    return Err(error);
                }
            }
        }
    }

    async fn holds(&self, session: &str, index: u64) -> Result<(bool, u64), client::Error> {
        let (entries, index) = self.read(ReadMode::Consistent(index)).await?;
        // An invalid record has no holders.
        Ok((self.live_record(&entries).is_ok_and(|live_record| live_record.holders.contains(session)), index))
    }

    async fn release(&self, session: &str) -> Result<(), Error> {
        self.remove_holder(session).await?;
        let key = format!("{}{session}", self.prefix);
        let removed = entry::delete(self.client, &key, &[]).await;
        removed.map(drop).map_err(|error| Error::Write { doing: "remove contender entry", error })
    }

    async fn clean_up(&self) -> Result<(), Error> {
        let (entries, _) = self.read(ReadMode::Blocking(0)).await.map_err(Self::read_error)?;
        let live_record = self.live_record(&entries)?;
        if live_record.modify_index == 0 {
            return Ok(());
        }
        if !live_record.holders.is_empty() {
            return Err(Error::InUse(LockKind::Semaphore));
        }
        match self.remove(&live_record).await.map_err(|error| Error::Write { doing: "remove semaphore", error })? {
            true => Ok(()),
            false => Err(Error::InUse(LockKind::Semaphore)),
        }
    }
}

impl Semaphore<'_> {
    /// Cleans up after a cancelled attempt: the contender's key would outlive its session.
    async fn cancel(&self, session: &str) -> Acquisition {
        // A failure is harmless, because the session ends anyway.
        let _ = self.release(session).await;
        Acquisition::Cancelled
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;

    use super::*;

    fn entry(key: &str, flags: u64, value: &str, session: &str) -> Entry {
        let value = if value.is_empty() { None } else { Some(STANDARD.encode(value)) };
        let mut entry = json!({
            "Key": key, "Flags": flags, "Value": value, "LockIndex": 1, "CreateIndex": 3, "ModifyIndex": 7
        });
        if !session.is_empty() {
            entry["Session"] = session.into();
        }
        serde_json::from_value(entry).unwrap()
    }

    #[test]
    fn holders_without_a_session_do_not_count() {
        let client = Client::at("127.0.0.1:1");
        let semaphore = Semaphore::new(&client, "/s/", 2, Terms::default());
        let record = r#"{"Limit":2,"Holders":{"a":true,"b":true}}"#;
        let entries = [
            entry("s/.lock", SEMAPHORE_FLAGS, record, ""),
            entry("s/b", SEMAPHORE_FLAGS, "", "b"),
            entry("s/c", 0, "", "c"),
        ];
        let live_record = semaphore.live_record(&entries).unwrap();
        assert_eq!((live_record.modify_index, live_record.limit), (7, 2));
        assert_eq!(live_record.holders.into_iter().collect::<Vec<_>>(), ["b"]);
        let absent = semaphore.live_record(&entries[1..]).unwrap();
        assert_eq!((absent.modify_index, absent.limit, absent.holders.len()), (0, 2, 0));
    }

    #[test]
    fn invalid_records_are_refused() {
        let client = Client::at("127.0.0.1:1");
        let semaphore = Semaphore::new(&client, "s", 2, Terms::default());
        let error =
            |flags, value| semaphore.live_record(&[entry("s/.lock", flags, value, "")]).err().unwrap().to_string();
        assert_eq!(error(super::super::LOCK_FLAGS, ""), "Existing key does not match semaphore use");
        assert!(error(SEMAPHORE_FLAGS, "x").starts_with("lock decoding failed: "));
        assert!(
            semaphore.live_record(&[entry("s/.lock", SEMAPHORE_FLAGS, r#"{"Limit":3,"Holders":null}"#, "")]).is_ok()
        );
    }
}
