//! Checks the warnings about wall clocks and large packets against the real state of the clocks and the network.
//!
//! | rule | guarantee |
//! |---|---|
//! | `status/clock-was-wrong` | An agent begins to warn of its clock only if two clocks have recently been far apart. |
//! | `status/packets-were-lost` | A server begins to warn of large packets only if the network has recently lost some. |
//! | `status/clock-named` | After the faults, an agent warns of its clock exactly if that is far from most servers' clocks. |
//!
//! Crashes, pauses, partitions, slow disks and delays therefore never cause either warning.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::status::Kind;
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// The difference in seconds up to which two clocks clearly agree, and from which they clearly disagree.
pub(super) const CLOSE_S: u64 = 45;
const FAR_S: u64 = 130;

/// How long an agent may rely on its evidence.
const MEMORY: Duration = Duration::from_secs(60);

/// The state of one agent at its previous inspection.
#[derive(Debug, Default)]
struct Inspected {
    at: Instant,
    kinds: BTreeSet<Kind>,
    /// The last time at which the network could lose this agent's large packets, or their answers.
    lossy_at: Option<Instant>,
}

/// The checker of the reported causes.
#[derive(Debug, Default)]
pub(crate) struct Causes {
    agents: BTreeMap<usize, Inspected>,
    /// The last time at which two clocks were far apart.
    disagreed_at: Option<Instant>,
    /// Whether the current step has an inspection.
    is_inspected: bool,
}

/// Returns whether two wall clocks are not close. An agent keeps an old time until it reads its host's clock again.
fn clocks_disagree(world: &World) -> bool {
    let now = world.now();
    let of_agents = world.hosts.iter().filter_map(|host| host.agent.as_ref()?.time_of_day(host.clock.local(now)));
    let times = world.hosts.iter().map(|host| host.time_of_day(now)).chain(of_agents);
    times.clone().min().zip(times.max()).is_some_and(|(first, last)| first.abs_diff(last).as_secs() > CLOSE_S)
}

/// Returns the wall clock of a majority of the servers, if each other server is clearly close to it or far from it.
fn reference_clock(world: &World, leader: &Agent) -> Option<u64> {
    let members = leader.raft().members();
    let servers = world.agents().map(|(host, _)| &world.hosts[host]).filter(|host| members.is_member(host.config.id));
    let clocks: Vec<u64> = servers.map(|host| host.wall_s).collect();
    let holders = |clock: u64| clocks.iter().filter(|other| **other == clock).count();
    let reference = clocks.iter().copied().find(|clock| holders(*clock) * 2 > members.servers.len().max(2))?;
    clocks.iter().all(|clock| !(CLOSE_S..FAR_S).contains(&clock.abs_diff(reference))).then_some(reference)
}

impl Checker for Causes {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.agents.insert(host, Inspected { at: world.now(), ..Inspected::default() });
        Ok(())
    }

    fn handle_inputs(&mut self, world: &mut World, _: usize, inputs: &[Input]) -> CheckOutcome {
        self.is_inspected = inputs.iter().any(|input| matches!(input, Input::Inspection(_)));
        let reads_clock = inputs.iter().any(|input| matches!(input, Input::TimeOfDay(_)));
        if (self.is_inspected || reads_clock) && clocks_disagree(world) {
            self.disagreed_at = Some(world.now());
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host).filter(|_| std::mem::take(&mut self.is_inspected)) else { return Ok(()) };
        let previous = self.agents.entry(host).or_default();
        // The network to another datacenter has its own faults.
        if world.net.may_lose_large_gossip(host) || world.plan.datacenter.is_some() {
            previous.lossy_at = Some(world.now());
        }

        let kinds: BTreeSet<Kind> = agent.conditions().iter().map(|condition| condition.kind).collect();
        let is_new = |kind| kinds.contains(&kind) && !previous.kinds.contains(&kind);
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| previous.at.since(at) <= MEMORY);
        require!(
            !is_new(Kind::Clock) || is_recent(self.disagreed_at),
            "status/clock-was-wrong",
            [Host(host)],
            "{} warns of its clock, although all clocks agree",
            name(host)
        );
        require!(
            !is_new(Kind::LargePackets) || is_recent(previous.lossy_at),
            "status/packets-were-lost",
            [Host(host)],
            "{} warns of large packets, although the network has not lost them",
            name(host)
        );

        previous.at = world.now();
        previous.kinds = kinds;
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let Some(leader) = world.leader().and_then(|host| world.agent(host)) else { return Ok(()) };
        let is_current = world.agents().all(|(host, _)| world.hosts[host].config.protocol >= Protocol::V15);
        let common = Some(world.hosts[0].wall_s).filter(|clock| world.hosts.iter().all(|host| host.wall_s == *clock));
        let Some(reference) = common.or_else(|| reference_clock(world, leader).filter(|_| is_current)) else {
            exempts("status/clock-named", true);
            return Ok(());
        };

        for (host, agent) in world.agents() {
            let target = &world.hosts[host];
            let is_member = if target.config.server {
                leader.raft().members().is_member(target.config.id)
            } else {
                leader.gossip().member(&target.config.name).is_some_and(|member| member.status().is_live())
            };
            let error_s = target.wall_s.abs_diff(reference);
            let warns = agent.conditions().iter().any(|condition| condition.kind == Kind::Clock);
            require!(
                exempts("status/clock-named", !is_member) || if warns { error_s > 0 } else { error_s < FAR_S },
                "status/clock-named",
                [Host(host)],
                "the clock of {} is {error_s} s from the servers' clocks, but the agent's warnings are {:?}",
                name(host),
                agent.conditions()
            );
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        if self.disagreed_at.is_some() { world.settling_time() + MEMORY } else { Duration::ZERO }
    }
}
