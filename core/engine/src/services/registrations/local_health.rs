//! Decides how the agent's own health endpoints treat a check that has had no status since the agent started.
//!
//! Load balancers act on these endpoints, so a read waits for a real or inherited status. If none arrives in time, the
//! check counts as critical.

use super::Registrations;
use super::definition::StatusSource;
use super::first_runs::Priority;
use super::registry::Check;
use crate::time::{Duration, Instant};

/// The longest wait, which also applies to alias checks.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The wait for the catalog's status of a TTL check, which has no timeout.
const TTL_WAIT: Duration = Duration::from_secs(2);

impl Registrations {
    /// Returns the number of statuses and first results that have been missing since the start. The number never grows.
    pub(crate) fn missing_statuses(&self) -> usize {
        self.startup.held_count() + self.first_runs.pending_count()
    }

    /// Returns whether a check's status is neither its own nor the catalog's.
    pub(crate) fn has_placeholder(&self, id: &str) -> bool {
        // A held alias of a local service mirrors the placeholders of that service.
        let mirrors_placeholder = || self.registry.check(id).is_some_and(|check| !self.awaits_other_node(check));
        self.startup.is_unknown(id) || self.startup.is_held(id) && mirrors_placeholder()
    }

    /// Returns the time until which a read of a service's health waits, if the read began at `opened`. The checks that
    /// the read waits for run next.
    pub(crate) fn await_health(&mut self, service: &str, opened: Instant) -> Option<Instant> {
        let mut latest = None;
        for id in self.registry.checks_of(service).chain(self.registry.checks_of("")) {
            if let Some(deadline) = self.registry.check(id).and_then(|check| self.status_deadline(check, opened)) {
                self.first_runs.set_priority(id, Priority::Requested);
                latest = latest.max(Some(deadline));
            }
        }
        latest
    }

    fn status_deadline(&self, check: &Check, opened: Instant) -> Option<Instant> {
        let wait = match &check.source {
            StatusSource::Run(plan) => plan.timeout.min(MAX_WAIT),
            StatusSource::Alias(_) => MAX_WAIT,
            _ => TTL_WAIT,
        };
        if !check.has_result && self.first_runs.is_pending(&check.entry.id) {
            return Some(opened + wait);
        }

        // This wait counts from the start. Otherwise, an outage of the servers would delay every read.
        self.has_placeholder(&check.entry.id).then(|| self.startup.started_at + wait)
    }
}
