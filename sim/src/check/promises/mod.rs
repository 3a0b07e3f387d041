//! Checks promises at the moment when an agent makes them. The evidence is the simulator's record of the messages that
//! the agent has really sent and received. A broken rule therefore needs no second fault to show.
//!
//! | file | subject |
//! |---|---|
//! | `leadership.rs` | leases, commits and removals of a leader |
//! | `commits.rs` | commits of a follower |
//! | `votes.rs` | votes, and the promise not to vote |
//! | `reads.rs` | reads that are not stale, on servers and from a client agent's copies |
//! | `waits.rs` | the wait time of forwarded blocking queries |
//!
//! [`power_cuts`](super::power_cuts) compares promises with the disk.

mod commits;
mod leadership;
mod reads;
mod votes;
mod waits;

use std::collections::BTreeMap;

use lictor_core::api::{Call, Request, operator};
use lictor_core::id::{CallId, PeerId, Round, Term};
use lictor_core::io::Input;
use lictor_core::raft::MessageKind;
use lictor_core::rpc::{Body, Envelope};

use super::{CheckOutcome, Checker};
use crate::world::kernel::{Answer, OpenCall, World};
use commits::Commits;
use leadership::Leadership;
use reads::Reads;
use votes::Votes;
use waits::Waits;

/// The evidence about one host.
#[derive(Debug, Default)]
struct Evidence {
    /// The last term that the running agent has led.
    leadership: Option<Leadership>,
    commits: Commits,
    votes: Votes,
    reads: Reads,
    waits: Waits,
    /// The servers whose removal an operator has requested from the running agent.
    requested_removals: Vec<operator::Peer>,
}

impl Evidence {
    fn note_call(&mut self, call: &Call) {
        if let Request::Operator(operator::Request::RemovePeer(peer)) = &call.request {
            self.requested_removals.push(peer.clone());
        }
    }
}

/// The heartbeats that a server has answered.
#[derive(Clone, Copy, Debug, Default)]
struct Answered {
    /// The last round that the server answered while it was not on probation.
    counted: (Term, Round),
    is_on_probation: bool,
}

/// The checker of promises.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    hosts: Vec<Evidence>,
    answered: BTreeMap<PeerId, Answered>,
}

impl Promises {
    fn evidence(&mut self, host: usize) -> &mut Evidence {
        if self.hosts.len() <= host {
            self.hosts.resize_with(host + 1, Evidence::default);
        }
        &mut self.hosts[host]
    }

    /// Returns the part of a server's answer to `round` that may count in a quorum.
    fn counted_round(&self, from: PeerId, term: Term, round: Round) -> Round {
        match self.answered.get(&from).filter(|answered| answered.is_on_probation) {
            Some(Answered { counted: (counted_term, counted), .. }) if *counted_term == term => round.min(*counted),
            Some(_) => Round(0),
            None => round,
        }
    }

    fn open(&mut self, world: &World, host: usize, id: CallId, call: &Call) {
        let evidence = self.evidence(host);
        evidence.note_call(call);
        evidence.reads.open(world, host, id, call);
    }

    fn receive(&mut self, world: &World, host: usize, envelope: &Envelope) {
        if let Body::Forward(forward) = &envelope.body {
            self.evidence(host).note_call(&forward.call);
        }
        let Body::Raft(message) = &envelope.body else {
            return self.evidence(host).reads.receive(world, host, envelope);
        };
        let from = envelope.from;
        let round = match message.kind {
            MessageKind::HeartbeatReply { round, .. } => Some(self.counted_round(from, message.term, round)),
            _ => None,
        };
        let evidence = self.evidence(host);
        evidence.commits.receive(message);
        evidence.votes.receive(world, host, from, message);

        let Some(leadership) = evidence.leadership.as_mut().filter(|it| it.term == message.term) else { return };
        leadership.receive_reply(world, host, from, &message.kind);
        if let Some(round) = round {
            leadership.receive_round(from, round);
        } else if let MessageKind::Appended { matched } = message.kind {
            leadership.receive_matched(from, matched);
        }
    }

    fn note_answer(&mut self, world: &World, host: usize, term: Term, round: Round) {
        let is_on_probation = world.agent(host).is_some_and(|agent| agent.raft().is_on_probation());
        let answered = self.answered.entry(world.hosts[host].config.id).or_default();
        answered.is_on_probation = is_on_probation;
        if !is_on_probation {
            answered.counted = answered.counted.max((term, round));
        }
    }
}

impl Checker for Promises {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let evidence = self.evidence(host);
        evidence.leadership = None;
        evidence.reads = Reads::default();
        evidence.waits = Waits::default();
        evidence.requested_removals.clear();
        evidence.commits = Commits::new(world, host);
        evidence.votes.check_restart(world, host)
    }

    fn handle_inputs(&mut self, world: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        for input in inputs {
            match input {
                Input::Call { id, call, .. } => self.open(world, host, *id, call),
                Input::Packet(packet) => self.receive(world, host, packet.envelope()),
                _ => {}
            }
        }

        // The step may answer a read and then end the leadership.
        if let Evidence { leadership: Some(leadership), reads, .. } = self.evidence(host) {
            leadership.confirm(world, host);
            reads.back_by(world, host, leadership);
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(raft) = world.agent(host).map(|agent| agent.raft()) else { return Ok(()) };
        let evidence = self.evidence(host);
        evidence.votes.compare_logs(raft);
        evidence.commits.check(host, raft)?;
        if !raft.is_leader() {
            evidence.leadership.iter_mut().for_each(|leadership| leadership.end(world.now()));
            return Ok(());
        }

        evidence.leadership.take_if(|leadership| leadership.term != raft.status().term);
        let leadership = evidence.leadership.get_or_insert_with(|| Leadership::new(raft));
        leadership.check_removals(world, host, raft, &evidence.requested_removals)?;
        leadership.check(world, host, raft)?;
        evidence.reads.back_by(world, host, leadership);
        Ok(())
    }

    fn handle_message(&mut self, world: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        let host = world.host_of[server];
        if let Body::Forward(forward) = &envelope.body {
            self.evidence(host).waits.send(world, host, forward)?;
        }
        let Body::Raft(message) = &envelope.body else { return self.evidence(host).reads.send(host, envelope) };
        if let MessageKind::HeartbeatReply { round, .. } = message.kind {
            self.note_answer(world, host, message.term, round);
        }

        let evidence = self.evidence(host);
        if let Some(leadership) = evidence.leadership.as_mut().filter(|it| it.term == message.term) {
            leadership.send(world, host, &message.kind);
        }
        evidence.votes.send(world, host, envelope.to, message)
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Evidence { leadership, reads, .. } = self.evidence(call.host);
        if !call.is_fed && call.remote.is_none() {
            // The published view has answered.
            reads.open(world, call.host, id, &call.call);
            leadership.iter().for_each(|leadership| reads.back_by(world, call.host, leadership));
        }
        reads.close(call.host, id, matches!(answer, Answer::Reply(Ok(_))))
    }
}
