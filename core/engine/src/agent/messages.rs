//! Validates messages from other agents and dispatches them to raft, a state machine or a call.

use std::net::{IpAddr, SocketAddr};

use super::Agent;
use super::calls::tracked::Tracked;
use super::calls::{ANY_SERVER, Arrival, Caller};
use super::context::Origin;
use super::raft_view::RaftView;
use crate::api::Kind;
use crate::id::PeerId;
use crate::peers::link::{Author, Sender, Signal, WriteNote};
use crate::peers::packet::{Audit, Header, Notes};
use crate::peers::rpc::{Body, Envelope, Forward, ForwardOutcome, LeaderInfo};
use crate::peers::wire::Malformed;
use crate::protocol::Protocol;
use crate::raft::{Change, Entry, Message, MessageKind, Payload};
use crate::state::store::Command;
use crate::trust::Pool;

impl Agent {
    /// Validates a message, records its sender, and dispatches it.
    pub(super) fn handle_message(&mut self, envelope: Envelope, header: Option<&Header>, source: Option<IpAddr>) {
        let Some(origin) = self.cx.origin_of(&envelope) else {
            return self.drop_message(Some(envelope.address), Malformed::Misdirected);
        };
        let pool = if origin == Origin::Here { Pool::Lan } else { Pool::Wan };
        let is_between_servers = envelope.body.concerns_log() || matches!(envelope.body, Body::Bootstrap(_));
        if let Err(why) = self.membership.trust().check_message(pool, source, envelope.address.ip(), is_between_servers)
        {
            let from = SocketAddr::new(source.unwrap_or(envelope.address.ip()), envelope.address.port());
            return self.drop_message(Some(from), Malformed::Stranger(why));
        }
        if envelope.knows < Protocol::FLOOR {
            return self.refuse_old_agent(&envelope);
        }
        if let Err(reason) = self.check(&envelope.body) {
            return self.drop_message(Some(envelope.address), reason);
        }
        if let Some(original) = self.conflicting_address(envelope.from, envelope.address) {
            return self.drop_message(Some(envelope.address), Malformed::Copied(original));
        }
        if origin == Origin::Here && !self.admits(&envelope, header) {
            self.dropped_messages += 1;
            return;
        }
        let Envelope { from, address, body, knows, .. } = envelope;
        self.calls.links.note_sign_of_life(self.cx.now, from);
        if origin == Origin::Remote {
            self.membership.note_remote_contact(self.cx.now, from);
        } else if self.cx.config.server {
            self.note_address(from, address, Some(knows));
        } else if self.membership.router.handle_sign_of_life(self.cx.now, from) {
            self.advance_held();
        }
        let remote = origin == Origin::Remote;
        let caller = |origin, id| Caller::Peer { peer: from, address, origin, id, remote, knows };
        let notes = header.map_or_default(|header| header.notes);
        let signal = header.and_then(|header| header.signal.as_ref());
        match body {
            // A client agent does not take part in raft or in bootstrapping.
            Body::Raft(_) | Body::Moved { .. } | Body::Bootstrap(_) | Body::LeaderQuery if !self.cx.config.server => {}
            Body::Raft(mut message) => {
                if let MessageKind::Append { prev, commit, .. } = &message.kind
                    && *commit > prev.index
                {
                    self.activity_log.note_replay(*commit);
                }
                let lacks_space = match &mut message.kind {
                    MessageKind::Append { entries, .. } => !self.truncate_to_fit(entries),
                    MessageKind::Heartbeat { .. } => self.storage.is_full(),
                    _ => false,
                };
                if lacks_space {
                    self.cx.reply_to(from, address, knows, Body::NoSpace);
                }
                if let MessageKind::PreVote { .. } | MessageKind::Vote { .. } = message.kind {
                    self.peers.note_candidate(from, address);
                }
                self.raft.handle_annotated(self.cx.now, from, message, header.and_then(|header| header.annotation));
                if self.raft.leader() == Some(from) {
                    self.cx.note_leader_protocol(from, knows);
                }
            }
            Body::Forward(forward) => {
                self.handle_forward((from, address), caller(forward.origin, forward.id), forward, notes, signal);
            }
            Body::ForwardReply { origin, outcome, .. } if origin != self.calls.run_id => self.discard_answer(outcome),
            Body::ForwardReply { id, outcome, .. } => {
                self.diagnosis.server_ports.has_answered = true;
                if let Some(Audit::Decided(attribution)) = notes.audit {
                    self.handle_attribution(from, id, attribution);
                }
                let verdict = if let Some(WriteNote::Verdict(verdict)) = notes.write { Some(verdict) } else { None };
                match signal {
                    Some(Signal::Chunk(chunk)) => self.handle_chunk(from, id, chunk, verdict),
                    _ => self.handle_answer(from, id, outcome, verdict),
                }
            }
            Body::Announce => self.handle_reach(from, signal),
            Body::NoSpace if self.raft.members().is_member(from) => self.leadership.note_no_space(self.cx.now, from),
            Body::NoSpace => {}
            Body::Moved { id, address } if self.conflicting_address(id, address).is_none() => {
                // Another server reported this address, so the protocol version of the moved server is unknown.
                self.note_address(id, address, None);
            }
            Body::Moved { .. } => {}
            Body::CancelForward { id, origin } => {
                self.calls.uploads.note_sign_of_life(caller(origin, id));
                self.hang_up(caller(origin, id));
            }
            Body::LeaderQuery | Body::LeaderReply(_) if let Some(Signal::Clock(exchange)) = signal => {
                if !remote {
                    self.handle_clock(Sender { id: from, address }, knows, *exchange);
                }
            }
            Body::LeaderQuery => match signal {
                Some(Signal::Probe(probe)) => self.calls.probes.push((caller(probe.run_id, probe.up_to), *probe)),
                Some(Signal::Pull { run_id, call, chunks }) => self.handle_pull(caller(*run_id, *call), chunks),
                Some(Signal::ServiceQuery { .. } | Signal::RemovalQuery(_)) if remote => {}
                Some(Signal::RemovalQuery(names)) => {
                    self.send_removed_members(Sender { id: from, address }, knows, names);
                }
                Some(Signal::ServiceQuery { node, version }) => {
                    self.send_service_count(Sender { id: from, address }, knows, node, *version);
                }
                _ => self.send_status(from, address, None),
            },
            Body::LeaderReply(leader) => self.handle_status(from, knows, leader, signal),
            Body::Bootstrap(message) => {
                let raft = RaftView::new(&self.raft);
                self.membership.handle_bootstrap(&mut self.cx, &raft, &mut self.rng, (from, address), message);
            }
            Body::Exec(message) => self.services.handle_exec(&self.cx, from, address, message),
        }
    }

    /// Handles a server's answer to a leader query or to a probe.
    fn handle_status(&mut self, from: PeerId, knows: Protocol, leader: Option<LeaderInfo>, signal: Option<&Signal>) {
        let (staleness, report) = match signal {
            Some(Signal::Status(staleness, report)) => (Some(*staleness), report.as_ref()),
            Some(Signal::ServiceCount { count, version }) => return self.handle_service_count(*count, *version),
            Some(Signal::Removed(names)) => return self.membership.handle_removed(self.cx.now, names),
            _ => (None, None),
        };
        self.diagnosis.server_ports.handle_answer(from, leader.is_some());
        self.handle_report(from, report);
        if !self.cx.config.server {
            if leader.is_some_and(|leader| leader.id == from) {
                self.cx.note_leader_protocol(from, knows);
            }
            self.learn_leader(from, leader, staleness);
        }
        self.handle_staleness(from, leader.is_some(), staleness);
    }

    /// Truncates the entries of an incoming append message to those that fit on the disk. Returns whether all of them
    /// fit. If none fit, the message acts as a heartbeat.
    ///
    /// A new leader's no-op entry is exempt from the space limit, because the leader cannot serve reads until that
    /// entry is committed.
    fn truncate_to_fit(&mut self, entries: &mut Vec<Entry>) -> bool {
        let log = self.raft.log();
        let fits = |entry: &&Entry| {
            log.has(entry.position()) || self.storage.take_space(entry.size()) || matches!(entry.payload, Payload::Noop)
        };
        let (all, fitting) = (entries.len(), entries.iter().take_while(fits).count());
        entries.truncate(fitting);
        fitting == all
    }

    /// Rejects messages that no correct agent would send. Even an authenticated agent may suffer from memory
    /// corruption.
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

    /// Handles a call that another agent forwards on behalf of its client.
    fn handle_forward(
        &mut self,
        (from, address): (PeerId, SocketAddr),
        caller: Caller,
        forward: Forward,
        notes: Notes,
        signal: Option<&Signal>,
    ) {
        // Ignore a retransmission of a call that is still open.
        if self.calls.by_caller(&caller).is_some() {
            return;
        }
        if forward.call.request.changes_keyring()
            && let Some(reply) = self.calls.seen.key_reply(caller)
        {
            lictor_base::reached!("a resent keyring change gets the stored reply");
            return self.calls.reply_to(caller, reply);
        }
        let term = Some(forward.term).filter(|term| *term != ANY_SERVER);
        let is_idempotent = forward.call.request.is_idempotent();
        if !is_idempotent && term.is_none() && forward.run != self.calls.run_id {
            lictor_base::reached!("a call is meant for an earlier run of its server");
            let outcome = ForwardOutcome::OtherRun { named: forward.run, run: self.calls.run_id };
            let (id, origin) = (forward.id, forward.origin);
            return self.cx.send_to(from, address, Body::ForwardReply { id, origin, outcome });
        }
        if is_idempotent || self.calls.seen.is_new(from, &forward, &RaftView::new(&self.raft)) {
            if self.calls.transfers_due.is_some() {
                // The call may be a resend, which gets a new reply.
                self.calls.uploads.note_sign_of_life(caller);
                self.calls.uploads.remove(caller);
            }
            if notes.audit == Some(Audit::Requested) {
                self.calls.audited.entry(caller).or_default();
            }
            let is_write = matches!(forward.call.request.kind(), Kind::Write);
            let write = notes.write.filter(|_| is_write).and_then(Tracked::received);
            let is_report = matches!(signal, Some(Signal::CheckReport));
            let may_relay = || self.raft.members().is_member(from);
            let author = match signal {
                Some(Signal::Relayed(sender)) if may_relay() => Some(Author::Via(*sender)),
                Some(Signal::OwnWrite(sender)) if sender.id == from || may_relay() => Some(Author::Agent(*sender)),
                _ => None,
            };
            self.admit(caller, forward.call, Arrival { asked_in: term, write, is_report, author });
        }
    }

    /// Checks whether the sender at `address` may be a clone of the server `id`. If a recent message with the same ID
    /// came from a different address, returns that address. The address listed in the raft configuration is never
    /// suspected of being the clone.
    fn conflicting_address(&self, id: PeerId, address: SocketAddr) -> Option<SocketAddr> {
        if self.raft.address(id) == Some(address) {
            return None;
        }
        self.peers.conflicting_address(self.cx.now, self.cx.config.raft.election_timeout, id, address)
    }

    /// Records the source address of a server's message. If the raft configuration lists a different address, the
    /// configuration needs an update. The leader proposes that update itself, and a follower notifies the leader.
    pub(super) fn note_address(&mut self, from: PeerId, address: SocketAddr, knows: Option<Protocol>) {
        let members = self.raft.members();
        let listed = members.address(from);
        if listed.is_none() && !members.servers.is_empty() && self.raft.leader() != Some(from) {
            return;
        }
        let has_moved = listed.is_some_and(|listed| listed != address);
        let last_listed = listed.or_else(|| self.raft.address(from));
        if self.peers.note(self.cx.now, from, (address, last_listed), knows) {
            self.raft.forget_follower(from);
        }
        if !has_moved {
            return;
        }
        match self.raft.leader() {
            // The sender may be a clone. A new leader has not heard from the original yet, so give the original time to
            // respond.
            Some(leader)
                if leader == self.cx.config.id
                    && self.cx.now < self.led_since + self.cx.config.raft.election_timeout => {}
            // A rejected change is proposed again when the server's next message arrives.
            Some(leader) if leader == self.cx.config.id => {
                let _ = self.correct_members(Change::Move { id: from, address });
            }
            Some(leader) if leader != from => {
                self.send(leader, Body::Moved { id: from, address });
            }
            _ => {}
        }
    }

    /// Returns whether this server is a non-voter with no known leader, and must therefore announce its address. A
    /// voter needs no announcement: it starts an election, and its vote requests reveal its address.
    pub(super) fn announces(&self) -> bool {
        self.raft.leader().is_none() && {
            let members = self.raft.members();
            members.is_member(self.cx.config.id) && !members.is_voter(self.cx.config.id)
        }
    }

    /// Announces this server's address to the raft members if an announcement is due.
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
