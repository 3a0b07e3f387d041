//! Forwards calls to other agents and cancels forwarded calls. `retry.rs` handles their outcomes.

use super::takeover::signal_of_author;
use crate::agent::Agent;
use crate::agent::action::InternalCall;
use crate::agent::calls::resend::{Attempt, RESEND_AFTER, RESEND_REMOTE_AFTER};
use crate::agent::calls::target::Target;
use crate::agent::calls::tracked::Tracked;
use crate::agent::calls::{ANY_SERVER, Caller, OpenCall, Stage};
use crate::agent::membership::key_operations;
use crate::api::{Call, Error, Kind, Request, operator, prepared};
use crate::id::{CallId, PeerId, Term, Ticket};
use crate::peers::link::Signal;
use crate::peers::packet::{Audit, Notes};
use crate::peers::rpc::{Body, Forward, ForwardOutcome};
use crate::peers::{layout, wire};
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

impl Agent {
    /// Forwards a call to the leader of `term`, or to an arbitrary server if `term` is `None`.
    pub(super) fn forward(&mut self, ticket: Ticket, to: PeerId, term: Option<Term>) {
        let blocks_until = self.block_until(ticket).unwrap_or(self.cx.now);
        if blocks_until > self.cx.now && self.calls.share_stream(ticket) {
            return;
        }

        let Some(OpenCall { call, .. }) = self.calls.current(ticket) else { return };
        self.forward_until(ticket, to, term, blocks_until + self.forward_wait(call));
    }

    /// Returns how long this agent waits for the reply to a forwarded call, apart from the time that the call blocks.
    ///
    /// If the receiver may wait for another datacenter in turn, this agent waits longer than the receiver, whose reply
    /// says more than a timeout.
    fn forward_wait(&self, call: &Call) -> Duration {
        let config = &self.cx.config;
        let is_relayed = match self.remote_datacenter(call) {
            Some(_) => !config.server,
            None => may_fail_over(&call.request),
        };
        let wait = match &call.request {
            Request::Keyring(_) if !config.server => key_operations::LONGEST,
            // A server uses a shorter wait, which leaves time to roll back the change if another datacenter does not
            // confirm it.
            request if request.changes_keyring() => key_operations::LONGEST / 3,
            _ => config.limits.forward_wait,
        };

        if is_relayed { wait * 5 / 4 } else { wait }
    }

    /// Starts an attempt to forward a call. The attempt times out at `give_up`.
    pub(super) fn forward_until(&mut self, ticket: Ticket, to: PeerId, term: Option<Term>, give_up: Instant) {
        let Some(open) = self.calls.get(ticket) else { return };
        // Agents with outdated member lists could otherwise pass a call around in a circle.
        assert!(self.cx.config.server || !open.caller.is_agent(), "a client agent never relays a call");

        let sent = self.cx.now;
        // A settlement does not extend the time that the caller waits.
        let give_up = open.settle_until.filter(|_| open.is_settling()).unwrap_or(give_up);

        let is_untracked_write = open.write.is_none() && matches!(open.call.request.kind(), Kind::Write);
        if is_untracked_write {
            let datacenter = self.remote_datacenter(&open.call).unwrap_or_default();
            let tag = wire::cluster_tag(datacenter);
            let id = self.calls.write_ids.assign(tag, &mut self.rng);
            if let Some(open) = self.calls.get_mut(ticket) {
                open.write = Some(Tracked::new(id, true));
                open.settle_until.get_or_insert(give_up);
            }
        }

        let attempt = Attempt { to, term, give_up, began: sent, sent, is_inquiry: false, run: 0, address: None };
        self.calls.enter(ticket, Stage::Forwarded(attempt), Some(give_up));
        self.send_forward(ticket);
    }

    /// Sends a forwarded call to the server chosen for its current attempt.
    pub(super) fn send_forward(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get_mut(ticket) else { return };
        let Stage::Forwarded(attempt) = &mut open.stage else { unreachable!("only a forwarded call is sent") };
        attempt.sent = self.cx.now;
        // The server may evaluate the call again, and the chunks of two replies must not mix.
        open.download = None;
        let to = attempt.to;
        let supported = self.cx.reads(to);
        let write = open.write.as_ref().map(Tracked::note);
        let is_report = open.is_report;
        let (author, request) = (open.author.as_deref(), &open.call.request);
        let origin = signal_of_author(author, open.caller, request, self.raft.leader() == Some(to));

        // The server gets only the remaining wait time, so that a resend does not prolong a blocking query.
        let mut call = open.call.clone();
        if let (Some(until), Some(read)) = (open.block_until, call.request.read_options_mut()) {
            read.wait = Some(until.since(self.cx.now));
        }
        if let Some(refinement) = &open.refinement {
            refinement.add_filter_to(&mut call.request);
        }

        // Finding the needed version encodes the whole call.
        let needed = if supported >= Protocol::NEWEST { supported } else { layout::needed(&call) };
        if needed > supported && self.cx.protocol_of(to).is_none() {
            // The server may well support the call. Its next message or gossip will tell.
            self.send(to, Body::LeaderQuery);
            return self.hold(ticket);
        }
        if needed > supported || self.cx.protocol_of(to).is_some_and(|known| known < Protocol::FLOOR) {
            // A client agent forwards every call to a local server, so only a server can meet an old remote one.
            let error = match self.remote_datacenter(&call).filter(|_| self.cx.config.server) {
                Some(name) => Error::NotYet {
                    behind: vec![format!("a server in datacenter {name} supports only protocol version {supported}")],
                },
                None => self.not_yet(needed.max(Protocol::FLOOR)),
            };
            return self.calls.reply(ticket, Err(error));
        }

        // If a call carries no term, it needs the server's run ID. Otherwise a delayed duplicate could take effect
        // again after the server has restarted.
        let needs_run = attempt.term.is_none() && !call.request.is_idempotent();
        let router = self.membership.router_for(&self.cx.config, call.datacenter.as_deref());
        // A resend carries the same run ID as the original message. Only that run of the server can recognize the
        // resend as a duplicate.
        let is_resend = attempt.run != 0;
        if !is_resend {
            attempt.run = router.filter(|_| needs_run).map_or(0, |router| router.run(self.cx.now, to));
        }
        let run = attempt.run;
        attempt.is_inquiry = needs_run && run == 0;
        if attempt.is_inquiry && call.request.changes_keyring() {
            // A server of 0.7.0 executes a keyring change even without a run ID, so ask with a harmless request.
            call.request = operator::Request::AutopilotHealth.into();
        }

        let attempt = *attempt;
        let timeout = self.first_resend(&call);
        let probe_at = self.cx.now + if self.is_slow(&call, attempt) { timeout } else { timeout / 2 };
        let term = attempt.term.unwrap_or(ANY_SERVER);
        let forward = Forward { id: CallId(ticket.0), origin: self.calls.run_id, term, run, call };
        let position = self.cx.output_position();
        let address = self.send(to, Body::Forward(forward));

        let audit = self.calls.is_audited(ticket).then_some(Audit::Requested);
        if audit.is_some() || write.is_some() {
            self.cx.amend(position, |header| header.notes = Notes { audit, write });
        }
        if is_report {
            self.cx.amend(position, |header| header.signal = Some(Signal::CheckReport));
        } else if origin.is_some() {
            self.cx.amend(position, |header| header.signal.clone_from(&origin));
        }

        self.calls.links.note_call(to, address, timeout / 2, probe_at);
        if let Some(OpenCall { stage: Stage::Forwarded(attempt), .. }) = self.calls.get_mut(ticket) {
            // Record no address for a resend. Even if the resend is never sent, the original may have arrived (see
            // `handle_disconnected`).
            attempt.address = address.filter(|_| !is_resend);
        }
    }

    /// Returns the datacenter that a call is for, or `None` if the call is for this datacenter.
    pub(super) fn remote_datacenter<'a>(&self, call: &'a Call) -> Option<&'a str> {
        call.datacenter.as_deref().filter(|datacenter| *datacenter != self.cx.config.datacenter)
    }

    /// Returns the time within which the server of a forwarded call must show a sign of life.
    pub(super) fn first_resend(&self, call: &Call) -> Duration {
        if self.remote_datacenter(call).is_some() { self.timeout_of_routed() } else { RESEND_AFTER }
    }

    /// Returns the same time for the servers that a router chooses. A server's routers choose remote servers.
    pub(super) fn timeout_of_routed(&self) -> Duration {
        if self.cx.config.server { RESEND_REMOTE_AFTER } else { RESEND_AFTER }
    }

    /// Returns whether a call can be slow even on a healthy server. Such a call may have to wait for a change, for all
    /// agents, or for other servers.
    pub(super) fn is_slow(&self, call: &Call, attempt: Attempt) -> bool {
        let config = &self.cx.config;
        let request = &call.request;
        let is_relayed = !config.server
            && attempt.term.is_none()
            && (self.remote_datacenter(call).is_some() || Target::of(config, request) == Target::Leader);

        is_relayed || may_fail_over(request) || request.is_blocking() || request.changes_keyring()
    }

    /// Returns the deadline of a blocking query, or `None` for any other call. The deadline is computed on first use
    /// and then stays fixed.
    pub(super) fn block_until(&mut self, ticket: Ticket) -> Option<Instant> {
        let open = self.calls.get_mut(ticket).filter(|open| open.call.request.is_blocking())?;
        let wait = open.call.request.read_options()?.wait;

        Some(*open.block_until.get_or_insert_with(|| match wait {
            // The forwarding agent has already added the jitter, and gives up soon after this time.
            Some(wait) if open.caller.is_agent() => self.cx.now + wait.min(self.cx.longest_block()),
            wait => self.cx.draw_block_deadline(&mut self.rng, wait),
        }))
    }

    /// Holds a call for one heartbeat interval.
    pub(super) fn hold(&mut self, ticket: Ticket) {
        self.calls.hold(ticket, self.cx.now + self.cx.config.raft.heartbeat_interval);
    }

    /// Holds a call on a client agent until the agent knows a server to forward it to.
    pub(super) fn await_server(&mut self, ticket: Ticket) {
        assert!(!self.cx.config.server, "a server learns of its leader through raft, not through the router");
        self.ask_for_leader();
        if self.membership.router.is_empty() {
            // No retry timer is needed. Only gossip can discover a server, and the call is woken when that happens.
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

    /// Queries the servers for the leader, unless they were queried very recently.
    pub(in crate::agent) fn ask_for_leader(&mut self) {
        let interval = self.cx.config.raft.heartbeat_interval;
        for id in self.membership.router.poll_leader_query(self.cx.now, interval) {
            self.send(id, Body::LeaderQuery);
        }
    }

    /// Closes a forwarded call and tells the forwarding agent to look for the leader elsewhere.
    pub(super) fn refuse(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.close(ticket) else { return };
        // Any other caller would never get a reply.
        let Caller::Peer { peer, address, origin, id, .. } = open.caller else {
            unreachable!("only another agent's call is refused");
        };

        // The term tells the sender which of its attempts is refused.
        let term = open.asked_in.unwrap_or(ANY_SERVER);
        let outcome = ForwardOutcome::NotLeader { term, leader: self.known_leader() };
        self.cx.send_to(peer, address, Body::ForwardReply { id, origin, outcome });
    }

    /// Closes a call whose caller has disconnected.
    pub(in crate::agent) fn hang_up(&mut self, caller: Caller) {
        self.calls.uploads.remove(caller);
        let Some(ticket) = self.calls.by_caller(&caller) else { return };

        self.copies.remove_call(ticket);
        self.cache.remove_call(ticket);
        if let Some(OpenCall { stage: Stage::Forwarded(attempt), .. }) = self.calls.close(ticket).map(|open| *open) {
            self.abandon(attempt.to, ticket);
        }
    }

    /// Cancels the internal calls for which `unwanted` returns true. The calls may still take effect.
    pub(in crate::agent) fn cancel_internal_calls(&mut self, unwanted: impl Fn(&InternalCall) -> bool) {
        for id in self.calls.internal.give_up(unwanted) {
            self.hang_up(Caller::Internal(id));
        }
    }

    /// Notifies a server that its reply to a forwarded call is no longer needed.
    pub(super) fn abandon(&mut self, to: PeerId, ticket: Ticket) {
        self.send(to, Body::CancelForward { id: CallId(ticket.0), origin: self.calls.run_id });
    }

    /// Returns the error for a request that must wait for a cluster upgrade. The request needs the protocol version
    /// `needed`, which is not active yet.
    pub(super) fn not_yet(&self, needed: Protocol) -> Error {
        let behind = self.membership.behind(&self.cx.config, needed);
        Error::NotYet { behind }
    }

    /// Returns the error for a call that never reached a server able to execute it.
    pub(super) fn unreached(&self, call: &Call) -> Error {
        self.remote_datacenter(call).map_or(Error::NoLeader, |name| Error::DatacenterUnreachable(name.to_owned()))
    }

    /// Returns the error for a forwarded call that received no answer.
    pub(in crate::agent) fn lost_contact(&self, call: &Call) -> Error {
        match self.remote_datacenter(call).map(str::to_owned) {
            Some(datacenter) if call.request.is_harmless() => Error::DatacenterUnreachable(datacenter),
            Some(datacenter) => Error::DatacenterSilent(datacenter),
            None if call.request.is_harmless() => Error::NoLeader,
            None => Error::LeaderUnreachable,
        }
    }
}

/// Returns whether a server may pass a request on to other datacenters if it has no result of its own.
const fn may_fail_over(request: &Request) -> bool {
    matches!(request, Request::Prepared(prepared::Request::Execute { .. }))
}
