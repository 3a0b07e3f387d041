//! Locks on keys: which session holds which key, and which keys have a lock delay.
//!
//! When a session ends, its keys cannot be locked again during the session's *lock delay*. The delay gives the former
//! holder time to notice that it has lost the lock and to stop (Chubby's lock-delay; Burrows, OSDI 2006, section 2.4).
//! The store has no clock, so it records only the key, the start index and the length of each delay. Each server starts
//! a timer when it learns of the delay (`agent/leadership/lock_delays.rs`). The leader checks its own timer before it
//! proposes a lock attempt. The leader also removes expired delays.
//!
//! The store itself checks only for delays that the leader could not have known about. Each lock attempt carries the
//! index at which the leader checked for delays. The store rejects the attempt if the key's delay began after that
//! index.

use imbl::ordmap::Entry;
use imbl::{OrdMap, OrdSet};

use super::size::{Count, LOCK_BYTES, keyed};
use super::table::after;
use crate::api::kv::Key;
use crate::api::session::Session;
use crate::id::{Index, SessionId};
use crate::time::Duration;

/// A period during which a key cannot be locked. All keys that one session held share the same delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delay {
    /// The client-visible index at which the lock holder's session ended.
    pub since: Index,
    /// The length of the delay. Never zero.
    pub length: Duration,
}

impl Delay {
    /// Returns the lock delay for the keys of a session that ended at the index `ended`. Returns `None` if the
    /// session's lock delay is zero.
    pub(super) fn after(ended: Index, session: &Session) -> Option<Self> {
        (!session.lock_delay.is_zero()).then_some(Self { since: ended, length: session.lock_delay })
    }

    /// Returns the lower bound for a range scan over the lock delays that began after `index`.
    pub(super) fn first_after(index: Index) -> Self {
        Self { since: index.next(), length: Duration::ZERO }
    }
}

/// The lock holders and lock delays. Invariants:
///
/// - `held` and `delayed` contain no empty sets.
/// - `held` matches the lock holders in the key-value table.
/// - `delayed` is the reverse index of `delays`.
/// - No key has both a holder and a lock delay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Locks {
    held: OrdMap<SessionId, OrdSet<Key>>,
    delays: OrdMap<Key, Delay>,
    delayed: OrdMap<Delay, OrdSet<Key>>,
    /// The estimated memory of the lock delays. A held lock counts with its row.
    delay_bytes: u64,
}

impl Locks {
    /// Changes the holder of a key.
    pub(super) fn set_holder(&mut self, key: &Key, from: Option<SessionId>, to: Option<SessionId>) {
        if from == to {
            return;
        }
        if let Some(from) = from {
            remove_from_set(&mut self.held, from, key);
        }
        if let Some(to) = to {
            self.held.entry(to).or_default().insert(key.clone());
        }
    }

    /// Returns the keys that a session holds.
    pub(super) fn held_by(&self, session: SessionId) -> impl Iterator<Item = &Key> {
        self.held.get(&session).into_iter().flatten()
    }

    /// Returns the number of keys that a session holds.
    pub(super) fn count_held_by(&self, session: SessionId) -> usize {
        self.held.get(&session).map_or(0, OrdSet::len)
    }

    /// Returns the keys that any session holds, ordered by session.
    pub(super) fn all_held(&self) -> impl Iterator<Item = &Key> {
        self.held.values().flatten()
    }

    /// Releases all keys that a session holds, and returns them.
    pub(super) fn release_all(&mut self, session: SessionId) -> OrdSet<Key> {
        self.held.remove(&session).unwrap_or_default()
    }

    /// Starts a lock delay.
    pub(super) fn delay(&mut self, key: Key, delay: Delay) {
        self.clear_delay(&key);
        self.delayed.entry(delay).or_default().insert(key.clone());
        self.delay_bytes += keyed(LOCK_BYTES, &key);
        self.delays.insert(key, delay);
    }

    /// Returns the lock delay of a key.
    pub(super) fn delay_of(&self, key: &[u8]) -> Option<Delay> {
        self.delays.get(key).copied()
    }

    /// Removes the lock delay of a key, if the delay began at the index `since`.
    pub(super) fn end_delay(&mut self, key: &Key, since: Index) {
        if self.delay_of(key).is_some_and(|delay| delay.since == since) {
            self.clear_delay(key);
        }
    }

    /// Removes the lock delay of a key that is being locked.
    pub(super) fn clear_delay(&mut self, key: &Key) {
        if let Some(delay) = self.delay_of(key) {
            self.delays.remove(key);
            self.delay_bytes -= keyed(LOCK_BYTES, key);
            remove_from_set(&mut self.delayed, delay, key);
        }
    }

    /// Returns the lock delays of the keys after `key`, or of all keys if `key` is `None`. Seeking takes O(log n).
    pub(super) fn delays_after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, Delay)> {
        after(&self.delays, key).map(|(key, delay)| (key, *delay))
    }

    /// Returns the lock delays that began after this index.
    pub(super) fn delays_since(&self, index: Index) -> impl Iterator<Item = Delay> {
        self.delayed.range(Delay::first_after(index)..).map(|(delay, _)| *delay)
    }

    pub(super) fn delays_size(&self, count: Count) -> u64 {
        count.choose(self.delay_bytes, || self.delays.keys().map(|key| keyed(LOCK_BYTES, key)))
    }

    /// Returns whether any key has a lock delay.
    pub(super) fn has_delays(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// Returns the keys with this lock delay.
    pub(super) fn keys_with(&self, delay: Delay) -> impl Iterator<Item = &Key> {
        self.delayed.get(&delay).into_iter().flatten()
    }

    /// Adjusts the lock table for a snapshot restore at `index`. Every lock delay starts over at `index`, because no
    /// leader has a timer running for a restored delay.
    pub(super) fn restored(self, index: Index) -> Self {
        let mut restored = Self { held: self.held, ..Self::default() };
        for (key, delay) in self.delays {
            restored.delay(key, Delay { since: index, ..delay });
        }
        restored
    }
}

/// Removes `key` from the set stored under `of`, and removes the set if it becomes empty.
fn remove_from_set<K: Ord + Clone>(sets: &mut OrdMap<K, OrdSet<Key>>, of: K, key: &Key) {
    if let Entry::Occupied(mut keys) = sets.entry(of) {
        keys.get_mut().remove(key);
        if keys.get().is_empty() {
            keys.remove();
        }
    }
}
