//! The schedule of check runs, TTL expiries and other timers for the registrations.
//!
//! A new check first runs after a random fraction of its interval, which spreads out checks that were registered
//! together. A restored check may run earlier (see `first_runs.rs`).
//!
//! Each later run starts one interval after the previous run ended, so runs of a check never overlap. The number of
//! concurrent runs is limited. Other checks wait for a free slot, in the order in which they became due. Some slots are
//! reserved for checks whose last run was quick, so that hanging targets cannot delay them. A check whose last
//! run took a few seconds may borrow half of those, so that one timeout does not queue it behind runs that take minutes.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::CheckRunId;
use crate::time::{Deadlines, Duration, Instant};

/// The grace period after a run's timeout. The driver must stop the run and report the result within this period.
const RESULT_GRACE: Duration = Duration::from_secs(5);

/// The duration below which a run counts as quick.
const QUICK_RUN: Duration = Duration::from_secs(1);

/// The duration below which a run that is not quick counts as brief.
const BRIEF_RUN: Duration = Duration::from_secs(5);

/// One in this many slots is reserved for quick checks.
const RESERVED_ONE_IN: usize = 8;

/// How long a check's last run took.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pace {
    Quick,
    Brief,
    /// Also the pace of a check that has not run yet.
    Slow,
}

/// A scheduled event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    /// The TTL of this check expires.
    Expiry(String),
    /// This check should run.
    Run(String),
    /// This check's output is due to be written to the catalog. The write was deferred because the status did not
    /// change.
    Output(String),
    /// The result of this run is overdue.
    RunTimeout(CheckRunId),
    /// Services that have been critical for too long should be deregistered.
    Reap,
    /// The alias checks stop waiting for their first answer about another node.
    RemoteAliases,
    /// A first run after the agent's start loses its slot.
    FirstRuns,
    /// A change that has found the disk full is written again.
    RetryWrite,
    /// A check's state that has found the disk full is written again.
    RetryState,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    deadlines: Deadlines<Due>,
    /// For each [`Pace`], the checks that are waiting for a free slot, ordered by the time at which they became due.
    ready: [Deadlines<String>; 3],
    /// The pace of each check that has run.
    paces: BTreeMap<String, Pace>,
    /// The runs in progress that are not quick, and use an unreserved slot.
    unreserved_runs: BTreeSet<CheckRunId>,
    /// The runs in progress that have borrowed a reserved slot.
    borrowing_runs: BTreeSet<CheckRunId>,
    /// The check ID of each run in progress.
    running: BTreeMap<CheckRunId, String>,
    /// The runs in progress, keyed by check ID. This map is the inverse of `running`.
    run_of_check: BTreeMap<String, CheckRunId>,
    last_run: CheckRunId,
    /// Whether the agent is about to stop, so that its driver may abandon runs.
    pub(super) is_stopping: bool,
}

impl Schedule {
    pub(super) fn set(&mut self, due: Due, at: Instant) {
        self.deadlines.set(due, at);
    }

    pub(super) fn clear(&mut self, due: &Due) {
        self.deadlines.clear(due);
    }

    pub(super) fn get(&self, due: &Due) -> Option<Instant> {
        self.deadlines.get(due)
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

    /// Queues a check to run as soon as a slot is free.
    pub(super) fn ready(&mut self, check: String, now: Instant) {
        let pace = self.paces.get(&check).copied().unwrap_or(Pace::Slow);
        self.ready[pace as usize].set(check, now);
    }

    /// Records how long a check's latest run took. A run that has timed out is never quick, however short its timeout.
    pub(super) fn note_duration(&mut self, check: &str, duration: Duration, has_timed_out: bool) {
        let pace = match duration {
            _ if duration >= BRIEF_RUN => Pace::Slow,
            _ if duration >= QUICK_RUN || has_timed_out => Pace::Brief,
            _ => Pace::Quick,
        };
        if self.paces.get(check) != Some(&pace) {
            self.paces.insert(check.to_owned(), pace);
        }
    }

    /// Starts a run of the next queued check, if fewer than `limit` runs are in progress.
    pub(super) fn start_next(&mut self, now: Instant, limit: usize) -> Option<(CheckRunId, String)> {
        if self.running.len() >= limit {
            return None;
        }
        let reserved = limit / RESERVED_ONE_IN;
        let has_unreserved_slot = self.unreserved_runs.len() < limit - reserved;
        let may_borrow = self.borrowing_runs.len() < reserved / 2;
        let (_, pace) =
            [(Pace::Quick, true), (Pace::Brief, has_unreserved_slot || may_borrow), (Pace::Slow, has_unreserved_slot)]
                .into_iter()
                .filter_map(|(pace, has_slot)| Some((self.ready[pace as usize].next().filter(|_| has_slot)?, pace)))
                .min()?;
        let check = self.ready[pace as usize].pop_due(now)?;

        self.last_run = self.last_run.next();
        if pace != Pace::Quick {
            let runs = if has_unreserved_slot { &mut self.unreserved_runs } else { &mut self.borrowing_runs };
            runs.insert(self.last_run);
        }
        self.running.insert(self.last_run, check.clone());
        self.run_of_check.insert(check.clone(), self.last_run);
        Some((self.last_run, check))
    }

    /// Starts the timeout for one execution of a health check. The result must arrive within `timeout` plus
    /// `RESULT_GRACE`.
    pub(super) fn expect_result(&mut self, run: CheckRunId, now: Instant, timeout: Duration) {
        self.deadlines.set(Due::RunTimeout(run), now + timeout + RESULT_GRACE);
    }

    /// Finishes a run. Returns the ID of its check, or `None` if the run was cancelled.
    pub(super) fn finish(&mut self, run: CheckRunId) -> Option<String> {
        let check = self.running.remove(&run)?;
        self.run_of_check.remove(&check);
        self.unreserved_runs.remove(&run);
        self.borrowing_runs.remove(&run);
        self.deadlines.clear(&Due::RunTimeout(run));
        Some(check)
    }

    /// Removes all scheduled events for a check. Returns any run in progress, which the caller must cancel.
    pub(super) fn cancel(&mut self, check: &str) -> Option<CheckRunId> {
        for due in [Due::Expiry(check.to_owned()), Due::Run(check.to_owned()), Due::Output(check.to_owned())] {
            self.deadlines.clear(&due);
        }
        self.ready.iter_mut().for_each(|queue| queue.clear(&check.to_owned()));
        self.paces.remove(check);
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
    fn checks_run_in_due_order_up_to_the_limit() {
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
    fn brief_checks_borrow_half_of_the_reserved_slots() {
        let mut schedule = Schedule::default();
        let (at, limit) = (Instant::from_millis, 32);
        let mut queue = |name: &str, count: usize, seconds: u64, since: Instant| {
            for check in (0..count).map(|number| format!("{name}-{number:02}")) {
                schedule.note_duration(&check, Duration::from_secs(seconds), false);
                schedule.ready(check, since);
            }
        };
        queue("slow", 40, 60, at(1));
        queue("brief", 40, 1, at(2));
        queue("quick", 40, 0, at(3));
        let runs: Vec<_> = std::iter::from_fn(|| schedule.start_next(at(5), limit)).collect();
        let count = |name| runs.iter().filter(|(_, check)| check.starts_with(name)).count();
        assert_eq!([count("slow"), count("brief"), count("quick")], [28, 2, 2]);

        // Each kind of slot goes to the check that has waited longest among those that may use it.
        for (finished, next) in [(0, "slow-28"), (28, "brief-02"), (30, "quick-02")] {
            schedule.finish(runs[finished].0);
            assert_eq!(schedule.start_next(at(6), limit).unwrap().1, next);
        }
    }

    #[test]
    fn cancelling_a_check_clears_its_schedule() {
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
