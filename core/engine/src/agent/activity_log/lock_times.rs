//! The times at which the current holders acquired their locks.

use std::collections::BTreeMap;

use crate::api::kv::Key;
use crate::api::locks::Acquired;
use crate::id::SessionId;
use crate::state::store::Store;
use crate::time::Duration;

/// The number of outdated times that a session may have before they are removed, besides one for each held lock.
const SLACK: usize = 16;

/// The acquisitions that this server has applied. Deleting a locked key leaves an outdated time behind, which the next
/// acquisition of the key replaces.
#[derive(Debug, Default)]
pub(super) struct LockTimes {
    /// The time at which the whole store was loaded. A lock without a time of its own is older.
    loaded: Option<Duration>,
    by_session: BTreeMap<SessionId, BTreeMap<Key, Acquired>>,
}

impl LockTimes {
    /// Creates the record for a store that was loaded at this time.
    pub(super) const fn new(loaded: Option<Duration>) -> Self {
        Self { loaded, by_session: BTreeMap::new() }
    }

    /// Records that `session` has become the holder of `key`. `acquired` is `None` if the wall-clock time is unknown.
    pub(super) fn acquire(&mut self, store: &Store, session: SessionId, key: &Key, acquired: Option<Acquired>) {
        let Some(acquired) = acquired else {
            // The lock must not pass for one that was loaded.
            self.loaded = None;
            return self.release(session, key);
        };
        let times = self.by_session.entry(session).or_default();
        // The key is copied, because the command's key shares the buffer of the whole log entry.
        times.insert(Key::copy_from_slice(key), acquired);
        if times.len() > 2 * store.count_locks_of(session) + SLACK {
            times.retain(|key, _| store.lock_entry(key).is_some_and(|entry| entry.session == Some(session)));
        }
    }

    pub(super) fn release(&mut self, session: SessionId, key: &Key) {
        if let Some(times) = self.by_session.get_mut(&session) {
            times.remove(key);
        }
    }

    pub(super) fn end_session(&mut self, session: SessionId) {
        self.by_session.remove(&session);
    }

    /// Returns when `session`, which must hold `key`, acquired it.
    pub(super) fn get(&self, session: SessionId, key: &Key) -> Option<Acquired> {
        let own = self.by_session.get(&session).and_then(|times| times.get(key));
        own.copied().or_else(|| self.loaded.map(|time| Acquired { time, is_exact: false }))
    }
}
