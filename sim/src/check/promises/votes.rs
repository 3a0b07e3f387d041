//! Checks votes and pre-votes against the requests and heartbeats that the voter has received.
//!
//! | rule | guarantee |
//! |---|---|
//! | `promise/vote-for-current-log` | A vote answers the request of a candidate whose log is at least as up to date. |
//! | `promise/vote-block` | For one election timeout after it has answered a heartbeat, a server votes only in a leadership transfer. A restart does not end this period. |

use std::collections::BTreeMap;

use lictor_core::id::{PeerId, Round, Term};
use lictor_core::raft::{Message, MessageKind, Position, Raft};
use lictor_core::time::Instant;

use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::World;

/// The identity of a request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ballot {
    term: Term,
    candidate: PeerId,
    is_pre_vote: bool,
}

/// What the requests for one ballot justify.
#[derive(Clone, Copy, Debug, Default)]
struct Requested {
    has_current_log: bool,
    is_transfer: bool,
}

/// The evidence for the votes of one host. Times are on the host's clock.
#[derive(Debug, Default)]
pub(super) struct Votes {
    requests: BTreeMap<Ballot, Requested>,
    /// The requests of the current step, each with the end of the candidate's log.
    fresh: Vec<(Ballot, Position)>,
    /// The first arrival of each round of heartbeats, from the last answered one on. An answer may wait for the disk while
    /// later heartbeats arrive.
    heard: BTreeMap<(Term, Round), Instant>,
    /// The term of the last answered heartbeat, and the end of the vote block that the answer has promised.
    block: (Term, Instant),
}

fn is_current(candidate: Position, voter: &Raft) -> bool {
    let own = voter.log().last();
    candidate.term > own.term || candidate.term == own.term && candidate.index >= own.index
}

impl Votes {
    pub(super) fn receive(&mut self, world: &World, host: usize, from: PeerId, message: &Message) {
        let (last, is_pre_vote, is_transfer) = match message.kind {
            MessageKind::PreVote { last } => (last, true, false),
            MessageKind::Vote { last, transfer } => (last, false, transfer),
            MessageKind::Heartbeat { round, .. } => {
                self.heard.entry((message.term, round)).or_insert(world.hosts[host].clock.local(world.now()));
                return;
            }
            _ => return,
        };
        let ballot = Ballot { term: message.term, candidate: from, is_pre_vote };
        let requested = self.requests.entry(ballot).or_default();
        requested.is_transfer |= is_transfer;
        requested.has_current_log |= world.agent(host).is_some_and(|agent| is_current(last, agent.raft()));
        self.fresh.push((ballot, last));
    }

    /// Compares the step's requests with the log after the step, which the step may have truncated.
    pub(super) fn compare_logs(&mut self, raft: &Raft) {
        for (ballot, last) in self.fresh.drain(..) {
            self.requests.entry(ballot).or_default().has_current_log |= is_current(last, raft);
        }
    }

    pub(super) fn send(&mut self, world: &World, host: usize, to: PeerId, message: &Message) -> CheckOutcome {
        let term = message.term;
        let is_pre_vote = match message.kind {
            MessageKind::PreVoteReply { granted: true } => true,
            MessageKind::VoteReply { granted: true } => false,
            MessageKind::Vote { transfer: false, .. } => return self.check_block(world, host, term, "campaigned"),
            MessageKind::HeartbeatReply { round, .. } if round > Round(0) => {
                if let Some(heard) = self.heard.get(&(term, round)).copied() {
                    self.block = (term, heard + world.hosts[host].config.raft.election_timeout);
                    self.heard.retain(|later, _| *later >= (term, round));
                }
                return Ok(());
            }
            _ => return Ok(()),
        };

        let act = if is_pre_vote { "granted a pre-vote" } else { "granted a vote" };
        let requested = self.requests.get(&Ballot { term, candidate: to, is_pre_vote }).copied().unwrap_or_default();
        require!(
            requested.has_current_log,
            "promise/vote-for-current-log",
            [Host(host), Term(term)],
            "{} {act} for term {term}, although the candidate has sent no request with an up-to-date log",
            name(host)
        );
        if requested.is_transfer { Ok(()) } else { self.check_block(world, host, term, act) }
    }

    /// Checks that a restarted server would still refuse a candidate, by asking a copy of its raft state for a vote.
    pub(super) fn check_restart(&mut self, world: &World, host: usize) -> CheckOutcome {
        self.requests.clear();
        let Some(raft) = world.agent(host).map(|agent| agent.raft()) else { return Ok(()) };
        let term = raft.status().term;
        if term == Term(0) {
            // The disk is new, so this is another server.
            self.block = (Term(0), Instant::ZERO);
            self.heard.clear();
        }
        let Some(candidate) = raft.members().others(world.hosts[host].config.id).next() else { return Ok(()) };

        let mut copy = raft.clone();
        let kind = MessageKind::Vote { last: raft.log().last(), transfer: false };
        copy.handle_message(raft.now(), candidate, Message { term: term.next(), kind });
        if copy.status().term == term {
            return Ok(());
        }
        self.check_block(world, host, term.next(), "has restarted, and would grant a vote")
    }

    fn check_block(&self, world: &World, host: usize, term: Term, act: &str) -> CheckOutcome {
        let (leader_term, until) = self.block;
        let now = world.hosts[host].clock.local(world.now());
        require!(
            term <= leader_term || until <= now,
            "promise/vote-block",
            [Host(host), Term(term)],
            "{} {act} for term {term}, although the leader of term {leader_term} relies on it for another {}",
            name(host),
            span(until.since(now))
        );
        Ok(())
    }
}
