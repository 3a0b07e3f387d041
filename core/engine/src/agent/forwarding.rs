//! Between agents: messages, and calls that one agent makes on another for its own clients, on the leader or on any server.

use std::net::SocketAddr;

use super::Agent;
use super::calls::internal::InternalCall;
use super::calls::query::{Failover, NEXT_DATACENTER_AFTER};
use super::calls::resend::{LONGEST_RESEND, RESEND_ABROAD_AFTER, RESEND_AFTER};
use super::calls::target::Target;
use super::calls::{Caller, OpenCall, Stage};
use super::context::Origin;
use super::membership::key_operations::{self, KeysElsewhere};
use super::membership::router::ServerRouter;
use crate::api::{Call, Error, Reply, Request, Response, keyring};
use crate::id::{CallId, PeerId, Term, Ticket};
use crate::io::Notice;
use crate::layout;
use crate::protocol::Protocol;
use crate::raft::{Change, Entry, Message, MessageKind, Payload};
use crate::recovery::needed;
use crate::rpc::{Body, Envelope, Forward, ForwardOutcome, LeaderInfo};
use crate::store::Command;
use crate::time::{Duration, Instant};
use crate::wire::Malformed;

impl Agent {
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
        if origin == Origin::Abroad {
            self.membership.handle_sign_from_abroad(self.cx.now, from);
        } else if self.cx.config.server {
            self.note_address(from, address, knows);
        } else if self.membership.router.handle_sign_of_life(self.cx.now, from) {
            self.route_held();
        }
        match body {
            // An agent that is no server neither votes nor keeps a log, and bootstraps nothing.
            Body::Raft(_) | Body::Moved { .. } | Body::Bootstrap(_) | Body::LeaderQuery if !self.cx.config.server => {}
            Body::Raft(mut message) => {
                if let MessageKind::Append { entries, .. } = &mut message.kind {
                    let size = entries.iter().map(Entry::size).sum();
                    if !self.storage.take_room(size) {
                        // Our disk has no room for them: all the message still says is who leads. But for a new
                        // leader's first entry there is always room, or it could not even answer reads.
                        let noops = entries.iter().take_while(|entry| matches!(entry.payload, Payload::Noop));
                        entries.truncate(noops.count());
                    }
                }
                self.raft.handle_message(self.cx.now, from, message);
            }
            Body::Forward(forward) => {
                let abroad = origin == Origin::Abroad;
                let caller =
                    Caller::Peer { peer: from, address, origin: forward.origin, id: forward.id, abroad, knows };
                self.handle_forward((from, address), caller, forward);
            }
            Body::ForwardReply { id, origin, outcome } => self.handle_answer(from, id, origin, outcome),
            Body::Announce => {}
            Body::Moved { id, address } if self.conflicting_address(id, address).is_none() => {
                // Of the server itself, nothing was heard.
                self.note_address(id, address, Protocol::default());
            }
            Body::Moved { .. } => {}
            Body::CancelForward { id, origin: run } => {
                let abroad = origin == Origin::Abroad;
                self.hang_up(Caller::Peer { peer: from, address, origin: run, id, abroad, knows });
            }
            Body::LeaderQuery => self.cx.send_to(from, address, Body::LeaderReply(self.leading())),
            Body::LeaderReply(leader) if !self.cx.config.server => {
                self.learn_leader(from, leader);
            }
            Body::LeaderReply(_) => {}
            Body::Bootstrap(message) => {
                let around = (&mut self.cx, &mut self.raft, &mut self.rng);
                self.membership.handle_bootstrap(around, (from, address), message);
            }
            Body::Exec(message) => self.services.handle_exec(&self.cx, from, address, message),
        }
    }

    /// Checks what no correct agent sends, however well it has proven who it is: its memory may be damaged.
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

    pub(super) fn drop_message(&mut self, from: Option<SocketAddr>, reason: Malformed) {
        self.dropped += 1;
        self.cx.notify(Notice::Dropped { from, reason });
    }

    /// Sends a message to a server.
    pub(super) fn send(&mut self, to: PeerId, body: Body) {
        let listed = self.raft.address(to);
        let heard = self.peers.address(to, listed);
        if let (Some(heard), Some(listed)) = (heard, listed)
            && heard != listed
        {
            // It may have been heard before it moved to where the members' list has it, and the message was late; or a copy of it was.
            // Another agent at the listed address drops the message, as it names another receiver.
            self.cx.send_to(to, listed, body.clone());
        }
        if let Some(address) = heard.or(listed).or_else(|| self.membership.router.address(to)) {
            self.cx.send_to(to, address, body);
        } else if let Some((datacenter, address)) = self.membership.find_abroad(to) {
            let datacenter = datacenter.to_owned();
            self.cx.send_abroad(to, address, datacenter, body);
        }
    }

    /// Returns whether a server can read a message. One that has returned with an earlier build is not fed with what it would refuse.
    pub(super) fn can_read(&self, to: PeerId, message: &Message) -> bool {
        let config = &self.cx.config;
        let knows = self.peers.knows(self.cx.now, config.raft.election_timeout, to).unwrap_or(config.protocol);
        knows >= config.protocol
            || match &message.kind {
                MessageKind::Append { entries, .. } => needed(entries) <= knows,
                MessageKind::Piece(_) => self.store.protocol() <= knows,
                _ => true,
            }
    }

    /// Returns another address from which a server was heard a moment ago. What comes from `address` must not count as the server's own
    /// then, unless raft's members have it there: where they have a server is the original.
    fn conflicting_address(&self, id: PeerId, address: SocketAddr) -> Option<SocketAddr> {
        if self.raft.address(id) == Some(address) {
            return None;
        }
        self.peers.conflicting_address(self.cx.now, self.cx.config.raft.election_timeout, id, address)
    }

    /// Records from where a server was heard. If the members' list has another address, a leader changes the list.
    pub(super) fn note_address(&mut self, from: PeerId, address: SocketAddr, knows: Protocol) {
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
            // Followers hardly hear each other, but a copy of one says to all where it is. A new leader waits for the original to answer.
            Some(leader)
                if leader == self.cx.config.id
                    && self.cx.now < self.led_since + self.cx.config.raft.election_timeout => {}
            // Refused now, it is made when the server is heard again.
            Some(leader) if leader == self.cx.config.id => {
                let _ = self.storage.change_members(&mut self.raft, Change::Move { id: from, address });
            }
            Some(leader) if leader != from => self.send(leader, Body::Moved { id: from, address }),
            _ => {}
        }
    }

    /// Returns whether we announce ourselves: we belong to a cluster and hear of no leader, and have no vote to ask
    /// for.
    pub(super) fn announces(&self) -> bool {
        self.raft.leader().is_none() && {
            let members = self.raft.members();
            members.is_member(self.cx.config.id) && !members.is_voter(self.cx.config.id)
        }
    }

    /// Tells the members where we are, if we know no leader that would find us.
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

    /// Returns the leader, as far as we, a server, know.
    fn leading(&self) -> Option<LeaderInfo> {
        let (id, address) = self.raft.leader_address()?;
        Some(LeaderInfo { id, address, term: self.raft.status().term })
    }

    /// Forwards a call to the leader of a term; or to any server, for which the term is 0.
    pub(super) fn forward(&mut self, ticket: Ticket, to: PeerId, term: Term) {
        let blocks_until = self.block_until(ticket).unwrap_or(self.cx.now);
        let is_keyring = self.calls.get(ticket).is_some_and(|open| changes_keyring(&open.call.request));
        let wait = match self.cx.config.server {
            _ if !is_keyring => self.cx.config.limits.forward_wait,
            // There is time left to take back what another datacenter has not confirmed.
            true => key_operations::LONGEST / 3,
            false => key_operations::LONGEST,
        };
        // A server that we ask for another datacenter tells what is wrong with that one.
        let passes_on =
            !self.cx.config.server && self.calls.get(ticket).is_some_and(|open| self.is_for_abroad(&open.call));
        self.forward_until(ticket, to, term, blocks_until + if passes_on { wait * 5 / 4 } else { wait });
    }

    fn forward_until(&mut self, ticket: Ticket, to: PeerId, term: Term, give_up: Instant) {
        let Some(open) = self.calls.get(ticket) else { return };
        // An agent that is no server must find out by itself whether the leader is still there.
        let looks_again = open.call.request.is_idempotent() || !self.cx.config.server;
        let resend = self.first_resend(&open.call);
        let first = if looks_again { give_up.min(self.cx.now + resend) } else { give_up };
        self.calls.enter(ticket, Stage::Forwarded { to, term, give_up, resend }, Some(first));
        self.send_forward(ticket, to, term);
    }

    fn send_forward(&mut self, ticket: Ticket, to: PeerId, term: Term) {
        let Some(open) = self.calls.get(ticket) else { return };
        let mut call = open.call.clone();
        // What is left of the time for which it may block.
        if let (Some(until), Some(read)) = (open.block_until, call.request.read_options_mut()) {
            read.wait = Some(until.since(self.cx.now));
        }
        let needed = layout::needed(&call);
        if needed > self.cx.reads(to) {
            let error = self.not_yet(needed);
            return self.calls.reply(ticket, Err(error));
        }
        let happens_once = term == Term(0) && !call.request.is_idempotent();
        let run = if happens_once { self.known_run(&call, to) } else { 0 };
        if let Some(open) = self.calls.get_mut(ticket) {
            open.is_inquiry = happens_once && run == 0;
        }
        self.send(to, Body::Forward(Forward { id: CallId(ticket.0), origin: self.calls.origin, term, run, call }));
    }

    /// Returns the error of a request that needs a version of the protocol which is not in force yet.
    pub(super) fn not_yet(&self, needed: Protocol) -> Error {
        let behind = self.membership.behind(&self.cx.config, needed);
        Error::NotYet { behind }
    }

    /// Returns the router for the servers that a call may go to.
    fn router_of(&mut self, call: &Call) -> Option<&mut ServerRouter> {
        match call.datacenter.as_ref().filter(|_| self.cx.config.server) {
            Some(datacenter) => self.membership.route_to(datacenter),
            None => Some(&mut self.membership.router),
        }
    }

    /// Returns the run of a server, if it was heard a moment ago: it may have started anew since.
    fn known_run(&mut self, call: &Call, to: PeerId) -> u64 {
        let now = self.cx.now;
        self.router_of(call).map_or(0, |router| router.run(now, to))
    }

    /// Handles the word of a server that it did not do what may happen once only, as it has started since we heard of
    /// it, or we never have.
    fn handle_other_run(&mut self, ticket: Ticket, from: PeerId, (named, run): (u64, u64)) {
        let Some(open) = self.calls.get(ticket) else { return };
        let (call, Stage::Forwarded { term, .. }) = (open.call.clone(), &open.stage) else { return };
        let (term, is_inquiry) = (*term, open.is_inquiry);
        if let Some(router) = self.router_of(&call) {
            router.learn_run(from, run);
        }
        if named == 0 {
            // The reply to a late copy of the inquiry: the call itself is on its way, or done.
            if is_inquiry {
                self.send_forward(ticket, from, term);
            }
        } else {
            let error = self.lost_contact(ticket);
            self.calls.reply(ticket, Err(error));
        }
    }

    /// Handles a call that another agent forwards for its client.
    fn handle_forward(&mut self, (from, address): (PeerId, SocketAddr), caller: Caller, forward: Forward) {
        // It is sent again because there was no reply: we are at it.
        if self.calls.by_caller(&caller).is_some() {
            return;
        }
        let is_idempotent = forward.call.request.is_idempotent();
        if !is_idempotent && forward.term == Term(0) && forward.run != self.calls.origin {
            lictor_base::reached!("a call is meant for an earlier run of its server");
            let outcome = ForwardOutcome::OtherRun { named: forward.run, run: self.calls.origin };
            let (id, origin) = (forward.id, forward.origin);
            return self.cx.send_to(from, address, Body::ForwardReply { id, origin, outcome });
        }
        if is_idempotent || self.calls.seen.is_new(from, &forward, &self.raft) {
            self.admit(caller, forward.call, forward.term);
        }
    }

    /// Tells the agent that forwarded a call to look for the leader elsewhere.
    pub(super) fn refuse(&mut self, ticket: Ticket) {
        if let Some(OpenCall { caller, asked_in, .. }) = self.calls.close(ticket)
            && let Caller::Peer { peer, address, origin, id, .. } = caller
        {
            let outcome = ForwardOutcome::NotLeader { term: asked_in, leader: self.leading() };
            self.cx.send_to(peer, address, Body::ForwardReply { id, origin, outcome });
        }
    }

    /// Handles the answer to a forwarded call.
    fn handle_answer(&mut self, from: PeerId, id: CallId, origin: u64, outcome: ForwardOutcome) {
        let ticket = Ticket(id.0);
        let Some(Stage::Forwarded { to, term, .. }) = self.calls.get(ticket).map(|open| &open.stage) else { return };
        let is_of_earlier_attempt =
            matches!(outcome, ForwardOutcome::NotLeader { term: refused, .. } if refused != *term);
        if origin != self.calls.origin || *to != from || is_of_earlier_attempt {
            return;
        }
        let is_for_abroad = self.calls.get(ticket).is_some_and(|open| self.is_for_abroad(&open.call));
        match outcome {
            // Ours is not the state that was asked for, or we have none.
            ForwardOutcome::Reply(Ok(Response::CaughtUpAt(_))) if !self.cx.config.server || is_for_abroad => {
                let server = self.membership.router.address(from);
                let server = server.or_else(|| self.membership.find_abroad(from).map(|(_, address)| address));
                self.calls.reply(ticket, Err(server.map_or(Error::NoServers, |at| Error::NoStateHere(at.ip()))));
            }
            ForwardOutcome::Reply(Ok(Response::CaughtUpAt(index))) => {
                let give_up = self.cx.now + self.cx.config.limits.leader_wait;
                self.calls.enter(ticket, Stage::CatchingUp(index), Some(give_up));
                if index <= self.store.index() {
                    self.advance(ticket);
                }
            }
            ForwardOutcome::Reply(reply) => {
                if term == &Term(0) && matches!(reply, Err(Error::NoLeader | Error::LeaderUnreachable)) {
                    // Another server may have a way to it.
                    self.membership.router.deprioritize(from);
                }
                self.calls.reply(ticket, reply);
            }
            ForwardOutcome::OtherRun { named, run } => self.handle_other_run(ticket, from, (named, run)),
            ForwardOutcome::NotLeader { term: Term(0), .. } if !self.cx.config.server => {
                // It passes nothing on.
                self.membership.router.deprioritize(from);
                self.hold_for_server(ticket);
            }
            ForwardOutcome::NotLeader { leader, term } if !self.cx.config.server => {
                self.renew_leader_deadline(ticket);
                self.membership.router.handle_not_leader(from, term);
                self.learn_leader(from, leader);
                self.calls.enter(ticket, Stage::Held, None);
                self.advance(ticket);
            }
            ForwardOutcome::NotLeader { .. } => {
                // Nothing was done. If we know no better yet, ask again in a moment.
                self.renew_leader_deadline(ticket);
                let again = self.cx.now + self.cx.config.raft.heartbeat_interval;
                let deadline = self.calls.get(ticket).map_or(again, |open| open.leader_deadline);
                self.calls.enter(ticket, Stage::Held, Some(again.min(deadline)));
                if self.raft.leader() != Some(from) {
                    self.advance(ticket);
                }
            }
        }
    }

    /// Returns whether a call is for another datacenter.
    pub(super) fn is_for_abroad(&self, call: &Call) -> bool {
        call.datacenter.as_ref().is_some_and(|datacenter| *datacenter != self.cx.config.datacenter)
    }

    /// Sends a call to another datacenter: on a server to one of its servers, else to one of ours, which does that.
    pub(super) fn route_abroad(&mut self, ticket: Ticket) {
        if !self.cx.config.server {
            return self.route_to_server(ticket, Target::AnyServer);
        }
        let Some(datacenter) = self.calls.get(ticket).and_then(|open| open.call.datacenter.clone()) else { return };
        match self.membership.route_to(&datacenter).map(|router| router.first()) {
            Some(Some(to)) => self.forward(ticket, to, Term(0)),
            Some(None) => self.calls.reply(ticket, Err(Error::DatacenterUnreachable(datacenter))),
            None => self.calls.reply(ticket, Err(Error::NoPathToDatacenter)),
        }
    }

    /// Handles the silence of a server of another datacenter. Returns whether something was done about that: the call
    /// went to another one, or has failed as none of them is heard.
    fn try_other_abroad(&mut self, ticket: Ticket, to: PeerId, resend: Duration) -> bool {
        let Some(open) = self.calls.get(ticket) else { return false };
        let Stage::Forwarded { give_up, .. } = open.stage else { return false };
        let (leader_deadline, leader_wait) = (open.leader_deadline, self.cx.config.limits.leader_wait);
        let blocks = open.call.request.is_blocking();
        let blocks = blocks || changes_keyring(&open.call.request);
        let repeats = may_repeat(open);
        let Some(datacenter) = open.call.datacenter.clone() else { return false };
        let Some(router) = self.membership.route_to(&datacenter) else { return false };
        let was_heard = router.heard(to).is_some_and(|heard| self.cx.now.since(heard) < resend);
        if was_heard && !blocks {
            return false;
        }
        let is_silent = self.cx.now >= leader_deadline.max(router.last_heard() + leader_wait);
        if is_silent && repeats {
            self.abandon(to, ticket);
            self.calls.reply(ticket, Err(Error::DatacenterUnreachable(datacenter)));
            return true;
        }
        if blocks && (was_heard || resend == RESEND_ABROAD_AFTER) {
            // It is not answered for long, but the server is there all the same: it is asked each time.
            self.send(to, Body::LeaderQuery);
            return false;
        }
        router.deprioritize(to);
        if !repeats {
            // Nobody knows what became of it.
            return false;
        }
        let Some(next) = router.first() else { return false };
        self.abandon(to, ticket);
        self.forward_until(ticket, next, Term(0), give_up);
        true
    }

    /// Carries out an operation on the keys that encrypt gossip, here and in all other datacenters.
    pub(super) fn serve_keyring(&mut self, ticket: Ticket, request: &keyring::Request) {
        let Some(open) = self.calls.get(ticket) else { return };
        let is_from_abroad = open.caller.is_abroad();
        self.membership.serve_keyring(&self.cx, &mut self.calls, (ticket, request), is_from_abroad);
        self.poll_key_operations();
    }

    /// Goes on with operations on the keys that encrypt gossip, as far as they get without an answer.
    pub(super) fn poll_key_operations(&mut self) {
        while let Some(KeysElsewhere { operation, datacenter, call }) =
            self.membership.poll_key_operations(self.cx.now, &mut self.calls)
        {
            self.call_internally(InternalCall::Keys { operation, datacenter }, call);
        }
    }

    /// Asks other datacenters, one after the other, as a prepared query has found nothing here. One that is silent
    /// does not hold up the next.
    pub(super) fn begin_failover(&mut self, ticket: Ticket, failover: Failover) {
        if let Some(open) = self.calls.get_mut(ticket) {
            open.failover = Some(failover);
            self.continue_failover(ticket);
        }
    }

    /// Asks the next datacenter. Those that were asked may still answer.
    pub(super) fn continue_failover(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get_mut(ticket) else { return };
        let Some(failover) = &mut open.failover else { return };
        if let Some((datacenter, request)) = failover.next() {
            let call = Call { datacenter: Some(datacenter), token: open.call.token.clone(), request };
            self.calls.enter(ticket, Stage::Pending, Some(self.cx.now + NEXT_DATACENTER_AFTER));
            self.call_internally(InternalCall::Failover(ticket), call);
        } else if failover.is_open() {
            self.calls.enter(ticket, Stage::Pending, None);
        } else if let Some(failover) = open.failover.take() {
            self.calls.reply(ticket, Ok(failover.nothing()));
        }
    }

    /// Handles the result of a prepared query that another datacenter has executed for us, or the reason why it could
    /// not.
    pub(super) fn handle_failover(&mut self, ticket: Ticket, reply: Reply) {
        let found = self.calls.get_mut(ticket).and_then(|open| open.failover.as_mut()?.handle_reply(reply));
        match found {
            Some(found) => self.calls.reply(ticket, Ok(found)),
            None => self.continue_failover(ticket),
        }
    }

    /// Returns after how long without a reply a call is looked at again.
    fn first_resend(&self, call: &Call) -> Duration {
        if self.cx.config.server && self.is_for_abroad(call) { RESEND_ABROAD_AFTER } else { RESEND_AFTER }
    }

    /// Returns the error of a call that was forwarded and is not answered.
    pub(super) fn lost_contact(&self, ticket: Ticket) -> Error {
        let call = self.calls.get(ticket).map(|open| &open.call).filter(|call| self.is_for_abroad(call));
        match call.and_then(|call| Some((call.datacenter.clone()?, call.request.is_idempotent()))) {
            Some((datacenter, true)) => Error::DatacenterUnreachable(datacenter),
            Some((datacenter, false)) => Error::DatacenterSilent(datacenter),
            None => Error::LeaderUnreachable,
        }
    }

    /// Handles the silence of the server to which a call was forwarded.
    pub(super) fn handle_silence(&mut self, ticket: Ticket, to: (PeerId, Term), give_up: Instant, resend: Duration) {
        let (to, term) = to;
        if give_up <= self.cx.now {
            self.abandon(to, ticket);
            let error = self.lost_contact(ticket);
            self.calls.reply(ticket, Err(error));
            return;
        }
        let is_for_abroad = self.calls.get(ticket).is_some_and(|open| self.is_for_abroad(&open.call));
        if self.cx.config.server && is_for_abroad && self.try_other_abroad(ticket, to, resend) {
            return;
        }
        let repeats = self.calls.get(ticket).is_some_and(may_repeat);
        if !self.cx.config.server && self.try_elsewhere(ticket, to, term, resend) {
            return;
        }
        let resend = (resend * 2).min(LONGEST_RESEND);
        let next = (self.cx.now + resend).min(give_up);
        self.calls.enter(ticket, Stage::Forwarded { to, term, give_up, resend }, Some(next));
        if repeats {
            self.send_forward(ticket, to, term);
        }
    }

    /// Handles the silence of a server that a client agent has asked. Returns whether something was done about that:
    /// the call went to another server, or the leader is suspect, and the call looked at again in a moment.
    fn try_elsewhere(&mut self, ticket: Ticket, to: PeerId, term: Term, resend: Duration) -> bool {
        let Some(open) = self.calls.get(ticket) else { return false };
        let Stage::Forwarded { give_up, .. } = open.stage else { return false };
        let was_heard = self.membership.router.heard(to).is_some_and(|heard| self.cx.now.since(heard) < resend);
        // A query that blocks is not answered for long, but the server is there all the same: it is asked each time, so
        // that it has been heard the next time.
        let blocks = open.call.request.is_blocking();
        // Nor is one for another datacenter, which the server asks.
        let blocks = blocks || self.is_for_abroad(&open.call);
        // Nor is one for which it waits for all agents: with two servers at it, each would refuse the other.
        let blocks = blocks || changes_keyring(&open.call.request);
        // Nor is one that it passes on to the leader.
        let blocks = blocks || Target::of(&self.cx.config, &open.call.request) == Target::Leader;
        let repeats = may_repeat(open);
        let router = &mut self.membership.router;
        if term == Term(0) && blocks && (was_heard || resend == RESEND_AFTER) {
            self.send(to, Body::LeaderQuery);
            return false;
        }
        if was_heard {
            return false;
        }
        if term != Term(0) {
            if router.last_leader().is_none_or(|leader| leader.id != to) {
                return false;
            }
            router.suspect_leader(self.cx.now);
            if repeats && router.relay().is_some() {
                lictor_base::reached!("another server passes a call on to a leader that this agent does not reach");
                self.abandon(to, ticket);
                self.restart(ticket);
                return true;
            }
            self.ask_for_leader();
            let next = give_up.min(self.cx.now + self.cx.config.raft.heartbeat_interval);
            self.calls.enter(ticket, Stage::Forwarded { to, term, give_up, resend }, Some(next));
            return true;
        }
        router.deprioritize(to);
        if !repeats {
            // Nobody knows what became of it.
            return false;
        }
        let next = router.first();
        self.abandon(to, ticket);
        match next {
            Some(next) => self.forward_until(ticket, next, Term(0), give_up),
            None => self.hold_for_server(ticket),
        }
        true
    }

    /// Sends a call to a server, as we are none.
    pub(super) fn route_to_server(&mut self, ticket: Ticket, target: Target) {
        let router = &self.membership.router;
        let to = match target {
            Target::Leader => {
                let leader = router.leader().map(|leader| (leader.id, leader.term));
                leader.or_else(|| Some((router.relay()?, Term(0))))
            }
            Target::AnyServer | Target::Here => router.first().map(|first| (first, Term(0))),
        };
        match to {
            // Nobody relies on us for that: servers do not ask clients.
            _ if self.calls.get(ticket).is_some_and(|open| matches!(open.caller, Caller::Peer { .. })) => {
                self.refuse(ticket);
            }
            Some((to, term)) => {
                if target == Target::Leader && term == Term(0) {
                    // It may be within reach again.
                    self.ask_for_leader();
                }
                self.forward(ticket, to, term);
            }
            None => self.hold_for_server(ticket),
        }
    }

    /// Has a call on a client agent wait until there is one to ask, or until it is known which one leads.
    fn hold_for_server(&mut self, ticket: Ticket) {
        self.ask_for_leader();
        let Some(open) = self.calls.get(ticket) else { return };
        let again = open.leader_deadline.min(self.cx.now + self.cx.config.raft.heartbeat_interval);
        // With no server to ask, there will be news of the pool first.
        let again = if self.membership.router.is_empty() { open.leader_deadline } else { again };
        self.calls.enter(ticket, Stage::Held, Some(again));
    }

    /// Asks the servers who leads, unless they were asked a moment ago.
    fn ask_for_leader(&mut self) {
        let interval = self.cx.config.raft.heartbeat_interval;
        for id in self.membership.router.poll_leader_question(self.cx.now, interval) {
            self.send(id, Body::LeaderQuery);
        }
    }

    /// Learns from a server who leads, if any does.
    fn learn_leader(&mut self, from: PeerId, leader: Option<LeaderInfo>) {
        let raft = &self.cx.config.raft;
        let timeout = raft.election_timeout + raft.election_spread;
        if self.membership.router.handle_leader(self.cx.now, from, leader, timeout) {
            self.handle_new_leader();
        }
    }

    /// Goes on with what has waited for a leader, as one is known that was not before.
    pub(super) fn handle_new_leader(&mut self) {
        self.route_held();
        self.leave_old_leader();
        self.services.registrations.handle_new_leader(self.cx.now);
    }

    /// Sends calls to the old leader on to the new one, unless they may have been carried out.
    fn leave_old_leader(&mut self) {
        let leader = if self.cx.config.server {
            (self.raft.leader(), self.raft.status().term)
        } else {
            let leader = self.membership.router.last_leader();
            (leader.map(|leader| leader.id), leader.map_or(Term(0), |leader| leader.term))
        };
        let is_stranded = |open: &OpenCall| matches!(open.stage, Stage::Forwarded { to, term, .. } if term != Term(0) && (Some(to), term) != leader);
        for ticket in self.calls.in_stage(is_stranded) {
            self.leave(ticket);
        }
    }

    /// Sends calls elsewhere whose servers are not there any more.
    pub(super) fn leave_lost_servers(&mut self, gone: &[PeerId]) {
        let is_lost = |open: &OpenCall| matches!(open.stage, Stage::Forwarded { to, .. } if gone.contains(&to));
        for ticket in self.calls.in_stage(is_lost) {
            self.leave(ticket);
        }
    }

    /// Sends a forwarded call elsewhere, as its server does not lead any more, or is gone; unless it may have been
    /// carried out.
    fn leave(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let Stage::Forwarded { to, term, give_up, resend } = open.stage else { return };
        if open.call.request.is_idempotent() {
            self.abandon(to, ticket);
            self.restart(ticket);
        } else {
            // The old leader, if it lives, has a moment to tell what became of the write.
            let give_up = give_up.min(self.cx.now + self.cx.config.raft.heartbeat_interval * 2);
            self.calls.enter(ticket, Stage::Forwarded { to, term, give_up, resend }, Some(give_up));
        }
    }

    /// Tells a server that nobody waits for its reply any more.
    pub(super) fn abandon(&mut self, to: PeerId, ticket: Ticket) {
        self.send(to, Body::CancelForward { id: CallId(ticket.0), origin: self.calls.origin });
    }
}

/// Returns whether a request has all agents change their gossip keys.
const fn changes_keyring(request: &Request) -> bool {
    matches!(request, Request::Keyring(request) if !matches!(request, keyring::Request::List))
}

/// Returns whether it does no harm to send a forwarded call again.
fn may_repeat(open: &OpenCall) -> bool {
    open.is_inquiry || open.call.request.is_idempotent()
}
