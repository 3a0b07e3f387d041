//! The close of a batch: committed entries are applied, calls are answered, and all writes and messages leave at once.

use std::sync::Arc;

use super::Agent;
use super::calls::{Caller, resend};
use super::journal::Journal;
use super::raft_view::RaftView;
use crate::agent::services::events;
use crate::api::{Error, Reply, Response, snapshot};
use crate::id::Index;
use crate::io::{Notice, Output, ServerEvent};
use crate::peers::rpc::{Body, ForwardOutcome};
use crate::raft::{Entry, Event, Payload};
use crate::recovery::needed;
use crate::state::store::kv::Sweeping;
use crate::state::store::{Command, StoreChange};
use crate::time::Duration;

/// The pause between two sweeps of the store's backlog and of the log.
const SWEEP_PAUSE: Duration = Duration::from_millis(10);

/// The size of the entries that stay in memory when the store has them and no follower waits for them: some 100,000 small writes.
/// A server that was away for more gets a snapshot.
const LOG_BYTES: usize = 16 << 20;

impl Agent {
    /// Closes the batch. The order of the steps matters.
    pub(super) fn close_batch(&mut self) {
        let published = self.view.store().index();

        // 1. Nothing below may answer a call that relied on the last leader.
        self.follow_leader();

        // 2. The proposals of internal calls belong in this batch's write.
        self.poll_services();

        // 3. All later steps see a store that has everything committed.
        self.apply_committed();
        self.observe_commits();
        self.access.report_useless_tokens(&mut self.cx, &self.store);
        self.reconcile();
        self.poll_snapshots();
        self.observe_store();

        // 4. A blocked query is evaluated once, however many entries have woken it. All reads share one read-index round.
        self.recheck_tokens();
        self.advance_woken();
        self.raft.begin_requested_round();
        self.advance_confirmed();
        self.advance_queued();
        self.perform_actions();

        // 5. Nothing is proposed from here on.
        let ready = self.raft.poll_ready(self.storage.last_seq().next());
        ready.events.into_iter().for_each(|event| self.report_raft_event(event));

        // 6. The view goes first: the last one may claim a lease that was given up, or lack a write that is about to be answered.
        self.publish();
        self.storage.discard_obsolete_stores(&mut self.cx);
        self.send_replies();
        // After the replies, as the owner stops at this notice.
        self.membership.notify_left(&mut self.cx);
        self.flush_raft(ready.write);

        // 7. No client waits for these. The replies to internal calls may open another batch.
        self.maybe_sweep(published);
        self.lookahead.drop_outdated(self.raft.status().term, &self.store);
        self.handle_internal_replies();
    }

    /// Moves calls and the leader's tasks if the leader or the term has changed since the last batch.
    fn follow_leader(&mut self) {
        let Some(known) = self.leadership.observe_leader(&RaftView::of(&self.raft)) else { return };
        // Even if we did not lead when the last batch was closed: leadership may be won and lost in one.
        self.handle_leadership_lost();
        if known.is_us {
            let unapplied = self.raft.log().from(self.raft.applied().index.next());
            self.leadership.become_leader(&self.cx, needed(unapplied));
        } else {
            self.leadership.become_follower();
        }
        self.led_since = self.cx.now;
        if known.leader.is_some() {
            self.handle_new_leader();
        }
    }

    /// Applies the committed entries, and answers the calls that proposed them.
    pub(super) fn apply_committed(&mut self) {
        while let Some(entry) = self.raft.poll_committed() {
            self.storage.snapshots.note_applied(entry.size());
            let reply = self.apply(&entry);
            for (term, ticket) in self.calls.proposed_at(entry.index) {
                if term == entry.term {
                    let reply = self.redact(ticket, reply.clone());
                    self.calls.reply(ticket, reply);
                } else {
                    // Another leader's entry took this place: ours never happened, and may be tried again.
                    lictor_base::reached!("another leader's entry replaces a proposal");
                    self.restart(ticket);
                }
            }
        }
        self.advance_caught_up();
    }

    fn apply(&mut self, entry: &Entry) -> Reply {
        match &entry.payload {
            Payload::Noop => {
                self.store.note_applied(entry.index);
                if entry.term == self.raft.status().term
                    && let Some(leader) = self.raft.leader().and_then(|id| self.membership.view().names.get(&id))
                {
                    self.journal.observe_election(&self.store, self.cx.config.time_of_day(self.cx.now), leader);
                }
                // No call can have proposed it.
                Err(Error::LeadershipLost)
            }
            Payload::Configuration(_) => {
                self.store.note_applied(entry.index);
                Ok(Response::Done(true))
            }
            Payload::Command(bytes) => match Command::decode(bytes, self.cx.config.protocol) {
                Ok(command) => self.apply_command(entry.index, command),
                Err(error) => panic!("log entry {} is not a valid command: {error}", entry.position()),
            },
        }
    }

    fn apply_command(&mut self, index: Index, command: Command) -> Reply {
        if let Command::EndLockDelays(_) = command {
            self.leadership.lock_delays.note_ended(self.cx.now);
        }
        if let Command::ReapTombstones { .. } = command {
            // Reaping may raise the index of any list without reporting a change.
            self.shared_result.forget();
        }
        if let Command::Upgrade { to } = command
            && to > self.store.protocol()
        {
            self.cx.notify(Notice::Servers(ServerEvent::InForce { version: to }));
        }
        self.leadership.note_command(&self.cx, &self.membership.gossip, &command);
        if let Some(changes) = &mut self.change_journal {
            changes.note_command(&command);
        }
        let holders = Journal::holders(&self.store, &command);
        let replaces_much =
            matches!(command, Command::Restore { step: snapshot::Step::Finish { .. } | snapshot::Step::Abort, .. });
        let before = replaces_much.then(|| self.store.clone());
        let restored_at = self.store.restored_at();
        let applied = self.store.apply(index, command);
        if self.store.restored_at() != restored_at && self.raft.is_leader() {
            events::announce_restore(&self.cx, &mut self.membership.gossip, &mut self.rng);
            // Gossip sends the event from its timer.
            (self.open_batch, self.owes_timeouts) = (true, true);
        }
        self.storage.snapshots.retire(before);
        if !holders.is_empty() || !matches!(applied.touched[..], [StoreChange::Key(_)]) {
            self.journal.observe(&self.store, self.cx.config.time_of_day(self.cx.now), holders, &applied.touched);
        }
        applied.touched.iter().for_each(|change| self.handle_change(change));
        applied.response
    }

    fn report_raft_event(&mut self, event: Event) {
        let leader = if let Event::LeaderChanged { leader, .. } = &event { *leader } else { None };
        self.cx.notify(Notice::Raft(event));
        if let Some(name) = leader.and_then(|id| self.membership.view().names.get(&id).cloned()) {
            self.cx.notify(Notice::Servers(ServerEvent::NewLeader { name }));
        }
    }

    /// Publishes a new view, unless the last one gives the same answers and holds no swept rows.
    fn publish(&mut self) {
        self.membership.refresh_view(&self.cx);
        self.cx.protocols = Arc::clone(&self.membership.view().protocols);
        let mut view = self.take_view();
        if self.cx.chooses_rarely(&mut self.rng, 16) {
            view = view.without_lease();
        }
        if std::mem::take(&mut self.has_swept) || !view.is_equivalent_to(&self.view) {
            self.view = Arc::new(view);
            self.cx.output(Output::Publish(Arc::clone(&self.view)));
        }
    }

    fn send_replies(&mut self) {
        for (caller, reply) in self.calls.take_replies() {
            self.access.report_refusal(&mut self.cx, &reply);
            match caller {
                Caller::Client(id) if self.cx.config.acl.refuses_openly => self.cx.output(Output::Reply { id, reply }),
                // Clients of Consul 0.7 compare the whole text.
                Caller::Client(id) => self.cx.output(Output::Reply { id, reply: reply.map_err(Error::without_cause) }),
                Caller::Internal(id) => self.calls.internal.handle_reply(id, reply),
                Caller::Peer { peer, address, origin, id, knows, .. } => {
                    let outcome = ForwardOutcome::Reply(resend::fit(reply, knows));
                    self.cx.reply_to(peer, address, knows, Body::ForwardReply { id, origin, outcome });
                }
            }
        }
    }

    /// Sweeps a part of the store's backlog, if that is due, and lets go of entries up to `published`, which an earlier batch has
    /// applied: so an observer sees each entry committed.
    fn maybe_sweep(&mut self, published: Index) {
        if self.next_sweep.is_none_or(|due| due <= self.cx.now) {
            let bytes = if self.cx.chooses_rarely(&mut self.rng, 1024) { 0 } else { LOG_BYTES };
            let has_entries = self.raft.trim(published, bytes, self.cx.config.snapshots.kept_bytes);
            let limits = &self.cx.config.limits;
            let has_more = self.store.sweep(Sweeping { large_change: limits.large_change, rows: limits.sweep_rows });
            self.has_swept = self.next_sweep.is_some();
            self.next_sweep = (has_more || has_entries).then(|| self.cx.now + SWEEP_PAUSE);
        }
    }
}
