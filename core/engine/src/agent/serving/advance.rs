//! Moves a call from one stage to the next. Every call goes through this module. `next_step` chooses the next step
//! without side effects, and `advance` carries it out.

use super::local_tokens::Elsewhere;
use super::new_tokens::Inquiry;
use super::resolution::{Relay, is_about_one_token};
use crate::agent::Agent;
use crate::agent::calls::activity::Activity;
use crate::agent::calls::resend::Attempt;
use crate::agent::calls::target::Target;
use crate::agent::calls::{Arrival, Caller, NewCall, OpenCall, Stage, Turn, check_copies};
use crate::agent::membership::router::ServerRouter;
use crate::agent::raft_view::RaftView;
use crate::api::refined::Refinement;
use crate::api::{Call, Consistency, Error, Kind, Reply, Request, Source};
use crate::error::Busy;
use crate::id::{Index, PeerId, Term, Ticket};
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::store::Command;
use crate::state::view;
use crate::time::{Duration, Instant};

/// The next step of a call.
enum Step {
    /// Forward the call to this server. If a term is given, the server must be the leader of that term.
    Forward(PeerId, Option<Term>),
    /// Forward the call to a server, which relays it to the leader. This client agent cannot reach the leader directly.
    Relay(PeerId),
    /// Return the call to the agent that forwarded it. That agent then looks for the leader itself.
    Refuse,
    /// Wait until this client agent knows a server to forward to.
    AwaitServer,
    /// Wait until this client agent receives confirmation that the known leader is still in the same term.
    AwaitConfirmation,
    /// Wait for a leader that is ready to serve. Retry after this delay even if no leader has appeared.
    AwaitLeader(Duration),
    /// Wait until a quorum has confirmed that this server is the leader.
    AwaitQuorum,
    /// Wait until the store has applied this index, or fail at the deadline.
    AwaitApplied(Index, Option<Instant>),
    /// Wait until a server has resolved the call's token.
    AwaitToken,
    /// Find out whether the call's token has just been created.
    Inquire(Inquiry),
    /// Handle a request about a token on behalf of the primary datacenter.
    Token(Relay),
    /// Redirect the call to the primary datacenter. The call refers to a token that this secondary datacenter does not
    /// store.
    ToPrimary,
    /// Answer the call with this error.
    Fail(Error),
    /// Serve the call with this agent's state machines.
    Local(Authority),
    /// Look the call up in the cache. The field holds the result of resolving the call's token.
    Cached(Result<Authority, Error>),
    /// Serve the call from this client agent's copy of the data.
    Copy,
    /// Serve the call as a read, without writing to the log. A blocking query may first wait for a change.
    Read(Authority),
    /// Propose the write, or perform the operation on the leader.
    Write(Authority),
    /// Propose the settlement of an earlier attempt to write.
    Settle,
}

impl Step {
    /// Chooses a call's next step based on its authorization. An allowed call continues with `step`, and a denied call
    /// fails. If `authorization` is `None`, the call waits for its token to be resolved.
    fn if_allowed(authorization: Option<Result<Authority, Error>>, step: fn(Authority) -> Self) -> Self {
        authorization.map_or(Self::AwaitToken, |result| result.map_or_else(Self::Fail, step))
    }
}

impl Agent {
    /// Accepts a new call and starts processing it.
    pub(in crate::agent) fn admit(&mut self, caller: Caller, mut call: Call, arrival: Arrival) {
        let Arrival { asked_in, write, is_report, author } = arrival;
        if is_report && !self.is_genuine_report(caller, &call) {
            return self.calls.reply_to(caller, Err(Error::PermissionDenied));
        }

        if let Some(datacenter) = &mut call.datacenter {
            // Datacenter names are always lowercase in the configuration.
            datacenter.make_ascii_lowercase();
        }
        let refinement = Refinement::take(&mut call, &self.cx.config.datacenter);
        if let Request::Cached(cached) = &mut call.request {
            cached.datacenter = call.datacenter.take().filter(|name| *name != self.cx.config.datacenter);
        }
        if let Request::Enrollment(request) = &mut call.request {
            self.add_join_secret(request);
        }
        if !matches!(caller, Caller::Peer { .. }) {
            call.request.name_this_agent(&self.cx.config.name);
            self.add_token(caller, &mut call);
        }

        let is_settling = write.as_ref().is_some_and(|write| write.is_settling);
        self.locate_token(caller, &mut call, is_settling);
        self.reveal_lag(&mut call);
        let source = self.count_call(caller, &call);

        // Only the record of results can answer a settlement.
        let needs_record = is_settling && self.remote_datacenter(&call).is_none();
        if !needs_record && let Some(reply) = self.answer_immediately(caller, &call) {
            return self.calls.reply_to(caller, reply);
        }

        let limit = self.cx.config.limits.open_calls;
        if self.calls.busy_len() >= limit {
            let busy = Error::Busy { what: Busy::OpenCalls, limit: limit as u64 };
            return self.calls.reply_to(caller, Err(busy));
        }

        if !self.cx.config.server
            && matches!(caller, Caller::Client(_))
            && let Err(busy) = self.share_local_memory(&call.request)
        {
            return self.calls.reply_to(caller, Err(busy));
        }

        // A settlement is exempt from rate limits, because it only finishes a write that was already sent.
        let mut turn = Turn { start: self.cx.now, charge: None };
        if self.cx.config.limits.rates.is_on() && !is_settling {
            match self.charge_rate(caller, &call) {
                Ok(granted) => turn = granted,
                Err(busy) => return self.calls.reply_to(caller, Err(busy)),
            }
        }

        let is_read = call.request.read_options().is_some();
        let ticket = self.calls.open(NewCall {
            caller,
            call,
            refinement,
            opened: self.cx.now,
            leader_deadline: self.leader_deadline(),
            asked_in,
            write,
            is_report,
            author,
            rate_charge: turn.charge,
        });
        if self.calls.is_draining && self.calls.get(ticket).is_some_and(OpenCall::waits_in_stream) {
            return self.calls.reply(ticket, Err(Error::ShuttingDown));
        }

        if is_read {
            if let Some(open) = self.calls.get_mut(ticket) {
                open.source = source;
            }
            if let Err(busy) = self.charge_read(ticket) {
                return self.calls.reply(ticket, Err(busy));
            }
        }

        if turn.start > self.cx.now {
            // The delay counts towards the wait time, because the forwarding agent's timeout is already running.
            self.block_until(ticket);
            return self.calls.enter(ticket, Stage::Postponed, Some(turn.start));
        }
        self.advance(ticket);
    }

    /// Advances a call as far as possible. This runs when the call is admitted and every time it is woken.
    pub(super) fn advance(&mut self, ticket: Ticket) {
        self.calls.unblock(ticket);
        let was_blocking =
            self.calls.get(ticket).is_some_and(|open| matches!(open.stage, Stage::Blocked | Stage::Queued(_)));
        if was_blocking {
            self.exclude_blocking_time(ticket);
        }

        let Some(open) = self.calls.get(ticket) else { return };
        let step = self.next_step(ticket, open);

        // Record the step first, because carrying it out may close the call.
        if self.calls.is_audited(ticket) {
            match &step {
                Step::Local(authority) | Step::Read(authority) | Step::Write(authority) => {
                    self.note_decision(ticket, Some(authority));
                }
                // The permissions of a cached read may be those of a prepared query's own token.
                Step::Fail(_) | Step::Cached(_) | Step::Settle => self.note_decision(ticket, None),
                _ => {}
            }
        }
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
                // Query the leader again, in case it has become reachable.
                self.ask_for_leader();
                self.forward(ticket, to, None);
            }
            Step::Refuse => self.refuse(ticket),
            Step::AwaitServer => self.await_server(ticket),
            Step::AwaitConfirmation => self.await_confirmation(ticket),
            Step::AwaitLeader(pause) => self.calls.hold(ticket, self.cx.now + pause),
            Step::AwaitQuorum => self.confirm_leadership(ticket),
            Step::AwaitApplied(index, deadline) => self.calls.enter(ticket, Stage::CatchingUp(index), deadline),
            Step::AwaitToken => {
                self.ask_for_caller(ticket);
                self.set_fallback_deadline(ticket);
            }
            Step::Inquire(inquiry) => self.inquire(ticket, inquiry),
            Step::Token(Relay::Resolve(id)) => self.ask_for_token(ticket, id),
            Step::Token(Relay::Answer(reply)) => self.calls.reply(ticket, reply),
            Step::ToPrimary => {
                self.direct_to_primary(ticket);
                self.restart(ticket);
            }
            // A server that is behind a stream's cursor may not know the stream's token or its policies yet.
            Step::Fail(Error::UnknownToken | Error::Lacks { .. }) if self.reroute_if_behind_stream(ticket) => {}
            Step::Fail(error) => self.calls.reply(ticket, Err(error)),
            Step::Local(authority) => self.serve_local(ticket, &authority),
            Step::Cached(authority) => {
                if self.serve_cached(ticket, authority) {
                    self.restart(ticket);
                }
            }
            Step::Copy => {
                if self.serve_from_copy(ticket) {
                    self.restart(ticket);
                }
            }
            Step::Read(authority) => self.serve_read(ticket, &authority),
            Step::Write(authority) => self.serve_write(ticket, &authority),
            Step::Settle => self.append(ticket, &Command::NOTHING),
        }
    }

    /// Returns the next step of a call. A call goes through the same checks in the same order every time it resumes.
    fn next_step(&self, ticket: Ticket, open: &OpenCall) -> Step {
        let config = &self.cx.config;
        let call = &open.call;

        // 1. Does the call run on this agent?
        let remote = self.remote_datacenter(call);
        let target = if remote.is_some() { Target::AnyServer } else { Target::of(config, &call.request) };
        if target == Target::Here
            && let Some(inquiry) = self.inquiry_for(open)
        {
            return Step::Inquire(inquiry);
        }
        if let Request::Cached(_) = call.request {
            return self.authorize_cached(call).map_or(Step::AwaitToken, Step::Cached);
        }
        if target == Target::Here {
            return Step::if_allowed(self.authorize_local(open), Step::Local);
        }
        if !config.server {
            return if self.uses_copy(ticket, open) { Step::Copy } else { self.route_to_server(open, target) };
        }
        if let Some(datacenter) = remote {
            return self.relay_token_request(open).map_or_else(|| self.route_to_datacenter(datacenter), Step::Token);
        }

        // A request for a server's load may name the server that must answer it.
        let named_server = open.refinement.as_ref().and_then(|refinement| refinement.load?.server);
        match named_server.filter(|id| *id != config.id) {
            Some(id) if self.raft.members().is_member(id) => return Step::Forward(id, None),
            Some(id) => return Step::Fail(Error::NoSuchPeerId(id.0.to_string())),
            None => {}
        }

        // 2. Is this server as certain of its leadership as the call requires?
        if target == Target::Leader && !self.is_certain(open) {
            return self.route_to_leader(open);
        }

        // 3. Is the store recent enough?
        if self.lacks_state_for(open.caller, &call.request) {
            return self.route_without_state(open);
        }

        let kind = call.request.kind();
        let is_write = matches!(kind, Kind::Write | Kind::Operate | Kind::Inspect);
        let (needed, deadline) = match kind {
            // Until the first entry of its term is applied, a leader may not know that a token was deleted, or that a
            // write was cancelled.
            _ if is_write && (config.acl.is_on() || open.write.is_some()) => {
                (self.raft.term_start_index(), Some(open.leader_deadline))
            }
            // Catch up first. Once later entries are committed, raft no longer has the configuration that belongs to
            // the applied index. The wait ends within this batch.
            Kind::Read(Source::Cluster, _) => (Some(self.raft.log().commit()), None),
            _ => (None, None),
        };
        if let Some(index) = needed.filter(|index| self.store.index() < *index) {
            return Step::AwaitApplied(index, deadline);
        }

        if open.is_settling() {
            // The write was authorized when it was applied. The token only determines what the reply may show.
            let needs_token = matches!(call.request, Request::Txn(_)) && self.authorize(call).is_none();
            return if needs_token { Step::AwaitToken } else { Step::Settle };
        }

        // 4. Does this datacenter store the token that the call refers to?
        match self.served_elsewhere(call) {
            Some(Elsewhere::Primary) => return Step::ToPrimary,
            Some(Elsewhere::Nowhere(error)) => return Step::Fail(error),
            None => {}
        }

        // 5. Is the call allowed? If so, it is answered, blocked or proposed.
        if let Some(inquiry) = self.inquiry_for(open) {
            return Step::Inquire(inquiry);
        }
        if open.is_report {
            return Step::if_allowed(self.authorize_report(call), Step::Write);
        }
        let unless_blinded = |authority| authorize::unless_blinded(config, &self.store, &call.request, authority);
        let authorization = self.authorize(call).map(|result| result.and_then(unless_blinded));
        Step::if_allowed(authorization, if is_write { Step::Write } else { Step::Read })
    }

    /// Returns the next step of a call on a client agent.
    fn route_to_server(&self, open: &OpenCall, target: Target) -> Step {
        let router = &self.membership.router;
        // A confirmation is valid for one heartbeat interval, because a leader that steps down rejects calls for two
        // intervals before it exits.
        let needs_confirmation = !open.call.request.is_idempotent()
            && !router.is_leader_confirmed(self.cx.now, self.cx.config.raft.heartbeat_interval);

        match (target, router.leader()) {
            // A client agent never forwards calls on behalf of other agents.
            _ if open.caller.is_agent() => Step::Refuse,
            (Target::Leader, Some(_)) if needs_confirmation => Step::AwaitConfirmation,
            (Target::Leader, Some(leader)) => Step::Forward(leader.id, Some(leader.term)),
            (Target::Leader, None) => router.relay().map_or(Step::AwaitServer, Step::Relay),
            _ => router.first().map_or(Step::AwaitServer, |to| Step::Forward(to, None)),
        }
    }

    /// Returns the next step of a call that this server has received for a remote datacenter.
    fn route_to_datacenter(&self, datacenter: &str) -> Step {
        match self.membership.remote_router(datacenter).and_then(ServerRouter::first) {
            Some(to) => Step::Forward(to, None),
            None => Step::Fail(self.no_route(datacenter)),
        }
    }

    /// Returns the error for a remote datacenter in which this server knows no live server.
    fn no_route(&self, datacenter: &str) -> Error {
        if self.membership.known_datacenters(&self.cx.config).iter().any(|name| name == datacenter) {
            Error::DatacenterUnreachable(datacenter.to_owned())
        } else {
            Error::NoPathToDatacenter
        }
    }

    /// Decides how to route a call that needs the leader. Used whenever this server is not certain of being the leader
    /// itself.
    fn route_to_leader(&self, open: &OpenCall) -> Step {
        if let Some(cause) = self.leadership.failure_since_election(&self.cx.config, &RaftView::new(&self.raft)) {
            return Step::Fail(Error::CannotCommit { cause: cause.clone(), is_in_log: false });
        }

        let options = &self.cx.config.raft;
        match self.raft.leader_address() {
            _ if self.serves_as_leader() => Step::AwaitQuorum,
            // The built-in tokens or the leader's own node are not in the store yet.
            _ if self.raft.is_leader() => Step::AwaitLeader(options.heartbeat_interval),
            // The caller took this server for the leader. A refusal tells the caller where to send its calls.
            _ if open.caller.is_neighbour() && open.asked_in.is_some() => Step::Refuse,
            // Wait instead of forwarding, because the leader may have restarted. A restarted leader cannot tell whether
            // it executed a write for its old term before the restart.
            Some(_) if !open.call.request.is_idempotent() && self.may_have_lost_leader() => {
                Step::AwaitLeader(options.heartbeat_interval / 2)
            }
            Some((leader, _)) => Step::Forward(leader, Some(self.raft.status().term)),
            // Retry on a timer, because a leader can be lost and found again within one batch without any event.
            None => Step::AwaitLeader(options.election_timeout),
        }
    }

    /// Returns whether this server cannot answer a request because it does not have the cluster's state.
    fn lacks_state_for(&self, caller: Caller, request: &Request) -> bool {
        // Once a cluster exists, another server can tell an agent more about the leader and the peers.
        let is_known_elsewhere = || {
            caller.is_agent()
                && self.cx.header.cluster.log.is_some()
                && matches!(request, Request::Status(_) | Request::Operator(_))
        };
        !self.raft.has_state() && (view::needs_state(&self.cx.config, request) || is_known_elsewhere())
    }

    /// Returns the next step of a read on a server that does not have the cluster's state.
    fn route_without_state(&self, open: &OpenCall) -> Step {
        if self.store.index() < self.raft.log().commit() {
            // The state may arrive within this batch.
            return Step::AwaitApplied(self.raft.log().commit(), None);
        }

        if open.caller.is_remote() && self.raft.leader_address().is_some() {
            // Released servers of other datacenters would retry a refused call at the same server.
            self.route_to_leader(open)
        } else if open.caller.is_agent() {
            Step::Refuse
        } else {
            // An answer from the leader could be newer than this server's next stale answer.
            Step::AwaitLeader(self.cx.config.raft.election_timeout)
        }
    }

    /// Returns whether this follower may have lost its leader. This is the case if two heartbeats are overdue, or if no
    /// heartbeat has arrived since the connection to the leader was closed.
    fn may_have_lost_leader(&self) -> bool {
        self.raft.contact_age(self.cx.now) > self.cx.config.raft.heartbeat_interval * 2
            || self.leader_disconnected.is_some_and(|at| at >= self.raft.last_contact())
    }

    /// Returns whether this server is certain enough of its leadership to serve the call. A leader may have been
    /// deposed without noticing. Such a leader cannot commit anything, but it would serve stale reads and deny requests
    /// that newer tokens allow.
    fn is_certain(&self, open: &OpenCall) -> bool {
        let request = &open.call.request;
        let is_confirmed = match open.stage {
            Stage::Confirming(round) => self.raft.confirmed_round().is_some_and(|confirmed| round <= confirmed),
            // A read reaches these stages only after it has passed this check.
            Stage::CatchingUp(_) | Stage::Queued(_) => request.read_options().is_some(),
            _ => false,
        };
        let consistency = match request.kind() {
            Kind::Read(_, read) => read.consistency,
            // Without access control, a write does not need confirmed leadership, because the log decides whether the
            // write takes effect.
            Kind::Write | Kind::Operate | Kind::Inspect if !self.cx.config.acl.is_on() => Consistency::Stale,
            // A session renewal writes nothing, but a server that is no longer the leader must not confirm it.
            _ => Consistency::Default,
        };

        is_confirmed || (self.serves_as_leader() && view::is_certain(consistency, self.cx.now, self.raft.lease_until()))
    }

    /// Requests a read-index round and makes the call wait for it.
    fn confirm_leadership(&mut self, ticket: Ticket) {
        let deadline = self.leader_deadline();
        match self.raft.request_read_index() {
            // The deadline is needed in case a quorum answers heartbeats but commits nothing.
            Some(round) => self.calls.enter(ticket, Stage::Confirming(round), Some(deadline)),
            None => self.hold(ticket),
        }
    }

    /// Advances a call as if it had just been admitted.
    pub(in crate::agent) fn restart(&mut self, ticket: Ticket) {
        let deadline = self.leader_deadline();
        if let Some(open) = self.calls.get_mut(ticket) {
            open.leader_deadline = deadline;
            // Reset the stage, so that the call must pass all checks again.
            self.calls.enter(ticket, Stage::Held, None);
        }
        self.advance(ticket);
    }

    /// Takes a forwarded call away from its server, and routes it again. A write is settled first. Returns `false` if the
    /// call must stay, because nothing can tell whether it has taken effect.
    pub(super) fn withdraw(&mut self, ticket: Ticket) -> bool {
        let Some((open, attempt)) = self.calls.forwarded(ticket) else { return true };

        if attempt.is_inquiry || open.call.request.is_idempotent() {
            self.abandon(attempt.to, ticket);
            self.restart(ticket);
        } else if open.call.request.is_harmless() {
            self.abandon(attempt.to, ticket);
            // A server would treat the old call ID as a duplicate.
            let ticket = self.calls.renumber(ticket);
            self.restart(ticket);
        } else if open.write.is_some() {
            // This error makes the agent that has assigned the ID settle the write.
            self.calls.reply(ticket, Err(self.lost_contact(&open.call)));
            self.abandon(attempt.to, ticket);
        } else {
            return false;
        }
        true
    }

    /// Advances the calls that are waiting for a leader or for any server.
    pub(in crate::agent) fn advance_held(&mut self) {
        for ticket in self.calls.held() {
            self.advance(ticket);
        }
    }

    /// Returns a reply if the call can be answered at once, without being tracked as an open call. This applies to
    /// calls that the agent's local `View` can answer, and to calls that every agent would reject as invalid.
    fn answer_immediately(&self, caller: Caller, call: &Call) -> Option<Reply> {
        if let Err(error) = check_copies(&call.request) {
            return Some(Err(error));
        }

        let config = &self.cx.config;
        if let Some(datacenter) = self.remote_datacenter(call) {
            // A call is forwarded between datacenters at most once. A request about an agent is never forwarded.
            let stays = caller.is_remote() || !call.request.may_be_forwarded();
            // A restarted server may not have a route to the primary datacenter yet. It can still answer a request
            // about a single token from its replica.
            let lacks_route =
                || config.server && self.membership.remote_router(datacenter).is_none() && !is_about_one_token(call);
            return if stays {
                Some(Err(Error::NoPathToDatacenter))
            } else {
                lacks_route().then(|| Err(self.no_route(datacenter)))
            };
        }

        if let Request::Acl(request) = &call.request
            && !self.considers_locally(request)
            && let Some(reply) = authorize::without_tokens(config, request)
        {
            return Some(reply);
        }

        let is_known_here =
            config.server && matches!(call.request, Request::Status(_)) && !self.lacks_state_for(caller, &call.request);
        if is_known_here || Target::of(&self.cx.config, &call.request) == Target::Here {
            return self.view.answer(self.cx.now, call);
        }

        config.limits.check_request(&call.request).err().map(Err)
    }

    /// Moves the deadline for finding a leader when a query stops blocking, here or on another server. The query has
    /// not been waiting for a leader meanwhile.
    pub(super) fn exclude_blocking_time(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let now = self.cx.now;
        let renewed = self.leader_deadline();

        let deadline = match open.stage {
            Stage::Blocked | Stage::Queued(_) => renewed,
            Stage::Forwarded(Attempt { began, .. }) if open.block_until.is_some_and(|until| began < until) => {
                // A server may refuse at once. Renewing the deadline then would let the query wait forever.
                let has_blocked = now.since(began) >= self.first_resend(&open.call);
                if has_blocked { renewed } else { renewed.min(open.leader_deadline + now.since(began)) }
            }
            _ => return,
        };

        if let Some(open) = self.calls.get_mut(ticket) {
            open.leader_deadline = deadline;
        }
    }

    /// Returns the deadline for a call that starts waiting for a leader now.
    pub(super) fn leader_deadline(&self) -> Instant {
        self.cx.now + self.cx.config.limits.leader_wait
    }
}
