//! Checks how a cluster forms and shrinks without an operator.
//!
//! | rule | guarantee |
//! |---|---|
//! | `scaling/proposal-complete` | Only a server with `bootstrap_expect` proposes a cluster, and only with its full count. |
//! | `scaling/lost-log-declines` | A server that has lost its log makes no promise. |
//! | `scaling/successor-promoted` | The last voter announces no leave while it sees a live non-voter. |
//! | `scaling/removal-confirmed` | The node of an ephemeral agent fails before it is removed, and stays for its timeout. |
//!
//! The opposites are the recovery after the faults, `scaling/last-voter-leaves` and `casualty/node-removed`.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::health::{CRITICAL, SERF_CHECK_ID};
use lictor_core::api::{Request, agent};
use lictor_core::case::without_case;
use lictor_core::gossip::Status;
use lictor_core::id::{CallId, Index};
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::rpc::{Body, BootstrapMessage, Envelope};
use lictor_core::store::Command;
use lictor_core::time::Instant;

use super::catalog::written_nodes;
use super::session::DRIFT_PERCENT;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::{Answer, OpenCall, World};

/// The checker of bootstraps, of the last voter's leave, and of the removal of ephemeral nodes.
#[derive(Debug, Default)]
pub(crate) struct Scaling {
    /// The last committed entry that was checked.
    checked: Index,
    /// The first time at which any agent listed each member as failed or unseen.
    first_missed: BTreeMap<String, Instant>,
    /// The lowercase names of the nodes that may go for another reason: a client's write, a leave or an earlier removal.
    released: BTreeSet<String>,
    /// The hosts that were the last voter, with a live non-voter, when they were asked to leave.
    last_voters: BTreeSet<usize>,
}

/// Returns whether a host is the only voter, and sees a non-voter as alive.
fn needs_successor(world: &World, host: usize) -> bool {
    let Some((agent, members)) = world.agent(host).zip(world.record.raft.members()) else { return false };
    let is_heir = |other: usize| {
        let config = &world.hosts[other].config;
        let is_alive = agent.gossip().member(&config.name).is_some_and(|member| member.status() == Status::Alive);
        other != host && members.is_member(config.id) && is_alive
    };
    members.voters().eq([world.hosts[host].config.id]) && (0..world.hosts.len()).any(is_heir)
}

impl Scaling {
    /// Checks a committed entry, if it removes the node of an ephemeral agent.
    fn check_removal(&mut self, world: &World, index: Index) -> CheckOutcome {
        let model = &world.record.model;
        let Some(Command::Deregister(removal)) = &model.step(index).command else { return Ok(()) };
        let node = &removal.node;
        let Some(timeout) = world.fleet.ephemeral.get(node) else { return Ok(()) };
        let Some(check) = model.at(index.prev()).check(node, SERF_CHECK_ID) else { return Ok(()) };
        // The node of a replaced machine also goes if no leader has ever met that machine.
        let Some(host) = world.hosts.iter().position(|host| host.config.name == *node) else { return Ok(()) };
        if model.at(index).node(node).is_some() || !self.released.insert(without_case(node).into_owned()) {
            return Ok(());
        }

        let missed_for = world.now().since(self.first_missed.get(node).copied().unwrap_or(world.now()));
        require!(
            check.status == CRITICAL && missed_for >= *timeout * (100 - DRIFT_PERCENT) / 100,
            "scaling/removal-confirmed",
            [Host(host), Entry(index)],
            "entry {index} removes the {} node {node} {} after its first failure, but its reconnect timeout is {}",
            check.status,
            span(missed_for),
            span(*timeout)
        );
        Ok(())
    }

    fn note_request(&mut self, world: &World, call: &OpenCall) {
        if world.hosts.iter().all(|host| host.reconnect_timeout.is_none()) {
            return;
        }
        let nodes = match &call.call.request {
            Request::Agent(agent::Request::Leave) => vec![world.hosts[call.host].config.name.as_str()],
            Request::Agent(agent::Request::ForceLeave { node, .. }) => vec![node.as_str()],
            request => written_nodes(request),
        };
        self.released.extend(nodes.into_iter().map(|node| without_case(node).into_owned()));
    }
}

impl Checker for Scaling {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.last_voters.remove(&host);
        for unseen in world.agent(host).into_iter().flat_map(|agent| agent.gossip().unseen()) {
            self.first_missed.entry(unseen.member.name.to_string()).or_insert(world.now());
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, _: usize, notice: &Notice) -> CheckOutcome {
        if let Notice::Pool(PoolEvent::Failed { name, .. }) = notice {
            self.first_missed.entry(name.clone()).or_insert(world.now());
        }
        Ok(())
    }

    fn handle_message(&mut self, world: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        let Body::Bootstrap(message) = &envelope.body else { return Ok(()) };
        let Some(sender) = world.hosts.iter().find(|host| host.server == server) else { return Ok(()) };
        let expect = sender.config.gossip.bootstrap_expect as usize;
        match message {
            BootstrapMessage::Proposed { configuration, .. } => require!(
                (1..=configuration.voter_count()).contains(&expect),
                "scaling/proposal-complete",
                [Server(server)],
                "{} expects {expect} servers, but proposes the cluster {configuration}",
                name(server)
            ),
            BootstrapMessage::Promised { .. } => require!(
                !sender.must_rejoin,
                "scaling/lost-log-declines",
                [Server(server)],
                "{} has lost its log, but promises to found another cluster",
                name(server)
            ),
            BootstrapMessage::Declined { .. } | BootstrapMessage::Withdrawn { .. } => {}
        }
        Ok(())
    }

    fn handle_call(&mut self, world: &mut World, _: CallId, call: &OpenCall) -> CheckOutcome {
        if matches!(call.call.request, Request::Agent(agent::Request::Leave)) && needs_successor(world, call.host) {
            self.last_voters.insert(call.host);
        }
        self.note_request(world, call);
        Ok(())
    }

    /// Covers the writes that were routed through another datacenter.
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, _: &Answer) -> CheckOutcome {
        self.note_request(world, call);
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if self.last_voters.contains(&host) && world.agent(host).is_some_and(|agent| agent.view().is_leaving()) {
            self.last_voters.remove(&host);
            require!(
                !needs_successor(world, host),
                "scaling/successor-promoted",
                [Host(host)],
                "{} leaves as the last voter, and strands a live non-voter",
                name(host)
            );
        }

        if world.fleet.ephemeral.is_empty() {
            self.checked = world.record.model.applied();
        }
        while self.checked < world.record.model.applied() {
            self.checked = self.checked.next();
            self.check_removal(world, self.checked)?;
        }
        Ok(())
    }
}
