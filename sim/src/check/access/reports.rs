//! Checks the log entries in which an agent reports check results with its own token.
//!
//! | rule | guarantee |
//! |---|---|
//! | `access/report-authorized` | A report comes from the node's own agent with `node:write`. |
//! | `access/report-only-results` | A report changes only the status and output of existing checks, and never `serfHealth`. |
//!
//! Clients gain no such permission, so [`effects`](super::effects) makes no allowance for it.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::acl::Access;
use lictor_core::api::Request;
use lictor_core::api::acl::ANONYMOUS;
use lictor_core::api::catalog::{self, Check, Registration};
use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::case::same_name;
use lictor_core::config::DefaultPolicy;
use lictor_core::id::Index;
use lictor_core::store::Command;
use lictor_core::time::Instant;
use uuid::Uuid;

use super::{Ledger, states_around};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::World;

/// The checker of one datacenter.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The last log entry that has been checked.
    checked: Index,
    /// The tokens that each agent has had for its own calls, by the agent's ID.
    tokens: BTreeMap<Uuid, BTreeSet<String>>,
}

/// The node IDs in clients' registrations that look like reports. A client may be in any datacenter.
#[derive(Debug, Default)]
struct Imitated(BTreeSet<String>);

/// Returns whether a registration names its node as a report does. An agent's other writes include its address.
const fn looks_like_report(registration: &Registration) -> bool {
    !registration.node.id.is_empty() && registration.node.address.is_empty()
}

/// Returns the fields of a check that a report must keep. The store derives the service's name.
fn definition(check: &Check) -> Check {
    let mut check = check.clone();
    check.status.clear();
    check.output.clear();
    check.service_name.clear();
    check.modify_index = Index(0);
    check
}

impl Reports {
    /// Returns whether any token of the reporting agent has ever had `node:write`.
    fn may_write_node(&self, world: &World, report: &Registration) -> bool {
        let config = &world.hosts[0].config;
        // Elsewhere, the default policy or the down policy can grant the permission.
        if !world.is_primary() || config.acl.by_default != DefaultPolicy::Deny || !config.acl.enforced.version_8 {
            return true;
        }

        let ledger = world.record.shared.lock::<Ledger>();
        let tokens = report.node.id.parse().ok().and_then(|id: Uuid| self.tokens.get(&id)).into_iter().flatten();
        let mut rights = tokens.flat_map(|token| ledger.rights_of(token, &config.datacenter, Index(0), Instant::ZERO));
        rights.any(|rights| rights.allows("node", &report.node.name, Access::Write))
    }

    fn check_report(&self, world: &World, index: Index, report: &Registration) -> CheckOutcome {
        let [before, after] = states_around(world, index);
        let node = &report.node.name;
        let is_own = before.node(node).is_some_and(|stored| stored.id.eq_ignore_ascii_case(&report.node.id));
        require!(
            is_own && self.may_write_node(world, report),
            "access/report-authorized",
            [Entry(index), Subject::name(node)],
            "log entry {index} reports check results of {node}, which needs the node's own agent and \
             write access to the node"
        );

        let is_only_result = |check: &Check| {
            let [old, new] = [before, after].map(|state| state.check(node, &check.id).map(|row| definition(row)));
            old.is_some() && old == new && same_name(&check.node, node) && check.id != SERF_CHECK_ID
        };
        require!(
            report.service.is_none() && report.checks.iter().all(is_only_result),
            "access/report-only-results",
            [Entry(index), Subject::name(node)],
            "log entry {index} changes more than the results of the agent's existing checks: {report:?}"
        );
        Ok(())
    }
}

impl Checker for Reports {
    fn handle_request(&mut self, world: &mut World, _: usize, request: &Request) -> CheckOutcome {
        if let Request::Catalog(catalog::Request::RegisterKeepingNode(registration)) = request
            && looks_like_report(registration)
        {
            world.record.shared.lock::<Imitated>().0.insert(registration.node.id.clone());
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if let Some(config) = world.agent(host).map(|agent| agent.view().config()) {
            let token = config.acl.agent_token.as_deref().or(config.acl.token.as_deref()).unwrap_or(ANONYMOUS);
            let known = self.tokens.entry(config.id.0).or_default();
            if !known.contains(token) {
                known.insert(token.to_owned());
            }
        }

        let model = &world.record.model;
        for step in model.steps(std::mem::replace(&mut self.checked, model.applied()), model.applied()) {
            let Some(Command::RegisterKeepingNode(report)) = &step.command else { continue };
            if looks_like_report(report) && !world.record.shared.lock::<Imitated>().0.contains(&report.node.id) {
                self.check_report(world, step.state.applied, report)?;
            }
        }
        Ok(())
    }
}
