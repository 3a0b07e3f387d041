//! Checks how leadership moves while servers are *deaf*, meaning that they receive no gossip.
//!
//! | rule | guarantee |
//! |---|---|
//! | `raft/deaf-leader-hands-over` | A deaf leader begins a transfer if two undisturbed voters gossip with each other. |
//! | `raft/deaf-servers-keep-leader` | While all servers are deaf, at most one leader hands over without another reason. |

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::{Call, Request, operator};
use lictor_core::gossip::State;
use lictor_core::id::Term;
use lictor_core::io::{Input, Notice, ServerEvent};
use lictor_core::raft::MessageKind;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker, envelope_in};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::disturbances::{Cause, Channel};
use crate::world::tally::exempts;

/// The time without gossip after which a server counts as deaf.
const DEAF_AFTER: Duration = Duration::from_secs(2);

/// The promised ten seconds, with a margin for rounds that each wait for a heartbeat.
const HANDOVER_TIME: Duration = Duration::from_secs(15);

/// How long a request, an unhealthy disk or a lost file explains a transfer.
const REASON_LASTS: Duration = Duration::from_secs(10);

/// The checker of the leadership transfers that gossip causes.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    /// The time at which each host last received gossip.
    heard: BTreeMap<usize, Instant>,
    /// The last time at which a leader had another reason to hand over.
    other_reason: Option<Instant>,
    /// The term that should end with a transfer, and since when.
    due: Option<(Term, Instant)>,
    /// The term and the time of the last transfer among deaf servers.
    last_transfer: Option<(Term, Instant)>,
}

fn call_in(input: &Input) -> Option<&Call> {
    if let Input::Call { call, .. } = input {
        return Some(call);
    }
    if let Body::Forward(forward) = &envelope_in(input)?.body { Some(&forward.call) } else { None }
}

/// Returns whether two followers could take over from a leader, and have been undisturbed since `since`.
fn has_successors(world: &World, host: usize, leader: &Agent, since: Instant) -> bool {
    let is_fit = |other: usize, agent: &Agent| {
        let config = agent.view().config();
        leader.raft().members().is_voter(config.id)
            && leader
                .gossip()
                .member(agent.gossip().name().as_str())
                .is_some_and(|it| it.address == config.gossip.address)
            && agent.raft().leader() == leader.raft().leader()
            && !agent.raft().is_unfit_to_lead()
            && !agent.raft().is_on_probation()
            && !world.is_host_disturbed(other, Cause::ALL, since)
            && !world.is_link_disturbed(host, other, Channel::Rpc, since)
    };
    let followers = || world.agents().filter(|(other, agent)| *other != host && is_fit(*other, agent));
    let gossips = |one: usize, agent: &Agent| {
        followers().any(|(other, peer)| {
            let is_alive =
                agent.gossip().member(peer.gossip().name().as_str()).is_some_and(|it| it.state == State::Alive);
            one != other && is_alive && !world.is_link_disturbed(one, other, Channel::Gossip, since)
        })
    };
    is_fit(host, leader) && followers().any(|(one, agent)| gossips(one, agent))
}

impl Checker for Handovers {
    fn handle_inputs(&mut self, world: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        for input in inputs {
            if matches!(input, Input::Datagram { .. } | Input::Stream { .. }) {
                self.heard.insert(host, world.now());
            } else if let Some(call) = call_in(input)
                && matches!(call.request, Request::Operator(operator::Request::TransferLeader { .. }))
            {
                self.other_reason = Some(world.now());
            }
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, _: usize, notice: &Notice) -> CheckOutcome {
        if matches!(notice, Notice::Servers(ServerEvent::HandsOver { .. }) | Notice::Files(_)) {
            self.other_reason = Some(world.now());
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(leader) = world.agent(host).filter(|agent| agent.raft().is_leader()) else { return Ok(()) };
        let now = world.now();
        let term = leader.raft_status().term;
        let since = self.due.take().filter(|(due, _)| *due == term).map_or(now, |(_, since)| since);
        let is_deaf = self.heard.get(&host).is_some_and(|at| now.since(*at) > DEAF_AFTER);
        if !is_deaf
            || leader.raft().is_transferring()
            || exempts("raft/deaf-leader-hands-over", !has_successors(world, host, leader, since))
        {
            return Ok(());
        }

        // The leader notices the silence when its next probe fails.
        self.due = Some((term, since));
        let limit = HANDOVER_TIME + world.hosts[host].config.gossip.options.probe_interval * 2;
        require!(
            now.since(since) <= world.hosts[host].clock.lasts(limit),
            "raft/deaf-leader-hands-over",
            [Host(host), Term(term)],
            "{} has led without gossip for {limit:?}, although the gossip of other voters works",
            name(host)
        );
        Ok(())
    }

    fn handle_message(&mut self, world: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        let Body::Raft(message) = &envelope.body else { return Ok(()) };
        let MessageKind::TimeoutNow = message.kind else { return Ok(()) };

        let now = world.now();
        let is_departing = world.hosts.iter().any(|host| host.config.id == envelope.from && host.is_stopping())
            || world.record.raft.members().is_none_or(|members| !members.is_voter(envelope.from));
        if is_departing || self.other_reason.is_some_and(|at| now.since(at) < REASON_LASTS) {
            self.last_transfer = None;
            return Ok(());
        }

        let Some((term, at)) = self.last_transfer.replace((message.term, now)) else { return Ok(()) };
        let has_heard = world.servers().any(|(host, _)| self.heard.get(&host).is_some_and(|it| *it + DEAF_AFTER > at));
        // An election in between has another cause.
        require!(
            has_heard || message.term.0 != term.0 + 1,
            "raft/deaf-servers-keep-leader",
            [Server(server), Term(message.term)],
            "{} passed on the leadership that it was handed, although no server receives gossip",
            name(server)
        );
        Ok(())
    }
}
