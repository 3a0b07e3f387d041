//! Serves the requests that a server answers without writing to the log: reads, prepared queries, session renewals and
//! keyring operations.

use std::sync::Arc;

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::calls::failover::{Failover, NEXT_DATACENTER_AFTER};
use crate::agent::calls::{Caller, OpenCall, Stage};
use crate::agent::storage::{ChunkRequest, Downloader};
use crate::api::{
    Call, Error, Kind, Read, ReadMeta, Reply, Request, Response, Source, acl, health, kv, operator, session, snapshot,
};
use crate::id::{Index, Ticket};
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::background::{BackgroundTask, Evaluated, TableRead};
use crate::state::store::{LONG_QUERY, StoreQuery};
use crate::state::view::read::{Evaluation, IfUnchanged, Reader, evaluate};
use crate::state::view::{AgentStatistics, View, queries};
use crate::state::watch::Interest;
use crate::time::Instant;

impl Agent {
    /// Serves a read-only request that has passed authorization. The call either gets an answer now or starts to wait.
    pub(super) fn serve_read(&mut self, ticket: Ticket, authority: &Authority) {
        // A client agent's store is empty, so its answer would report that nothing exists.
        assert!(self.cx.config.server, "only a server reads from its store");
        let Some(OpenCall { call, caller, refinement, .. }) = self.calls.current(ticket) else { return };

        let asks_for_load = refinement.as_ref().is_some_and(|refinement| refinement.load.is_some());
        let served = match (&call.request, call.request.kind()) {
            _ if asks_for_load => Served::Now(self.report_load(authority)),
            (Request::Changes(_), _) => return self.serve_changes(ticket, authority, self.read_meta()),
            (_, Kind::Read(Source::Table, _)) => return self.answer_or_block(ticket, authority),
            (_, Kind::Read(Source::PreparedQuery, _)) => return self.execute(ticket),
            (Request::Operator(operator::Request::Activity { events, with_failing, .. }), _) => {
                let activity = self.activity_log.read(authority, *events, *with_failing);
                Served::Now(Ok(Response::Activity(Box::new(activity))))
            }
            (Request::Operator(operator::Request::Locks { prefix, .. }), _) => {
                let meta = ReadMeta { index: self.store.visible_index().max(Index(1)), ..self.read_meta() };
                Served::Now(Ok(Response::Locks(Read { meta, value: Box::new(self.report_locks(authority, prefix)) })))
            }
            (Request::Acl(acl::Request::Check { token, wanted, .. }), _) => {
                Served::Now(self.check_access(authority, caller_token(&self.cx.config, call), *token, wanted))
            }
            (_, Kind::Read(Source::Cluster, _)) => return self.answer_from_view(ticket),
            (Request::Session(session::Request::Renew { id }), _) => {
                Served::Now(self.leadership.renew(self.cx.now, &self.store, id))
            }
            (Request::Acl(acl::Request::Permit(permission)), _) => {
                Served::Now(match authorize::permit(authority, *permission) {
                    Err(lacks) if self.cx.config.acl.refuses_openly => Err(lacks),
                    verdict => Ok(Response::Done(verdict.is_ok())),
                })
            }
            (Request::Keyring(request), _) => {
                self.membership.serve_keyring(&mut self.cx, (ticket, call.token.clone(), request), caller.is_remote())
            }
            _ => Served::Now(self.view.answer(self.cx.now, call).unwrap_or(Err(Error::NoAnswer))),
        };
        self.calls.handle_served(ticket, served);
    }

    /// Answers or blocks a read of the store's tables. An expensive read is queued first.
    fn answer_or_block(&mut self, ticket: Ticket, authority: &Authority) {
        let until = self.block_until(ticket).unwrap_or(self.cx.now);
        let Some(open) = self.calls.current(ticket) else { return };
        let store = &self.store;
        let request = &open.call.request;
        let if_unchanged = if until > self.cx.now {
            IfUnchanged::Block { seen: open.seen, has_new_rules: open.is_outdated }
        } else {
            IfUnchanged::Answer
        };
        let reader = Reader {
            authority,
            secret: caller_token(&self.cx.config, &open.call),
            refinement: open.refinement.as_deref(),
            quota: self.quota(),
        };

        // A queued read is advanced only when its turn has come.
        let has_turn = matches!(open.stage, Stage::Queued(_));
        let offload_rows = self.cx.config.limits.offload_rows;
        let long_rows = offload_rows.map_or(LONG_QUERY, |rows| rows.min(LONG_QUERY));
        // Reads of history and of all instances must be deferred here, because they never call `fetch`, which defers
        // the other expensive reads.
        let must_wait = match open.needs_instances() {
            true if has_turn => offload_rows.is_some_and(|rows| store.scans_instances(rows)),
            true => store.scans_instances(long_rows),
            false => (has_turn || matches!(request, Request::History(_))) && self.needs_offloading(request),
        };
        if must_wait {
            if !has_turn {
                return self.settle_read(ticket, Evaluation::Deferred, until, Some(authority));
            }
            if self.calls.has_task() {
                return self.calls.mark_long(ticket);
            }
            let task = BackgroundTask::table(TableRead {
                store: store.clone(),
                authority: reader.authority.clone(),
                secret: reader.secret.to_owned(),
                refinement: reader.refinement.cloned(),
                quota: reader.quota,
                request: request.clone(),
                meta: self.read_meta(),
                if_unchanged,
                shared: self.shared_result.begin_read(request),
                others_wait: self.calls.has_others_queued(),
                is_forwarded: open.caller.is_agent(),
            });
            return self.offload(ticket, authority, task);
        }

        let meta = self.read_meta();
        let fetch = |query: StoreQuery<'_>| match query {
            _ if has_turn => self.shared_result.read(store, request, self.calls.has_others_queued()),
            _ if store.goes_through(query, long_rows) => None,
            // One change wakes all watchers of a prefix or a service, and these results are costly to build.
            StoreQuery::Kv(kv::Request::List { .. }) | StoreQuery::Health(health::Request::Service { .. }) => {
                self.shared_result.read(store, request, self.calls.has_only_woken())
            }
            _ => store.read(query),
        };
        let evaluation = evaluate(store, reader, request, meta, if_unchanged, fetch);
        self.settle_read(ticket, evaluation, until, Some(authority));
    }

    /// Answers, blocks or queues a read, depending on `evaluation`. If the read blocks, the agent starts watching for
    /// changes to the caller's permissions, given in `authority`. Pass `None` if the agent is already watching them.
    fn settle_read(&mut self, ticket: Ticket, evaluation: Evaluation, until: Instant, authority: Option<&Authority>) {
        let Some(open) = self.calls.current(ticket) else { return };
        let has_turn = matches!(open.stage, Stage::Queued(_));
        // A queued read already counts towards the limit on blocked queries.
        let may_wait = if has_turn { Ok(()) } else { self.calls.check_blocked(self.cx.config.limits.blocked_queries) };

        match (evaluation, may_wait) {
            (Evaluation::Answer(mut reply), _) => {
                self.name_token_datacenter(&mut reply);
                self.restrict_resolved(&open.call.request, &mut reply);
                self.calls.reply(ticket, reply);
            }
            (_, Err(busy)) => self.calls.reply(ticket, Err(busy)),
            (Evaluation::Block { seen }, _) => {
                let interest = StoreQuery::of(&open.call.request).and_then(Interest::of);
                self.calls.block(ticket, interest, until, seen);
                if let Some(authority) = authority {
                    self.watch_permissions(ticket, authority);
                }
            }
            (Evaluation::Deferred, _) if has_turn => self.calls.reply(ticket, Err(Error::NoAnswer)),
            (Evaluation::Deferred, _) => {
                lictor_base::reached!("an expensive read is queued");
                self.calls.queue(ticket);
            }
        }
    }

    /// Resumes a read after its background task has finished. The read's preconditions are not checked again, because
    /// they already held for the state that the task used.
    pub(super) fn handle_read_done(&mut self, read: Evaluated) {
        let waiting = self.calls.finish_offloaded();
        match read {
            Evaluated::Table(evaluation, result) => {
                let is_current = self.shared_result.finish_read(result);
                let Some((ticket, read_at)) = waiting else { return self.free_in_background(evaluation) };

                // The call had no watch while the task ran, so it may have missed a change.
                let may_have_changed = |open: &OpenCall| {
                    let Some(query) = StoreQuery::of(&open.call.request) else { return false };
                    // The shared result tracks only the unfiltered query's data.
                    let is_known_current = is_current && !open.needs_instances();
                    !is_known_current && self.store.may_have_changed_with(query, open.refinement.as_deref(), read_at)
                };
                let may_have_missed_change = matches!(evaluation, Evaluation::Block { .. })
                    && self.calls.get(ticket).is_some_and(may_have_changed);
                if may_have_missed_change {
                    self.calls.wake_one(ticket);
                }

                let until = self.block_until(ticket).unwrap_or(self.cx.now);
                self.settle_read(ticket, evaluation, until, None);
            }
            Evaluated::Changes(batch, meta) => match waiting {
                Some((ticket, read_at)) => self.settle_changes(ticket, batch, read_at, meta, None),
                None => self.free_in_background(batch),
            },
        }
    }

    /// Answers a read that concerns the cluster as a whole.
    fn answer_from_view(&mut self, ticket: Ticket) {
        // The answer combines the store with raft's configuration, so both must belong to the same index.
        assert!(self.store.index() >= self.raft.log().commit(), "`next_step` waits for all committed entries");
        let Some(open) = self.calls.current(ticket) else { return };
        let reply = match (&open.call.request, &open.caller) {
            (Request::Snapshot(snapshot::Request::Read { id, number, .. }), caller) => {
                let reader = match *caller {
                    Caller::Peer { peer, origin, .. } => Some(Downloader { peer, run: origin }),
                    Caller::Client(_) | Caller::Internal(_) => None,
                };
                let meta = ReadMeta { index: self.store.visible_index().max(Index(1)), ..self.read_meta() };
                let chunk = self.storage.snapshots.serve_chunk(
                    &self.cx,
                    &self.store,
                    || (self.raft.snapshot_meta(), self.view.origin()),
                    ChunkRequest { id: *id, number: *number, from: reader },
                );
                let reply = chunk.map(|value| Response::SnapshotPiece(Read { meta, value }));
                return self.calls.reply(ticket, reply);
            }
            (Request::Snapshot(snapshot::Request::Cancel { id, .. }), _) => {
                self.storage.snapshots.cancel_download(*id);
                Some(Response::Done(true))
            }
            // Return only the index. The server that forwarded the call takes the snapshot itself once it has applied
            // this index.
            (Request::Snapshot(_), Caller::Peer { .. }) => Some(Response::CaughtUpAt(self.store.index())),
            (request, _) => self.take_view().look(self.cx.now, request),
        };
        self.calls.reply(ticket, reply.ok_or(Error::NoLeader));
    }

    /// Executes or explains a prepared query. If there are no local results, the query may fail over to other
    /// datacenters.
    fn execute(&mut self, ticket: Ticket) {
        let Some(open) = self.calls.current(ticket) else { return };
        let call = &open.call;

        let token = queries::own_token(&self.store, &call.request);
        let token = token.unwrap_or_else(|| caller_token(&self.cx.config, call).to_owned());
        let Some(authority) = self.authority_of(&token) else { return self.ask_for_token(ticket, token) };
        let authority =
            authority.and_then(|it| authorize::unless_blinded(&self.cx.config, &self.store, &call.request, it));

        let meta = ReadMeta { index: queries::index_of(&self.store), ..self.read_meta() };
        let reply = queries::execute(&self.cx.config, &self.store, &mut self.rng, call, meta, authority);

        // A query that came from another datacenter must not fail over again.
        let known = if open.caller.is_remote() { &[][..] } else { &self.membership.view().datacenters };
        match Failover::new(&self.store, &call.request, &reply, known) {
            Some(failover) => self.fail_over(ticket, Box::new(failover)),
            None => self.reply_to_execution(ticket, reply),
        }
    }

    /// Answers a prepared query, and adds the ties of its result if a cache has asked for them.
    fn reply_to_execution(&mut self, ticket: Ticket, mut reply: Reply) {
        if let Some(open) = self.calls.get(ticket)
            && open.refinement.as_ref().is_some_and(|refinement| refinement.wants_ties)
        {
            reply = reply.map(|found| queries::with_ties(&self.cx.config, &self.store, &open.call.request, found));
        }
        self.calls.reply(ticket, reply);
    }

    /// Sends a prepared query to the next failover datacenter. The datacenters queried earlier may still answer.
    pub(super) fn fail_over(&mut self, ticket: Ticket, mut failover: Box<Failover>) {
        let Some(open) = self.calls.current(ticket) else { return };
        if let Some((datacenter, request)) = failover.next() {
            let call = Call { datacenter: Some(datacenter), token: open.call.token.clone(), request };
            self.cx.act(Action::Call(InternalCall::Failover(ticket), call));
            self.calls.enter(ticket, Stage::FailingOver(failover), Some(self.cx.now + NEXT_DATACENTER_AFTER));
        } else if failover.is_open() {
            self.calls.enter(ticket, Stage::FailingOver(failover), None);
        } else {
            self.calls.reply(ticket, Ok(failover.nothing()));
        }
    }

    /// Handles another datacenter's reply to a prepared query.
    pub(in crate::agent) fn handle_failover(&mut self, ticket: Ticket, reply: Reply) {
        let Some(Stage::FailingOver(mut failover)) = self.calls.get(ticket).map(|open| open.stage.clone()) else {
            return;
        };
        match failover.handle_reply(reply) {
            Some(found) => self.reply_to_execution(ticket, Ok(found)),
            None => self.fail_over(ticket, failover),
        }
    }

    /// Returns the metadata for a read, without its index.
    pub(super) fn read_meta(&self) -> ReadMeta {
        let last_contact = self.raft.staleness(self.cx.now);
        let follows_leader = !self.raft.is_leader() && self.raft.leader().is_some();
        let known_leader = self.serves_as_leader() || follows_leader;
        ReadMeta { known_leader, last_contact, ..ReadMeta::default() }
    }

    /// Returns whether this server is the leader and is ready to serve.
    pub(super) fn serves_as_leader(&self) -> bool {
        self.raft.is_leader() && self.leadership.is_ready()
    }

    /// Creates a view of the current store.
    pub(in crate::agent) fn take_view(&self) -> View {
        let registered = self.services.counts(&self.cx);
        let statistics = AgentStatistics {
            dropped: self.dropped_messages,
            snapshot: self.storage.snapshots.newest(),
            registered,
            sync_failure: self.services.registrations.sync_failure(),
            blocked_ports: self.diagnosis.server_ports.blocked().cloned(),
            has_reached_server: self.diagnosis.server_ports.has_answered,
            is_replacing: self.is_replacing,
            has_lost_files: self.storage.is_suspended(),
            turnover: self.turnover,
            quota: self.quota(),
        };

        // Reuse the published store if possible. Most batches apply nothing, and cloning the store touches every table.
        let is_current = self.view.store().index() == self.store.index() && !self.has_swept;
        let store = if is_current { Arc::clone(self.view.shared_store()) } else { Arc::new(self.store.clone()) };

        View::new(&self.cx.config, &self.raft, self.serves_as_leader(), store, self.membership.view(), statistics)
    }
}
