//! Tracks when each check was last observed to pass.
//!
//! A check's status can be older than the last restart of its service. A rollout that waits for a healthy service
//! therefore needs a result from after the restart.

use super::Registrations;
use super::definition::StatusSource;
use super::sync::Item;
use crate::api::health::PASSING;
use crate::time::Instant;

/// The times at which a check was last run and last seen passing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Evidence {
    /// The start time of the most recent run.
    pub(super) run_started: Option<Instant>,
    /// The time of the check's latest result, or `None` if that result was not passing. For a check that the agent
    /// runs, this is when the run started. For a TTL check, it is when the update arrived.
    passed_at: Option<Instant>,
}

impl Evidence {
    /// Records a result. The result is recorded even if the check needs more consecutive results before its status
    /// changes.
    pub(super) fn record(&mut self, status: &str, observed_at: Option<Instant>) {
        self.passed_at = observed_at.filter(|_| status == PASSING);
    }
}

impl Registrations {
    /// Returns whether the service with this ID has a check.
    pub(crate) fn has_checks(&self, service_id: &str) -> bool {
        self.registry.checks_of(service_id).next().is_some()
    }

    /// Returns the reason why the service does not count as healthy yet, or `None` if it is healthy. Each of its checks
    /// must have passed after `since`, and the catalog must have accepted that status.
    pub(crate) fn obstacle_to_health(&self, service_id: &str, since: Instant) -> Option<String> {
        self.registry.checks_of(service_id).find_map(|id| {
            let check = self.registry.check(id)?;
            // An alias check has no observations of its own, so it always counts as fresh.
            let is_fresh = matches!(check.source, StatusSource::Alias(_)) || check.evidence.passed_at > Some(since);
            if check.entry.status != PASSING {
                Some(format!("the check {id:?} is {}", check.entry.status))
            } else if !is_fresh {
                Some(format!("the check {id:?} has not passed since the command ended"))
            } else if self.sync.is_unconfirmed(&Item::Check(id.clone())) {
                // Clients of the service do not use this instance until the catalog has the passing status.
                Some(format!("the check {id:?} passes, but the servers have not accepted its status"))
            } else {
                None
            }
        })
    }
}
