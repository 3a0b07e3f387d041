//! Messages from other agents: checked, and given to raft, a machine or a call.

use std::net::SocketAddr;

use super::Agent;
use super::calls::{ANY_SERVER, Caller};
use super::context::Origin;
use super::raft_view::RaftView;
use crate::id::PeerId;
use crate::io::Notice;
use crate::peers::rpc::{Body, Envelope, Forward, ForwardOutcome};
use crate::peers::wire::Malformed;
use crate::protocol::Protocol;
use crate::raft::{Change, Entry, Message, MessageKind, Payload};
use crate::state::store::Command;

impl Agent {
    /// Checks a message, records its sender, and dispatches it.
    pub(super) fn handle_message(&mut self, envelope: Envelope) {
        let Some(origin) = self.cx.origin_of(&envelope) else {
            return self.drop_message(Some(envelope.address), Malformed::Misdirected);
        };
        if let Err(reason) = self.check(&envelope.body) {
            return self.drop_message(Some(envelope.address), reason);
        }
        if let Some(original) = self.conflicting_address(envelope.from, envelope.address) {
            return self.drop_message(Some(envelope.address), Malformed::Copied(original));
        }
        let Envelope { from, address, body, knows, .. } = envelope;
        if origin == Origin::Remote {
            self.membership.note_remote_contact(self.cx.now, from);
        } else if self.cx.config.server {
            self.note_address(from, address, Some(knows));
        } else if self.membership.router.handle_sign_of_life(self.cx.now, from) {
            self.advance_held();
        }
        match body {
            // A client agent takes no part in raft or its bootstrap.
            Body::Raft(_) | Body::Moved { .. } | Body::Bootstrap(_) | Body::LeaderQuery if !self.cx.config.server => {}
            Body::Raft(mut message) => {
                if let MessageKind::Append { prev, commit, .. } = &message.kind
                    && *commit > prev.index
                {
                    self.journal.note_replay(*commit);
                }
                let lacks_space = match &mut message.kind {
                    MessageKind::Append { entries, .. } => !self.keep_fitting(entries),
                    MessageKind::Heartbeat { .. } => self.storage.is_full(),
                    _ => false,
                };
                if lacks_space && knows.min(self.cx.config.protocol) >= Protocol::V10 {
                    self.cx.reply_to(from, address, knows, Body::NoSpace);
                }
                if let MessageKind::PreVote { .. } | MessageKind::Vote { .. } = message.kind {
                    self.peers.note_candidate(from, address);
                }
                self.raft.handle_message(self.cx.now, from, message);
            }
            Body::Forward(forward) => {
                let remote = origin == Origin::Remote;
                let caller =
                    Caller::Peer { peer: from, address, origin: forward.origin, id: forward.id, remote, knows };
                self.handle_forward((from, address), caller, forward);
            }
            Body::ForwardReply { id, origin, outcome } => self.handle_answer(from, id, origin, outcome),
            Body::Announce => {}
            Body::NoSpace if self.raft.members().is_member(from) => self.leadership.note_no_space(self.cx.now, from),
            Body::NoSpace => {}
            Body::Moved { id, address } if self.conflicting_address(id, address).is_none() => {
                // The report is second-hand, so the server's version is unknown.
                self.note_address(id, address, None);
            }
            Body::Moved { .. } => {}
            Body::CancelForward { id, origin: run } => {
                let remote = origin == Origin::Remote;
                self.hang_up(Caller::Peer { peer: from, address, origin: run, id, remote, knows });
            }
            Body::LeaderQuery => self.cx.send_to(from, address, Body::LeaderReply(self.known_leader())),
            Body::LeaderReply(leader) if !self.cx.config.server => {
                self.learn_leader(from, leader);
            }
            Body::LeaderReply(_) => {}
            Body::Bootstrap(message) => {
                let raft = RaftView::of(&self.raft);
                self.membership.handle_bootstrap(&mut self.cx, &raft, &mut self.rng, (from, address), message);
            }
            Body::Exec(message) => self.services.handle_exec(&self.cx, from, address, message),
        }
    }

    /// Truncates a leader's entries to those for which the disk has room, and returns whether all have. An append without entries
    /// acts as a heartbeat. A new leader's no-op is always accepted, or that leader could not serve reads.
    fn keep_fitting(&mut self, entries: &mut Vec<Entry>) -> bool {
        let log = self.raft.log();
        let fits = |entry: &&Entry| {
            log.has(entry.position()) || self.storage.take_room(entry.size()) || matches!(entry.payload, Payload::Noop)
        };
        let (all, fitting) = (entries.len(), entries.iter().take_while(fits).count());
        entries.truncate(fitting);
        fitting == all
    }

    /// Refuses what no correct agent sends. Even an authenticated one may have damaged memory.
    fn check(&self, body: &Body) -> Result<(), Malformed> {
        match body {
            Body::Raft(message) if !self.raft.follows_term(message.term) => Err(Malformed::Term(message.term)),
            Body::Raft(Message { kind: MessageKind::Append { entries, .. }, .. }) => {
                let is_command = |entry: &Entry| match &entry.payload {
                    Payload::Command(bytes) => Command::decode(bytes, self.cx.config.protocol).is_ok(),
                    Payload::Noop | Payload::Configuration(_) => true,
                };
                entries.iter().all(is_command).then_some(()).ok_or(Malformed::Body)
            }
            Body::Forward(forward) if !forward.call.request.may_be_forwarded() => Err(Malformed::Request),
            _ => Ok(()),
        }
    }

    /// Counts and reports an invalid message.
    pub(super) fn drop_message(&mut self, from: Option<SocketAddr>, reason: Malformed) {
        self.dropped_messages += 1;
        self.cx.notify(Notice::Dropped { from, reason });
    }

    /// Handles a call that another agent forwards for its client.
    fn handle_forward(&mut self, (from, address): (PeerId, SocketAddr), caller: Caller, mut forward: Forward) {
        // A resend of a call that is still open.
        if self.calls.by_caller(&caller).is_some() {
            return;
        }
        if forward.call.request.changes_keyring() {
            if let Some(reply) = self.calls.seen.key_reply(caller) {
                lictor_base::reached!("a resent keyring change gets the stored reply");
                return self.calls.reply_to(caller, reply);
            }
            // Agents of release 0.2.0 and earlier send a keyring change without asking for the server's run.
            if forward.run == 0 {
                forward.run = self.calls.run_id;
            }
        }
        let term = Some(forward.term).filter(|term| *term != ANY_SERVER);
        let is_idempotent = forward.call.request.is_idempotent();
        if !is_idempotent && term.is_none() && forward.run != self.calls.run_id {
            lictor_base::reached!("a call is meant for an earlier run of its server");
            let outcome = ForwardOutcome::OtherRun { named: forward.run, run: self.calls.run_id };
            let (id, origin) = (forward.id, forward.origin);
            return self.cx.send_to(from, address, Body::ForwardReply { id, origin, outcome });
        }
        if is_idempotent || self.calls.seen.is_new(from, &forward, &RaftView::of(&self.raft)) {
            self.admit(caller, forward.call, term);
        }
    }

    /// Returns another address from which a server was just heard, which makes the sender a copy of it. The one at the
    /// address in raft's configuration is always the original.
    fn conflicting_address(&self, id: PeerId, address: SocketAddr) -> Option<SocketAddr> {
        if self.raft.address(id) == Some(address) {
            return None;
        }
        self.peers.conflicting_address(self.cx.now, self.cx.config.raft.election_timeout, id, address)
    }

    /// Records from where a server was heard. If the members' list has another address, a leader changes the list.
    pub(super) fn note_address(&mut self, from: PeerId, address: SocketAddr, knows: Option<Protocol>) {
        let members = self.raft.members();
        let listed = members.address(from);
        if listed.is_none() && !members.servers.is_empty() && self.raft.leader() != Some(from) {
            return;
        }
        let has_moved = listed.is_some_and(|listed| listed != address);
        if self.peers.note(self.cx.now, from, (address, self.raft.address(from)), knows) {
            self.raft.forget_follower(from);
        }
        if !has_moved {
            return;
        }
        match self.raft.leader() {
            // The sender may be a copy. A new leader has not heard the original yet, and gives it time to answer.
            Some(leader)
                if leader == self.cx.config.id
                    && self.cx.now < self.led_since + self.cx.config.raft.election_timeout => {}
            // A refused change is proposed again with the server's next message.
            Some(leader) if leader == self.cx.config.id => {
                let _ = self.change_members(Change::Move { id: from, address });
            }
            Some(leader) if leader != from => {
                self.send(leader, Body::Moved { id: from, address });
            }
            _ => {}
        }
    }

    /// Returns whether this server must announce its address: it knows no leader, and as a non-voter starts no
    /// election.
    pub(super) fn announces(&self) -> bool {
        self.raft.leader().is_none() && {
            let members = self.raft.members();
            members.is_member(self.cx.config.id) && !members.is_voter(self.cx.config.id)
        }
    }

    /// Announces this server's address to raft's members, if that is due.
    pub(super) fn maybe_announce(&mut self) {
        if self.next_announcement > self.cx.now || !self.announces() {
            return;
        }
        self.next_announcement = self.cx.now + self.cx.config.raft.election_timeout;
        let others: Vec<PeerId> = self.raft.members().others(self.cx.config.id).collect();
        for peer in others {
            self.send(peer, Body::Announce);
        }
    }
}
