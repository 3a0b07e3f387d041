//! Schedule of checks.
//!
//! A check first runs after a random part of its interval, so that checks that were registered together do not all run
//! together. It runs again one interval after each run has ended, so it never overlaps itself. The number of runs at a
//! time is limited; further checks wait for a free slot, the longest due first.

use std::collections::BTreeMap;

use crate::id::CheckRunId;
use crate::time::{Deadlines, Duration, Instant};

/// Time that the owner has to end a run after its timeout, and to report the result.
const RESULT_GRACE: Duration = Duration::from_secs(5);

/// Something that is due at some time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    /// The TTL of this check expires.
    Expiry(String),
    /// This check should run.
    Run(String),
    /// The catalog should get the latest output of this check.
    Output(String),
    /// The result of this run is overdue.
    RunTimeout(CheckRunId),
    /// Services should be deregistered that have been critical for too long.
    Reap,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    deadlines: Deadlines<Due>,
    /// Checks that wait for a free slot, by the time when they were due.
    ready: Deadlines<String>,
    /// Open runs, and the checks that they belong to.
    running: BTreeMap<CheckRunId, String>,
    /// The same the other way round.
    run_of_check: BTreeMap<String, CheckRunId>,
    last_run: CheckRunId,
}

impl Schedule {
    pub(super) fn set(&mut self, due: Due, at: Instant) {
        self.deadlines.set(due, at);
    }

    pub(super) fn clear(&mut self, due: &Due) {
        self.deadlines.clear(due);
    }

    pub(super) fn is_set(&self, due: &Due) -> bool {
        self.deadlines.get(due).is_some()
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.deadlines.next()
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Due> {
        self.deadlines.pop_due(now)
    }

    /// Lets a check run as soon as there is a free slot.
    pub(super) fn ready(&mut self, check: String, now: Instant) {
        self.ready.set(check, now);
    }

    /// Starts the run of the next waiting check, if fewer than `limit` are open.
    pub(super) fn start_next(&mut self, now: Instant, limit: usize) -> Option<(CheckRunId, String)> {
        if self.running.len() >= limit {
            return None;
        }
        let check = self.ready.pop_due(now)?;
        self.last_run = self.last_run.next();
        self.running.insert(self.last_run, check.clone());
        self.run_of_check.insert(check.clone(), self.last_run);
        Some((self.last_run, check))
    }

    /// Sets the deadline for the result of a run.
    pub(super) fn expect_result(&mut self, run: CheckRunId, now: Instant, timeout: Duration) {
        self.deadlines.set(Due::RunTimeout(run), now + timeout + RESULT_GRACE);
    }

    /// Ends a run. Returns the check that it belongs to, or `None` if the run was cancelled before.
    pub(super) fn finish(&mut self, run: CheckRunId) -> Option<String> {
        let check = self.running.remove(&run)?;
        self.run_of_check.remove(&check);
        self.deadlines.clear(&Due::RunTimeout(run));
        Some(check)
    }

    /// Removes everything that is scheduled for a check. Returns its open run, which has to be cancelled.
    pub(super) fn cancel(&mut self, check: &str) -> Option<CheckRunId> {
        for due in [Due::Expiry(check.to_owned()), Due::Run(check.to_owned()), Due::Output(check.to_owned())] {
            self.deadlines.clear(&due);
        }
        self.ready.clear(&check.to_owned());
        let run = *self.run_of_check.get(check)?;
        self.finish(run);
        Some(run)
    }

    #[cfg(test)]
    pub(super) fn running(&self) -> usize {
        self.running.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_due_checks_run_first_up_to_the_limit() {
        let mut schedule = Schedule::default();
        let at = Instant::from_millis;
        schedule.ready("late".into(), at(2));
        schedule.ready("early".into(), at(1));
        schedule.ready("later".into(), at(3));
        let (first, check) = schedule.start_next(at(5), 2).unwrap();
        assert_eq!(check, "early");
        assert_eq!(schedule.start_next(at(5), 2).unwrap().1, "late");
        assert_eq!(schedule.start_next(at(5), 2), None);
        assert_eq!(schedule.finish(first).as_deref(), Some("early"));
        assert_eq!(schedule.finish(first), None, "an end is told once");
        assert_eq!(schedule.start_next(at(5), 2).unwrap().1, "later");
    }

    #[test]
    fn cancelled_check_leaves_nothing() {
        let mut schedule = Schedule::default();
        let now = Instant::from_millis(1);
        schedule.ready("a".into(), now);
        let (run, _) = schedule.start_next(now, 1).unwrap();
        schedule.expect_result(run, now, Duration::from_secs(1));
        for due in [Due::Expiry("a".into()), Due::Run("a".into()), Due::Output("a".into())] {
            schedule.set(due, now);
        }
        assert_eq!(schedule.cancel("a"), Some(run));
        assert_eq!((schedule.next(), schedule.running(), schedule.finish(run)), (None, 0, None));
        schedule.ready("a".into(), now);
        assert_eq!(schedule.cancel("a"), None);
        assert_eq!(schedule.start_next(now, 1), None);
    }
}
