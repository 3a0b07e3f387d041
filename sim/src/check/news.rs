//! News in a calm cluster: whatever one agent learns of the pool, all others know soon, and what is registered with an agent is soon in
//! the catalog. Both come about in the end even if the quick way is broken, as agents compare all that they know now and then; so only time
//! tells. What an agent says of its own progress does not count.

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::Request;
use lictor_core::api::catalog::Service;
use lictor_core::api::health::SERVER_SERVICE;
use lictor_core::gossip::Status;
use lictor_core::id::CallId;
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};

use super::catalog::checks_agree;
use super::{CheckOutcome, Checker};
use crate::event_log;
use crate::fault::Severity;
use crate::kernel::{OpenCall, World};
use crate::plan::Plan;
use crate::{require, violation};

/// Number of gossip intervals after which all members know what one knows.
const GOSSIP_ROUNDS: u32 = 20;

/// Number of agents that may be late, whatever share of all they are.
const MOST_LATE: usize = 4;

/// Longest time after which the catalog has a change of an agent's registrations.
const REGISTRATION: Duration = Duration::from_secs(2);

/// Watches how fast news spreads, if little goes wrong.
#[derive(Debug)]
pub(crate) struct News {
    /// Whether only agents that come and go disturb the pool, one after the other.
    has_calm_pool: bool,
    /// Whether agents register what they run, and nothing goes wrong.
    registers: bool,
    /// What each host must learn of a member, and until when.
    expected: BTreeMap<(usize, String), (Fate, Instant)>,
    /// How much was expected in time, and how often it came late or not at all.
    judged: usize,
    late: usize,
    /// What is registered with each agent, and since when it is that.
    registered: BTreeMap<usize, (String, Instant)>,
}

/// What became of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Joined,
    Gone,
}

impl News {
    pub(super) fn new(plan: &Plan) -> Self {
        let is_lossless = plan.network.loss_ppm + plan.network.damage_ppm == 0;
        Self {
            has_calm_pool: is_lossless && plan.pool.is_some() && Severity::has_departures_only(&plan.faults),
            // An agent whose token did not exist yet retries only with its next comparison.
            registers: plan.is_flawless()
                && !plan.has_access_control()
                && plan.pool.as_ref().is_some_and(|pool| pool.sync_ms > 0),
            expected: BTreeMap::new(),
            judged: 0,
            late: 0,
            registered: BTreeMap::new(),
        }
    }

    /// Returns for how long an agent's registrations have been what they are.
    fn unchanged_for(&mut self, host: usize, agent: &Agent, now: Instant) -> Duration {
        let is = registered(agent);
        let (known, since) = self.registered.entry(host).or_insert_with(|| (is.clone(), now));
        if *known != is {
            (*known, *since) = (is, now);
        }
        now.since(*since)
    }

    /// Checks that news does not come late as a rule. Gossip misses an agent now and then.
    fn check_pool(&mut self, world: &World) -> CheckOutcome {
        let overdue = self.expected.extract_if(.., |_, (_, until)| *until < world.now());
        for ((host, name), (fate, _)) in overdue {
            let Some(agent) = world.agent(host) else { continue };
            let status = agent.gossip().member(&name).map(lictor_core::gossip::Member::status);
            let knows = match fate {
                Fate::Joined => status.is_some(),
                Fate::Gone => status.is_none_or(|status| !status.is_live()),
            };
            self.judged += 1;
            self.late += usize::from(!knows);
            require!(
                self.late < MOST_LATE || self.late * 4 <= self.judged,
                "gossip/spreads-in-time",
                [Host(host)],
                "gossip spreads too slowly: {} of {} agents learned of a membership change more than {GOSSIP_ROUNDS} \
                 gossip intervals after other agents. Most recently, {host} still listed {name} as {status:?}",
                self.late,
                self.judged,
                host = event_log::name(host)
            );
        }
        Ok(())
    }
}

impl Checker for News {
    /// Forgets what was expected of an earlier run, which knew others.
    fn handle_start(&mut self, _: &mut World, host: usize) -> CheckOutcome {
        self.expected.retain(|(about, _), _| *about != host);
        Ok(())
    }

    /// Records what an agent learns. Whoever it knows, and who knows it, learns it, too.
    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        if !self.has_calm_pool {
            return Ok(());
        }
        let (name, fate) = match notice {
            Notice::Pool(PoolEvent::Joined { name, .. }) => (name, Fate::Joined),
            Notice::Pool(PoolEvent::Failed { name, .. } | PoolEvent::Left { name, .. }) => (name, Fate::Gone),
            _ => return Ok(()),
        };
        self.judged += usize::from(self.expected.remove(&(host, name.clone())).is_some());
        self.check_pool(world)?;
        // It may come and go again.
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

    /// Looks at the registrations before a call changes them: it may take back a change that no other look has seen.
    fn handle_call(&mut self, world: &mut World, _: CallId, open: &OpenCall) -> CheckOutcome {
        let may_change = matches!(&open.call.request, Request::Agent(request) if !request.is_read());
        if let Some(agent) = world.agent(open.host).filter(|_| may_change && self.registered.contains_key(&open.host)) {
            self.unchanged_for(open.host, agent, world.now());
        }
        Ok(())
    }

    fn check_calm(&mut self, world: &mut World) -> CheckOutcome {
        self.check_pool(world)?;
        let leader = world.leader().and_then(|leader| world.agent(leader));
        let Some(store) = leader.map(Agent::store).filter(|_| self.registers) else { return Ok(()) };
        for (host, agent) in world.agents() {
            let unchanged = self.unchanged_for(host, agent, world.now());
            if unchanged >= REGISTRATION {
                in_catalog(store, &world.hosts[host].config.name, agent).map_err(|why| {
                    violation!(
                        "gossip/catalog-in-time",
                        [Host(host)],
                        "a change made {unchanged:?} ago has not reached the catalog, although there are no faults: \
                         {why}"
                    )
                })?;
            }
        }
        Ok(())
    }
}

/// Returns all that the catalog should have of an agent's registrations at once.
fn registered(agent: &Agent) -> String {
    let checks = agent.local().checks().map(|check| (&check.id, &check.status, &check.service_id));
    format!("{:?} {:?}", services(agent.local().services()), checks.collect::<Vec<_>>())
}

/// Returns what services are. The catalog may have tags of its own, which their agent learns later.
fn services<'a>(all: impl Iterator<Item = &'a Service>) -> BTreeMap<&'a str, (&'a str, i64, Option<&'a Vec<String>>)> {
    let tags =
        |service: &'a Service| service.tags.as_ref().filter(|tags| !service.enable_tag_override && !tags.is_empty());
    all.map(|service| (service.id.as_str(), (service.name.as_str(), service.port, tags(service)))).collect()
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
