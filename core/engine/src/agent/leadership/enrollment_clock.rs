//! The leader task that advances the clock by which enrolled machines count as absent.
//!
//! The clock adds up the leaders' monotonic time. It stands still without a leader, and each election loses up to one
//! interval. It can therefore only be slow, which keeps a machine for longer.

use crate::agent::context::Context;
use crate::state::store::{Command, Store, enrollment};
use crate::time::{Duration, Instant};

/// The most that one command adds. No machine could renew while the cluster was suspended.
const MAX_STEP: Duration = Duration::from_hours(24);

/// The state of the task.
#[derive(Debug, Default)]
pub(super) struct EnrollmentClock {
    /// The start of the time that no command has counted yet. It is `None` if the cluster does not use enrollment.
    since: Option<Instant>,
    /// The time between two commands.
    interval: Duration,
    /// The clock in the store.
    clock: Duration,
    /// The wall-clock time at `observed`.
    time_of_day: Duration,
    observed: Instant,
}

impl EnrollmentClock {
    /// Reads the clocks after a batch.
    pub(super) fn observe(&mut self, cx: &Context, store: &Store) {
        let Some(table) = store.enrollment() else { return };
        self.since.get_or_insert(cx.now);
        self.interval = cx.config.limits.enrollment_tick;
        self.clock = table.clock();
        self.observed = cx.now;
        // A deletion is final, so a clock that is ahead of the other servers' clocks must not cause one.
        self.time_of_day = cx.config.time_of_day(cx.now).unwrap_or_default().saturating_sub(cx.clock_excess);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.since.map(|since| since + self.interval)
    }

    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        let elapsed = self.since.map(|since| now.since(since)).filter(|elapsed| *elapsed >= self.interval)?;
        self.since = Some(now);
        let clock = self.clock.saturating_add(elapsed.min(MAX_STEP));
        let time = self.time_of_day.saturating_add(now.since(self.observed));
        Some(enrollment::Command::Tick { clock, time }.into())
    }
}
