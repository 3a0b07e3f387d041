//! Measures the write outage.
//!
//! The gaps between successful writes alone would mislead, because a few clients soon all pause, or wait for one dead
//! agent. Writes are therefore *blocked* only while one of these holds:
//!
//! - A write is pending at an agent that has not been away since the write was sent.
//! - The servers have no quorum, and a client has tried to write since they lost it.
//!
//! An outage consists of blocked time. It spans a pause between two writes if both fail, or if the pause is short and
//! follows a failure or the lack of a quorum.

use std::time::Duration;

use crate::figures::Period;

/// The longest pause after which a client's write counts as a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct Outages {
    /// The last outage since the last successful write.
    current: Option<Outage>,
    is_blocked: bool,
    /// The start of an outage that continues if the next write fails too.
    failing_since: Option<Duration>,
    longest: Option<Period>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    start: Duration,
    /// The last time at which writes were blocked.
    end: Duration,
    awaits_retry: bool,
}

/// The state of the clients and the servers after an event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    pub(crate) has_pending_write: bool,
    pub(crate) has_quorum: bool,
    /// Whether the event shows that a client wants to write.
    pub(crate) has_demand: bool,
}

impl Outages {
    /// Extends the current outage until `now` if writes are blocked.
    pub(crate) fn advance(&mut self, now: Duration) {
        let Some(outage) = self.current.as_mut().filter(|_| self.is_blocked) else { return };
        outage.end = now;
        let period = Period::new(outage.start, now, true);
        if self.longest.is_none_or(|longest| longest.length < period.length) {
            self.longest = Some(period);
        }
    }

    /// Starts, resumes or suspends the current outage.
    pub(crate) fn follow(&mut self, now: Duration, situation: Situation) {
        let was_blocked = self.is_blocked;
        let lacks_quorum = !situation.has_quorum && (was_blocked || situation.has_demand);
        self.is_blocked = situation.has_pending_write || lacks_quorum;
        if !self.is_blocked {
            return;
        }
        let continued = self.current.filter(|outage| was_blocked || outage.may_resume(now));
        let outage = self.current.insert(continued.unwrap_or(Outage { start: now, end: now, awaits_retry: false }));
        outage.awaits_retry |= lacks_quorum;
        self.advance(now);
    }

    pub(crate) const fn record_success(&mut self) {
        self.current = None;
        self.is_blocked = false;
        self.failing_since = None;
    }

    /// Records the failure of a write whose agent is not to blame, while the servers have a quorum.
    pub(crate) fn record_failure(&mut self, now: Duration) {
        let Some(outage) = &mut self.current else { return };
        outage.start = *self.failing_since.get_or_insert(outage.start);
        outage.awaits_retry = true;
        self.advance(now);
    }

    pub(crate) const fn is_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Returns the longest outage, which is incomplete if it can still grow.
    pub(crate) fn longest(&self, now: Duration) -> Option<Period> {
        let longest = self.longest?;
        let is_current = |outage: Outage| outage.start == longest.start && (self.is_blocked || outage.may_resume(now));
        let can_grow = self.current.is_some_and(is_current) || self.failing_since == Some(longest.start);
        Some(Period { is_complete: !can_grow, ..longest })
    }
}

impl Outage {
    fn may_resume(&self, now: Duration) -> bool {
        self.awaits_retry && now <= self.end + RETRY_PAUSE
    }
}
