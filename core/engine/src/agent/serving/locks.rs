//! Lists the locks and lock delays below a key prefix. The cost depends on the number of all locks, not of keys.

use std::collections::BTreeSet;

use crate::agent::Agent;
use crate::api::locks::{Delay, Lock, MAX_LOCKS, Report, semaphore_record_of};
use crate::rules::acl::Authority;

/// The maximum total size of the semaphores' records in a report. The slots of further semaphores are unknown.
const MAX_RECORD_BYTES: usize = 8 << 20;

impl Agent {
    /// Returns the locks below `prefix` that the caller may read.
    pub(super) fn report_locks(&self, authority: &Authority, prefix: &[u8]) -> Report {
        let store = &self.store;
        let is_filtered = !authority.may_read_keys_below(prefix);
        let is_listed = |key: &[u8]| key.starts_with(prefix) && (!is_filtered || authority.may_read_key(key));

        let mut keys: Vec<_> = store.locked_keys().filter(|key| is_listed(key)).collect();
        let has_more_locks = keys.len() > MAX_LOCKS;
        if has_more_locks {
            keys.select_nth_unstable(MAX_LOCKS);
            keys.truncate(MAX_LOCKS);
        }
        keys.sort_unstable();
        let entries = keys.into_iter().filter_map(|key| store.lock_entry(key));
        let locks = entries.filter_map(|entry| {
            let acquired = self.activity_log.acquired(entry.session?, &entry.key);
            Some(Lock { entry, acquired })
        });
        let locks: Vec<_> = locks.collect();

        let holders: BTreeSet<_> = locks.iter().filter_map(|lock| lock.entry.session).collect();
        let sessions = holders.into_iter().filter_map(|id| store.session(id));
        let sessions = sessions.filter(|session| authority.may_read_sessions(&session.node));
        let records: BTreeSet<_> = locks.iter().filter_map(|lock| semaphore_record_of(&lock.entry)).collect();
        // A record outside the prefix is omitted, because a request must not reach a key that it does not name.
        let semaphores = records.iter().filter(|key| is_listed(key)).filter_map(|key| store.shared_entry(key));
        let mut record_bytes = 0;
        let semaphores = semaphores.take_while(|record| {
            record_bytes += record.value.len();
            record_bytes <= MAX_RECORD_BYTES
        });

        let delays = store.lock_delays().filter(|(key, _)| is_listed(key)).filter_map(|(key, delay)| {
            let remaining = self.leadership.lock_delays.remaining(self.cx.now, delay);
            (!remaining.is_zero()).then(|| Delay { key: key.clone(), remaining })
        });
        let mut delays: Vec<_> = delays.take(MAX_LOCKS + 1).collect();
        let is_truncated = has_more_locks || delays.len() > MAX_LOCKS;
        delays.truncate(MAX_LOCKS);

        Report {
            now: self.cx.config.time_of_day(self.cx.now),
            sessions: sessions.cloned().collect(),
            semaphores: semaphores.collect(),
            locks,
            delays,
            is_filtered,
            is_truncated,
        }
    }
}
