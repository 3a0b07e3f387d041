//! Reports the results of checks whose own token the servers refuse, so that a dead service leaves discovery even after
//! its token was deleted.
//!
//! A *report* uses the agent's token, and changes only the status and output of checks that the catalog already has
//! (see `agent/serving/check_reports.rs`). Every change and every comparison still tries the check's own token first.
//! The refusal therefore stays visible until that token works again, or the check gets another one.

use super::item::Item;
use super::sync::{MAX_WRITE_BYTES, MAX_WRITE_CHECKS, Write};
use super::{RegistrationEvent, Registrations};
use crate::api::catalog::{self, Check, Node, Registration};
use crate::api::{Error, Reply, Request, Response};
use crate::peers::wire;
use crate::time::Instant;

impl Registrations {
    /// Allows reports. The caller must mark each request for which [`is_report`](Self::is_report) holds, or the servers
    /// would take it for a registration.
    pub(crate) const fn enable_reports(&mut self) {
        self.sync.may_report = true;
    }

    /// Returns whether the request with this number is a report.
    pub(crate) fn is_report(&self, number: u64) -> bool {
        self.sync.is_report(number)
    }

    /// Returns the next report, which covers checks of one service.
    pub(super) fn next_report(&mut self, now: Instant) -> Option<(Write, Request)> {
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
        let node = Node { name: self.node.name.clone(), id: self.node.id.clone(), ..Node::default() };
        let report = Registration { node, service: None, checks };
        Some((write, catalog::Request::RegisterKeepingNode(Box::new(report)).into()))
    }

    /// Handles the servers' decision about a report. After a refusal, the next change or comparison causes another one.
    pub(super) fn handle_reported(&mut self, now: Instant, write: &Write, reply: Reply) {
        match reply {
            Ok(Response::Done(true)) => return self.sync.waits.handle_written(&write.items, now.since(write.since)),
            // The checks are not in the catalog, or the servers are too old. The refusal of their token is logged already.
            Ok(_) | Err(Error::NotYet { .. }) => {}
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
