//! Serves reads of change streams by answering, queueing or blocking them. [`crate::state::changes`] computes the
//! events.

use std::sync::Arc;

use uuid::Uuid;

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::calls::Stage;
use crate::api::changes::{self, Batch, Purpose, Selection};
use crate::api::{Consistency, Error, Read, ReadMeta, ReadOptions, Request, Response, kv};
use crate::id::{Index, Ticket};
use crate::identity::LogOrigin;
use crate::protocol::Protocol;
use crate::rare::Choice;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::background::BackgroundTask;
use crate::state::changes::{BATCH_BYTES, Journal, Source, is_in_history, read, scope};
use crate::state::store::StoreChange;
use crate::state::store::catalog::CatalogTopic;
use crate::state::watch::{Interest, StreamWatch};
use crate::time::Instant;

/// A batch size that fits about three keys. Simulations use it to split even a small state into several batches.
const SMALL_BATCH_BYTES: usize = 700;

impl Agent {
    /// Serves a change stream read that has passed authorization. The call either gets an answer or waits for a change.
    /// If the read needs a scan of the store, it is queued first.
    pub(super) fn serve_changes(&mut self, ticket: Ticket, authority: &Authority, meta: ReadMeta) {
        let (now, index) = (self.cx.now, self.store.visible_index());
        let until = self.block_until(ticket).unwrap_or(now);
        let has_turn = self.calls.get(ticket).is_some_and(|open| matches!(open.stage, Stage::Queued(_)));
        if self.reroute_if_behind_stream(ticket) {
            return;
        }
        let Some(request) = self.changes_request(ticket) else { return };
        let selection = Arc::clone(&request.selection);
        if let Err(error) = self.check_stream(&selection, authority) {
            return self.calls.reply(ticket, Err(error));
        }

        let batch = self.read_changes(ticket, authority, (until, meta), has_turn);
        // A read that needs a background task keeps its place in the queue.
        if !self.calls.awaits_task(ticket) {
            self.settle_changes(ticket, batch, index, meta, Some(authority));
        }
    }

    /// Sends a stale read of a stream to the leader if this server lacks the client's position, because only the leader
    /// knows whether the client's position exists. Returns whether the call is such a read.
    pub(super) fn reroute_if_behind_stream(&mut self, ticket: Ticket) -> bool {
        let Some(Request::Changes(request)) = self.calls.current(ticket).map(|open| &open.call.request) else {
            return false;
        };
        // The permissions do not affect the history.
        let own =
            || scope(&self.cx.config.datacenter, self.history_id(), &self.store, request, &Authority::everything());
        // A copy starts over instead, because its stale reads must work without a leader.
        let is_behind = request.read.consistency == Consistency::Stale
            && request.purpose == Purpose::Stream
            && request.position.as_ref().is_some_and(|at| !is_in_history(&self.store, own(), at));
        if is_behind && let Some(request) = self.changes_request(ticket) {
            request.read.consistency = Consistency::Default;
            // With a deadline of now, the call is routed again immediately.
            self.calls.hold(ticket, self.cx.now);
        }
        is_behind
    }

    /// Decides what to do with an evaluated read of a change stream: answer it, let it block, or queue it.
    ///
    /// `read_at` is the store's index at the time of the evaluation. If `batch` is behind the current store, the read
    /// does not block, because it could miss a change. `authority` is `None` if the agent is already watching the
    /// caller's permissions.
    pub(super) fn settle_changes(
        &mut self,
        ticket: Ticket,
        batch: Option<Batch>,
        read_at: Index,
        meta: ReadMeta,
        authority: Option<&Authority>,
    ) {
        let (now, index) = (self.cx.now, self.store.visible_index());
        let until = self.block_until(ticket).unwrap_or(now);
        let has_turn = self.calls.get(ticket).is_some_and(|open| matches!(open.stage, Stage::Queued(_)));
        let Some(request) = self.changes_request(ticket) else { return };
        let (selection, subject) = (Arc::clone(&request.selection), request.subject());
        let since = request.position.as_ref().map_or(Index(0), |position| position.index);
        // A queued read already counts towards the limit on blocked queries.
        let may_wait = if has_turn { Ok(()) } else { self.calls.check_blocked(self.cx.config.limits.blocked_queries) };
        match (batch, may_wait) {
            (Some(batch), _) if batch.has_updates(since) || until <= now && batch.position.index == read_at => {
                let meta = ReadMeta { index: batch.position.index, ..meta };
                self.calls.reply(ticket, Ok(Response::Changes(Read { meta, value: Box::new(batch) })));
            }
            (_, Err(busy)) => self.calls.reply(ticket, Err(busy)),
            (Some(batch), Ok(())) => {
                let is_behind = batch.position.index < index;
                if let Some(request) = self.changes_request(ticket) {
                    request.position = Some(batch.position);
                }
                if is_behind {
                    // The batch filled up with changes that the stream filters out, so queue the read to continue.
                    return self.calls.queue(ticket);
                }
                // Only a stream needs regular wake-ups to keep up with the journal.
                if subject.is_none() {
                    self.calls.watch_stream(ticket, StreamWatch::new(&selection));
                }
                self.calls.block(ticket, subject.map(Interest::from_subject), until, None);
                if let Some(authority) = authority {
                    self.watch_permissions(ticket, authority);
                }
            }
            (None, Ok(())) => self.calls.queue(ticket),
        }
    }

    fn changes_request(&mut self, ticket: Ticket) -> Option<&mut changes::Request> {
        match &mut self.calls.get_mut(ticket)?.call.request {
            Request::Changes(request) => Some(request),
            _ => None,
        }
    }

    /// Fails if the store has not reached the floor, whose IDs the cursors need, or if the caller may not list one of the prefixes.
    fn check_stream(&self, selection: &Selection, authority: &Authority) -> Result<(), Error> {
        if self.store.protocol() < Protocol::FLOOR {
            return Err(self.not_yet(Protocol::FLOOR));
        }
        let denied = selection.ranges.iter().find(|range| range.is_prefix && !authority.may_list_keys(&range.start));
        denied.map_or(Ok(()), |range| {
            let list = kv::Request::List { prefix: range.start.clone(), read: ReadOptions::default() };
            authorize::check(&self.cx.config, &self.store, &list.into(), authority.clone()).map(drop)
        })
    }

    /// Evaluates a read of a change stream. `until` is the read's deadline. Returns `None` if the read must be queued,
    /// or if it needs a background task.
    fn read_changes(
        &mut self,
        ticket: Ticket,
        authority: &Authority,
        (until, meta): (Instant, ReadMeta),
        has_turn: bool,
    ) -> Option<Batch> {
        let batch_bytes =
            if self.cx.chooses_rarely(&mut self.rng, Choice::SmallBatch) { SMALL_BATCH_BYTES } else { BATCH_BYTES };
        let history_id = self.history_id();
        let (config, store, call) = (&self.cx.config, &self.store, &self.calls.get(ticket)?.call);
        let Request::Changes(request) = &call.request else { return None };
        let selection = &*request.selection;
        let journal = self.change_journal.get_or_insert_with(|| Box::new(Journal::new(store)));
        // The watchers of one key must not make the server record the writes to all keys.
        if !request.copies_key() {
            journal.keep_for(store, selection, until);
        }

        let secret = caller_token(config, call);
        let rules_changed = if request.purpose != Purpose::Stream {
            store.rules_changed(secret)
        } else if !config.acl.is_on() {
            Index(0)
        } else if authorize::keeps_tokens(config) {
            store.rules_changed(secret)
        } else {
            // ACL rules from another datacenter have indexes from a different log, which cannot be compared with a
            // position in this datacenter.
            Index(u64::MAX)
        };
        let scope = scope(&config.datacenter, history_id, store, request, authority);
        let source = Source { store, journal, selection, authority, scope, rules_changed, batch_bytes };
        // A batch is small, but a search may skip any number of unreadable or unchanged keys.
        let prefixes = selection.ranges.iter().filter(|range| range.is_prefix).map(|range| &range.start[..]);
        let has_checks =
            |rows| selection.state.as_deref().is_some_and(|it| store.has_checks(&CatalogTopic::from_state(it), rows));
        let has_rows = |rows| store.has_rows_under_any(prefixes, rows) || has_checks(rows);
        let is_large = has_turn && config.limits.offload_rows.is_some_and(has_rows);
        let batch = read(&source, request, has_turn && !is_large);
        let needs_task = batch.is_none() && is_large;
        if needs_task && self.calls.has_task() {
            self.calls.mark_long(ticket);
        } else if needs_task {
            let task = BackgroundTask::changes(&source, request, meta);
            self.offload(ticket, authority, task);
        }
        batch
    }

    /// Returns the ID by which cursors recognize this cluster's history. A log that is older than its ID keeps using the
    /// datacenter ID, so that an upgrade resets no stream.
    fn history_id(&self) -> Option<Uuid> {
        match self.own_log.final_identity() {
            Some(log) if log.origin != LogOrigin::Agreed => Some(Uuid::from_u64_pair(0, log.id.0)),
            _ => self.membership.agreed_datacenter_id(),
        }
    }

    /// Adds a change to the journal. If no stream has used the journal for a while, drops the journal instead.
    pub(super) fn record_change(&mut self, change: &StoreChange) {
        let now = self.cx.now;
        self.change_journal.take_if(|journal| journal.expire(now));
        if self.change_journal.as_mut().is_some_and(|journal| journal.record(&self.store, change)) {
            self.calls.wake_streams();
        }
    }
}
