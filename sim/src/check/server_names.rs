//! Checks the decision to verify the name in the servers' certificates.
//!
//! | rule | meaning |
//! |---|---|
//! | `server-names/decision-justified` | The first agent to verify is a server, and each of its raft members has had the name. |
//! | `server-names/false-stays` | An agent with `verify_server_hostname = false` verifies nobody. |
//! | `server-names/driver-informed` | The driver enforces exactly what the agent has decided. |
//! | `server-names/unnamed-not-added` | A leader that verifies adds no server that has never had the name. |
//! | `server-names/unnamed-not-chosen` | A client agent that verifies forwards no call to such a server. |
//! | `server-names/all-verify` | After the faults, every agent verifies if all servers have the name. |
//!
//! Gossip may carry an outdated report, so the rules ask whether a server has ever had the name. The opposite of the two
//! refusals is the recovery after the faults, in which a server with a replaced certificate must become a voter.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::id::{PeerId, Term};
use lictor_core::io::Input;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::Duration;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// The checker of the decision and its effects.
#[derive(Debug, Default)]
pub(crate) struct Verification {
    /// The servers that have run with the name.
    named: BTreeSet<PeerId>,
    /// The servers that have run without the name.
    unnamed: BTreeSet<PeerId>,
    has_decided: bool,
    /// The term and the raft members of each host whose last step ended as a leader that has the name and verifies it.
    leaders: BTreeMap<usize, (Term, BTreeSet<PeerId>)>,
}

/// Returns whether an agent verifies the servers of its own datacenter.
pub(crate) fn verifies_own_servers(world: &World, agent: &Agent) -> bool {
    agent.verified_datacenters().contains(&world.hosts[0].config.datacenter)
}

/// Returns whether a host has the name and lets the datacenter decide.
fn consents(world: &World, host: usize) -> bool {
    world.hosts[host].name_settings.as_ref().is_some_and(|it| it.has_name == Some(true) && !it.is_disabled)
}

fn is_disabled(world: &World, host: usize) -> bool {
    world.hosts[host].name_settings.as_ref().is_none_or(|settings| settings.is_disabled)
}

impl Verification {
    fn never_had_name(&self, id: PeerId) -> bool {
        self.unnamed.contains(&id) && !self.named.contains(&id)
    }
}

impl Checker for Verification {
    fn handle_start(&mut self, _: &mut World, host: usize) -> CheckOutcome {
        self.leaders.remove(&host);
        Ok(())
    }

    fn handle_inputs(&mut self, world: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        let config = &world.hosts[host].config;
        for input in inputs.iter().filter(|_| config.server) {
            if let Input::ServerName(settings) = input {
                let servers = if settings.has_name == Some(true) { &mut self.named } else { &mut self.unnamed };
                servers.insert(config.id);
            }
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let before = self.leaders.remove(&host);
        let Some(agent) = world.agent(host) else { return Ok(()) };
        require!(
            agent.verified_datacenters().is_empty() || !is_disabled(world, host),
            "server-names/false-stays",
            [Host(host)],
            "{} verifies {:?} against its settings",
            name(host),
            agent.verified_datacenters()
        );
        if !verifies_own_servers(world, agent) {
            return Ok(());
        }

        let members = || agent.raft().members().servers.keys().copied();
        if !std::mem::replace(&mut self.has_decided, true) {
            let unproven: Vec<PeerId> = members().filter(|id| !self.named.contains(id)).collect();
            require!(
                members().next().is_some() && unproven.is_empty(),
                "server-names/decision-justified",
                [Host(host)],
                "{} has decided to verify its {} servers, of which {unproven:?} have never had the name",
                name(host),
                members().count()
            );
        }

        if agent.raft().is_leader() && consents(world, host) {
            let term = agent.raft_status().term;
            if let Some((_, before)) = before.filter(|(former, _)| *former == term) {
                let added = members().find(|id| !before.contains(id) && self.never_had_name(*id));
                require!(
                    added.is_none(),
                    "server-names/unnamed-not-added",
                    [Host(host)],
                    "{} verifies its servers, but has added {added:?}, which lacks the name",
                    name(host)
                );
            }
            self.leaders.insert(host, (term, members().collect()));
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host) else { return Ok(()) };
        let decided = agent.verified_datacenters();
        let enforced = &world.hosts[host].verified;
        require!(
            decided == enforced,
            "server-names/driver-informed",
            [Host(host)],
            "{} has decided to verify {decided:?}, but its driver verifies {enforced:?}",
            name(host)
        );
        Ok(())
    }

    fn handle_message(&mut self, world: &mut World, _: usize, envelope: &Envelope) -> CheckOutcome {
        if !matches!(envelope.body, Body::Forward(_)) || !self.never_had_name(envelope.to) {
            return Ok(());
        }
        let Some(host) = world.hosts.iter().position(|host| host.config.id == envelope.from) else { return Ok(()) };
        let sender = &world.hosts[host];
        require!(
            sender.config.server || !sender.verified.contains(&sender.config.datacenter),
            "server-names/unnamed-not-chosen",
            [Host(host)],
            "{} verifies its servers, but forwards a call to {}, which lacks the name",
            name(host),
            envelope.to
        );
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let Some(leader) = world.leader() else { return Ok(()) };
        let servers = || world.agents().map(|(host, _)| host).filter(|host| world.hosts[*host].config.server);
        let running: BTreeSet<PeerId> = servers().map(|host| world.hosts[host].config.id).collect();
        // A dead server without the name holds back the decision for as long as the pool lists it.
        let is_due = servers().all(|host| consents(world, host))
            && self.unnamed.is_subset(&running)
            && world.record.raft.members().is_some_and(|it| it.servers.keys().all(|id| running.contains(id)));
        let leader_verifies =
            consents(world, leader) && world.agent(leader).is_some_and(|agent| verifies_own_servers(world, agent));
        if !is_due && !leader_verifies {
            return Ok(());
        }

        for (host, agent) in world.agents().filter(|(host, _)| !is_disabled(world, *host)) {
            require!(
                verifies_own_servers(world, agent)
                    || exempts("server-names/all-verify", !world.belongs_to_cluster(host, leader)),
                "server-names/all-verify",
                [Host(host), Host(leader)],
                "{} does not verify its servers, although they have the name",
                name(host)
            );
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + world.time_to_see_all() * 3
    }
}
