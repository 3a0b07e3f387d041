//! Evidence that a check passes: the time of the observation behind its latest result.
//!
//! The status of a check can be older than a restart of its service. A health-gated rollout therefore needs a result that was
//! observed after the restart.

use super::Registrations;
use super::definition::StatusSource;
use super::sync::Item;
use crate::api::health::PASSING;
use crate::time::Instant;

/// The times of a check's observations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Evidence {
    /// The start of the latest run.
    pub(super) run_started: Option<Instant>,
    /// The start of the run, or the arrival of the update, that gave the latest result. `None` unless that result was passing.
    passed_at: Option<Instant>,
}

impl Evidence {
    /// Records a result. A result counts here even if the status changes only after several such results.
    pub(super) fn record(&mut self, status: &str, observed_at: Option<Instant>) {
        self.passed_at = observed_at.filter(|_| status == PASSING);
    }
}

impl Registrations {
    /// Returns whether the service with this ID has a check.
    pub(crate) fn has_checks(&self, service_id: &str) -> bool {
        self.registry.checks_of(service_id).next().is_some()
    }

    /// Returns why the service with this ID is not known to be healthy after `since`, or `None` if it is.
    pub(crate) fn obstacle_to_health(&self, service_id: &str, since: Instant) -> Option<String> {
        self.registry.checks_of(service_id).find_map(|id| {
            let check = self.registry.check(id)?;
            // An alias check observes nothing itself.
            let is_fresh = matches!(check.source, StatusSource::Alias(_)) || check.evidence.passed_at > Some(since);
            if check.entry.status != PASSING {
                Some(format!("the check {id:?} is {}", check.entry.status))
            } else if !is_fresh {
                Some(format!("the check {id:?} has not passed since the command ended"))
            } else if self.sync.is_unconfirmed(&Item::Check(id.clone())) {
                // Until then, clients of the service do not use this instance.
                Some(format!("the check {id:?} passes, but the servers have not accepted its status"))
            } else {
                None
            }
        })
    }
}
