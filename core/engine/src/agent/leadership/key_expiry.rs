//! Deletes keys whose TTL has elapsed. TTLs are measured on the expiry clock, a replicated clock that the leader
//! advances by writing timestamps (readings) to the log.
//!
//! A key never expires early, because the expiry clock never advances by more than the real time between two readings:
//!
//! - A new leader continues from the latest reading, and adds the time since it applied that reading. This is safe
//!   because a reading is taken before it is applied. The time spent in an election therefore still counts.
//! - Elapsed time is measured on the monotonic clock and reduced by the permitted clock drift.
//! - A restarted server does not know how long it was down, and counts that time as zero. The leader writes a reading
//!   at regular intervals, so a restart of all servers delays expiry by little more than the downtime.

use crate::id::Index;
use crate::state::store::expiry::{self, Stamp};
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The maximum number of keys that one log entry deletes.
const BATCH: u32 = 1000;

/// The minimum pause between two batches of expired-key deletions. The pause keeps the deletions from crowding client
/// writes out of the raft log.
const PAUSE: Duration = Duration::from_millis(10);

/// The retry interval for a command that was proposed but not applied.
const RETRY: Duration = Duration::from_secs(1);

/// The maximum interval at which the leader writes a timestamp to the log to advance key expiry. The interval applies
/// only while at least one key has a TTL.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

/// A server's view of the expiry clock.
#[derive(Debug, Default)]
pub(super) struct KeyExpiry {
    /// A pair of matching times, `(expiry clock, monotonic clock)`, used to convert between the two clocks. The first
    /// value is a lower bound: the expiry clock may already have been further ahead at that instant.
    anchor: (Duration, Instant),
    /// The value of [`Store::restored_at`] when the store was last observed.
    restored_at: Index,
    /// The log index at which the expiry clock was last updated. `observe` copies this index from the store.
    changed: Index,
    /// The permitted clock drift in percent.
    drift: u32,
    /// Whether this server is the leader and has applied all expiry clock timestamps that earlier leaders wrote to the
    /// log.
    is_running: bool,
    /// The last value that this leader proposed for the key expiry clock, and the time of that proposal.
    proposed: Option<(Duration, Instant)>,
    due: Option<Instant>,
}

impl KeyExpiry {
    /// Stops advancing the replicated clock that measures key TTLs. Called when leadership changes.
    pub(super) const fn stop(&mut self) {
        self.is_running = false;
        self.proposed = None;
        self.due = None;
    }

    /// Reads the store's expiry clock and key deadlines after a batch, and schedules the next expiry command. `leads`
    /// is true once this server is the leader and has applied all entries of earlier terms.
    pub(super) fn observe(&mut self, now: Instant, store: &Store, leads: bool, drift: u32) {
        let clock = store.expiry_clock();
        // While the clock is running, all new readings come from this leader. Moving the anchor to such a reading would
        // lose the time that it took to commit.
        if store.restored_at() != self.restored_at || clock.changed != self.changed && !self.is_running {
            self.anchor = (clock.time, now);
            self.proposed = None;
        }
        (self.restored_at, self.changed) = (store.restored_at(), clock.changed);
        (self.is_running, self.drift) = (leads, drift);
        self.due = store.next_key_deadline().filter(|_| leads).map(|deadline| {
            let due = self.time_of(deadline.min(clock.time.saturating_add(CHECKPOINT_INTERVAL)));
            match self.proposed {
                Some((reading, at)) => due.max(at + if clock.time < reading { RETRY } else { PAUSE }),
                None => due,
            }
        });
    }

    /// Returns the TTL start time for a key that is written now. Returns `None` if the expiry clock is not running yet.
    pub(super) fn stamp(&mut self, now: Instant) -> Option<Stamp> {
        if !self.is_running {
            // The TTL starts at the store's current reading, so the time that passed before this write must not be
            // counted later.
            self.anchor.1 = now;
            return None;
        }
        let elapsed = now.since(self.anchor.1) * 100 / (100 + self.drift);
        Some(Stamp { clock: self.anchor.0.saturating_add(elapsed), restored_at: self.restored_at })
    }

    /// Returns the local time by which the key expiry clock will have reached `reading`.
    fn time_of(&self, reading: Duration) -> Instant {
        let wait = reading.saturating_sub(self.anchor.0).saturating_mul(100 + self.drift) / 100;
        // Add a microsecond because the divisions here and in `stamp` both round down.
        self.anchor.1 + wait + Duration::from_micros(1)
    }

    /// Returns when the next command is due.
    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Returns a command that advances the replicated expiry clock. Returns `None` until a key is due to expire or the
    /// clock is due for its periodic update.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.due.filter(|due| *due <= now)?;
        let stamp = self.stamp(now)?;
        self.proposed = Some((stamp.clock, now));
        self.due = Some(now + RETRY);
        Some(Command::Expiry(Box::new(expiry::Command::Advance { stamp, limit: BATCH })))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::api::kv::Lifetime;
    use crate::state::store::kv;

    const DRIFT: u32 = 5;

    fn at(millis: u64) -> Instant {
        Instant::from_millis(millis)
    }

    fn put(store: &mut Store, key: String, seconds: u64, stamp: Option<Stamp>) {
        let put = kv::Command::Put { key: key.into(), value: Bytes::new(), flags: 0, mode: kv::Mode::Set };
        let lifetime = Lifetime { ttl: Duration::from_secs(seconds), expires_after: None };
        store.apply(store.index().next(), Command::Expiry(Box::new(expiry::Command::Put { put, lifetime, stamp })));
    }

    /// Runs the task as the leader from `now` until no key is left. Returns the final time in milliseconds and the
    /// number of commands.
    fn lead(task: &mut KeyExpiry, store: &mut Store, mut now: Instant) -> (u128, usize) {
        let mut commands = 0;
        task.observe(now, store, true, DRIFT);
        while let Some(due) = task.poll_timeout() {
            now = now.max(due);
            store.apply(store.index().next(), task.poll_command(now).unwrap());
            task.observe(now, store, true, DRIFT);
            commands += 1;
        }
        assert_eq!(store.kv_len(), 0);
        (now.since(Instant::ZERO).as_millis(), commands)
    }

    #[test]
    fn new_leader_continues_from_the_last_applied_reading() {
        let (mut task, mut store) = (KeyExpiry::default(), Store::default());
        put(&mut store, "a".into(), 100, Some(Stamp { clock: Duration::from_secs(900), restored_at: Index(0) }));
        task.observe(at(1000), &store, false, DRIFT);
        assert_eq!(task.poll_timeout(), None);
        assert_eq!(lead(&mut task, &mut store, at(100_000)).0, 106_000);
    }

    #[test]
    fn write_before_the_clock_starts_gets_its_full_ttl() {
        let (mut task, mut store) = (KeyExpiry::default(), Store::default());
        let stamp = task.stamp(at(50_000));
        task.observe(at(50_000), &store, true, DRIFT);
        put(&mut store, "a".into(), 20, stamp);
        assert_eq!(lead(&mut task, &mut store, at(50_000)).0, 71_000);
    }

    #[test]
    fn keys_that_expire_together_are_deleted_in_paced_batches() {
        let (mut task, mut store) = (KeyExpiry::default(), Store::default());
        (0..=2 * BATCH).for_each(|number| put(&mut store, number.to_string(), 1, None));
        assert_eq!(lead(&mut task, &mut store, at(0)), (1070, 3));
    }
}
