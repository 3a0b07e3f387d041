//! Handles the outcome of a forwarded call: the server answers, rejects the call, times out or disappears.
//!
//! A call is retried on another server only if it is idempotent, or if the first server is known not to have executed
//! it.
//!
//! A keyring change can take a minute, so the sender cannot distinguish a lost message from a slow operation. The
//! sender therefore resends the change to the same server, with the same run ID. The server executes the change only
//! once, and repeats its reply.

use std::net::SocketAddr;

use crate::agent::Agent;
use crate::agent::calls::resend::{Attempt, LONGEST_RESEND, Remedy, Silence};
use crate::agent::calls::target::Target;
use crate::agent::calls::{ANY_SERVER, OpenCall, Stage};
use crate::api::{Error, Request, Response, prepared};
use crate::id::{CallId, PeerId, Ticket};
use crate::peers::rpc::{Body, ForwardOutcome, LeaderInfo, SentCall};
use crate::protocol::Protocol;

impl Agent {
    /// Handles the answer to a forwarded call.
    pub(in crate::agent) fn handle_answer(&mut self, from: PeerId, id: CallId, run_id: u64, outcome: ForwardOutcome) {
        let ticket = Ticket(id.0);
        let Some((open, attempt)) = self.calls.forwarded(ticket) else { return self.discard_answer(outcome) };
        if run_id != self.calls.run_id || attempt.to != from {
            return self.discard_answer(outcome);
        }
        let has_state = self.cx.config.server && self.remote_datacenter(&open.call).is_none();
        match outcome {
            ForwardOutcome::Reply(Ok(Response::CaughtUpAt(index))) if has_state => {
                self.calls.enter(ticket, Stage::CatchingUp(index), Some(self.leader_deadline()));
                if index <= self.store.index() {
                    self.advance(ticket);
                }
            }
            ForwardOutcome::Reply(Ok(Response::CaughtUpAt(_))) => {
                let server = self.membership.router.address(from);
                let server = server.or_else(|| self.membership.find_remote_server(from).map(|(_, address)| address));
                self.calls.reply(ticket, Err(server.map_or(Error::NoServers, |at| Error::NoStateHere(at.ip()))));
            }
            ForwardOutcome::Reply(reply) if self.is_stored_elsewhere(&open.call, &reply) => {
                self.direct_to_primary(ticket);
                self.restart(ticket);
            }
            ForwardOutcome::Reply(reply) => {
                if attempt.term.is_none() && matches!(reply, Err(Error::NoLeader | Error::LeaderUnreachable)) {
                    // Prefer another server next time, because it may be able to reach the leader.
                    self.membership.router.deprioritize(from);
                }
                // A write is addressed to one run of a server, and only that run can answer it. The reply therefore
                // confirms the server's run ID or term.
                let mut has_waiting_calls = false;
                if let Some(router) = self.membership.router_for(&self.cx.config, open.call.datacenter.as_deref())
                    && !open.call.request.is_idempotent()
                {
                    match attempt.term {
                        Some(term) if reply.is_ok() => {
                            has_waiting_calls = router.confirm_leader(self.cx.now, from, term);
                        }
                        None if attempt.run != 0 => router.learn_run(self.cx.now, from, attempt.run),
                        _ => {}
                    }
                }
                if self.cx.config.acl.is_on() {
                    self.note_deleted_token(ticket, &reply);
                }
                self.calls.reply(ticket, reply);
                if has_waiting_calls {
                    self.advance_held();
                }
            }
            ForwardOutcome::OtherRun { named, run } => {
                if let Some(router) = self.membership.router_for(&self.cx.config, open.call.datacenter.as_deref()) {
                    router.learn_run(self.cx.now, from, run);
                }
                if named != 0 {
                    // The server has restarted, and may have executed the call before the restart.
                    self.calls.reply(ticket, Err(self.lost_contact(&open.call)));
                } else if attempt.is_inquiry {
                    // Send the real call only if the current attempt is an inquiry for the run ID. Otherwise the call
                    // has already been sent, and this reply belongs to a delayed duplicate of the inquiry.
                    self.send_forward(ticket);
                }
            }
            // The rejection of an earlier attempt does not apply to the current one.
            ForwardOutcome::NotLeader { term, .. } if term != attempt.term.unwrap_or(ANY_SERVER) => {}
            ForwardOutcome::NotLeader { leader, .. } => self.handle_refusal(ticket, attempt, leader),
        }
    }

    /// Handles the loss of the connection to a server. The server may be restarting, so this agent sends it no more
    /// writes until the server has confirmed its term or run ID.
    ///
    /// `unsent` lists the writes that never reached the server. These writes are held until the confirmation arrives or
    /// another server is available.
    pub(in crate::agent) fn handle_disconnected(&mut self, address: SocketAddr, unsent: &[SentCall]) {
        self.membership.handle_disconnected(address);
        if self.raft.leader_address().is_some_and(|(_, leader)| leader == address) {
            self.leader_disconnected = Some(self.cx.now);
        }
        for sent in unsent {
            let ticket = Ticket(sent.id.0);
            let is_current = |(_, attempt): (&OpenCall, Attempt)| {
                (attempt.address, attempt.term.unwrap_or(ANY_SERVER), attempt.run)
                    == (Some(address), sent.term, sent.run)
            };
            if self.calls.forwarded(ticket).is_some_and(is_current) {
                lictor_base::reached!("a write was never sent because its server is down");
                self.hold(ticket);
            }
        }
    }

    /// Retries a call on another server after a "not the leader" reply. The server that sent the reply has not executed
    /// the call.
    fn handle_refusal(&mut self, ticket: Ticket, Attempt { to, term, .. }: Attempt, leader: Option<LeaderInfo>) {
        if self.cx.config.server && term.is_none() {
            let datacenter = self.calls.get(ticket).and_then(|open| open.call.datacenter.as_deref());
            if let Some(router) = self.membership.router_for(&self.cx.config, datacenter) {
                router.deprioritize(to);
            }
            self.renew_leader_deadline(ticket);
            self.hold(ticket);
        } else if self.cx.config.server {
            self.renew_leader_deadline(ticket);
            self.hold(ticket);
            if self.raft.leader() != Some(to) {
                self.advance(ticket);
            }
        } else if let Some(term) = term {
            self.renew_leader_deadline(ticket);
            self.membership.router.handle_not_leader(to, term);
            self.learn_leader(to, leader);
            self.advance(ticket);
        } else {
            self.membership.router.deprioritize(to);
            self.await_server(ticket);
        }
    }

    /// Handles the timeout of a forwarded call.
    pub(super) fn handle_silence(&mut self, ticket: Ticket) {
        let Some((open, attempt)) = self.calls.forwarded(ticket) else { return };
        let (now, config, call) = (self.cx.now, &self.cx.config, &open.call);
        let Attempt { to, give_up, .. } = attempt;
        if give_up <= now {
            let error = if attempt.is_inquiry { self.unreached(call) } else { self.lost_contact(call) };
            return self.fail_forwarded(ticket, to, error);
        }
        let may_repeat = attempt.is_inquiry || call.request.is_idempotent();
        // An older server would execute a completed keyring change again.
        let may_resend = may_repeat || call.request.changes_keyring() && self.cx.reads(to) >= Protocol::V10;
        let is_first = attempt.resend == self.first_resend(call);
        let remote = self.remote_datacenter(call);
        let Some(router) = self.membership.router_for(config, remote) else {
            // A server needs no router here, because raft detects the loss of its leader.
            return self.back_off(ticket, attempt, may_resend);
        };
        let is_relayed = !config.server && (remote.is_some() || Target::of(config, &call.request) == Target::Leader);
        let silent_after = open.leader_deadline.max(router.last_heard() + config.limits.leader_wait);
        let silence = Silence {
            is_for_leader: attempt.term.is_some(),
            was_heard: router.heard(to).is_some_and(|heard| now.since(heard) < attempt.resend),
            is_first,
            is_slow: is_relayed || is_slow(&call.request),
            may_repeat,
            is_datacenter_silent: config.server && now >= silent_after,
        };
        match silence.remedy() {
            Remedy::Wait => self.back_off(ticket, attempt, may_resend),
            Remedy::Probe => {
                self.send(to, Body::LeaderQuery);
                self.back_off(ticket, attempt, may_resend);
            }
            Remedy::Deprioritize => {
                router.deprioritize(to);
                self.back_off(ticket, attempt, may_resend);
            }
            Remedy::Switch => {
                router.deprioritize(to);
                let next = router.first();
                self.abandon(to, ticket);
                match next {
                    Some(next) => self.forward_until(ticket, next, None, give_up),
                    None => self.advance(ticket),
                }
            }
            Remedy::SuspectLeader => self.suspect_leader(ticket, attempt, may_repeat),
            Remedy::Fail => {
                let datacenter = remote.unwrap_or_default().to_owned();
                self.fail_forwarded(ticket, to, Error::DatacenterUnreachable(datacenter));
            }
        }
    }

    /// Doubles the timeout of an attempt, and sends the call to the same server again if `may_resend` is set.
    fn back_off(&mut self, ticket: Ticket, attempt: Attempt, may_resend: bool) {
        let resend = (attempt.resend * 2).min(LONGEST_RESEND);
        let due = attempt.give_up.min(self.cx.now + resend);
        self.calls.enter(ticket, Stage::Forwarded(Attempt { resend, ..attempt }), Some(due));
        if may_resend {
            self.send_forward(ticket);
        }
    }

    /// Handles a leader that has left a client agent's call unanswered. Marks the leader as suspect, and looks for
    /// another route to the leader.
    fn suspect_leader(&mut self, ticket: Ticket, attempt: Attempt, may_repeat: bool) {
        let router = &mut self.membership.router;
        if router.last_leader().is_none_or(|leader| leader.id != attempt.to) {
            return self.back_off(ticket, attempt, may_repeat);
        }
        router.suspect_leader(self.cx.now);
        if may_repeat && router.relay().is_some() {
            lictor_base::reached!("another server forwards a call to a leader that this agent cannot reach");
            self.abandon(attempt.to, ticket);
            return self.restart(ticket);
        }
        self.ask_for_leader();
        let due = attempt.give_up.min(self.cx.now + self.cx.config.raft.heartbeat_interval);
        self.calls.enter(ticket, Stage::Forwarded(attempt), Some(due));
    }

    fn fail_forwarded(&mut self, ticket: Ticket, to: PeerId, error: Error) {
        self.abandon(to, ticket);
        self.calls.reply(ticket, Err(error));
    }

    /// Gives a blocking query more time to find a new leader. The query may have been blocked for so long that its
    /// original deadline passed before the leader was lost.
    fn renew_leader_deadline(&mut self, ticket: Ticket) {
        let (now, deadline) = (self.cx.now, self.leader_deadline());
        let blocks = |open: &OpenCall| open.call.request.is_blocking();
        if let Some(open) = self.calls.get_mut(ticket).filter(|open| open.leader_deadline <= now && blocks(open)) {
            open.leader_deadline = deadline;
        }
    }

    /// Records the leader that a server has reported, if any, and advances the calls that were waiting for it.
    pub(in crate::agent) fn learn_leader(&mut self, from: PeerId, leader: Option<LeaderInfo>) {
        let raft = &self.cx.config.raft;
        let timeout = raft.election_timeout + raft.election_spread;
        let (now, router) = (self.cx.now, &mut self.membership.router);
        let is_new = router.handle_leader(now, from, leader, timeout);
        let own_term = leader.filter(|leader| leader.id == from).map(|leader| leader.term);
        let has_waiting_calls = own_term.is_some_and(|term| router.confirm_leader(now, from, term));
        if is_new {
            self.handle_new_leader();
        } else if has_waiting_calls {
            self.advance_held();
        }
    }

    /// Handles a leader change. Calls that were waiting for a leader, or were sent to an earlier leader, now go to the
    /// new one.
    pub(in crate::agent) fn handle_new_leader(&mut self) {
        self.advance_held();
        let leader = match self.cx.config.server {
            true => self.raft.leader().map(|id| (id, self.raft.status().term)),
            false => self.membership.router.last_leader().map(|leader| (leader.id, leader.term)),
        };
        self.reroute(|attempt| attempt.term.is_some_and(|term| leader != Some((attempt.to, term))));
        self.services.registrations.handle_new_leader(self.cx.now);
    }

    /// Restarts each forwarded call for which `is_lost` returns `true`. Skips any call that may already have taken
    /// effect.
    pub(in crate::agent) fn reroute(&mut self, is_lost: impl Fn(&Attempt) -> bool) {
        for ticket in self.calls.in_stage(|open| matches!(&open.stage, Stage::Forwarded(attempt) if is_lost(attempt))) {
            let Some((open, attempt)) = self.calls.forwarded(ticket) else { continue };
            if attempt.is_inquiry || open.call.request.is_idempotent() {
                self.abandon(attempt.to, ticket);
                self.restart(ticket);
            } else {
                // Give the server a short time to report the result of the write, in case it is still alive.
                let give_up = attempt.give_up.min(self.cx.now + self.cx.config.raft.heartbeat_interval * 2);
                self.calls.enter(ticket, Stage::Forwarded(Attempt { give_up, ..attempt }), Some(give_up));
            }
        }
    }
}

/// Returns whether a request can be slow even on a healthy server. Such a request may have to wait for a change, for
/// all agents, or for other datacenters.
fn is_slow(request: &Request) -> bool {
    let may_fail_over = matches!(request, Request::Prepared(prepared::Request::Execute { .. }));
    request.is_blocking() || request.changes_keyring() || may_fail_over
}
