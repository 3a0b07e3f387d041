//! Sending a call to another agent, and taking it back. `retry.rs` handles the outcome.

use crate::agent::Agent;
use crate::agent::action::InternalCall;
use crate::agent::calls::resend::{Attempt, RESEND_AFTER, RESEND_REMOTE_AFTER};
use crate::agent::calls::{ANY_SERVER, Caller, OpenCall, Stage};
use crate::agent::membership::key_operations;
use crate::api::{Call, Error, operator};
use crate::id::{CallId, PeerId, Term, Ticket};
use crate::peers::layout;
use crate::peers::rpc::{Body, Forward, ForwardOutcome};
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

impl Agent {
    /// Forwards a call to the leader of a term, or without a term to a server that need not lead.
    pub(super) fn forward(&mut self, ticket: Ticket, to: PeerId, term: Option<Term>) {
        let blocks_until = self.block_until(ticket).unwrap_or(self.cx.now);
        let Some(OpenCall { call, .. }) = self.calls.get(ticket) else { return };
        let config = &self.cx.config;
        let wait = match (call.request.changes_keyring(), config.server) {
            (false, _) => config.limits.forward_wait,
            // This leaves time to roll back what another datacenter has not confirmed.
            (true, true) => key_operations::LONGEST / 3,
            (true, false) => key_operations::LONGEST,
        };
        // A client agent outwaits its server, which can tell what is wrong with the other datacenter.
        let is_relayed = !config.server && self.remote_datacenter(call).is_some();
        self.forward_until(ticket, to, term, blocks_until + if is_relayed { wait * 5 / 4 } else { wait });
    }

    /// Begins an attempt that fails at `give_up`.
    pub(super) fn forward_until(&mut self, ticket: Ticket, to: PeerId, term: Option<Term>, give_up: Instant) {
        let Some(OpenCall { call, .. }) = self.calls.get(ticket) else { return };
        // A write is never resent, but a client agent has no other way to notice that the leader is gone.
        let has_timeout = call.request.is_idempotent() || call.request.changes_keyring() || !self.cx.config.server;
        let resend = self.first_resend(call);
        let due = if has_timeout { give_up.min(self.cx.now + resend) } else { give_up };
        self.calls.enter(
            ticket,
            Stage::Forwarded(Attempt { to, term, give_up, resend, is_inquiry: false, run: 0, address: None }),
            Some(due),
        );
        self.send_forward(ticket);
    }

    /// Sends a forwarded call to the server of its attempt.
    pub(super) fn send_forward(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get_mut(ticket) else { return };
        let Stage::Forwarded(attempt) = &mut open.stage else { return };
        let mut call = open.call.clone();
        if let (Some(until), Some(read)) = (open.block_until, call.request.read_options_mut()) {
            read.wait = Some(until.since(self.cx.now));
        }
        call.request.fit(self.cx.reads(attempt.to));
        // An older server returns every record and wakes for each change. This agent filters the reply in any case.
        if let Some(refinement) = open.refinement.as_ref().filter(|_| self.cx.reads(attempt.to) >= Protocol::V10) {
            refinement.add_filter_to(&mut call.request);
        }
        let (to, needed) = (attempt.to, layout::needed(&call));
        if needed > self.cx.reads(to) {
            return self.calls.reply(ticket, Err(self.not_yet(needed)));
        }
        // Without a term, only the server's run keeps a late copy from taking effect again after a restart.
        let needs_run = attempt.term.is_none() && !call.request.is_idempotent();
        let router = self.membership.router_for(&self.cx.config, call.datacenter.as_deref());
        // A resend names the same run as the first copy, because only that run can recognize it.
        let is_resend = attempt.run != 0;
        if !is_resend {
            attempt.run = router.filter(|_| needs_run).map_or(0, |router| router.run(self.cx.now, to));
        }
        let run = attempt.run;
        attempt.is_inquiry = needs_run && run == 0;
        if attempt.is_inquiry && call.request.changes_keyring() {
            // A server starts a keyring change that names no run, as older agents expect. Servers of every release
            // answer this request with their run instead.
            call.request = operator::Request::AutopilotHealth.into();
        }
        let term = attempt.term.unwrap_or(ANY_SERVER);
        let forward = Forward { id: CallId(ticket.0), origin: self.calls.run_id, term, run, call };
        let address = self.send(to, Body::Forward(forward));
        if let Some(OpenCall { stage: Stage::Forwarded(attempt), .. }) = self.calls.get_mut(ticket) {
            // If a resend stays unsent, the first copy may still have arrived: see `handle_disconnected`.
            attempt.address = address.filter(|_| !is_resend);
        }
    }

    /// Returns the datacenter that a call is for, unless it is this one.
    pub(super) fn remote_datacenter<'a>(&self, call: &'a Call) -> Option<&'a str> {
        call.datacenter.as_deref().filter(|datacenter| *datacenter != self.cx.config.datacenter)
    }

    /// Returns the first timeout of an attempt.
    pub(super) fn first_resend(&self, call: &Call) -> Duration {
        if self.cx.config.server && self.remote_datacenter(call).is_some() { RESEND_REMOTE_AFTER } else { RESEND_AFTER }
    }

    /// Returns until when a query blocks, here or on another agent; `None` if it is no blocking query.
    pub(super) fn block_until(&mut self, ticket: Ticket) -> Option<Instant> {
        let open = self.calls.get_mut(ticket).filter(|open| open.call.request.is_blocking())?;
        let wait = open.call.request.read_options()?.wait;
        Some(*open.block_until.get_or_insert_with(|| match wait {
            // The first agent has added the jitter, and gives up soon after this time.
            Some(wait) if open.caller.is_agent() => self.cx.now + wait.min(self.cx.longest_block()),
            wait => self.cx.draw_block_deadline(&mut self.rng, wait),
        }))
    }

    /// Holds a call for one heartbeat interval.
    pub(super) fn hold(&mut self, ticket: Ticket) {
        self.calls.hold(ticket, self.cx.now + self.cx.config.raft.heartbeat_interval);
    }

    /// Holds a call on a client agent until it knows a server to ask.
    pub(super) fn await_server(&mut self, ticket: Ticket) {
        self.ask_for_leader();
        if self.membership.router.is_empty() {
            // Only gossip can change that, and it wakes the call.
            self.calls.hold(ticket, Instant::NEVER);
        } else {
            self.hold(ticket);
        }
    }

    /// Holds a write on a client agent until the leader has confirmed its term.
    pub(super) fn await_confirmation(&mut self, ticket: Ticket) {
        let interval = self.cx.config.raft.heartbeat_interval;
        if let Some(leader) = self.membership.router.poll_confirmation(self.cx.now, interval, RESEND_AFTER) {
            self.send(leader, Body::LeaderQuery);
        }
        self.hold(ticket);
    }

    /// Asks the servers who leads, unless they were asked a moment ago.
    pub(super) fn ask_for_leader(&mut self) {
        let interval = self.cx.config.raft.heartbeat_interval;
        for id in self.membership.router.poll_leader_query(self.cx.now, interval) {
            self.send(id, Body::LeaderQuery);
        }
    }

    /// Tells the agent that forwarded a call to look for the leader elsewhere.
    pub(super) fn refuse(&mut self, ticket: Ticket) {
        if let Some(OpenCall { caller, asked_in, .. }) = self.calls.close(ticket)
            && let Caller::Peer { peer, address, origin, id, .. } = caller
        {
            let outcome =
                ForwardOutcome::NotLeader { term: asked_in.unwrap_or(ANY_SERVER), leader: self.known_leader() };
            self.cx.send_to(peer, address, Body::ForwardReply { id, origin, outcome });
        }
    }

    /// Closes a call whose caller has gone.
    pub(in crate::agent) fn hang_up(&mut self, caller: Caller) {
        let Some(ticket) = self.calls.by_caller(&caller) else { return };
        if let Some(OpenCall { stage: Stage::Forwarded(attempt), .. }) = self.calls.close(ticket) {
            self.abandon(attempt.to, ticket);
        }
    }

    /// Gives up internal calls. What they ask for may still happen.
    pub(in crate::agent) fn cancel_internal_calls(&mut self, unwanted: impl Fn(&InternalCall) -> bool) {
        for id in self.calls.internal.give_up(unwanted) {
            self.hang_up(Caller::Internal(id));
        }
    }

    /// Tells a server that nobody waits for its reply any more.
    pub(super) fn abandon(&mut self, to: PeerId, ticket: Ticket) {
        self.send(to, Body::CancelForward { id: CallId(ticket.0), origin: self.calls.run_id });
    }

    /// Returns the error of a request that needs a version of the protocol which is not in force yet.
    pub(super) fn not_yet(&self, needed: Protocol) -> Error {
        let behind = self.membership.behind(&self.cx.config, needed);
        Error::NotYet { behind }
    }

    /// Returns the error of a call that has certainly reached no server which could carry it out.
    pub(super) fn unreached(&self, call: &Call) -> Error {
        self.remote_datacenter(call).map_or(Error::NoLeader, |name| Error::DatacenterUnreachable(name.to_owned()))
    }

    /// Returns the error of a forwarded call that is not answered.
    pub(in crate::agent) fn lost_contact(&self, call: &Call) -> Error {
        match self.remote_datacenter(call).map(str::to_owned) {
            Some(datacenter) if call.request.is_idempotent() => Error::DatacenterUnreachable(datacenter),
            Some(datacenter) => Error::DatacenterSilent(datacenter),
            None => Error::LeaderUnreachable,
        }
    }
}
