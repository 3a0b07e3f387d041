//! Checks that updates propagate quickly in a fault-free cluster.
//!
//! Once one agent observes a membership change, that change must soon reach all other agents. An agent's registrations
//! must soon reach the catalog. This checker measures the time taken, because periodic full syncs eventually deliver
//! both kinds of update even if the fast path is broken.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::api::Request;
use lictor_core::api::catalog::Service;
use lictor_core::api::health::SERVER_SERVICE;
use lictor_core::case::same_name;
use lictor_core::gossip::Status;
use lictor_core::id::CallId;
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};

use super::catalog::{checks_agree, synced, written_nodes};
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log;
use crate::world::fault::Severity;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The deadline for an update to reach all members, in gossip intervals.
const GOSSIP_ROUNDS: u32 = 20;

/// The minimum number of late updates needed to fail the check. A smaller number is always tolerated, even if it is a
/// large share of all updates.
const LATE_THRESHOLD: usize = 4;

/// Maximum time for a change of an agent's registrations to reach the catalog.
const REGISTRATION: Duration = Duration::from_secs(2);

/// The time after which agents have heard of a restore and have compared their registrations with the catalog.
pub(super) const AFTER_RESTORE: Duration = Duration::from_secs(6);

/// The time within which an agent repeats a request that failed or was refused.
const AFTER_FAILURE: Duration = Duration::from_secs(45);

/// The time that agents get to form a cluster.
const STARTUP: Duration = Duration::from_secs(10);

/// The interval at which registrations are compared with the catalog.
const SAMPLING: Duration = Duration::from_millis(500);

/// A checker for how quickly updates propagate when there are few faults.
#[derive(Debug)]
pub(crate) struct Propagation {
    /// Whether the gossip pool is calm. In a calm pool, the only faults are agents that leave and return, one at a
    /// time.
    has_calm_pool: bool,
    /// The membership changes that hosts have yet to learn about, keyed by host and member name. Each change has a
    /// deadline.
    expected: BTreeMap<(usize, String), (MemberChange, Instant)>,
    /// Number of expected updates that have been checked. `late` counts those that missed their deadline.
    checked: usize,
    late: usize,
    /// How each agent's registrations differ from the catalog, and since when.
    differences: BTreeMap<usize, (String, Instant)>,
    /// For each agent, the time until which a fault, a restore or a client's direct write may explain a difference.
    excused_until: Vec<Instant>,
    next_sample: Instant,
}

/// A change in a member's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberChange {
    Joined,
    Gone,
}

impl Propagation {
    pub(super) fn new(plan: &Plan) -> Self {
        let is_lossless = plan.network.loss_ppm + plan.network.damage_ppm == 0;
        Self {
            has_calm_pool: is_lossless && plan.pool.is_some() && Severity::has_departures_only(&plan.faults),
            expected: BTreeMap::new(),
            checked: 0,
            late: 0,
            differences: BTreeMap::new(),
            excused_until: vec![Instant::ZERO + STARTUP; plan.hosts.len()],
            next_sample: Instant::ZERO,
        }
    }

    fn excuse(&mut self, hosts: impl IntoIterator<Item = usize>, until: Instant) {
        for host in hosts {
            self.excused_until[host] = self.excused_until[host].max(until);
        }
    }

    /// Checks that no difference between an agent's registrations and the catalog lasts.
    fn check_registrations(&mut self, world: &World) -> CheckOutcome {
        let now = world.now();
        let all = 0..self.excused_until.len();
        if let Some(restored) = world.record.restored_at() {
            self.excuse(all.clone(), restored + AFTER_RESTORE);
        }
        if world.may_miss_primary_since(now) {
            self.excuse(all.clone(), now + AFTER_FAILURE);
        }
        let Some(leader) = world.leader().and_then(|leader| world.agent(leader)).filter(|_| world.is_calm_since(now))
        else {
            exempts("gossip/catalog-in-time", true);
            self.excuse(all, if world.plan.is_flawless() { now } else { now + AFTER_FAILURE });
            return Ok(());
        };
        for (host, agent) in world.agents() {
            // The servers refuse an agent whose token is missing, or whose service needs a newer protocol.
            self.excuse(agent.local().sync_failure().map(|_| host), now + AFTER_FAILURE);
            // A restarted agent writes a check only once the check has a status of its own.
            self.excuse(agent.local().is_syncing_after_start().then_some(host), now + REGISTRATION);
            // A server that has moved waits until gossip accepts its new address.
            self.excuse(
                world.leader().filter(|leader| !world.belongs_to_cluster(host, *leader)).map(|_| host),
                now + AFTER_FAILURE,
            );
            let earlier = self.differences.remove(&host);
            let Err(why) = in_catalog(leader.store(), &world.hosts[host].config.name, agent) else { continue };
            let mut since = earlier.filter(|(known, _)| *known == why).map_or(now, |(_, since)| since);
            if exempts(
                "gossip/catalog-in-time",
                since + REGISTRATION <= now && (since <= self.excused_until[host] || has_twins(agent)),
            ) {
                since = now;
            }
            require!(
                now < since + REGISTRATION,
                "gossip/catalog-in-time",
                [Host(host)],
                "a change has not reached the catalog within {REGISTRATION:?}, although there are no faults: {why}"
            );
            self.differences.insert(host, (why, since));
        }
        Ok(())
    }

    /// Checks that most updates arrive in time. A few may be late, because gossip occasionally misses an agent.
    fn check_pool(&mut self, world: &World) -> CheckOutcome {
        let overdue = self.expected.extract_if(.., |_, (_, until)| *until < world.now());
        for ((host, name), (fate, _)) in overdue {
            let Some(agent) = world.agent(host) else { continue };
            let status = agent.gossip().member(&name).map(lictor_core::gossip::Member::status);
            let knows = match fate {
                MemberChange::Joined => status.is_some(),
                MemberChange::Gone => status.is_none_or(|status| !status.is_live()),
            };
            self.checked += 1;
            self.late += usize::from(!knows);
            require!(
                self.late < LATE_THRESHOLD || self.late * 4 <= self.checked,
                "gossip/spreads-in-time",
                [Host(host)],
                "gossip spreads too slowly: {} of {} agents learned of a membership change more than {GOSSIP_ROUNDS} \
                 gossip intervals later than other agents did. In the latest case, {host} still listed {name} as \
                 {status:?}",
                self.late,
                self.checked,
                host = event_log::name(host)
            );
        }
        Ok(())
    }
}

impl Checker for Propagation {
    /// Discards the expected updates for a restarted agent, because the agent's previous process had a different member
    /// list.
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if world.now() > Instant::ZERO {
            self.excuse(0..self.excused_until.len(), world.now() + AFTER_FAILURE);
        }
        self.expected.retain(|(about, _), _| *about != host);
        Ok(())
    }

    /// Records a membership change observed by the agent on `host`, and expects the change to reach the agent's peers.
    /// Two agents are peers only if they see each other as alive.
    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let (name, fate) = match notice {
            Notice::Pool(PoolEvent::Joined { name, .. }) => (name, MemberChange::Joined),
            Notice::Pool(PoolEvent::Failed { name, .. } | PoolEvent::Left { name, .. }) => (name, MemberChange::Gone),
            _ => return Ok(()),
        };
        if exempts("gossip/spreads-in-time", !self.has_calm_pool) {
            return Ok(());
        }
        self.checked += usize::from(self.expected.remove(&(host, name.clone())).is_some());
        self.check_pool(world)?;
        // A member can join and leave repeatedly, so drop any expectation of the opposite change.
        self.expected.retain(|(_, about), (earlier, _)| about != name || *earlier == fate);
        let Some(here) = world.agent(host).map(Agent::gossip) else { return Ok(()) };
        let until = world.now() + world.hosts[host].config.gossip.options.gossip_interval * GOSSIP_ROUNDS;
        for (other, agent) in world.agents().filter(|(other, _)| *other != host) {
            let there = agent.gossip();
            let sees = |one: &lictor_core::gossip::Gossip, other: &str| {
                one.member(other).is_some_and(|member| member.status() == Status::Alive)
            };
            if there.name().as_str() != name && sees(here, there.name().as_str()) && sees(there, here.name().as_str()) {
                self.expected.entry((other, name.clone())).or_insert((fate, until));
            }
        }
        Ok(())
    }

    /// Gives anti-entropy the time to undo a client's direct write to an agent's node.
    fn handle_request(&mut self, world: &mut World, _: usize, request: &Request) -> CheckOutcome {
        for node in written_nodes(request) {
            if let Some(host) = world.hosts.iter().position(|host| same_name(&host.config.name, node)) {
                self.excuse([host], world.now() + world.hosts[host].config.local.sync_interval * 9 / 4);
            }
        }
        Ok(())
    }

    /// Covers the writes that were delayed, or routed through another datacenter.
    fn handle_answer(&mut self, world: &mut World, _: CallId, open: &OpenCall, _: &Answer) -> CheckOutcome {
        self.handle_request(world, open.host, &open.call.request)
    }

    fn handle_outputs(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        if world.now() < self.next_sample || world.plan.pool.as_ref().is_none_or(|pool| pool.sync_ms == 0) {
            return Ok(());
        }
        self.next_sample = world.now() + SAMPLING;
        self.check_registrations(world)
    }

    fn check_calm(&mut self, world: &mut World) -> CheckOutcome {
        self.check_pool(world)
    }
}

/// Returns whether an agent has IDs that differ only in case. The catalog has a single row for such IDs.
pub(super) fn has_twins(agent: &Agent) -> bool {
    let services = agent.local().services().map(|service| (true, service.id.to_lowercase()));
    let checks = agent.local().checks().map(|check| (false, check.id.to_lowercase()));
    let mut seen = BTreeSet::new();
    !services.chain(checks).all(|id| seen.insert(id))
}

/// Returns the services by ID. Tags are omitted if the catalog is allowed to override them, because the agent learns of
/// such overrides only later.
fn services<'a>(all: impl Iterator<Item = &'a Service>) -> BTreeMap<&'a str, Service> {
    let comparable = |service: &Service| {
        let mut service = synced(service);
        service.tags.take_if(|_| service.enable_tag_override);
        service
    };
    all.map(|service| (service.id.as_str(), comparable(service))).collect()
}

fn in_catalog(store: &Store, node: &str, agent: &Agent) -> CheckOutcome {
    let known =
        services(store.services_of(node).filter(|service| service.id != SERVER_SERVICE).map(|service| &**service));
    let is = services(agent.local().services());
    require!(
        known == is,
        "gossip/catalog-in-time",
        [],
        "agent {node} has the services {is:?}, but the catalog lists {known:?}"
    );
    checks_agree(store, node, agent.local())
}
