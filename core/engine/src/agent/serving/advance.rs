//! The one way forward for a call. `next_step` decides and changes nothing; `advance` carries the step out.

use super::local_tokens::Elsewhere;
use super::resolution::{Relay, is_about_one_token};
use crate::agent::Agent;
use crate::agent::calls::activity::Activity;
use crate::agent::calls::target::Target;
use crate::agent::calls::{Caller, OpenCall, Stage, limits};
use crate::api::refined::Refinement;
use crate::api::{Call, Consistency, Error, Kind, Reply, Request, Source};
use crate::error::Busy;
use crate::id::{Index, PeerId, Term, Ticket};
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::view;
use crate::time::{Duration, Instant};

/// The next step of a call.
enum Step {
    /// Goes to the leader of this term, or without a term to a server that need not lead.
    Forward(PeerId, Option<Term>),
    /// Goes to a server that passes it on to a leader which this client agent cannot reach.
    Relay(PeerId),
    /// Goes back to the agent that forwarded it, which looks for the leader itself.
    Refuse,
    /// Waits until this client agent knows a server to ask.
    AwaitServer,
    /// Waits until the leader has confirmed its term to this client agent.
    AwaitConfirmation,
    /// Waits for a leader that serves, and is retried after this pause at the latest.
    AwaitLeader(Duration),
    /// Waits until a quorum has confirmed that this server leads.
    AwaitQuorum,
    /// Waits until the store has applied this index, or fails at the deadline.
    AwaitApplied(Index, Option<Instant>),
    /// Waits until a server has resolved its token.
    AwaitToken,
    /// Is a request about a token that this server handles in place of the primary datacenter.
    Token(Relay),
    /// Is a request about a token that this secondary datacenter does not store.
    ToPrimary,
    /// Is answered with an error.
    Fail(Error),
    /// Runs on this agent's machines.
    Local(Authority),
    /// Is looked up in the cache, with these permissions or this refusal of its token.
    Cached(Result<Authority, Error>),
    /// Is answered without the log, or blocks.
    Read(Authority),
    /// Is proposed, or carried out by the leader.
    Write(Authority),
}

impl Step {
    /// Returns the step that follows from an authorization, which is `None` if the token is not resolved yet.
    fn if_allowed(authorization: Option<Result<Authority, Error>>, step: fn(Authority) -> Self) -> Self {
        authorization.map_or(Self::AwaitToken, |result| result.map_or_else(Self::Fail, step))
    }
}

impl Agent {
    /// Opens a call and advances it. `asked_in` is the term whose leader a forwarded call is meant for.
    pub(in crate::agent) fn admit(&mut self, caller: Caller, mut call: Call, asked_in: Option<Term>) {
        if let Some(datacenter) = &mut call.datacenter {
            // Names of datacenters are lower case in every configuration.
            datacenter.make_ascii_lowercase();
        }
        let refinement = Refinement::take(&mut call, &self.cx.config.datacenter);
        if let Request::Cached(cached) = &mut call.request {
            cached.datacenter = call.datacenter.take().filter(|name| *name != self.cx.config.datacenter);
        }
        if !matches!(caller, Caller::Peer { .. }) {
            call.request.name_this_agent(&self.cx.config.name);
            self.add_token(caller, &mut call);
        }
        self.locate_token(caller, &mut call);
        self.reveal_lag(&mut call);
        if let Some(reply) = self.answer_at_once(caller, &call) {
            return self.calls.reply_to(caller, reply);
        }
        let limit = self.cx.config.limits.open_calls;
        if self.calls.busy_len() >= limit {
            let busy = Error::Busy { what: Busy::OpenCalls, limit: limit as u64 };
            return self.calls.reply_to(caller, Err(busy));
        }
        if self.cx.config.limits.rates.is_on()
            && let Err(busy) = self.calls.check_rate(&self.cx, (&self.raft, &self.membership.gossip), caller, &call)
        {
            return self.calls.reply_to(caller, Err(busy));
        }
        let deadline = self.leader_deadline();
        let ticket = self.calls.open(caller, call, refinement, (self.cx.now, deadline), asked_in);
        self.advance(ticket);
    }

    /// Takes a call as far as it gets: when it is admitted, and after every wake-up, whatever the cause.
    pub(super) fn advance(&mut self, ticket: Ticket) {
        self.calls.unblock(ticket);
        let Some(open) = self.calls.get(ticket) else { return };
        let step = self.next_step(open);
        match step {
            Step::Forward(..) | Step::Relay(_) => self.calls.note(ticket, Activity::note_forwarded),
            Step::Local(_) | Step::Read(_) | Step::Write(_) if self.cx.config.acl.is_on() => {
                self.calls.note(ticket, Activity::note_authorized);
            }
            _ => {}
        }
        match step {
            Step::Forward(to, term) => self.forward(ticket, to, term),
            Step::Relay(to) => {
                // The leader may be within reach again.
                self.ask_for_leader();
                self.forward(ticket, to, None);
            }
            Step::Refuse => self.refuse(ticket),
            Step::AwaitServer => self.await_server(ticket),
            Step::AwaitConfirmation => self.await_confirmation(ticket),
            Step::AwaitLeader(pause) => self.calls.hold(ticket, self.cx.now + pause),
            Step::AwaitQuorum => self.confirm_leadership(ticket),
            Step::AwaitApplied(index, deadline) => self.calls.enter(ticket, Stage::CatchingUp(index), deadline),
            Step::AwaitToken => self.ask_for_caller(ticket),
            Step::Token(Relay::Resolve(id)) => self.ask_for_token(ticket, id),
            Step::Token(Relay::Answer(reply)) => self.calls.reply(ticket, reply),
            Step::ToPrimary => {
                self.direct_to_primary(ticket);
                self.restart(ticket);
            }
            Step::Fail(error) => self.calls.reply(ticket, Err(error)),
            Step::Local(authority) => self.serve_local(ticket, &authority),
            Step::Cached(authority) => {
                if self.serve_cached(ticket, authority) {
                    self.restart(ticket);
                }
            }
            Step::Read(authority) => self.serve_read(ticket, &authority),
            Step::Write(authority) => self.serve_write(ticket, &authority),
        }
    }

    /// Returns the next step of a call. A call passes the same gates in the same order, however often it has waited.
    fn next_step(&self, open: &OpenCall) -> Step {
        let (config, call) = (&self.cx.config, &open.call);

        // 1. Does it run here?
        let remote = self.remote_datacenter(call);
        let target = if remote.is_some() { Target::AnyServer } else { Target::of(config, &call.request) };
        if let Request::Cached(_) = call.request {
            return self.authorize_cached(call).map_or(Step::AwaitToken, Step::Cached);
        }
        if target == Target::Here {
            return Step::if_allowed(self.authorize_local(call), Step::Local);
        }
        if !config.server {
            return self.route_to_server(open, target);
        }
        if let Some(datacenter) = remote {
            return self.relay_token_request(open).map_or_else(|| self.route_to_datacenter(datacenter), Step::Token);
        }

        // 2. Does this server certainly lead, as far as the call needs that?
        if target == Target::Leader && !self.is_certain(open) {
            return self.route_to_leader(open);
        }

        // 3. Is the store recent enough?
        let kind = call.request.kind();
        let is_write = matches!(kind, Kind::Write | Kind::Operate);
        let (needed, deadline) = match kind {
            // Until the first entry of its term is applied, a leader may not know that a token was destroyed.
            _ if is_write && config.acl.is_on() => (self.raft.term_start_index(), Some(open.leader_deadline)),
            // Raft forgets the members as of the applied index once more is committed. The wait ends in this batch.
            Kind::Read(Source::Cluster, _) => (Some(self.raft.log().commit()), None),
            _ => (None, None),
        };
        if let Some(index) = needed.filter(|index| self.store.index() < *index) {
            return Step::AwaitApplied(index, deadline);
        }

        // 4. Does this datacenter store the token that the call is about?
        match self.served_elsewhere(call) {
            Some(Elsewhere::Primary) => return Step::ToPrimary,
            Some(Elsewhere::Nowhere(error)) => return Step::Fail(error),
            None => {}
        }

        // 5. Is it allowed? Then it is answered, blocked or proposed.
        Step::if_allowed(self.authorize(call), if is_write { Step::Write } else { Step::Read })
    }

    /// Returns the step of a call on a client agent.
    fn route_to_server(&self, open: &OpenCall, target: Target) -> Step {
        let router = &self.membership.router;
        // A leader that steps down refuses calls for two heartbeat intervals before it exits.
        let needs_confirmation = !open.call.request.is_idempotent()
            && !router.is_leader_confirmed(self.cx.now, self.cx.config.raft.heartbeat_interval);
        match (target, router.leader()) {
            // A client agent passes nothing on for other agents.
            _ if open.caller.is_agent() => Step::Refuse,
            (Target::Leader, Some(_)) if needs_confirmation => Step::AwaitConfirmation,
            (Target::Leader, Some(leader)) => Step::Forward(leader.id, Some(leader.term)),
            (Target::Leader, None) => router.relay().map_or(Step::AwaitServer, Step::Relay),
            _ => router.first().map_or(Step::AwaitServer, |to| Step::Forward(to, None)),
        }
    }

    /// Returns the step of a call for another datacenter, on a server.
    fn route_to_datacenter(&self, datacenter: &str) -> Step {
        let Some(router) = self.membership.remote_router(datacenter) else {
            return Step::Fail(Error::NoPathToDatacenter);
        };
        match router.first() {
            Some(to) => Step::Forward(to, None),
            None => Step::Fail(Error::DatacenterUnreachable(datacenter.to_owned())),
        }
    }

    /// Returns the step of a call for the leader, on a server that is not certain to lead.
    fn route_to_leader(&self, open: &OpenCall) -> Step {
        let options = &self.cx.config.raft;
        match self.raft.leader_address() {
            _ if self.serves_as_leader() => Step::AwaitQuorum,
            // The built-in tokens or the leader's own node are not in the store yet.
            _ if self.raft.is_leader() => Step::AwaitLeader(options.heartbeat_interval),
            _ if open.caller.is_neighbour() && open.asked_in.is_some() => Step::Refuse,
            // A restarted leader cannot tell whether its previous run has carried out a write for that run's term.
            Some(_) if !open.call.request.is_idempotent() && self.may_have_lost_leader() => {
                Step::AwaitLeader(options.heartbeat_interval / 2)
            }
            Some((leader, _)) => Step::Forward(leader, Some(self.raft.status().term)),
            // A leader may be lost and found in one batch, which no event reports.
            None => Step::AwaitLeader(options.election_timeout),
        }
    }

    /// Returns whether this follower's leader has missed two heartbeats, or has sent none since its connection ended.
    fn may_have_lost_leader(&self) -> bool {
        self.raft.contact_age(self.cx.now) > self.cx.config.raft.heartbeat_interval * 2
            || self.leader_disconnected.is_some_and(|at| at >= self.raft.last_contact())
    }

    /// Returns whether leadership is as certain as a call needs. A deposed leader that does not know it can commit
    /// nothing, but would serve stale reads, and deny what newer tokens allow.
    fn is_certain(&self, open: &OpenCall) -> bool {
        let request = &open.call.request;
        let has_passed = match open.stage {
            Stage::Confirming(round) => self.raft.confirmed_round().is_some_and(|confirmed| round <= confirmed),
            Stage::CatchingUp(_) | Stage::Queued(_) => request.read_options().is_some(),
            _ => false,
        };
        let consistency = match request.kind() {
            Kind::Read(_, read) => read.consistency,
            // Without tokens a write needs no certainty: the log decides whether it takes place.
            Kind::Write | Kind::Operate if !self.cx.config.acl.is_on() => Consistency::Stale,
            // A renewal writes nothing, but a server that does not lead any more must not promise anything.
            _ => Consistency::Default,
        };
        has_passed || self.serves_as_leader() && view::is_certain(consistency, self.cx.now, self.raft.lease_until())
    }

    /// Requests a read-index round, for which the call waits.
    fn confirm_leadership(&mut self, ticket: Ticket) {
        let deadline = self.leader_deadline();
        match self.raft.request_read_index() {
            // The deadline is for a quorum that answers heartbeats and commits nothing.
            Some(round) => self.calls.enter(ticket, Stage::Confirming(round), Some(deadline)),
            None => self.hold(ticket),
        }
    }

    /// Advances a call as if it had just been admitted.
    pub(in crate::agent) fn restart(&mut self, ticket: Ticket) {
        let deadline = self.leader_deadline();
        if let Some(open) = self.calls.get_mut(ticket) {
            open.leader_deadline = deadline;
            // The gates that it had passed count no more.
            self.calls.enter(ticket, Stage::Held, None);
        }
        self.advance(ticket);
    }

    /// Advances the calls that wait for a leader, or for any server.
    pub(in crate::agent) fn advance_held(&mut self) {
        for ticket in self.calls.in_stage(|open| open.stage == Stage::Held) {
            self.advance(ticket);
        }
    }

    /// Returns the reply to a call that need not be opened: the view answers it, or it is invalid wherever it runs.
    fn answer_at_once(&self, caller: Caller, call: &Call) -> Option<Reply> {
        let config = &self.cx.config;
        if let Some(datacenter) = self.remote_datacenter(call) {
            // A call crosses at most one border between datacenters, and a request about an agent crosses none.
            let stays = caller.is_remote() || !call.request.may_be_forwarded();
            // A restarted server that has not found the primary datacenter again may answer from its replica.
            let is_lost = stays
                || config.server && self.membership.remote_router(datacenter).is_none() && !is_about_one_token(call);
            return is_lost.then_some(Err(Error::NoPathToDatacenter));
        }
        if let Request::Acl(request) = &call.request
            && !self.considers_locally(request)
            && let Some(reply) = authorize::without_tokens(config, request)
        {
            return Some(reply);
        }
        let is_known_here = config.server && matches!(call.request, Request::Status(_));
        if is_known_here || Target::of(&self.cx.config, &call.request) == Target::Here {
            return self.view.answer(self.cx.now, call);
        }
        limits::check(&config.limits, &call.request).err().map(Err)
    }

    /// Returns until when a call waits for a leader.
    pub(super) fn leader_deadline(&self) -> Instant {
        self.cx.now + self.cx.config.limits.leader_wait
    }
}
