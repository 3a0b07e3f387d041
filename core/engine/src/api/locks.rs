//! The locks below a key prefix, with their holders and ages, for the web UI and for `lictor locks`.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_base::api::SEMAPHORE_FLAGS;
use serde::{Deserialize, Serialize};

use super::kv::{Entry, Key};
use super::session::Session;
use crate::id::SessionId;
use crate::time::Duration;

/// The maximum number of locks, and of lock delays, in a report.
pub const MAX_LOCKS: usize = 25_000;

/// The response to [`operator::Request::Locks`](super::operator::Request::Locks), filtered by the caller's permissions.
/// All times are durations since the Unix epoch, according to the responding server's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The time of the report, or `None` if the server does not know the wall-clock time.
    pub now: Option<Duration>,
    /// The locked keys, in byte order.
    pub locks: Vec<Lock>,
    /// The sessions that hold these keys.
    pub sessions: Vec<Arc<Session>>,
    /// The records of the semaphores that these keys contend for.
    pub semaphores: Vec<Entry>,
    /// The keys that cannot be locked yet, in byte order.
    pub delays: Vec<Delay>,
    /// Whether the caller's rules can hide keys below the prefix.
    pub is_filtered: bool,
    /// Whether the report omits keys because of [`MAX_LOCKS`].
    pub is_truncated: bool,
}

/// A locked key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// The key's entry, without its value.
    pub entry: Entry,
    /// The time at which the holder acquired the lock, if the server knows anything about it.
    pub acquired: Option<Acquired>,
}

/// The time at which a lock was acquired. The store does not record it, so each server observes it separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquired {
    /// The time at which the server first saw the holder.
    pub time: Duration,
    /// Whether the server saw the acquisition as it happened. If not, the lock may be much older than `time`.
    pub is_exact: bool,
}

/// A key whose lock delay is running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delay {
    /// The key.
    pub key: Key,
    /// The time until the key can be locked again.
    pub remaining: Duration,
}

/// The meaning of a locked key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The session holds an exclusive lock.
    Held,
    /// The session holds a slot of a semaphore.
    Slot {
        /// The number of slots.
        limit: u64,
    },
    /// The session waits for a slot of a semaphore.
    Waiting {
        /// The number of slots.
        limit: u64,
    },
    /// The session holds or waits for a slot of a semaphore whose record is missing, malformed or hidden.
    Contending,
}

/// A lock together with its holder.
#[derive(Clone, Copy, Debug)]
pub struct Row<'r> {
    /// The lock.
    pub lock: &'r Lock,
    /// The holder's ID.
    pub holder: SessionId,
    /// The holder, or `None` if the caller may not read it.
    pub session: Option<&'r Session>,
    /// The meaning of the lock.
    pub kind: Kind,
}

/// The stored form of a semaphore's record.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SemaphoreRecord {
    limit: u64,
    holders: Option<BTreeMap<String, bool>>,
}

/// Returns the key of the semaphore's record, if `entry` is the key of a contender.
#[must_use]
pub fn semaphore_record_of(entry: &Entry) -> Option<Key> {
    let folder = entry.key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    (entry.flags == SEMAPHORE_FLAGS).then(|| [&entry.key[..folder], b".lock"].concat().into())
}

impl Report {
    /// Creates a report without times and delays from a listing of keys, for servers that cannot list locks.
    #[must_use]
    pub fn from_entries(entries: &[Arc<Entry>], sessions: Vec<Arc<Session>>) -> Self {
        let locked = entries.iter().filter(|entry| entry.session.is_some());
        let records = entries.iter().filter(|entry| semaphore_record_of(entry).is_some_and(|key| key == entry.key));
        Self {
            locks: locked.map(|entry| Lock { entry: Entry::clone(entry), acquired: None }).collect(),
            semaphores: records.map(|entry| Entry::clone(entry)).collect(),
            sessions,
            ..Self::default()
        }
    }

    /// Returns each lock with its holder.
    #[must_use]
    pub fn rows(&self) -> Vec<Row<'_>> {
        let sessions: BTreeMap<_, _> = self.sessions.iter().map(|session| (session.id, &**session)).collect();
        let records = self.semaphores.iter().filter_map(|it| Some((&it.key, serde_json::from_slice(&it.value).ok()?)));
        let records: BTreeMap<&Key, SemaphoreRecord> = records.collect();
        let kind = |entry: &Entry, holder: SessionId| {
            let Some(key) = semaphore_record_of(entry) else { return Kind::Held };
            let Some(SemaphoreRecord { limit, holders }) = records.get(&key) else { return Kind::Contending };
            if holders.as_ref().is_some_and(|holders| holders.contains_key(&holder.to_string())) {
                Kind::Slot { limit: *limit }
            } else {
                Kind::Waiting { limit: *limit }
            }
        };
        let rows = self.locks.iter().filter_map(|lock| {
            let holder = lock.entry.session?;
            Some(Row { lock, holder, session: sessions.get(&holder).copied(), kind: kind(&lock.entry, holder) })
        });
        rows.collect()
    }

    /// Returns whether two reports differ only in the time that has passed.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.locks == other.locks
            && self.semaphores == other.semaphores
            && self.delays.iter().map(|delay| &delay.key).eq(other.delays.iter().map(|delay| &delay.key))
    }
}
