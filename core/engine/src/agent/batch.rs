//! Closes a batch of inputs: applies committed entries, answers calls, and emits all writes and messages together.

use std::sync::Arc;

use super::Agent;
use super::activity_log::ActivityLog;
use super::calls::{Answered, Caller, OpenCall, Stage};
use super::raft_view::RaftView;
use super::restored_nodes::RestoredNodes;
use crate::agent::services::events;
use crate::api::history::Answer;
use crate::api::load::{self, Cost};
use crate::api::{Error, Reply, Response, snapshot};
use crate::id::Index;
use crate::io::{Notice, Output, ServerEvent};
use crate::peers::link::WriteNote;
use crate::peers::packet::{Audit, Notes};
use crate::raft::{Entry, Event, Payload};
use crate::rare::Choice;
use crate::recovery::{LOG_BYTES, needed};
use crate::state::store::kv::Sweeping;
use crate::state::store::results::Annotation;
use crate::state::store::{Command, StoreChange, acl, split_epoch};
use crate::time::Duration;

/// The interval between sweeps. A sweep processes part of the store's backlog of deferred work, and trims the in-memory
/// log.
const SWEEP_PAUSE: Duration = Duration::from_millis(10);

impl Agent {
    /// Finishes the current batch of inputs: applies committed entries, answers calls, and emits the resulting writes
    /// and messages. The order of the numbered steps in the body matters.
    pub(super) fn close_batch(&mut self) {
        let published = self.view.store().index();

        // 1. Handle a leader change first, so that no later step answers a call that relied on the previous leader.
        self.follow_leader();

        // 2. Poll the services early, so that the proposals of internal calls are part of this batch's write.
        self.poll_services();

        // 3. Apply committed entries, so that all later steps see an up-to-date store.
        self.apply_committed();
        self.poll_log_identity();
        self.observe_commits();
        self.access.report_unparsable_tokens(&mut self.cx, &self.store);
        self.reconcile();
        self.poll_snapshots();
        self.observe_store();
        self.observe_state();

        // 4. Each blocked query is evaluated once, no matter how many entries woke it. All reads share one read-index
        //    round.
        self.recheck_tokens();
        let is_paused = self.calls.poll_pause(self.cx.now);
        if !is_paused {
            self.advance_woken();
        }
        self.raft.begin_requested_round();
        self.advance_confirmed();
        if !is_paused {
            self.advance_queued();
        }
        self.copies.poll(&mut self.cx);
        self.perform_actions();

        // 5. Nothing may be proposed after this point.
        if self.storage.is_commit_due(self.cx.now, self.raft.has_unsaved_commit()) {
            self.raft.save_commit();
        }
        let ready = self.raft.poll_ready(self.storage.last_seq().next());
        for event in ready.events {
            self.report_raft_event(event);
        }

        // 6. Publish the view before sending replies. The previous view may still claim a lease that this server has
        //    given up. It may also lack a write that is about to be acknowledged.
        self.publish();
        self.storage.discard_obsolete_stores(&mut self.cx);
        self.send_replies();
        self.answer_probes();
        if self.calls.transfers_due.is_some() {
            self.poll_transfers();
        }
        // Send this notice after the replies, because the driver stops the agent when it receives the notice.
        self.membership.notify_left(&mut self.cx);
        self.flush_raft(ready.write);

        // 7. No client waits for these steps. Replies to internal calls may open another batch.
        self.maybe_sweep(published);
        self.offload_history();
        self.lookahead.drop_outdated(self.raft.status().term, &self.store);
        self.handle_internal_replies();
    }

    /// Updates the open calls and the leader's tasks if the leader or the term has changed since the last batch.
    fn follow_leader(&mut self) {
        let Some(known) = self.leadership.observe_leader(&RaftView::new(&self.raft)) else { return };

        // Run this even if this server was not the leader after the last batch, because leadership can be won and lost
        // within one batch.
        self.handle_leadership_lost();

        if known.is_us {
            let unapplied = self.raft.log().from(self.raft.applied().index.next());
            self.leadership.become_leader(&self.cx, needed(unapplied));
        } else {
            self.leadership.become_follower();
            self.calls.settling.clear();
        }
        self.led_since = self.cx.now;

        if known.leader.is_some() {
            self.handle_new_leader();
            // This server may have been cut off, and may therefore list healthy members as failed.
            self.membership.gossip.recheck_failed(self.cx.now);
        }
    }

    /// Resumes the reads that waited for this server to get the cluster's state, and tracks whether the server is still
    /// replacing another one.
    fn observe_state(&mut self) {
        if !self.view.has_state() && self.raft.has_state() {
            self.advance_held();
        }

        // A replacement lasts beyond the probation, until the server is ready for the first time.
        let is_catching_up = || self.is_replacing && self.view.readiness(self.cx.now).is_err();
        self.is_replacing = self.raft.is_on_probation() || is_catching_up();
    }

    /// Applies the committed entries, and answers the calls that proposed them.
    pub(super) fn apply_committed(&mut self) {
        while let Some(entry) = self.raft.poll_committed() {
            self.storage.snapshots.note_applied(entry.size(), &self.store);
            let reply = self.apply(&entry);
            let has_discarded = self.warn_of_discarded_history();
            if let Payload::Command(bytes) = &entry.payload
                && let Some((annotation, _)) = Annotation::split(split_epoch(bytes).1)
            {
                self.record_result(entry.index, annotation, &reply, has_discarded);
            }

            for (term, ticket) in self.calls.proposed_at(entry.index) {
                if term == entry.term {
                    self.answer_applied(ticket, reply.clone(), has_discarded);
                } else {
                    // Another leader's entry replaced the proposal, so the write never took effect and can be retried.
                    lictor_base::reached!("another leader's entry replaces a proposal");
                    self.restart(ticket);
                }
            }

            if matches!(entry.payload, Payload::Noop) {
                // No entry of an earlier term can follow this one.
                let is_void = |open: &OpenCall| matches!(open.stage, Stage::Proposed(at) if at.term < entry.term);
                for ticket in self.calls.in_stage(is_void) {
                    self.restart(ticket);
                }
            }
        }

        self.advance_caught_up();
    }

    /// Applies an entry to the store, and returns the reply for the call that proposed it.
    fn apply(&mut self, entry: &Entry) -> Reply {
        match &entry.payload {
            Payload::Noop => {
                self.store.end_epoch();
                self.store.note_applied(entry.index);
                if entry.term == self.raft.status().term
                    && let Some(leader) = self.raft.leader().and_then(|id| self.membership.view().names.get(&id))
                {
                    self.activity_log.observe_election(&self.store, self.cx.config.time_of_day(self.cx.now), leader);
                }
                // No call can have proposed a no-op entry.
                Err(Error::LeadershipLost)
            }
            Payload::Configuration(members) => {
                self.membership.handle_configuration(self.cx.now, members);
                self.store.note_applied(entry.index);
                Ok(Response::Done(true))
            }
            Payload::Command(bytes) => match Command::decode(bytes, self.cx.config.protocol) {
                Ok(command) => {
                    self.store.apply_marks(bytes);
                    self.turnover.note_command(&self.store, &command, bytes.len());
                    self.apply_command(entry.index, command)
                }
                // Skipping a committed entry would make this server's store differ from the others.
                Err(error) => panic!("log entry {} is not a valid command: {error}", entry.position()),
            },
        }
    }

    /// Applies a command to the store, and informs the parts of the agent that follow the store.
    fn apply_command(&mut self, index: Index, command: Command) -> Reply {
        if let Command::EndLockDelays(_) = command {
            self.leadership.lock_delays.note_ended(self.cx.now);
        }
        if let Command::ReapTombstones { .. } = command {
            // Reaping tombstones may raise the index of any list, but the store reports no change for it.
            self.shared_result.forget();
        }
        if let Command::Upgrade { to } = command
            && to > self.store.protocol()
            && !self.cx.config.settings.dev_mode
        {
            self.cx.notify(Notice::Servers(ServerEvent::InForce { version: to }));
        }
        if let Command::Acl(acl::Command::Auth { command, stamp }) = &command
            && let acl::AuthCommand::ShareKeys(keys) = &**command
        {
            let is_own = self.raft.term_start_index().is_some_and(|start| index > start);
            self.logins.keys.handle_shared(&self.cx, keys, stamp.time, is_own);
        }

        self.leadership.note_command(&self.cx, &self.membership.gossip, &self.store, &command);
        self.shared_result.note_command(&command);
        if let Some(changes) = &mut self.change_journal {
            changes.note_command(&command);
        }

        // The command may overwrite these values, so take them first.
        let holders = ActivityLog::holders(&self.store, &command);
        let checks = ActivityLog::checks(&self.store, &command);
        let may_replace_store =
            matches!(&command, Command::Restore { step, .. } if !matches!(step, snapshot::Step::Piece { .. }));
        if may_replace_store {
            self.storage.snapshots.retire(self.store.clone());
        }
        let restored_at = self.store.restored_at();
        let is_upgrade = matches!(command, Command::Upgrade { .. });

        let applied = self.store.apply(index, command);

        if is_upgrade {
            self.quota.note_upgrade(&self.store);
        }
        let has_restored = self.store.restored_at() != restored_at;
        if has_restored {
            self.restored = RestoredNodes::new(self.cx.now, &self.membership.gossip, &self.store);
        }
        if has_restored && self.raft.is_leader() {
            events::announce_restore(&self.cx, &mut self.membership.gossip, &mut self.rng);
            // Gossip sends the event when its timer runs, so make the timers run again.
            self.open_batch = true;
            self.timers_deferred = true;
        }

        // Most writes change one key and no lock, which the activity log does not record.
        let is_plain_write = holders.is_empty() && matches!(applied.touched[..], [StoreChange::Key(_)]);
        if !is_plain_write {
            let now = self.cx.config.time_of_day(self.cx.now);
            self.activity_log.observe(&self.store, now, holders, checks.as_ref(), &applied.touched);
        }
        if has_restored {
            let now = self.cx.config.time_of_day(self.cx.now);
            self.activity_log.observe_restore(&self.store, now, &self.cx.config.name);
        }
        for change in &applied.touched {
            self.handle_change(change);
        }

        applied.response
    }

    fn report_raft_event(&mut self, event: Event) {
        let leader = if let Event::LeaderChanged { leader: Some(id), term } = event { Some((id, term)) } else { None };
        self.cx.notify(Notice::Raft(event));
        // A follower that regains contact learns of the same leader again.
        if let Some((id, term)) = leader.filter(|(_, term)| *term != self.reported_term)
            && let Some(name) = self.membership.view().names.get(&id).cloned()
        {
            self.reported_term = term;
            self.cx.notify(Notice::Servers(ServerEvent::NewLeader { name }));
        }
    }

    /// Publishes a new read-only view of the agent's state if the current view is outdated. Also replaces the view
    /// after the store has cleaned up old rows, because the current view keeps those rows in memory.
    fn publish(&mut self) {
        self.membership.refresh_view(&mut self.cx);
        self.cx.protocols = Arc::clone(&self.membership.view().protocols);

        let mut view = self.take_view();
        if self.cx.chooses_rarely(&mut self.rng, Choice::HideLease) {
            view = view.without_lease();
        }

        if std::mem::take(&mut self.has_swept) || !view.is_equivalent_to(&self.view) {
            self.view = Arc::new(view);
            self.cx.output(Output::Publish(Arc::clone(&self.view)));
        }
    }

    fn send_replies(&mut self) {
        for Answered { caller, mut reply, verdict, source, failed_enrollment } in self.calls.take_replies() {
            if let Some(call) = failed_enrollment {
                reply = self.renew_without_leader(&call, reply);
            }
            self.access.report_refusal(&mut self.cx, &reply);

            let mut cost = Cost { rows: load::rows_of(&reply), ..Cost::default() };
            let attribution = if self.calls.audited.is_empty() { None } else { self.calls.audited.remove(&caller) };

            match caller {
                Caller::Client(id) => self.cx.reply_to_client(id, reply, attribution),
                Caller::Internal(id) => {
                    self.calls.internal.handle_reply(id, Answer::write_response(&reply).map_or(reply, Ok));
                }
                Caller::Peer { .. } => {
                    let notes =
                        Notes { audit: attribution.map(Audit::Decided), write: verdict.map(WriteNote::Verdict) };
                    cost.bytes = self.send_reply(caller, reply, notes) as u64;
                }
            }

            if let Some(source) = source.filter(|_| cost != Cost::default()) {
                self.calls.load.add(self.cx.now, source, cost);
            }
        }
    }

    /// Returns the total size of the applied entries that stay in memory even if no follower needs them.
    fn max_log_bytes(&self) -> usize {
        let share = self.quota.settings.memory().and_then(|limit| usize::try_from(limit / 64).ok());
        share.map_or(LOG_BYTES, |share| share.clamp(LOG_BYTES / 4, LOG_BYTES))
    }

    /// Runs the periodic cleanup if it is due. The cleanup performs some of the store's deferred work, and trims the
    /// in-memory log.
    ///
    /// `published` is the last index that was applied before the current batch of inputs. Later entries are not trimmed
    /// yet, so an observer that inspects the agent between batches never misses a committed entry.
    fn maybe_sweep(&mut self, published: Index) {
        if self.next_sweep.is_some_and(|due| self.cx.now < due) {
            return;
        }

        let bytes = if self.cx.chooses_rarely(&mut self.rng, Choice::TrimLog) { 0 } else { self.max_log_bytes() };
        let has_entries = self.raft.trim(published, bytes, self.cx.config.snapshots.kept_bytes);
        let limits = &self.cx.config.limits;
        let has_more = self.store.sweep(Sweeping { large_change: limits.large_change, rows: limits.sweep_rows });
        if has_more {
            self.turnover.note_large_change(&self.store);
        }

        // Only a scheduled sweep had a backlog, whose rows the published view may still hold.
        self.has_swept = self.next_sweep.is_some();
        self.next_sweep = (has_more || has_entries).then(|| self.cx.now + SWEEP_PAUSE);
    }
}
