//! Checks that the catalog follows the health of the services on running agents.
//!
//! The simulator knows the real health of [`SERVICE`]. For other services, the agent's own status stands in, which
//! [`health_checks`](crate::check::health_checks) compares with the results of the runs.

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::catalog::Check;
use lictor_core::api::health::{CRITICAL, SERF_CHECK_ID, SERVER_SERVICE};
use lictor_core::id::Index;
use lictor_core::time::{Duration, Instant};

use super::quorum::is_linked;
use super::{CHECK, CHECK_INTERVAL, SERVICE, Sample, WRITES_WITHIN};
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::disturbances::{Cause, Channel};
use crate::world::kernel::{CheckOutcome, World};
use crate::world::tally::exempts;

const LEAVES: &str = "casualty/service-leaves";
const RETURNS: &str = "casualty/service-returns";

/// The time in which a write fails, and the agent repeats it.
const RETRIES_WITHIN: Duration = Duration::from_secs(45);

/// The time in which a voter notices that its disk has space again. Until then, the leader may refuse writes.
const FINDS_SPACE_WITHIN: Duration = Duration::from_secs(2);

/// The warning about an agent that cannot update the catalog.
const WARNING: &str = "catalog-sync";

/// The state of one agent's reports to the catalog.
#[derive(Debug, Default)]
struct Reporter {
    /// The last time at which the agent or its links to the working voters were disturbed.
    disturbed: Instant,
    /// The last time at which one of the agent's requests may have failed.
    may_have_failed: Instant,
    /// Whether the agent waits for no retry, because it has been in sync since then, or has had the time for one.
    is_settled: bool,
    /// The last time at which the servers refused one of the agent's writes.
    refused: Instant,
    /// The last time at which the agent had no obstacle to advertise, or could not advertise it.
    unobstructed: Instant,
    /// The modify index of the catalog's row for [`CHECK`], and the number of restores.
    check_version: (Option<Index>, usize),
    /// The last time at which that version changed.
    check_changed: Instant,
    /// The time since which the catalog has been wrong about each service, by rule and service ID.
    wrong: BTreeMap<(&'static str, String), Instant>,
}

/// The reports of all agents.
#[derive(Debug, Default)]
pub(super) struct Instances {
    reporters: Vec<Reporter>,
}

impl Instances {
    /// Records an event that can fail the request of any agent, such as a closed connection of a forwarding server.
    pub(super) fn note_possible_failure(&mut self, now: Instant) {
        for reporter in &mut self.reporters {
            reporter.may_have_failed = now;
            reporter.is_settled = false;
        }
    }

    pub(super) fn check(&mut self, sample: &Sample<'_>) -> CheckOutcome {
        let world = sample.world;
        self.reporters.resize_with(world.hosts.len(), Reporter::default);
        for (host, agent) in world.agents() {
            if !world.hosts[host].config.local.sync_interval.is_zero() {
                self.reporters[host].observe(sample, host, agent);
                self.reporters[host].check(sample, host, agent)?;
            }
        }
        Ok(())
    }
}

impl Reporter {
    fn observe(&mut self, sample: &Sample<'_>, host: usize, agent: &Agent) {
        let Sample { world, quorum, previous, .. } = *sample;
        let now = world.now();
        let is_client = world.hosts[host].plan.client;
        let is_present = quorum.since < now
            && !world.is_host_disturbed(host, Cause::PROCESS, previous)
            && world.belongs_to_cluster(host, quorum.leader)
            && !world.may_miss_primary_since(previous)
            && world.overloaded_until.is_none_or(|until| until < previous);
        let reaches = |voter: &usize| is_linked(world, host, *voter, Channel::Rpc, previous);
        let has_path = if is_client { quorum.voters.iter().all(reaches) } else { quorum.voters.contains(&host) };
        if !is_present || !has_path {
            self.disturbed = now;
        }

        let was_full =
            |voter: &usize| world.is_host_disturbed(*voter, &[Cause::FullDisk], previous - FINDS_SPACE_WITHIN);
        // A client agent may first try a server outside the quorum.
        let may_fail = self.disturbed == now
            || is_client && quorum.voters.len() < world.plan.servers()
            || quorum.voters.iter().any(was_full)
            || sample.leader.raft().is_transferring()
            || world.plan.has_access_control() && !has_agent_token(world, host);
        if may_fail {
            self.may_have_failed = now;
        }
        let has_retried = now.since(self.may_have_failed) > RETRIES_WITHIN;
        self.is_settled = !may_fail && (self.is_settled || has_retried || agent.local().is_in_sync());

        let model = &world.record.model;
        let row = model.latest().check(&world.hosts[host].config.name, CHECK);
        let version = (row.map(|check| check.modify_index), model.restores().len());
        if std::mem::replace(&mut self.check_version, version) != version {
            self.check_changed = now;
        }

        let is_refused = agent.local().sync_failure().is_some();
        if is_refused {
            self.refused = now;
        }
        let is_obstructed = is_refused && has_path || is_client && world.net.is_port_blocked(host, Channel::Rpc);
        if !(is_obstructed && is_present && is_linked(world, host, quorum.leader, Channel::Gossip, previous)) {
            self.unobstructed = now;
        }
    }

    fn check(&mut self, sample: &Sample<'_>, host: usize, agent: &Agent) -> CheckOutcome {
        let world = sample.world;
        let config = &world.hosts[host].config;
        let earlier = std::mem::take(&mut self.wrong);
        if !sample.is_listed_alive(&config.name) {
            return Ok(());
        }

        for key in wrong_instances(world, host, agent) {
            let began = earlier.get(&key).copied().unwrap_or(world.now());
            let rule = key.0;
            let service = key.1.as_str();
            sample.check_named(host, began.max(self.unobstructed), WARNING)?;

            let is_controlled = service == SERVICE && is_controlled(world, host, agent);
            let promptly = if is_controlled { CHECK_INTERVAL + WRITES_WITHIN } else { WRITES_WITHIN };
            let refused = if is_controlled && has_agent_token(world, host) { Instant::ZERO } else { self.refused };

            // The agent finds the changes of others at its next comparison. A write that left the row alone is no excuse.
            let changed = if is_controlled { self.check_changed } else { world.now() };
            let overwritten = sample.overwritten_at(&config.name).map(|at| at.min(changed));
            let repaired = overwritten.map(|at| at + config.local.sync_interval * 9 / 4);

            let since = began.max(self.disturbed).max(refused).max(repaired.unwrap_or_default());
            let limit = if self.is_settled && refused < began { promptly } else { RETRIES_WITHIN };
            require!(
                !sample.is_overdue(began, promptly)
                    || exempts(rule, !sample.is_overdue(since, limit) || shares_row(agent, service)),
                rule,
                [Host(host), Subject::name(service)],
                "the service {service} on {} has been {} for {}, but the catalog says the opposite, although the agent \
                 reaches a working quorum",
                name(host),
                if rule == LEAVES { "dead" } else { "healthy" },
                span(world.now().since(began))
            );
            self.wrong.insert(key, began);
        }
        Ok(())
    }
}

/// Returns whether a service, or a check that decides its health, has an ID that differs from another only in case. The
/// catalog has a single row for both.
fn shares_row(agent: &Agent, service: &str) -> bool {
    let local = agent.local();
    let has_twin = |check: &Check| local.checks().filter(|other| other.id.eq_ignore_ascii_case(&check.id)).count() > 1;
    local.services().filter(|other| other.id.eq_ignore_ascii_case(service)).count() > 1
        || local.checks().any(|check| decides_health(check, service) && has_twin(check))
}

fn decides_health(check: &Check, service: &str) -> bool {
    check.service_id.is_empty() || check.service_id.eq_ignore_ascii_case(service)
}

/// Returns whether the check of [`SERVICE`] is registered and runs on time. Those of `checks` can occupy every slot.
fn is_controlled(world: &World, host: usize, agent: &Agent) -> bool {
    !world.plan.has("checks")
        && agent.local().check(CHECK).is_some()
        && world.record.model.latest().check(&world.hosts[host].config.name, CHECK).is_some()
}

/// Returns whether this datacenter stores the agent's own token.
fn has_agent_token(world: &World, host: usize) -> bool {
    let token = world.hosts[host].config.acl.agent_token.as_ref();
    token.is_some_and(|token| world.record.model.latest().acl.token(token).is_some())
}

/// Returns the services of a host whose health the catalog misstates, each with the rule that this may break.
fn wrong_instances(world: &World, host: usize, agent: &Agent) -> Vec<(&'static str, String)> {
    let state = world.record.model.latest();
    let node = &world.hosts[host].config.name;
    let local = agent.local();
    let is_critical = |check: &&Check| check.status == CRITICAL && check.id != SERF_CHECK_ID;
    let listed: Vec<&Check> = state.checks_of(node).map(|check| &**check).filter(is_critical).collect();
    // After a start, a check is critical until it has a result or has inherited a status.
    let actual: Vec<&Check> = local.checks().filter(is_critical).filter(|check| !check.output.is_empty()).collect();

    let mut wrong = Vec::new();
    for service in state.services_of(node).filter(|service| service.id != SERVER_SERVICE) {
        let concerns = |check: &&Check| decides_health(check, &service.id);
        let is_dead = local.service(&service.id).is_none() || actual.iter().any(concerns);

        if service.id == SERVICE && is_controlled(world, host, agent) {
            // A critical check of the node must not hide a lost result.
            let is_down = world.is_service_down(host);
            if is_down != listed.iter().any(|check| check.id == CHECK) {
                wrong.push((if is_down { LEAVES } else { RETURNS }, service.id.clone()));
            }
        } else if is_dead && !listed.iter().any(concerns) {
            wrong.push((LEAVES, service.id.clone()));
        }
    }
    wrong
}
