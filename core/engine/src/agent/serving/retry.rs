//! Handles the outcome of a forwarded call: the server answers, rejects the call, times out or disappears.
//!
//! A call is retried on another server only if it is idempotent, or if the first server is known not to have executed
//! it. `settle.rs` establishes that for writes.
//!
//! A keyring change is resent only to the same server, with the same run ID. The server executes the change only once,
//! and repeats its reply.

use std::net::SocketAddr;

use crate::agent::Agent;
use crate::agent::calls::resend::{Attempt, CONGESTION};
use crate::agent::calls::target::Target;
use crate::agent::calls::{ANY_SERVER, OpenCall, Stage};
use crate::api::{Error, Response};
use crate::id::{CallId, PeerId, Ticket};
use crate::peers::link::{Staleness, Verdict};
use crate::peers::rpc::{Body, ForwardOutcome, LeaderInfo, SentCall};
use crate::time::{Duration, Instant};

impl Agent {
    /// Handles the answer to one of this run's forwarded calls.
    pub(in crate::agent) fn handle_answer(
        &mut self,
        from: PeerId,
        id: CallId,
        mut outcome: ForwardOutcome,
        verdict: Option<Verdict>,
    ) {
        // An answer can arrive twice, or after its call has ended or moved to another server.
        let ticket = Ticket(id.0);
        let is_expected = self.calls.forwarded(ticket).is_some_and(|(_, attempt)| attempt.to == from);
        let is_outdated = match &mut outcome {
            ForwardOutcome::Reply(reply) if is_expected => self.hold_if_outdated(ticket, from, reply),
            _ => false,
        };
        let Some((open, attempt)) = self.calls.forwarded(ticket).filter(|_| is_expected && !is_outdated) else {
            return self.discard_answer(outcome);
        };

        let has_state = self.cx.config.server && self.remote_datacenter(&open.call).is_none();
        match outcome {
            // The leader answers a request for a snapshot with its index, and this server then uses its own store.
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
            ForwardOutcome::Reply(reply) if self.continues_in_primary(open, &reply, verdict) => {
                self.direct_to_primary(ticket);
                self.restart(ticket);
            }
            ForwardOutcome::Reply(mut reply) => {
                if open.call.request.is_harmless() && reply.as_ref().is_err_and(Error::is_outcome_unknown) {
                    // A read has no outcome that could be unknown.
                    reply = Err(self.lost_contact(&open.call));
                }
                if attempt.term.is_none()
                    && verdict.is_none()
                    && matches!(reply, Err(Error::NoLeader | Error::LeaderUnreachable))
                {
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
                if let Ok(response) = &reply {
                    self.note_forwarded_read(ticket, response);
                }
                if self.cx.config.acl.is_on() {
                    self.note_deleted_token(ticket, &reply);
                }
                match verdict {
                    Some(verdict) => self.calls.conclude(ticket, verdict, reply),
                    None => self.calls.reply(ticket, reply),
                }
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
        self.calls.links.handle_disconnected(self.cx.now, address);
        if self.raft.leader_address().is_some_and(|(_, leader)| leader == address) {
            self.leader_disconnected = Some(self.cx.now);
            self.raft.suspect_leader(self.cx.now);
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
        self.exclude_blocking_time(ticket);
        if self.cx.config.server && term.is_none() {
            // The pause prevents a busy loop if every server refuses.
            let datacenter = self.calls.get(ticket).and_then(|open| open.call.datacenter.as_deref());
            if let Some(router) = self.membership.router_for(&self.cx.config, datacenter) {
                router.deprioritize(to);
            }
            self.hold(ticket);
        } else if self.cx.config.server {
            // While raft still names the same leader, an immediate retry would be refused again.
            self.hold(ticket);
            if self.raft.leader() != Some(to) {
                self.advance(ticket);
            }
        } else if let Some(term) = term {
            self.membership.router.handle_not_leader(to, term);
            self.learn_leader(to, leader, None);
            self.advance(ticket);
        } else {
            self.membership.router.deprioritize(to);
            self.await_server(ticket);
        }
    }

    /// Fails a forwarded call at its deadline, unless its reply may be among the chunks that are still arriving.
    pub(super) fn handle_overdue(&mut self, ticket: Ticket) {
        let Some((open, attempt)) = self.calls.forwarded(ticket) else { return };
        let last_chunk = self.calls.links.get(attempt.to).and_then(|link| link.last_chunk);
        let give_up = last_chunk.map(|at| at + CONGESTION).filter(|until| self.cx.now < *until);
        // On a congested link, even the first chunk can wait behind other replies.
        let waited = self.cx.now.since(open.block_until.unwrap_or(open.opened));
        let may_be_queued = open.call.request.is_idempotent() && waited < self.cx.config.limits.forward_wait * 4;
        if let Some(give_up) = give_up.filter(|_| open.download.is_some() || may_be_queued) {
            return self.calls.enter(ticket, Stage::Forwarded(Attempt { give_up, ..attempt }), Some(give_up));
        }
        let error = if open.call.request.is_harmless() && self.is_merely_slow(open, attempt) {
            Error::NoAnswer
        } else if attempt.is_inquiry {
            self.unreached(&open.call)
        } else {
            self.lost_contact(&open.call)
        };
        self.fail_forwarded(ticket, attempt.to, error);
    }

    /// Returns whether an overdue call lacks neither a leader nor a route. Its server or link is then overloaded.
    fn is_merely_slow(&self, open: &OpenCall, attempt: Attempt) -> bool {
        let Some(link) = self.calls.links.get(attempt.to) else { return false };
        let config = &self.cx.config;
        let is_recent =
            |at: Option<Instant>| at.is_some_and(|at| self.cx.now.since(at) < config.limits.forward_wait / 2);
        // A server that relays the call may itself be waiting for a leader. Any other would have refused it.
        let is_relayed = self.remote_datacenter(&open.call).is_some()
            || attempt.term.is_none() && Target::of(config, &open.call.request) == Target::Leader;
        is_recent(if is_relayed { link.last_chunk } else { link.last_heard })
    }

    /// Looks for another route for a call whose server does not answer probes.
    pub(super) fn handle_silence(&mut self, ticket: Ticket) {
        let Some((open, attempt)) = self.calls.forwarded(ticket) else { return };
        let (now, config, to) = (self.cx.now, &self.cx.config, attempt.to);
        let remote = self.remote_datacenter(&open.call);
        // A follower has no router, because raft detects the loss of its leader.
        let Some(router) = self.membership.router_for(config, remote) else { return };
        if attempt.term.is_some() {
            if router.last_leader().is_some_and(|leader| leader.id == to) {
                router.suspect_leader(now);
            }
            if router.relay().is_some() && self.withdraw(ticket) {
                lictor_base::reached!("another server forwards a call to a leader that this agent cannot reach");
            }
            return self.ask_for_leader();
        }

        // An inquiry only asks for the server's run ID, so even a write has not taken effect yet.
        let may_repeat = attempt.is_inquiry || open.call.request.is_idempotent();
        let silent_after = open.leader_deadline.max(router.last_heard() + config.limits.leader_wait);
        if may_repeat && config.server && now >= silent_after {
            let datacenter = remote.unwrap_or_default().to_owned();
            return self.fail_forwarded(ticket, to, Error::DatacenterUnreachable(datacenter));
        }

        router.deprioritize(to);
        let has_id = open.write.is_some();
        // If this agent's own link is congested, moving the call would only add another reply to the queue.
        if let Some(link) = self.calls.links.get_mut(to)
            && !router.prefer_responsive(*link.searching_since.get_or_insert(now))
        {
            for id in router.poll_leader_query(now, config.raft.heartbeat_interval) {
                self.send(id, Body::LeaderQuery);
            }
            return;
        }
        match router.first() {
            Some(next) if next == to => {}
            Some(next) if may_repeat => {
                self.abandon(to, ticket);
                self.forward_until(ticket, next, None, attempt.give_up);
            }
            // Starting again would renew the deadline each time.
            Some(_) if !has_id => {}
            _ => drop(self.withdraw(ticket)),
        }
    }

    fn fail_forwarded(&mut self, ticket: Ticket, to: PeerId, error: Error) {
        self.abandon(to, ticket);
        self.calls.reply(ticket, Err(error));
    }

    /// Records the leader that a server has reported, if any, and advances the calls that were waiting for it.
    pub(in crate::agent) fn learn_leader(
        &mut self,
        from: PeerId,
        leader: Option<LeaderInfo>,
        staleness: Option<Staleness>,
    ) {
        let raft = &self.cx.config.raft;
        // A server that has just heard from a suspect leader can relay calls without waiting for an election.
        let is_in_contact =
            staleness.is_some_and(|it| Duration::from_millis(it.contact_ms) <= raft.heartbeat_interval * 2);
        let timeout = if is_in_contact { Duration::ZERO } else { raft.election_timeout + raft.election_spread };
        let (now, router) = (self.cx.now, &mut self.membership.router);
        let is_new = router.handle_leader(now, from, leader, timeout);
        let own_term = leader.filter(|leader| leader.id == from).map(|leader| leader.term);
        let has_waiting_calls = own_term.is_some_and(|term| router.confirm_leader(now, from, term));
        if own_term.is_some() || leader.is_some() && is_in_contact {
            // The indexes of different servers show no progress.
            let applied = own_term.and(staleness).map(|it| it.applied);
            self.services.registrations.handle_leader_contact(now, applied);
        }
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
        if let Some((_, term)) = leader {
            self.services.registrations.note_leader_term(self.cx.now, term);
        }
    }

    /// Withdraws each forwarded call for which `is_lost` returns `true`.
    pub(in crate::agent) fn reroute(&mut self, is_lost: impl Fn(&Attempt) -> bool) {
        for ticket in self.calls.in_stage(|open| matches!(&open.stage, Stage::Forwarded(attempt) if is_lost(attempt))) {
            let Some((_, attempt)) = self.calls.forwarded(ticket) else { continue };
            if !self.withdraw(ticket) {
                // Give the server a short time to report the result of the write, in case it is still alive.
                let give_up = attempt.give_up.min(self.cx.now + self.cx.config.raft.heartbeat_interval * 2);
                self.calls.enter(ticket, Stage::Forwarded(Attempt { give_up, ..attempt }), Some(give_up));
            }
        }
    }
}
