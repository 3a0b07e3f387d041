//! Carries out the leader's decisions on agents that take another agent's name (see `leadership/takeovers.rs`).

use crate::agent::Agent;
use crate::agent::calls::Caller;
use crate::agent::leadership::takeovers::{self, Decision, TakeoverContext};
use crate::api::{Error, Request, catalog, session};
use crate::id::Ticket;
use crate::peers::link::{Author, Sender, Signal};
use crate::state::store::Command;
use crate::time::Instant;

/// The outcome of [`Agent::prepare_takeover`].
#[derive(Clone, Copy, Debug)]
#[must_use]
pub(in crate::agent) enum Readiness {
    /// The command may be proposed. The log has the end of every session that must end first.
    Ready,
    /// The command must wait until the leader knows which agent owns the node. Nothing was proposed.
    OwnerInDoubt,
    /// The end of a session could not be proposed, so the command must not follow. Earlier ends stay in the log.
    ProposalFailed,
}

impl Agent {
    /// Returns whether a call's command may be proposed now. Otherwise, holds or fails the call. A new session gets the
    /// ID of its agent.
    pub(super) fn admit_to_node(&mut self, ticket: Ticket, command: &mut Command) -> bool {
        let Some(node) = takeovers::node_of(command) else { return true };
        let Some(open) = self.calls.current(ticket) else { return false };
        // Give up early enough to answer before a forwarding agent times out.
        let deadline = open.leader_deadline.min(open.opened + self.cx.config.limits.forward_wait * 3 / 4);
        let author = open.author.as_deref().copied().or_else(|| local_sender(open.caller).map(Author::Via));
        match self.prepare_takeover(command, author) {
            Readiness::Ready => {
                let gossip = &self.membership.gossip;
                let holders = &self.membership.holders;
                let cx = TakeoverContext { now: self.cx.now, gossip, holders, store: &self.store };
                self.leadership.bind_session(command, author, cx);
                true
            }
            // A proposal can fail briefly, as during a handover. A lasting cause fails the call in both cases.
            Readiness::OwnerInDoubt | Readiness::ProposalFailed => {
                self.hold_or_fail_takeover(ticket, node, deadline);
                false
            }
        }
    }

    /// Holds a call for another attempt. Fails the call if the log accepts no writes, or if `deadline` is too close.
    fn hold_or_fail_takeover(&mut self, ticket: Ticket, node: &str, deadline: Instant) {
        if let Err(error) = self.claim_space(0) {
            self.calls.reply(ticket, Err(error));
        } else if self.cx.now + self.cx.config.raft.heartbeat_interval * 2 < deadline {
            self.hold(ticket);
        } else {
            let problem = format!("node {node} still belongs to another agent: try again, or use a unique node name");
            self.calls.reply(ticket, Err(Error::Invalid(problem)));
        }
    }

    /// Proposes the end of a replaced agent's sessions, if `command` gives its node to a newcomer.
    pub(in crate::agent) fn prepare_takeover(&mut self, command: &Command, author: Option<Author>) -> Readiness {
        let gossip = &self.membership.gossip;
        let mut store = &self.store;
        if !matches!(command, Command::CreateSession(_)) {
            if !takeovers::is_contested(command, author, gossip, store) {
                return Readiness::Ready;
            }
            // The log may hold further sessions of the previous agent, or the same takeover and the newcomer's sessions.
            let log = self.raft.log();
            store = self.lookahead.store(self.raft.status().term, store, |index| log.from(index));
        }

        let cx = TakeoverContext { now: self.cx.now, gossip, holders: &self.membership.holders, store };
        match self.leadership.decide_takeover(command, author, cx) {
            Decision::Proceed => Readiness::Ready,
            Decision::Wait => Readiness::OwnerInDoubt,
            Decision::EndSessions(sessions) => {
                for id in sessions {
                    if self.propose_command(&Command::DestroySession { id, expired: false }).is_none() {
                        return Readiness::ProposalFailed;
                    }
                }
                Readiness::Ready
            }
        }
    }
}

/// Returns the signal that tells a server where a forwarded call comes from.
///
/// A follower names the sender of what it relays. Otherwise the leader would take a newcomer's request for that of the
/// follower's own client.
pub(super) fn signal_of_author(
    author: Option<&Author>,
    caller: Caller,
    request: &Request,
    is_for_own_leader: bool,
) -> Option<Signal> {
    match (author, request) {
        (Some(Author::Agent(sender)), _) => Some(Signal::OwnWrite(*sender)),
        (_, Request::Catalog(catalog::Request::Register(_)) | Request::Session(session::Request::Create(_)))
            if is_for_own_leader =>
        {
            local_sender(caller).map(Signal::Relayed)
        }
        _ => None,
    }
}

/// Returns the agent of this datacenter that has forwarded a call.
const fn local_sender(caller: Caller) -> Option<Sender> {
    match caller {
        Caller::Peer { peer, address, remote: false, .. } => Some(Sender { id: peer, address }),
        _ => None,
    }
}
