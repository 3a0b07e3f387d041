//! Schedules the checks of a server's files. One check runs at a time.

use lictor_core::file::Integrity;
use lictor_core::time::{Duration, Instant};

/// The pause between two checks.
const PAUSE: Duration = Duration::from_millis(500);

/// The pause while the server writes lost files again. Each step of that work waits for a check.
const REWRITE_PAUSE: Duration = Duration::from_millis(50);

/// The schedule of the checks.
#[derive(Debug)]
pub(crate) struct CheckSchedule {
    is_enabled: bool,
    /// The time at which the last check ended, or `None` if the next check is due at once.
    ended_at: Option<Instant>,
    begun: u64,
    ended: u64,
    /// The number of the check that a graceful stop waits for.
    last: Option<u64>,
}

impl CheckSchedule {
    pub(crate) const fn new(is_enabled: bool) -> Self {
        Self { is_enabled, ended_at: None, begun: 0, ended: 0, last: None }
    }

    /// Returns when the next check is due.
    pub(crate) fn due(&self, integrity: Integrity) -> Instant {
        if !self.is_enabled || self.begun > self.ended {
            return Instant::NEVER;
        }
        let pause = if integrity == Integrity::Rewriting { REWRITE_PAUSE } else { PAUSE };
        let awaits_last = self.last.is_some_and(|last| last > self.begun);
        self.ended_at.filter(|_| !awaits_last).map_or(Instant::ZERO, |at| at + pause)
    }

    pub(crate) const fn begin(&mut self) {
        self.begun += 1;
    }

    pub(crate) const fn end(&mut self, now: Instant) {
        self.ended += 1;
        self.ended_at = Some(now);
    }

    /// Makes the next check due at once, because a file task has missed a file.
    pub(crate) const fn hurry(&mut self) {
        self.ended_at = None;
    }

    /// Requests the check of a graceful stop. A check that is already running may have missed the last writes.
    pub(crate) fn request_last(&mut self) {
        self.last.get_or_insert(self.begun + 1);
    }

    /// Returns whether the check of a graceful stop has ended, or is not needed.
    pub(crate) fn is_finished(&self) -> bool {
        !self.is_enabled || self.last.is_some_and(|last| last <= self.ended)
    }
}
