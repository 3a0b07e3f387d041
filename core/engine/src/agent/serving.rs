//! The way of a call through the agent: admitted, routed to where it must run, evaluated or proposed, answered.

use std::sync::Arc;

use super::Agent;
use super::calls::internal::InternalCall;
use super::calls::target::Target;
use super::calls::{Caller, OpenCall, Stage, limits, query, tokens, write};
use super::leadership::Leadership;
use super::leadership::operator::{self, Progress};
use super::services::events;
use crate::acl::Authority;
use crate::api::{
    Call, Consistency, Error, Kind, Read, ReadMeta, Reply, Request, Response, Source, acl, agent, coordinate, event,
    operator as operators, session, snapshot,
};
use crate::authorize;
use crate::config::Config;
use crate::error::Busy;
use crate::id::{Index, PeerId, Term, Ticket};
use crate::protocol::Protocol;
use crate::raft::Entry;
use crate::time::Instant;
use crate::view::{self, queries};

/// What a call needs next.
enum Step {
    /// To go to another datacenter.
    Abroad,
    /// To be carried out by this very agent.
    Here,
    /// To go to a server, as this agent is none.
    Server(Target),
    /// To go to the leader of this term.
    Leader(PeerId, Term),
    /// To be sent elsewhere by the agent that it came from.
    Refuse,
    /// To wait for a leader that serves, and to be looked at again at this time.
    Wait(Instant),
    /// To wait until a quorum has confirmed that this server leads.
    Confirm,
    /// To be answered from the store, or blocked.
    Read,
    /// To be proposed.
    Write,
}

impl Agent {
    /// Takes a call in. If it is another agent's, that agent takes us for the leader of the term `asked_in`.
    pub(super) fn admit(&mut self, caller: Caller, mut call: Call, asked_in: Term) {
        if let Some(datacenter) = &mut call.datacenter {
            // As in every agent's configuration.
            datacenter.make_ascii_lowercase();
        }
        if !matches!(caller, Caller::Peer { .. }) {
            call.request.name_this_agent(&self.cx.config.name);
            self.add_token(caller, &mut call);
        }
        if !caller.is_abroad() {
            authorize::name_authority(&self.cx.config, &mut call);
        }
        if let Some(reply) = self.answer_at_once(caller, &call) {
            return self.calls.reply_to(caller, reply);
        }
        let limit = self.cx.config.limits.open_calls;
        if self.calls.busy_len() >= limit {
            let busy = Error::Busy { what: Busy::OpenCalls, limit: limit as u64 };
            return self.calls.reply_to(caller, Err(busy));
        }
        let deadline = self.leader_deadline();
        let ticket = self.calls.open(caller, call, deadline, asked_in);
        self.advance(ticket);
    }

    /// Gives a call that begins here the token of those who give none, or our own if it is ours. An agent that it is forwarded to adds
    /// nothing.
    fn add_token(&self, caller: Caller, call: &mut Call) {
        if let Request::Agent(_) = call.request {
            // It stays here, and what it registers without a token is told to the catalog with whatever token we have then.
            return;
        }
        if call.token.as_ref().is_none_or(String::is_empty) {
            let acl = &self.cx.config.acl;
            let token = match caller {
                Caller::Internal(_) => acl.agent_token.as_ref().or(acl.token.as_ref()),
                Caller::Client(_) | Caller::Peer { .. } => acl.token.as_ref(),
            };
            call.token = token.cloned();
        }
    }

    /// Answers what needs no stage: questions to this very agent, and calls that are wrong wherever they run.
    fn answer_at_once(&self, caller: Caller, call: &Call) -> Option<Reply> {
        let config = &self.cx.config;
        if self.is_for_abroad(call) {
            // What is about an agent itself goes nowhere. Nor does a call that has come here from another datacenter: there is no way
            // back.
            let stays = caller.is_abroad() || !call.request.may_be_forwarded();
            let is_lost =
                stays || config.server && !self.membership.knows(call.datacenter.as_deref().unwrap_or_default());
            return is_lost.then_some(Err(Error::NoPathToDatacenter));
        }
        if let Request::Acl(request) = &call.request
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
    fn leader_deadline(&self) -> Instant {
        self.cx.now + self.cx.config.limits.leader_wait
    }

    /// Takes a call as far as it gets: when it comes, and after every wake-up, whatever the cause.
    pub(super) fn advance(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        match self.next_step(open) {
            Step::Abroad => self.route_abroad(ticket),
            Step::Here => self.serve_here(ticket),
            Step::Server(target) => self.route_to_server(ticket, target),
            Step::Leader(leader, term) => self.forward(ticket, leader, term),
            Step::Refuse => self.refuse(ticket),
            Step::Wait(until) => self.calls.enter(ticket, Stage::Held, Some(until)),
            Step::Confirm => self.confirm_leadership(ticket),
            Step::Read => self.evaluate(ticket),
            Step::Write => self.write(ticket),
        }
    }

    /// Returns what a call needs next. It passes the same gates in the same order, however often it has waited.
    fn next_step(&self, open: &OpenCall) -> Step {
        let request = &open.call.request;
        // Does it run here?
        if self.is_for_abroad(&open.call) {
            return Step::Abroad;
        }
        match Target::of(&self.cx.config, request) {
            Target::Here => return Step::Here,
            target if !self.cx.config.server => return Step::Server(target),
            Target::AnyServer => return Step::Read,
            Target::Leader => {}
        }
        // Does this server know all that is committed, as far as the call needs that?
        if self.is_certain(open) {
            return if matches!(request.kind(), Kind::Write | Kind::Operate) { Step::Write } else { Step::Read };
        }
        // If not: does it lead, or who does?
        let in_a_moment = |pause| Step::Wait(open.leader_deadline.min(self.cx.now + pause));
        match self.raft.leader_address() {
            _ if self.serves_as_leader() => Step::Confirm,
            // Its tokens may not be there yet, nor its own node.
            _ if self.raft.is_leader() => in_a_moment(self.cx.config.raft.heartbeat_interval),
            _ if open.caller.is_neighbour() && open.asked_in != Term(0) => Step::Refuse,
            Some((leader, _)) => Step::Leader(leader, self.raft.status().term),
            // A leader may be lost and heard again in one batch, which no event tells: look now and then.
            None => in_a_moment(self.cx.config.raft.election_timeout),
        }
    }

    /// Returns whether a call passes the gate for all that the leader alone may answer. A leader that was deposed and
    /// does not know it can write nothing, but would answer with what is outdated, and deny what the tokens of its
    /// successor allow.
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

    /// Has a call wait until a quorum has confirmed that this server leads.
    fn confirm_leadership(&mut self, ticket: Ticket) {
        self.calls.unblock(ticket);
        let deadline = self.leader_deadline();
        match self.raft.request_read_index() {
            // A quorum that hears us and yet writes nothing leaves us the leader, unsure of what is committed.
            Some(round) => self.calls.enter(ticket, Stage::Confirming(round), Some(deadline)),
            None => self.hold(ticket),
        }
    }

    /// Returns whether this server leads, and what clients rely on is there.
    pub(super) fn serves_as_leader(&self) -> bool {
        self.raft.is_leader() && self.leadership.is_ready()
    }

    /// Gives a query that has blocked for long the full time to find another leader: there was one until a moment ago.
    pub(super) fn renew_leader_deadline(&mut self, ticket: Ticket) {
        let (now, deadline) = (self.cx.now, self.leader_deadline());
        let blocks = |open: &OpenCall| open.call.request.is_blocking();
        if let Some(open) = self.calls.get_mut(ticket).filter(|open| open.leader_deadline <= now && blocks(open)) {
            open.leader_deadline = deadline;
        }
    }

    /// Has a call begin anew, as if it had just come.
    pub(super) fn restart(&mut self, ticket: Ticket) {
        let deadline = self.leader_deadline();
        if let Some(open) = self.calls.get_mut(ticket) {
            open.leader_deadline = deadline;
            // The gates that it had passed count no more.
            self.calls.enter(ticket, Stage::Held, None);
        }
        self.advance(ticket);
    }

    /// Looks again at the calls that wait for a leader, or for any server.
    pub(super) fn route_held(&mut self) {
        for ticket in self.calls.in_stage(|open| open.stage == Stage::Held) {
            self.advance(ticket);
        }
    }

    /// Looks again in a moment at a call that cannot be carried out just now.
    fn hold(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let again = open.leader_deadline.min(self.cx.now + self.cx.config.raft.heartbeat_interval);
        self.calls.enter(ticket, Stage::Held, Some(again));
    }

    /// Runs a call that is about this very agent, once it is known what its caller may do.
    fn serve_here(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let request = &open.call.request;
        if matches!(request, Request::Event(event::Request::Fire(_))) {
            // Servers look at that themselves.
            return self.carry_out(ticket);
        }
        match self.authority_here(&open.call) {
            Some(authority) => self.serve_if_allowed(ticket, authority),
            None => self.ask_for_caller(ticket),
        }
    }

    /// Returns what a caller may do on this agent; `None` if a server must be asked first.
    fn authority_here(&self, call: &Call) -> Option<Result<Authority, Error>> {
        let config = &self.cx.config;
        let is_owner = call.token.is_none() && matches!(call.request, Request::Agent(_));
        if is_owner || !authorize::needs_token(config, &call.request) {
            return Some(Ok(Authority::everything()));
        }
        let token = caller_token(config, call);
        authorize::agent_master(config, token).map(Ok).or_else(|| self.authority_of(token))
    }

    /// Returns what a token allows; `None` if a server that keeps tokens must be asked first.
    fn authority_of(&self, token: &str) -> Option<Result<Authority, Error>> {
        let config = &self.cx.config;
        if !config.acl.is_on() || config.server && authorize::keeps_tokens(config) {
            return Some(authorize::authority(config, &self.store, Some(token)));
        }
        self.calls.tokens.get(self.cx.now, token)
    }

    /// Asks a server what the token of a call allows.
    fn ask_for_caller(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let id = caller_token(&self.cx.config, &open.call).to_owned();
        self.ask_for_token(ticket, id);
    }

    /// Asks a server what a token allows, so that a call can go on. All calls with one token share a question.
    fn ask_for_token(&mut self, ticket: Ticket, id: String) {
        let stage = Stage::Authorizing(id.clone());
        let is_asked = !self.calls.in_stage(|open| open.stage == stage).is_empty();
        self.calls.unblock(ticket);
        self.calls.enter(ticket, stage, Some(self.cx.now + tokens::WAIT));
        if !is_asked {
            self.question_token(id, false);
        }
    }

    pub(super) fn question_token(&mut self, id: String, of_leader: bool) {
        let question = self.calls.tokens.question(&id, of_leader);
        self.call_internally(InternalCall::Token { id, of_leader }, question);
    }

    /// Goes on with the calls that waited for what a token allows. A server tells it, or none has answered.
    pub(super) fn handle_token(&mut self, id: &str, reply: &Reply) {
        let copy = self.store.token(id);
        self.calls.tokens.learn(self.cx.now, &self.cx.config.acl, id, reply, copy);
        let waiting =
            self.calls.in_stage(|open| matches!(&open.stage, Stage::Authorizing(waits_for) if waits_for == id));
        for ticket in waiting {
            self.advance(ticket);
        }
    }

    fn serve_if_allowed(&mut self, ticket: Ticket, authority: Result<Authority, Error>) {
        let Some(open) = self.calls.get_mut(ticket) else { return };
        let allowed = authority.and_then(|authority| {
            if authority.may_manage() {
                return Ok(authority);
            }
            let authority = authorize::check(&self.cx.config, &self.store, &open.call.request, authority)?;
            self.services.check_change(&self.cx.config.name, &open.call.request, &authority)?;
            Ok(authority)
        });
        match allowed {
            Ok(authority) => {
                open.authority = Some(authority);
                self.carry_out(ticket);
            }
            Err(error) => self.calls.reply(ticket, Err(error)),
        }
    }

    /// Carries out a call that is about this very agent.
    fn carry_out(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        match &open.call.request {
            Request::Agent(agent::Request::AgentInfo) => {
                let info = self.view.agent_info(self.cx.now);
                self.calls.reply(ticket, Ok(Response::AgentInfo(Box::new(info))));
            }
            Request::Acl(_) => self.calls.reply(ticket, Ok(Response::Done(true))),
            Request::Event(event::Request::Fire(event)) => {
                let Some(authority) = self.authorize(&open.call) else { return self.ask_for_caller(ticket) };
                let allowed = events::check(&self.cx, event).and(authority);
                let (event, membership) = (event.clone(), &mut self.membership);
                let fired = allowed.and_then(|_| events::fire(&self.cx, &mut membership.gossip, &mut self.rng, event));
                events::await_fired(&self.cx, &mut self.calls, ticket, fired);
            }
            Request::Event(_) => self.services.serve_listing(&self.cx, &mut self.calls, &mut self.rng, ticket),
            Request::Exec(_) => self.services.serve_collecting(&self.cx, &mut self.calls, &mut self.rng, ticket),
            Request::Agent(agent::Request::StepDown) => {
                // The owner is about to end us. Whoever waits for a command's exit shall hear of it.
                self.services.runner.stop(self.cx.now);
                let has_others = self.raft.members().voters().any(|id| id != self.cx.config.id);
                let progress = match self.raft.is_leader() && has_others {
                    true => operator::transfer_leadership(&self.cx, &mut self.raft, None),
                    false => Progress::Done(Ok(Response::Done(false))),
                };
                self.follow_progress(ticket, progress);
            }
            Request::Agent(agent::Request::SetLogLevel(level)) => {
                Arc::make_mut(&mut self.cx.config).settings.log_level.clone_from(level);
                self.calls.reply(ticket, Ok(Response::Done(true)));
            }
            Request::Agent(agent::Request::Leave) if !self.membership.is_leaving() => {
                // The leader removes our node from the catalog: what we have still to say of it must not come after that.
                self.give_up_anti_entropy();
                self.membership.serve(&mut self.cx, &mut self.raft, &mut self.calls, ticket);
            }
            Request::Agent(
                agent::Request::Members { .. }
                | agent::Request::Join { .. }
                | agent::Request::ForceLeave { .. }
                | agent::Request::Leave,
            )
            | Request::Catalog(_)
            | Request::Coordinate(_) => self.membership.serve(&mut self.cx, &mut self.raft, &mut self.calls, ticket),
            _ => self.services.serve_registrations(&mut self.cx, &mut self.calls, ticket),
        }
    }

    /// Returns what a call may do and see, by our store as it is now; `None` if a server that keeps tokens must be
    /// asked first.
    fn authorize(&self, call: &Call) -> Option<Result<Authority, Error>> {
        let config = &self.cx.config;
        if authorize::keeps_tokens(config) || !authorize::needs_token(config, &call.request) {
            return Some(authorize::authorize(config, &self.store, call.token.as_deref(), &call.request));
        }
        let authority = self.authority_of(caller_token(config, call))?;
        Some(authority.and_then(|authority| authorize::check(config, &self.store, &call.request, authority)))
    }

    /// Answers a read from the store as far as its token may see, or blocks it.
    pub(super) fn evaluate(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let call = &open.call;
        let authority = match self.authorize(call) {
            Some(Ok(authority)) => authority,
            Some(Err(error)) => return self.calls.reply(ticket, Err(error)),
            None => return self.ask_for_caller(ticket),
        };
        let reply = match &call.request {
            Request::Session(session::Request::Renew { id }) => self.leadership.renew(self.cx.now, &self.store, id),
            Request::Acl(acl::Request::Permit(permission)) => {
                Ok(Response::Done(authorize::permits(&authority, *permission)))
            }
            Request::Keyring(request) => {
                let request = request.clone();
                return self.serve_keyring(ticket, &request);
            }
            request => {
                return match request.kind() {
                    Kind::Read(Source::Cluster, _) => self.answer_from_view(ticket),
                    Kind::Read(Source::PreparedQuery, _) => self.execute(ticket),
                    _ => self.answer_or_block(ticket, &authority),
                };
            }
        };
        self.calls.reply(ticket, reply);
    }

    /// Executes a prepared query, or explains it. If nothing is found here, other datacenters may have their turn.
    fn execute(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let call = &open.call;
        let token = queries::own_token(&self.store, &call.request);
        let token = token.unwrap_or_else(|| caller_token(&self.cx.config, call).to_owned());
        let Some(authority) = self.authority_of(&token) else { return self.ask_for_token(ticket, token) };
        let meta = ReadMeta { index: queries::index_of(&self.store), ..self.read_meta() };
        let reply = queries::execute(&self.cx.config, &self.store, &mut self.rng, call, meta, authority);
        let known = if open.caller.is_abroad() { &[][..] } else { &self.membership.view().datacenters };
        match query::Failover::of(&self.store, &call.request, &reply, known) {
            Some(failover) => self.begin_failover(ticket, failover),
            None => self.calls.reply(ticket, reply),
        }
    }

    /// Returns what the headers of a read tell, but for the index.
    pub(super) fn read_meta(&self) -> ReadMeta {
        let last_contact = self.raft.contact_age(self.cx.now);
        let known_leader = self.serves_as_leader() || !self.raft.is_leader() && self.raft.leader().is_some();
        ReadMeta { known_leader, last_contact, ..ReadMeta::default() }
    }

    /// Answers a read that never blocks.
    fn answer_from_view(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let commit = self.raft.log().commit();
        if self.store.index() < commit {
            // Who the members were as of what is applied is forgotten once more is committed. It is a matter of this batch.
            return self.calls.enter(ticket, Stage::CatchingUp(commit), None);
        }
        let reply = match (&open.call.request, &open.caller) {
            (Request::Snapshot(snapshot::Request::Read { id, number, .. }), _) => {
                let meta = ReadMeta { index: self.store.visible_index().max(Index(1)), ..self.read_meta() };
                let piece = self.storage.lend_piece(&self.cx, &self.raft, &self.store, (*id, *number));
                let reply = piece.map(|value| Response::SnapshotPiece(Read { meta, value }));
                return self.calls.reply(ticket, reply);
            }
            // It makes its own copy, when it has got as far as we are now.
            (Request::Snapshot(_), Caller::Peer { .. }) => Some(Response::CaughtUpAt(self.store.index())),
            (request, _) => self.take_view().look(self.cx.now, request),
        };
        self.calls.reply(ticket, reply.ok_or(Error::NoLeader));
    }

    /// Checks whether a write is allowed, and carries it out. It is certain that we lead, if anything depends on it.
    fn write(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        // Until the first entry of our own term is applied, we may not know that a token was destroyed.
        if self.cx.config.acl.is_on()
            && let Some(first) = self.raft.term_start_index()
            && self.store.index() < first
        {
            let deadline = open.leader_deadline;
            return self.calls.enter(ticket, Stage::CatchingUp(first), Some(deadline));
        }
        let authority = match self.authorize(&open.call) {
            Some(Ok(authority)) => authority,
            Some(Err(error)) => return self.calls.reply(ticket, Err(error)),
            None => return self.ask_for_caller(ticket),
        };
        match &open.call.request {
            Request::Operator(operators::Request::SetAutopilotConfiguration { .. }) => {
                self.propose(ticket, &Authority::everything());
            }
            Request::Operator(request) => {
                let request = request.clone();
                self.operate(ticket, &request);
            }
            Request::Acl(acl::Request::Replication) => {
                let status = self.leadership.token_replication(self.cx.now);
                self.calls.reply(ticket, status.map(Response::TokenReplication).ok_or(Error::NoLeader));
            }
            _ => self.propose(ticket, &authority),
        }
    }

    /// Carries out what an operator asks of the leader.
    fn operate(&mut self, ticket: Ticket, request: &operators::Request) {
        let (raft, storage) = (&mut self.raft, &mut self.storage);
        let progress = match request {
            operators::Request::AddPeer { id, address } => {
                let progress = operator::add_peer(raft, storage, *id, *address);
                if let Progress::Proposed(_) = progress {
                    self.peers.note(self.cx.now, *id, (*address, raft.address(*id)), Protocol::default());
                }
                progress
            }
            operators::Request::RemovePeer(peer) => operator::remove_peer(raft, storage, peer),
            operators::Request::TransferLeader { to } => operator::transfer_leadership(&self.cx, raft, *to),
            _ => {
                let health = self.leadership.health(&self.cx, raft, &self.store, self.membership.view());
                Progress::Done(health.map(Response::Health).ok_or(Error::NoLeader))
            }
        };
        self.follow_progress(ticket, progress);
    }

    fn follow_progress(&mut self, ticket: Ticket, progress: Progress) {
        match progress {
            Progress::Done(reply) => self.calls.reply(ticket, reply),
            Progress::Proposed(position) => self.calls.enter(ticket, Stage::Proposed(position), None),
            Progress::NotYet => self.hold(ticket),
            Progress::Transferring => {
                // The transfer itself ends sooner, one way or the other.
                let give_up = self.cx.now + self.cx.config.raft.election_timeout * 2;
                self.calls.enter(ticket, Stage::Transferring, Some(give_up));
            }
        }
    }

    /// Proposes a write. We lead, and it may be carried out.
    fn propose(&mut self, ticket: Ticket, authority: &Authority) {
        let Some(open) = self.calls.get(ticket) else { return };
        let request = &open.call.request;
        if let Request::Coordinate(coordinate::Request::Update(place)) = request
            && self.leadership.gather_coordinate(self.cx.now, place)
        {
            return self.calls.reply(ticket, Ok(Response::Done(true)));
        }
        let limits = &self.cx.config.limits;
        let validator = write::WriteValidator {
            now: self.cx.now,
            limits,
            store: &self.store,
            lock_delays: &self.leadership.lock_delays,
            authority,
            fresh: if write::draws_id(request) { self.rng.uuid() } else { uuid::Uuid::nil() },
        };
        let mut command = match validator.command(request) {
            Ok(command) => command,
            Err(reply) => return self.calls.reply(ticket, reply),
        };
        let caller = match open.caller {
            Caller::Internal(_) => Some(self.cx.config.id),
            Caller::Peer { peer, abroad: false, .. } => Some(peer),
            Caller::Peer { .. } | Caller::Client(_) => None,
        };
        Leadership::complete_command(&mut command, caller, &self.membership.gossip, &self.store);
        let (bytes, needed) = command.encode();
        if needed > self.store.protocol() {
            return self.calls.reply(ticket, Err(self.not_yet(needed)));
        }
        let limit = limits.uncommitted_bytes;
        if self.raft.uncommitted_bytes() + bytes.len() > limit {
            let busy = Error::Busy { what: Busy::UncommittedBytes, limit: limit as u64 };
            return self.calls.reply(ticket, Err(busy));
        }
        if !self.storage.take_room(Entry::size_of(&bytes)) {
            return self.calls.reply(ticket, Err(Error::DiskFull));
        }
        match self.raft.propose(bytes) {
            Some(position) => self.calls.enter(ticket, Stage::Proposed(position), None),
            // We are transferring our leadership: our successor shall have it, or we in a moment.
            None => self.hold(ticket),
        }
    }

    /// Returns the result of a write, without what its caller may not see: in a transaction, reads may stand beside
    /// writes.
    pub(super) fn redact(&self, ticket: Ticket, mut reply: Reply) -> Reply {
        if self.cx.config.acl.is_on()
            && let Ok(Response::Txn(outcome)) = &mut reply
            && let Some(open) = self.calls.get(ticket)
        {
            let token = caller_token(&self.cx.config, &open.call);
            match self.authority_of(token).or_else(|| self.calls.tokens.latest(token)) {
                Some(Ok(authority)) => authorize::redact_outcome(&authority, outcome),
                // It was destroyed while the write was on its way.
                Some(Err(_)) | None => outcome.results.clear(),
            }
        }
        reply
    }

    /// Closes the call of a client that has gone.
    pub(super) fn hang_up(&mut self, caller: Caller) {
        let Some(ticket) = self.calls.by_caller(&caller) else { return };
        if let Some(OpenCall { stage: Stage::Forwarded { to, .. }, .. }) = self.calls.close(ticket) {
            self.abandon(to, ticket);
        }
    }

    /// Handles the deadline of a call. What that means depends on its stage.
    pub(super) fn handle_deadline(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.get(ticket) else { return };
        let is_over = open.leader_deadline <= self.cx.now;
        let error = match open.stage {
            // We lead, and yet could not do it: another change of the members has been under way all the time.
            Stage::Held if is_over && self.serves_as_leader() => Error::ChangeUnderWay,
            Stage::Held if is_over && !self.cx.config.server && self.membership.router.is_empty() => Error::NoServers,
            Stage::Held if is_over => Error::NoLeader,
            Stage::Held => return self.advance(ticket),
            Stage::Forwarded { to, term, give_up, resend } => {
                return self.handle_silence(ticket, (to, term), give_up, resend);
            }
            Stage::Proposed(_) => Error::LeadershipLost,
            Stage::Blocked if matches!(open.call.request, Request::Event(_)) => {
                return self.services.answer_listing(&mut self.calls, ticket);
            }
            Stage::Blocked => {
                self.calls.unblock(ticket);
                return self.advance(ticket);
            }
            Stage::Confirming(_) | Stage::CatchingUp(_) | Stage::Queued(_) => Error::NoLeader,
            Stage::Transferring => Error::NoSuccessor,
            Stage::Pending if matches!(open.call.request, Request::Event(_)) => {
                return events::answer_fired(&mut self.calls, ticket);
            }
            Stage::Pending if matches!(open.call.request, Request::Exec(_)) => {
                return self.services.end_collecting(&mut self.calls, ticket);
            }
            Stage::Pending if matches!(open.call.request, Request::Agent(agent::Request::StepDown)) => {
                return self.calls.reply(ticket, Ok(Response::Done(true)));
            }
            Stage::Pending if open.failover.is_some() => return self.continue_failover(ticket),
            Stage::Pending => Error::NoAnswer,
            Stage::Authorizing(ref id) => {
                // An answer may still come, and count for later calls.
                let id = id.clone();
                return self.handle_token(&id, &Err(Error::NoAnswer));
            }
        };
        self.calls.reply(ticket, Err(error));
    }
}

/// Returns the ID of the token with which a call comes. The agent that took it in has added its own where that
/// counts, but for requests to the agent itself: whoever a call is forwarded to adds nothing.
fn caller_token<'a>(config: &'a Config, call: &'a Call) -> &'a str {
    let own = call.token.as_deref().filter(|token| !token.is_empty());
    let default = config.acl.token.as_deref().filter(|_| matches!(call.request, Request::Agent(_)));
    own.or(default).unwrap_or(acl::ANONYMOUS)
}
