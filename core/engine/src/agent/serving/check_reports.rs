//! Validates the *reports* in which an agent sends check results with its own token, because the servers refuse the
//! token of those checks.
//!
//! A report is a registration of checks that travels with [`Signal::CheckReport`](crate::peers::link::Signal). Only
//! anti-entropy can set that signal, so clients gain no permission. The leader copies each status and output into the
//! stored row and ignores all else, so a report cannot create or redefine anything.

use std::collections::BTreeMap;

use crate::agent::Agent;
use crate::agent::calls::write::Validated;
use crate::agent::calls::{Arrival, Caller};
use crate::api::catalog::{self, Check, Deregistration, Node, Registration};
use crate::api::health::SERF_CHECK_ID;
use crate::api::{Call, Error, Request, Response};
use crate::case::same_name;
use crate::rules::acl::Authority;
use crate::services::registrations::Report;
use crate::state::store::catalog::complete;
use crate::state::store::{Command, Store};

impl Report {
    /// Converts the report into a call, together with the mark that distinguishes it from a registration.
    pub(in crate::agent) fn into_call(self) -> (Call, Arrival) {
        let Self { node_name, node_id, results } = self;
        let node = Node { name: node_name, id: node_id, ..Node::default() };
        let registration = Box::new(Registration { node, service: None, checks: results });
        let call = Call::new(catalog::Request::RegisterKeepingNode(registration));
        (call, Arrival { is_report: true, ..Arrival::default() })
    }
}

impl Agent {
    /// Returns whether a call is a report from the agent whose ID it names. A server that relays a report has made the
    /// same check.
    pub(super) fn is_genuine_report(&self, caller: Caller, call: &Call) -> bool {
        report_in(call).is_some_and(|report| match caller {
            Caller::Internal(_) => true,
            Caller::Peer { peer, remote: false, .. } => {
                peer.0.to_string() == report.node.id || self.raft.members().is_member(peer)
            }
            Caller::Peer { .. } | Caller::Client(_) => false,
        })
    }

    /// Authorizes a report like the removal of its node, which would delete the same checks. Returns `None` if the token
    /// must be resolved first.
    pub(super) fn authorize_report(&self, call: &Call) -> Option<Result<Authority, Error>> {
        let Some(report) = report_in(call) else { return Some(Err(Error::PermissionDenied)) };
        let removal = Deregistration { node: report.node.name.clone(), ..Deregistration::default() };
        let request = catalog::Request::Deregister(removal).into();
        self.authorize(&Call { datacenter: None, token: call.token.clone(), request })
    }

    /// Converts an authorized report into a command. The answer is `false` if the catalog has none of the checks.
    ///
    /// # Errors
    /// Fails if the node belongs to another agent, or if the results are invalid or too large.
    pub(super) fn validate_report(&mut self, call: &Call) -> Result<Validated, Error> {
        let report = complete::keeping_node(report_in(call).ok_or(Error::PermissionDenied)?)?;
        let Node { name, id, .. } = report.node;

        // A row from the applied store would undo a pending removal or redefinition.
        let log = self.raft.log();
        let ahead = self.lookahead.store(self.raft.status().term, &self.store, |index| log.from(index));
        if ahead.node(&name).is_some_and(|stored| !stored.id.eq_ignore_ascii_case(&id)) {
            return Err(Error::Invalid(format!("the catalog lists the node {name:?} with another agent's ID")));
        }

        let mut rows = BTreeMap::new();
        for result in report.checks {
            if let Some(stored) = reported_row(ahead, &name, &result) {
                rows.insert(&stored.id, (stored, result));
            }
        }
        let checks: Vec<Check> = rows
            .into_values()
            .map(|(stored, Check { status, output, .. })| Check { status, output, ..stored.clone() })
            .collect();

        // Each comparison repeats the reports, which must not grow the log.
        let is_in = |store: &Store| checks.iter().all(|it| store.check(&name, &it.id).is_some_and(|row| **row == *it));
        if is_in(ahead) && is_in(&self.store) {
            return Ok(Validated::Answer(Response::Done(!checks.is_empty())));
        }

        lictor_base::reached!("an agent reports a check result with its own token");
        let registration = Box::new(Registration { node: Node { name, id, ..Node::default() }, service: None, checks });
        self.cx.config.limits.check_request(&catalog::Request::RegisterKeepingNode(registration.clone()).into())?;
        Ok(Validated::Propose(Command::RegisterKeepingNode(registration)))
    }
}

/// Returns the report in a call, or `None` if the call has another form.
fn report_in(call: &Call) -> Option<&Registration> {
    let Request::Catalog(catalog::Request::RegisterKeepingNode(report)) = &call.request else { return None };
    (call.datacenter.is_none() && report.service.is_none() && !report.node.id.is_empty()).then_some(&**report)
}

/// Returns the stored check that a result belongs to.
///
/// The owner must match too. Otherwise a client could register another service's IDs with the agent, and let the agent's
/// token set the health of that service.
fn reported_row<'a>(store: &'a Store, node: &str, result: &Check) -> Option<&'a Check> {
    let stored = store.check(node, &result.id).filter(|stored| !same_name(&stored.id, SERF_CHECK_ID))?;
    let has_same_name = stored.service_id.is_empty()
        || store.service(node, &stored.service_id).is_some_and(|it| same_name(&it.name, &result.service_name));
    (has_same_name && same_name(&stored.service_id, &result.service_id)).then_some(&**stored)
}
