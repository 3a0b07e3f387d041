//! Key expiry. This module holds the deadlines of keys, and the replicated clock on which those deadlines are measured.
//!
//! The *expiry clock* is part of the store. Only [`Stamp`]s in the log advance it, and it never runs faster than real time (see
//! `agent/leadership/key_expiry.rs`). A deadline therefore needs no wall clock, and means the same on every server.
//!
//! A TTL belongs to the last write of its key, so every put and every deletion clears the TTL, even a put that leaves
//! the entry unchanged. There are two exceptions: a key that is deleted because its session ends, and a key that is deleted
//! as part of a very large tree. The TTL of such a key stays in the table until the deadline. This leftover TTL has no
//! effect, because a put that recreates the key clears the TTL.

use std::fmt;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::size::{Count, EXPIRY_BYTES, keyed};
use super::table::{after, under};
use super::{Applied, Store, kv};
use crate::api::Response;
use crate::api::kv::{Key, Lifetime};
use crate::id::Index;
use crate::time::Duration;

/// The maximum number of TTLs that one tree deletion clears. The limit bounds the time needed to apply the deletion.
const CLEARED_WITH_TREE: usize = 4096;

/// A leader's reading of the expiry clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stamp {
    /// The time on the expiry clock.
    pub clock: Duration,
    /// The value of [`Store::restored_at`] at the time of this clock reading. Restoring a snapshot replaces the expiry
    /// clock, so the store uses this field to ignore readings from before a restore.
    pub restored_at: Index,
}

/// A command that affects expiring keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Writes a key and gives it a TTL, if the condition of the put holds.
    Put {
        /// The write, which is a [`kv::Command::Put`].
        put: kv::Command,
        /// The TTL.
        lifetime: Lifetime,
        /// The start of the TTL, read from the leader's expiry clock. `None` if that clock is not running yet. In that
        /// case, the TTL starts at the store's current time.
        stamp: Option<Stamp>,
    },
    /// Advances the expiry clock, and deletes the keys whose deadline has passed, earliest first.
    Advance {
        /// The new time.
        stamp: Stamp,
        /// The maximum number of keys to delete.
        limit: u32,
    },
}

/// Formats one line for logs and traces, without values.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { put, lifetime, .. } => write!(f, "kv {put} ttl={:?}", lifetime.ttl),
            Self::Advance { stamp, limit } => write!(f, "expire-keys clock={:?} limit={limit}", stamp.clock),
        }
    }
}

/// The TTL of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    /// The time on the expiry clock at which the key expires.
    pub(super) deadline: Duration,
    pub(super) lifetime: Lifetime,
}

/// The state of the expiry clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clock {
    /// The highest clock reading in the log.
    pub(crate) time: Duration,
    /// The index of the last command that could advance the clock, or 0 if there was none.
    pub(crate) changed: Index,
}

/// The TTLs of all keys. Invariant: `by_deadline` has exactly one element for each row of `by_key`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Expiries {
    pub(super) clock: Clock,
    by_key: OrdMap<Key, Expiry>,
    by_deadline: OrdSet<(Duration, Key)>,
    /// The estimated memory of the TTLs.
    bytes: u64,
}

impl Expiries {
    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || self.by_key.keys().map(|key| keyed(EXPIRY_BYTES, key)))
    }

    /// Returns the TTL of a key. The key must exist.
    pub(super) fn lifetime(&self, key: &[u8]) -> Option<Lifetime> {
        self.by_key.get(key).map(|expiry| expiry.lifetime)
    }

    /// Returns the rows after `key` in byte order, or all rows if `key` is `None`.
    pub(super) fn after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, &Expiry)> {
        after(&self.by_key, key)
    }

    /// Adds a TTL to a key that has none. The key is copied, because it may be a slice of a much larger buffer.
    pub(super) fn insert(&mut self, key: &[u8], expiry: Expiry) {
        self.bytes += keyed(EXPIRY_BYTES, key);
        let key = Key::copy_from_slice(key);
        self.by_deadline.insert((expiry.deadline, key.clone()));
        self.by_key.insert(key, expiry);
    }

    /// Clears the TTL of a key that was written or deleted.
    #[inline]
    pub(super) fn clear(&mut self, key: &Key) {
        if !self.by_key.is_empty() {
            self.remove(key);
        }
    }

    /// Clears the TTLs of the keys under `prefix` after a recursive delete. Clears at most [`CLEARED_WITH_TREE`] TTLs.
    pub(super) fn clear_tree(&mut self, prefix: &[u8]) {
        let keys: Vec<Key> = under(&self.by_key, prefix).take(CLEARED_WITH_TREE).map(|(key, _)| key.clone()).collect();
        keys.iter().for_each(|key| self.remove(key));
    }

    fn remove(&mut self, key: &Key) {
        // A lookup is cheaper than a removal, which copies a path of the tree even if the key is missing.
        if let Some(deadline) = self.by_key.get(key).map(|expiry| expiry.deadline) {
            self.by_key.remove(key);
            self.bytes -= keyed(EXPIRY_BYTES, key);
            self.by_deadline.remove(&(deadline, key.clone()));
        }
    }

    /// Returns up to `limit` keys whose deadline has passed, earliest first.
    fn due(&self, limit: usize) -> Vec<Key> {
        let due = self.by_deadline.iter().take_while(|(deadline, _)| *deadline <= self.clock.time);
        due.take(limit).map(|(_, key)| key.clone()).collect()
    }
}

impl Store {
    /// Applies an expiry command. `index` is the visible index of the command's log entry.
    pub(super) fn apply_expiry(&mut self, index: Index, command: Command) -> Applied {
        match command {
            Command::Put { put, lifetime, stamp } => {
                self.advance_expiry_clock(index, stamp);
                let key = if let kv::Command::Put { key, .. } = &put { Some(key.clone()) } else { None };
                let applied = self.kv.apply(index, put, &self.sessions, self.protocol);
                if let Some(key) = key.filter(|_| applied.response == Ok(Response::Done(true))) {
                    let deadline = self.kv.expiries.clock.time.saturating_add(lifetime.ttl);
                    self.kv.expiries.insert(&key, Expiry { deadline, lifetime });
                }
                applied
            }
            Command::Advance { stamp, limit } => {
                self.advance_expiry_clock(index, Some(stamp));
                let mut touched = Vec::new();
                for key in self.kv.expiries.due(limit as usize) {
                    self.kv.expiries.clear(&key);
                    let delete = kv::Command::Delete { key, cas: None };
                    touched.extend(self.kv.apply(index, delete, &self.sessions, self.protocol).touched);
                }
                Applied { response: Ok(Response::Done(true)), touched }
            }
        }
    }

    pub(super) fn advance_expiry_clock(&mut self, index: Index, stamp: Option<Stamp>) {
        let clock = &mut self.kv.expiries.clock;
        clock.changed = index;
        if let Some(stamp) = stamp.filter(|stamp| stamp.restored_at == self.restored_at) {
            clock.time = clock.time.max(stamp.clock);
        }
    }

    /// Returns the state of the expiry clock.
    pub(crate) const fn expiry_clock(&self) -> Clock {
        self.kv.expiries.clock
    }

    /// Returns the earliest deadline of any key, on the expiry clock.
    pub(crate) fn next_key_deadline(&self) -> Option<Duration> {
        self.kv.expiries.by_deadline.get_min().map(|(deadline, _)| *deadline)
    }

    /// Returns the keys that have a TTL, in byte order.
    pub fn expiring_keys(&self) -> impl Iterator<Item = (&Key, Lifetime)> {
        let existing = self.kv.expiries.after(None).filter(|(key, _)| self.kv.entry(key).is_some());
        existing.map(|(key, expiry)| (key, expiry.lifetime))
    }
}

#[cfg(test)]
#[path = "expiry_tests.rs"]
mod tests;
