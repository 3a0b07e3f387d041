//! Reports the results of checks whose own token the servers refuse, so that a dead service leaves discovery even after
//! its token was deleted.
//!
//! A *report* uses the agent's token, and changes only the status and output of checks that the catalog already has
//! (see `agent/serving/check_reports.rs`). Every change and every comparison still tries the check's own token first.
//! The refusal therefore stays visible until that token works again, or the check gets another one.

use super::item::Item;
use super::sync::{MAX_WRITE_BYTES, MAX_WRITE_CHECKS, NodeRow, Write};
use super::{InternalOutput, RegistrationEvent, Registrations};
use crate::api::catalog::Check;
use crate::api::{Reply, Response};
use crate::peers::wire;
use crate::time::Instant;

/// The results of some checks of one service, or of the node.
///
/// This type is not a `Request`, so a report cannot be sent as an ordinary registration, which would replace the checks'
/// definitions with empty ones.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) node_name: String,
    pub(crate) node_id: String,
    /// The checks, without their definitions.
    pub(crate) results: Vec<Check>,
}

impl Registrations {
    /// Allows reports, which [`poll_internal_output`](Self::poll_internal_output) returns.
    pub(crate) const fn enable_reports(&mut self) {
        self.sync.may_report = true;
    }

    /// Sends the next report. Returns `false` if no report can be sent now.
    pub(super) fn send_report(&mut self, now: Instant) -> bool {
        // The node's own write precedes all others.
        if self.sync.node() == NodeRow::Differs {
            return false;
        }

        let Some((write, report)) = self.next_report(now) else { return false };
        let number = self.sync.begin_write(write);
        self.outputs.push_back(InternalOutput::Report { number, report });
        true
    }

    /// Returns the next report, which covers checks of one service.
    fn next_report(&mut self, now: Instant) -> Option<(Write, Report)> {
        let is_ready = |check: &&Check| {
            self.sync.unreported().contains(&check.id)
                && !self.sync.is_busy(&check.service_id, Some(&Item::Check(check.id.clone())))
        };
        let service = self.sync.unreported().iter().filter_map(|id| self.check(id)).find(is_ready)?.service_id.clone();

        let mut checks = Vec::new();
        let mut bytes = 0;
        for check in self.registry.checks_of(&service).filter_map(|id| self.check(id)).filter(is_ready) {
            // The leader writes whole rows to the log, so the definitions count too.
            bytes += wire::size(check);
            if checks.len() >= MAX_WRITE_CHECKS || (bytes > MAX_WRITE_BYTES && !checks.is_empty()) {
                break;
            }
            checks.push(result_of(check));
        }

        let write = self.sync.take_report(now, service, &checks);
        Some((write, Report { node_name: self.node.name.clone(), node_id: self.node.id.clone(), results: checks }))
    }

    /// Handles the servers' decision about a report. After a refusal, the next change or comparison causes another one.
    pub(super) fn handle_reported(&mut self, now: Instant, write: &Write, reply: Reply) {
        match reply {
            Ok(Response::Done(true)) => return self.sync.waits.handle_written(&write.items, now.since(write.since)),
            // The checks are not in the catalog. The refusal of their token is logged already.
            Ok(_) => {}
            Err(error) => {
                let what = "check results sent with the agent's token".to_owned();
                let retry_in = self.sync.next_comparison().since(now);
                self.notify(RegistrationEvent::Refused { what, error, retry_in });
            }
        }

        for (item, revision) in &write.items {
            self.sync.waits.handle_refused(item, *revision);
        }
    }
}

/// Returns a check's result, with the fields that identify the check and its owner.
fn result_of(check: &Check) -> Check {
    Check {
        id: check.id.clone(),
        service_id: check.service_id.clone(),
        service_name: check.service_name.clone(),
        status: check.status.clone(),
        output: check.output.clone(),
        ..Check::default()
    }
}
