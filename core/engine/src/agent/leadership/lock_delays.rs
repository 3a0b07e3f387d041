//! The timers for lock delays, measured on this server's clock.
//!
//! The store records which keys are delayed and for how long ([`crate::store::Delay`]). Each server starts its timer
//! when it learns of a delay, from either the log or a snapshot. Clients therefore wait for at least the full delay, no
//! matter which server is the leader or how often the leader changes.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::{Command, Delay, Store};
use crate::time::{Duration, Instant};

/// The maximum number of delayed keys that one log entry releases.
const MAX_KEYS_PER_COMMAND: usize = 256;

/// How long the leader waits before it tries again to remove lock delays. An attempt can fail because the log has no
/// space, or because the store is still applying a large change to the keys.
const RETRY: Duration = Duration::from_secs(5);

/// The lock delays and their end times. A key may be locked again once its delay ends. `due` holds the same pairs as
/// `until`, ordered by time.
#[derive(Debug, Default)]
pub(crate) struct LockDelays {
    until: BTreeMap<Delay, Instant>,
    due: BTreeSet<(Instant, Delay)>,
    /// The store's visible index when it was last scanned for new lock delays. Timers have been started for all delays
    /// up to this index.
    observed: Index,
    /// The earliest time at which the leader may propose another command to remove lock delays. This prevents a second
    /// proposal while the first is in flight.
    next_command: Instant,
}

impl LockDelays {
    /// Starts timers for new delays, and drops the timers of delays that have ended.
    pub(crate) fn observe(&mut self, now: Instant, store: &Store) {
        // This runs after every batch, and even an empty range takes time to set up.
        if store.has_delays() {
            for delay in store.delays_since(self.observed) {
                let until = now + delay.length;
                self.until.insert(delay, until);
                self.due.insert((until, delay));
            }
        }
        self.observed = store.visible_index();
        self.drop_ended(now, store);
    }

    /// Drops the earliest due timers, as long as the store no longer has their delays.
    fn drop_ended(&mut self, now: Instant, store: &Store) {
        while let Some((until, delay)) = self.due.first().copied()
            && until <= now
            && !store.has_delay(delay)
        {
            self.due.pop_first();
            self.until.remove(&delay);
        }
    }

    /// Records that the command to remove expired lock delays has been applied. The next such command may be proposed
    /// immediately.
    pub(crate) fn note_ended(&mut self, now: Instant) {
        self.next_command = now;
    }

    /// Returns whether a key's lock delay is active.
    pub(crate) fn is_delayed(&self, now: Instant, store: &Store, key: &Key) -> bool {
        store.lock_delay(key).is_some_and(|delay| self.until.get(&delay).is_none_or(|until| now < *until))
    }

    /// Returns the time until a lock delay ends.
    pub(crate) fn remaining(&self, now: Instant, delay: Delay) -> Duration {
        self.until.get(&delay).map_or(delay.length, |until| until.since(now))
    }

    /// Returns the time at which a leader should call [`poll_command`](Self::poll_command).
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.due.first().map(|(until, _)| (*until).max(self.next_command))
    }

    /// Returns the next command for removing expired lock delays, if one is due. The leader sends these commands one at
    /// a time, because a session may have held a very large number of keys.
    pub(crate) fn poll_command(&mut self, now: Instant, store: &Store) -> Option<Command> {
        // A timer without a delay must not count as a failed attempt, which would postpone the next command.
        self.drop_ended(now, store);
        if self.poll_timeout().is_none_or(|due| now < due) {
            return None;
        }
        self.next_command = now + RETRY;
        let over = self.due.iter().take_while(|(until, _)| *until <= now).map(|(_, delay)| *delay);
        let keys = over.flat_map(|delay| store.keys_with(delay).map(move |key| (key.clone(), delay.since)));
        let keys: Vec<(Key, Index)> = keys.take(MAX_KEYS_PER_COMMAND).collect();
        (!keys.is_empty()).then_some(Command::EndLockDelays(keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::catalog::{Node, Registration};
    use crate::api::session::{Behavior, Session};
    use crate::id::SessionId;
    use crate::state::store::kv;
    use crate::state::store::txn::Op;

    fn apply(store: &mut Store, command: impl Into<Command>) {
        store.apply(store.index().next(), command.into()).response.expect("it can be applied");
    }

    /// Builds a store with `keys` delayed keys: a session locks them and then ends. Returns the store and the first
    /// key.
    fn delayed(keys: usize) -> (Store, Key) {
        let mut store = Store::default();
        let node = Node { name: "n".to_owned(), address: "x".to_owned(), ..Node::default() };
        apply(&mut store, Command::Register(Box::new(Registration { node, ..Registration::default() })));
        delay_again(&mut store, keys);
        (store, key(0))
    }

    fn key(n: usize) -> Key {
        Key::from(format!("k{n}"))
    }

    /// Creates a session, locks `keys` keys with it, and destroys it.
    fn delay_again(store: &mut Store, keys: usize) {
        let (id, lock_delay) = (SessionId(uuid::Uuid::from_u128(1)), Duration::from_secs(15));
        let behavior = Behavior::Delete;
        apply(store, Command::CreateSession(Box::new(Session { id, lock_delay, behavior, ..Session::plain() })));
        let mode = kv::Mode::Lock { session: id, judged_at: store.visible_index() };
        let lock = |n| Op::Write(kv::Command::Put { key: key(n), value: Key::new(), flags: 0, mode });
        apply(store, Command::Txn((0..keys).map(lock).collect()));
        apply(store, Command::DestroySession { id, expired: false });
    }

    #[test]
    fn delay_starts_when_observed_and_is_removed_when_it_ends() {
        let (mut store, key) = delayed(1);
        let mut delays = LockDelays::default();
        assert!(delays.is_delayed(Instant::from_millis(1 << 40), &store, &key), "not measured yet");
        let (learnt, over) = (Instant::from_millis(1000), Instant::from_millis(16_000));
        delays.observe(learnt, &store);
        delays.observe(Instant::from_millis(9000), &store);
        assert!(delays.is_delayed(Instant::from_nanos(over.as_nanos() - 1), &store, &key));
        assert!(!delays.is_delayed(over, &store, &key));
        assert_eq!((delays.poll_timeout(), delays.poll_command(learnt, &store)), (Some(over), None));
        let end = delays.poll_command(over, &store);
        assert_eq!(end, Some(Command::EndLockDelays(vec![(key.clone(), Index(4))])));
        assert_eq!(delays.poll_timeout(), Some(over + RETRY), "it is tried again if nothing comes of it");
        apply(&mut store, end.unwrap());
        delays.note_ended(over);
        delays.observe(over, &store);
        assert_eq!(delays.poll_timeout(), None);
        assert!(!delays.is_delayed(learnt, &store, &key));
    }

    #[test]
    fn many_delays_are_removed_one_command_at_a_time() {
        let (mut store, _) = delayed(MAX_KEYS_PER_COMMAND + 1);
        let mut delays = LockDelays::default();
        delays.observe(Instant::ZERO, &store);
        let over = Instant::from_millis(15_000);
        for count in [MAX_KEYS_PER_COMMAND, 1] {
            let Some(end @ Command::EndLockDelays(_)) = delays.poll_command(over, &store) else {
                panic!("nothing is over")
            };
            assert_eq!((delays.poll_command(over, &store), delays.poll_timeout()), (None, Some(over + RETRY)));
            let before = store.lock_delays().count();
            apply(&mut store, end);
            assert_eq!(before - store.lock_delays().count(), count);
            delays.note_ended(over);
            delays.observe(over, &store);
        }
        assert_eq!(delays.poll_timeout(), None);
    }

    #[test]
    fn new_delay_for_the_same_key_restarts_the_timer() {
        let (mut store, key) = delayed(1);
        let mut delays = LockDelays::default();
        delays.observe(Instant::ZERO, &store);
        delay_again(&mut store, 1);
        let later = Instant::from_millis(20_000);
        assert!(delays.is_delayed(later, &store, &key), "the one that is measured is another");
        delays.observe(later, &store);
        assert_eq!((delays.poll_timeout(), delays.due.len()), (Some(later + Duration::from_secs(15)), 1));
    }

    #[test]
    fn delays_start_immediately_even_if_written_incrementally() {
        let (mut store, key) = delayed(1);
        store.sweep(kv::Sweeping { large_change: 10, rows: 1 });
        delay_again(&mut store, 20);
        let mut delays = LockDelays::default();
        delays.observe(Instant::ZERO, &store);
        let over = Instant::from_millis(15_000);
        assert!(delays.is_delayed(Instant::ZERO, &store, &key) && !delays.is_delayed(over, &store, &key));
        assert_eq!((delays.poll_command(over, &store), delays.poll_timeout()), (None, Some(over + RETRY)));
        while store.sweep(kv::Sweeping::default()) {}
        let Some(Command::EndLockDelays(keys)) = delays.poll_command(over + RETRY, &store) else {
            panic!("none is over")
        };
        assert_eq!(keys.len(), 20);
    }

    #[test]
    fn timer_of_a_replaced_delay_does_not_postpone_the_next_removal() {
        let (mut store, _) = delayed(1);
        let mut delays = LockDelays::default();
        delays.observe(Instant::ZERO, &store);
        delay_again(&mut store, 1);
        delays.observe(Instant::from_millis(1_000), &store);
        assert_eq!(delays.poll_command(Instant::from_millis(15_000), &store), None);
        assert!(delays.poll_command(Instant::from_millis(16_000), &store).is_some());
    }
}
