//! Locks on keys: which session holds which key, and which keys have a lock delay.
//!
//! A key that a session held when it ended cannot be locked for the session's *lock delay*: the former holder may not
//! know yet that it has lost the lock, and gets time to stop (Chubby's lock-delay; Burrows, OSDI 2006, section 2.4).
//! How long that is, is up to clocks, of which a store knows nothing. So it records the fact: this key, since this
//! index, for this long. Each server measures the time from when it learned of the delay
//! (`agent/leadership/lock_delays.rs`). The leader decides by its own measurement before it lets an attempt enter the
//! log, and removes delays that are over.
//!
//! The store checks what the leader could not know at that time: an attempt names the index up to which the leader knew
//! of delays, and is refused if a delay of the key began later.

use imbl::ordmap::Entry;
use imbl::{OrdMap, OrdSet};

use super::table::after;
use crate::api::kv::Key;
use crate::api::session::Session;
use crate::id::{Index, SessionId};
use crate::time::Duration;

/// A lock delay: for a while, the key cannot be locked. All keys that a session held have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delay {
    /// The visible index at which the holder's session ended.
    pub since: Index,
    /// The length of the delay. Never zero.
    pub length: Duration,
}

impl Delay {
    /// Returns the lock delay of the keys that a session held when it ended; `None` if it wanted none.
    pub(super) fn after(ended: Index, session: &Session) -> Option<Self> {
        (!session.lock_delay.is_zero()).then_some(Self { since: ended, length: session.lock_delay })
    }

    /// Returns what comes before all lock delays that begin after this index.
    pub(super) fn first_after(index: Index) -> Self {
        Self { since: index.next(), length: Duration::ZERO }
    }
}

/// The holders of locks, and the lock delays. Invariants: no set is empty; `held` agrees with the rows; `delayed` holds the
/// same pairs as `delays`; no key is both held and delayed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Locks {
    held: OrdMap<SessionId, OrdSet<Key>>,
    delays: OrdMap<Key, Delay>,
    delayed: OrdMap<Delay, OrdSet<Key>>,
}

impl Locks {
    /// Changes the holder of a key.
    pub(super) fn set_holder(&mut self, key: &Key, from: Option<SessionId>, to: Option<SessionId>) {
        if from == to {
            return;
        }
        if let Some(from) = from {
            leave(&mut self.held, from, key);
        }
        if let Some(to) = to {
            self.held.entry(to).or_default().insert(key.clone());
        }
    }

    /// Returns the keys that a session holds.
    pub(super) fn held_by(&self, session: SessionId) -> impl Iterator<Item = &Key> {
        self.held.get(&session).into_iter().flatten()
    }

    /// Releases all keys that a session holds, and returns them.
    pub(super) fn release_all(&mut self, session: SessionId) -> OrdSet<Key> {
        self.held.remove(&session).unwrap_or_default()
    }

    /// Starts a lock delay.
    pub(super) fn delay(&mut self, key: Key, delay: Delay) {
        self.clear_delay(&key);
        self.delayed.entry(delay).or_default().insert(key.clone());
        self.delays.insert(key, delay);
    }

    /// Returns the lock delay of a key.
    pub(super) fn delay_of(&self, key: &[u8]) -> Option<Delay> {
        self.delays.get(key).copied()
    }

    /// Removes the lock delay of a key, if it began at this index.
    pub(super) fn end_delay(&mut self, key: &Key, since: Index) {
        if self.delay_of(key).is_some_and(|delay| delay.since == since) {
            self.clear_delay(key);
        }
    }

    /// Removes the lock delay of a key that is being locked.
    pub(super) fn clear_delay(&mut self, key: &Key) {
        if let Some(delay) = self.delay_of(key) {
            self.delays.remove(key);
            leave(&mut self.delayed, delay, key);
        }
    }

    /// Returns the keys with a lock delay that come after this one; without one, all of them. Finds the first in O(log n).
    pub(super) fn delays_after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, Delay)> {
        after(&self.delays, key).map(|(key, delay)| (key, *delay))
    }

    /// Returns the lock delays that began after this index.
    pub(super) fn delays_since(&self, index: Index) -> impl Iterator<Item = Delay> {
        self.delayed.range(Delay::first_after(index)..).map(|(delay, _)| *delay)
    }

    /// Returns the keys with this lock delay.
    pub(super) fn keys_with(&self, delay: Delay) -> impl Iterator<Item = &Key> {
        self.delayed.get(&delay).into_iter().flatten()
    }

    /// Returns the locks after a restoration at `index`. Lock delays start anew, as no leader has checked them yet.
    pub(super) fn restored(self, index: Index) -> Self {
        let mut restored = Self { held: self.held, ..Self::default() };
        for (key, delay) in self.delays {
            restored.delay(key, Delay { since: index, ..delay });
        }
        restored
    }
}

/// Removes a key from the set under `of`, and with the last one that set.
fn leave<K: Ord + Clone>(sets: &mut OrdMap<K, OrdSet<Key>>, of: K, key: &Key) {
    if let Entry::Occupied(mut keys) = sets.entry(of) {
        keys.get_mut().remove(key);
        if keys.get().is_empty() {
            keys.remove();
        }
    }
}
