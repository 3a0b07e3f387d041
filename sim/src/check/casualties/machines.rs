//! Checks that the nodes of dead agents fail, and that replaced machines lose their sessions.

use std::collections::BTreeMap;

use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::case::same_name;
use lictor_core::gossip::Status;
use lictor_core::id::{PeerId, SessionId};
use lictor_core::time::{Duration, Instant};

use super::quorum::is_linked;
use super::{Sample, WRITES_WITHIN};
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::disturbances::{Cause, Channel};
use crate::world::kernel::{CheckOutcome, World};
use crate::world::tally::{checked, exempts};

const SESSION_ENDS: &str = "casualty/session-ends";
const FOLLOWS_MACHINE: &str = "casualty/session-follows-machine";

/// The time that a leader gets beyond gossip's longest suspicion, which is 24 s for up to ten agents.
const BEYOND_SUSPICION: Duration = Duration::from_secs(21);

/// The interval at which the leader undoes the writes of clients to a failed node.
const FULL_PASS: Duration = Duration::from_secs(60);

/// The extra time of a new leader, which trusts a node's ID in the catalog over gossip until its second full pass.
const INHERITED_TRUST: Duration = Duration::from_secs(20);

/// The time in which an agent with a healthy disk saves a new member, including one retry.
const SAVES_WITHIN: Duration = Duration::from_secs(6);

/// The warning about a leader whose gossip does not work.
const WARNING: &str = "gossip-port";

/// The last machine that has run an agent under some name.
#[derive(Debug)]
struct Machine {
    host: usize,
    id: PeerId,
    last_alive: Instant,
}

/// A session that depends on the health of a replaced machine.
#[derive(Debug)]
struct Orphan {
    host: usize,
    node: String,
    replaced: Instant,
    /// The last time at which the catalog lacked the successor's ID.
    successor_unlisted: Instant,
}

/// A server's knowledge of a member.
#[derive(Debug)]
struct Acquaintance {
    since: Instant,
    /// The last process of the server that listed the member.
    generation: u64,
    /// Whether the server has had the time to save the member.
    is_saved: bool,
}

/// The real state of all machines.
#[derive(Debug, Default)]
pub(super) struct Machines {
    by_name: BTreeMap<String, Machine>,
    orphans: BTreeMap<SessionId, Orphan>,
    /// The sessions that record an agent whose name the leader lists for another machine, each with the start of that state.
    displaced: BTreeMap<SessionId, Instant>,
    /// The members that each server's host must know, by name.
    known: BTreeMap<usize, BTreeMap<String, Acquaintance>>,
    /// The last time at which the leader's gossip with a running agent was disturbed, apart from blocked ports.
    gossip_disturbed: Instant,
    /// The last time at which the voters' gossip ports allowed a verdict.
    able: Instant,
    /// The last time at which they did not. A dead agent may then keep its node, but only if the status names the port.
    unable: Instant,
}

impl Machines {
    /// Records the start of an agent, and the sessions of the machine that it replaces.
    pub(super) fn note_start(&mut self, world: &World, host: usize) {
        let now = world.now();
        let config = &world.hosts[host].config;
        if world.hosts[host].started_empty == Some(now) {
            self.known.remove(&host);
        }

        let former = self.by_name.insert(config.name.clone(), Machine { host, id: config.id, last_alive: now });
        let Some(owner) = former.filter(|it| it.id != config.id).map(|it| it.id.0.to_string()) else { return };
        let state = world.record.model.latest();
        if state.node(&config.name).is_none_or(|node| node.id != owner) {
            return;
        }
        // The checks are counted here, because the leader usually ends these sessions before the next sample.
        for session in state.sessions().filter(|session| same_name(&session.node, &config.name)) {
            if session.checks.iter().any(|check| check == SERF_CHECK_ID) {
                let node = config.name.clone();
                let orphan = Orphan { host, node, replaced: now, successor_unlisted: now };
                self.orphans.insert(session.id, orphan);
                checked(SESSION_ENDS);
            }
            if session.agent.is_some_and(|agent| agent != config.id) {
                checked(FOLLOWS_MACHINE);
            }
        }
    }

    /// Records which agents run, and which members the servers know.
    pub(super) fn observe(&mut self, world: &World) {
        let now = world.now();
        for (host, agent) in world.agents() {
            let target = &world.hosts[host];
            if let Some(machine) = self.by_name.get_mut(&target.config.name) {
                machine.last_alive = now;
            }
            if target.plan.client {
                continue;
            }

            // A process may reap a member, but a restart must not lose a saved one.
            let known = self.known.entry(host).or_default();
            let generation = target.generation;
            known
                .retain(|node, it| agent.gossip().member(node).is_some() || it.is_saved && it.generation != generation);

            let can_save = !world.is_host_disturbed(host, Cause::ALL, now - SAVES_WITHIN);
            for member in agent.gossip().members() {
                let new = Acquaintance { since: now, generation, is_saved: false };
                let it = known.entry(member.name.to_string()).or_insert(new);
                it.generation = generation;
                it.is_saved |= can_save && now.since(it.since) >= SAVES_WITHIN;
                it.is_saved &= !matches!(member.status(), Status::Leaving | Status::Left);
            }
        }

        // A leave discards the whole saved list, including the members that the process has never seen.
        for (_, known) in self.known.iter_mut().filter(|(host, _)| world.hosts[**host].leaving.is_some()) {
            known.values_mut().for_each(|it| it.is_saved = false);
        }
    }

    pub(super) fn check(&mut self, sample: &Sample<'_>) -> CheckOutcome {
        let Sample { world, quorum, previous, .. } = *sample;
        let hears = |host: usize| !world.net.is_port_blocked(host, Channel::Gossip);
        let is_disturbed = |host: usize| {
            hears(host) && hears(quorum.leader) && !is_linked(world, host, quorum.leader, Channel::Gossip, previous)
        };
        if world.agents().any(|(host, _)| is_disturbed(host)) {
            self.gossip_disturbed = world.now();
        }

        // A blocked port is no excuse while some voter could lead, with another as the witness of its pings.
        if quorum.voters.iter().filter(|host| hears(**host)).count() >= quorum.voters.len().min(2) {
            self.able = world.now();
        } else {
            self.unable = world.now();
        }

        let (_, suspicion) = world.hosts[quorum.leader].config.gossip.options.suspicion_bounds(world.hosts.len());
        self.check_nodes(sample, suspicion + BEYOND_SUSPICION)?;
        self.check_sessions(sample, suspicion + BEYOND_SUSPICION)?;
        self.check_recorded_agents(sample, suspicion + BEYOND_SUSPICION)
    }

    /// Checks that no session outlives the machine that it records, whichever leader or snapshot it comes from.
    fn check_recorded_agents(&mut self, sample: &Sample<'_>, limit: Duration) -> CheckOutcome {
        let world = sample.world;
        let now = world.now();
        let runs = |id: PeerId| world.agents().any(|(host, _)| world.hosts[host].config.id == id);
        let before = std::mem::take(&mut self.displaced);
        for session in world.record.model.latest().sessions() {
            let Some(agent) = session.agent else { continue };
            let member = sample.leader.gossip().member(&session.node).filter(|member| member.status().is_live());
            let successor = member.and_then(|member| member.id()?.parse().ok()).map(PeerId);
            if runs(agent) || !successor.is_some_and(runs) {
                continue;
            }

            let displaced = before.get(&session.id).copied().unwrap_or(now);
            self.displaced.insert(session.id, displaced);
            let able = self.gossip_disturbed.max(self.unable).max(sample.quorum.since + INHERITED_TRUST);
            require!(
                !sample.is_overdue(displaced, limit) || exempts(FOLLOWS_MACHINE, !sample.is_overdue(able, limit)),
                FOLLOWS_MACHINE,
                [Host(sample.quorum.leader), Subject::session(session.id)],
                "session {} belongs to a dead machine, although the leader has listed another one as {} for {}",
                session.id,
                session.node,
                span(now.since(displaced))
            );
        }
        Ok(())
    }

    fn check_nodes(&self, sample: &Sample<'_>, limit: Duration) -> CheckOutcome {
        const RULE: &str = "casualty/node-fails";
        let now = sample.world.now();
        let leader = sample.quorum.leader;
        for (node, machine) in &self.by_name {
            if machine.last_alive == now || !sample.is_listed_alive(node) {
                continue;
            }

            // A leader that has never met an agent waits for minutes, which `catalog/no-stale-node` limits.
            let met = self.known.get(&leader).and_then(|known| known.get(node)).map_or(now, |it| it.since);
            let repaired = sample.overwritten_at(node).map_or(Instant::ZERO, |at| at + FULL_PASS);
            let since = machine.last_alive.max(met).max(repaired).max(self.gossip_disturbed);
            sample.check_named(leader, since.max(self.able), WARNING)?;
            require!(
                !sample.is_overdue(machine.last_alive, limit)
                    || exempts(RULE, !sample.is_overdue(since.max(self.unable), limit)),
                RULE,
                [Host(machine.host), Host(leader)],
                "the agent {node} has been dead for {}, but it keeps its services and sessions, although {} has led a \
                 working quorum for {}",
                span(now.since(machine.last_alive)),
                name(leader),
                span(now.since(sample.quorum.since))
            );
        }
        Ok(())
    }

    fn check_sessions(&mut self, sample: &Sample<'_>, limit: Duration) -> CheckOutcome {
        let now = sample.world.now();
        let state = sample.world.record.model.latest();

        self.orphans.retain(|id, _| state.session(*id).is_some());
        for (id, orphan) in &mut self.orphans {
            let successor = self.by_name[&orphan.node].id.0.to_string();
            if state.node(&orphan.node).is_none_or(|node| node.id != successor) {
                orphan.successor_unlisted = now;
            }

            // The leader learns of the successor only while that runs.
            let absent = sample.world.host_disturbed_until(orphan.host, Cause::PROCESS).unwrap_or_default();
            let since = orphan.replaced.max(absent).max(self.gossip_disturbed);
            sample.check_named(sample.quorum.leader, since.max(self.able), WARNING)?;
            let is_late = sample.is_overdue(orphan.replaced, limit)
                && !exempts(SESSION_ENDS, !sample.is_overdue(since.max(self.unable), limit));
            require!(
                !is_late && !sample.is_overdue(orphan.successor_unlisted, WRITES_WITHIN),
                SESSION_ENDS,
                [Host(orphan.host), Subject::session(*id)],
                "session {id} depends on the health of a dead machine, whose name {} another machine took {} ago",
                orphan.node,
                span(now.since(orphan.replaced))
            );
        }
        Ok(())
    }
}
