//! Remembers why this agent has refused writes, so that `status` does not claim that writes work.

use std::collections::BTreeMap;

use crate::status::Shortage;
use crate::time::{Duration, Instant};

/// The time for which a refusal is reported.
const PERIOD: Duration = Duration::from_secs(5);

/// The age up to which an inspection shows that the driver sends them. Only an inspection ends a report.
const INSPECTION_AGE: Duration = Duration::from_secs(2);

/// The recent refusals of writes.
#[derive(Debug, Default)]
pub(in crate::agent) struct Refusals {
    /// The time of the last refusal for each cause.
    latest: BTreeMap<Shortage, Instant>,
    /// The size of the last entry for which the log had no space.
    pub(in crate::agent) entry_bytes: usize,
    /// The unused part of the quota when it last refused a write.
    pub(in crate::agent) quota_left: u64,
    inspected_at: Option<Instant>,
}

impl Refusals {
    /// Records a refusal. Returns whether the agent should report it before the next inspection.
    pub(in crate::agent) fn note(&mut self, now: Instant, shortage: Shortage) -> bool {
        let is_new = self.latest.insert(shortage, now).is_none();
        is_new && self.inspected_at.is_some_and(|at| now.since(at) < INSPECTION_AGE)
    }

    /// Ends the report of a cause.
    pub(in crate::agent) fn forget(&mut self, shortage: Shortage) {
        self.latest.remove(&shortage);
    }

    /// Returns the causes to report after an inspection.
    pub(in crate::agent) fn poll(&mut self, now: Instant) -> impl Iterator<Item = Shortage> {
        self.inspected_at = Some(now);
        self.latest.retain(|_, at| now.since(*at) < PERIOD);
        if !self.latest.contains_key(&Shortage::LogSpace) {
            self.entry_bytes = 0;
        }
        self.latest.keys().copied()
    }
}
