//! Connects the agent's state machines: polls each one, performs its actions, and passes the results back to it.

use super::action::{Action, InternalCall};
use super::calls::{Arrival, Caller};
use super::file_tasks::{Purpose, WhenDurable};
use super::leadership::{self, Proposal};
use super::raft_view::RaftView;
use super::serving::Readiness;
use super::storage::Receipt;
use super::{Agent, access};
use crate::api::{Error, Response};
use crate::disk::file::JobOutcome;
use crate::error::CommitFailure;
use crate::id::{JobId, PeerId};
use crate::io::{Notice, ServerEvent};
use crate::peers::link::{Author, Sender};
use crate::raft::ChangeError;
use crate::state::snapshot::Snapshot;
use crate::state::store::StoreChange;
use crate::status::Shortage;

impl Agent {
    /// Performs all queued actions, including any actions that are queued in the process.
    pub(super) fn perform_actions(&mut self) {
        while let Some(action) = self.cx.poll_action() {
            match action {
                Action::Reply(ticket, reply) => self.calls.reply(ticket, reply),
                Action::Call(purpose, call) => {
                    let is_own_write =
                        matches!(purpose, InternalCall::Registrations(_)) && call.request.read_options().is_none();
                    let us = Sender { id: self.cx.config.id, address: self.cx.config.gossip.address };
                    let caller = self.begin_internal_call(purpose);
                    self.admit(
                        caller,
                        call,
                        Arrival { author: is_own_write.then_some(Author::Agent(us)), ..Arrival::default() },
                    );
                }
                Action::ReportChecks { number, report } => {
                    let caller = self.begin_internal_call(InternalCall::Registrations(number));
                    let (call, arrival) = report.into_call();
                    self.admit(caller, call, arrival);
                }
                Action::Cancel(purpose) => self.cancel_internal_calls(|call| *call == purpose),
                Action::MemberChanged(member) => self.leadership.note_member(&self.cx, &member, false),
                Action::MemberReaped(member) => self.leadership.note_member(&self.cx, &member, true),
                Action::RemoteServersLost(gone) => self.reroute(|attempt| gone.contains(&attempt.to)),
                Action::LogReplaced => self.services.registrations.handle_restore(self.cx.now),
                Action::Readmitted => self.services.registrations.handle_readmission(self.cx.now),
                Action::Deliver(event) => self.deliver_event(event),
                Action::Bootstrap(configuration, log) => self.begin_founding(configuration, log),
                Action::TransferLeadership | Action::TransferLeadershipTo(_) if self.raft.is_transferring() => {}
                Action::TransferLeadership => {
                    self.raft.transfer_leadership(None);
                }
                Action::TransferLeadershipTo(id) => {
                    self.raft.transfer_leadership(Some(id));
                }
                // The leader will remove this node from the catalog, and no registration may arrive after that.
                Action::LeaveBegun => self.cancel_internal_calls(|call| matches!(call, InternalCall::Registrations(_))),
                Action::Prune(name) => self.membership.prune(&mut self.cx, &RaftView::new(&self.raft), &name),
                Action::AcknowledgeChunks { leader, transfer, next, missing } => {
                    self.raft.acknowledge_pieces(leader, transfer, next, missing);
                }
            }
        }
    }

    /// Registers an internal call, which opens a batch just as an input does. Returns the call's caller.
    fn begin_internal_call(&mut self, purpose: InternalCall) -> Caller {
        self.open_batch = true;
        Caller::Internal(self.calls.internal.begin(purpose))
    }

    /// Polls the gossip pools.
    pub(super) fn poll_membership(&mut self) {
        self.membership.poll(&mut self.cx, &RaftView::new(&self.raft));
        self.perform_actions();
    }

    /// Handles the current set of servers in the pool. A server uses the set to bootstrap a cluster, and a client agent
    /// uses it to route calls.
    pub(super) fn poll_servers(&mut self) {
        self.membership.poll_server_names(&mut self.cx, &RaftView::new(&self.raft));
        let is_changed = self.membership.take_changed();
        if self.cx.config.server {
            let raft = RaftView::new(&self.raft);
            self.membership.poll_datacenter_id(&mut self.cx, &raft);
            return self.membership.poll_bootstrap(&mut self.cx, &raft, &mut self.rng, is_changed);
        }
        let (now, members) = (self.cx.now, self.membership.gossip.live());
        if is_changed {
            let live = self.membership.alive_servers(&self.cx.config);
            let was_alone = self.membership.router.is_empty();
            let gone: Vec<PeerId> = self.membership.router.update(now, &live, members);
            self.reroute(|attempt| gone.contains(&attempt.to));
            self.advance_held();
            if was_alone && !self.membership.router.is_empty() {
                self.services.registrations.handle_new_leader(now);
                // Readiness needs an answer, and must not wait for the random delay of the first sync.
                if !self.diagnosis.server_ports.has_answered && !self.membership.is_leaving() {
                    self.ask_for_leader();
                }
            }
        }
        self.membership.router.handle_timeout(now, members);
    }

    /// Polls the components that make internal calls: checks, anti-entropy, remote execution, token renewal and
    /// replication, and the read cache.
    pub(super) fn poll_services(&mut self) {
        let (now, is_leaving) = (self.cx.now, self.membership.is_leaving());
        self.services.registrations.note_cluster(self.membership.gossip.live());
        self.services.registrations.note_size();
        // Pause anti-entropy while leaving, because it would re-register the node after the leader has removed it from
        // the catalog. Also pause anti-entropy if this agent may be a clone of another agent, because it would
        // overwrite the original agent's node.
        self.services.registrations.set_silent(is_leaving || self.membership.gossip.is_contested());
        self.services.registrations.close_batch(now);
        self.services.poll_registrations(&mut self.cx);
        self.probe_for_sync();
        for ticket in self.services.registrations.take_ended_waits(now) {
            self.calls.end_catalog_wait(ticket);
        }
        self.poll_tokens();
        self.membership.show_syncing(&mut self.cx, self.services.registrations.advertises_syncing());
        if self.services.take_new_statuses() {
            self.calls.wake_local_health();
        }
        for id in self.services.registrations.take_changed_services() {
            self.calls.wake_local_service(&id);
        }
        if let Some(call) = self.leadership.poll_replication(&mut self.cx, &self.store) {
            // A request from an earlier term may still be pending.
            self.cx.act(Action::Cancel(InternalCall::TokenList));
            self.cx.act(Action::Call(InternalCall::TokenList, call));
        }
        if is_leaving {
            self.services.runner.stop(now);
        }
        self.services.poll_exec(&mut self.cx);
        self.cache.poll(&mut self.cx);
        self.perform_actions();
    }

    /// Proposes the commands and membership changes that the leader's tasks have produced. Also transfers leadership if
    /// the leader's disk stays unhealthy.
    pub(super) fn poll_leadership(&mut self) {
        if self.storage.stays_unhealthy(&self.cx)
            && let Some(to) = self.raft.transfer_if_unfit_to_lead()
        {
            self.cx.notify(Notice::Servers(ServerEvent::HandsOver { to }));
        }
        if let Some(CommitFailure::NoSpace(_)) = self.leadership.commit_failure() {
            self.raft.allow_reads_without_commit();
        }
        if self.leadership.should_step_aside(&self.cx.config, &RaftView::new(&self.raft)) {
            lictor_base::reached!(
                "a new leader gives up leadership because its followers have no disk space for its log"
            );
            return self.raft.step_aside();
        }
        self.expire_results();
        self.poll_quota();
        while let Some(command) = self.leadership.poll_command(self.cx.now, self.raft.is_leader(), &self.store) {
            self.propose_command(&command);
        }
        let raft = RaftView::new(&self.raft);
        let successors = self.membership.successors();
        let pool = self.membership.view();
        if let Some(change) = self.leadership.poll_change(&mut self.cx, &raft, &self.store, pool, successors) {
            let event = leadership::event_of(change, &raft, pool);
            // A rejected change stays due and is retried later.
            if let (Ok(_), Some(event)) = (self.correct_members(change), event) {
                self.cx.notify(Notice::Servers(event));
            }
        }
    }

    /// Proposes the changes that reconcile the raft configuration and the catalog with the gossip pool.
    pub(super) fn reconcile(&mut self) {
        // A new cluster must decide before it adds its first server.
        self.membership.poll_server_names(&mut self.cx, &RaftView::new(&self.raft));
        self.demote_untrusted();
        self.membership.observe_catalog(self.cx.now, &self.store);
        let raft = RaftView::new(&self.raft);
        let membership = &mut self.membership;
        let holders = &membership.holders;
        for proposal in
            self.leadership.reconcile(&mut self.cx, &raft, &mut membership.gossip, holders, &self.restored, &self.store)
        {
            let result = match &proposal {
                Proposal::Command(command) => match self.prepare_takeover(command, None) {
                    Readiness::Ready => self.propose_command(command).ok_or(ChangeError::TooSoon),
                    Readiness::OwnerInDoubt | Readiness::ProposalFailed => Err(ChangeError::TooSoon),
                },
                Proposal::Change { change, .. } => self.correct_members(*change),
            };
            self.leadership.handle_proposed(self.cx.now, proposal, result);
        }
        self.membership.send_packets(&mut self.cx);
    }

    /// Fails the pending writes if this leader cannot commit them.
    pub(super) fn observe_commits(&mut self) {
        let raft = RaftView::new(&self.raft);
        self.leadership.observe_commits(&mut self.cx, &raft, self.membership.view(), self.storage.is_full());
        let Some(cause) = self.leadership.failure_of_pending(&self.cx.config) else { return };
        for ticket in self.calls.proposed_up_to(raft.last_index) {
            lictor_base::reached!("a write fails in the log of a leader that cannot commit");
            self.calls.reply(ticket, Err(Error::CannotCommit { cause: cause.clone(), is_in_log: true }));
        }
    }

    /// Lets the leader's background tasks inspect the current store. If this leader has just become ready to serve
    /// clients, also resumes the calls that were waiting for it.
    pub(super) fn observe_store(&mut self) {
        let was_ready = self.leadership.is_ready();
        let protocol_of = |id| self.peers.knows(self.cx.now, self.cx.config.raft.election_timeout, id);
        let raft = RaftView::new(&self.raft);
        self.leadership.start_session_timers(self.cx.now, &raft, &self.store, &self.membership.gossip);
        for command in self.leadership.observe(&self.cx, &raft, &self.store, &protocol_of, self.storage.is_full()) {
            self.propose_command(&command);
        }
        if let Some(table) = self.store.enrollment() {
            self.membership.show_generation(&self.cx, table.authorities().generation);
        }
        if self.leadership.is_ready() && !was_ready {
            access::report_lockout(&mut self.cx, &self.store);
            self.advance_held();
        }
    }

    /// Delivers the reply to each internal call to the state machine that made the call. A reply can cause more work,
    /// so it opens a new batch, just as an input does.
    pub(super) fn handle_internal_replies(&mut self) {
        for (id, reply) in self.calls.internal.take_answered() {
            let Some(purpose) = self.calls.internal.finish(id) else { continue };
            self.open_batch = true;
            // A permission denial names the missing rule. Only anti-entropy uses that detail, so remove it from the
            // other replies.
            let reply =
                if let InternalCall::Registrations(_) = purpose { reply } else { reply.map_err(Error::without_cause) };
            match purpose {
                InternalCall::Coordinate if reply.is_err() => self.membership.handle_coordinate_refused(),
                InternalCall::Coordinate => {}
                InternalCall::Registrations(number) => {
                    if let Err(error) = &reply {
                        self.diagnosis.catalog_warning.note_error(error);
                    }
                    self.services.registrations.handle_answer(self.cx.now, number, reply);
                    // A check may have adopted its status from the catalog.
                    self.calls.wake_local_health();
                }
                InternalCall::Exec(asked) => self.services.runner.handle_answer(self.cx.now, asked, reply),
                InternalCall::Token(question) => self.handle_token_reply(question, &reply),
                InternalCall::NewToken(ticket) => {
                    if self.handle_inquiry(ticket, reply) {
                        self.restart(ticket);
                    }
                }
                InternalCall::TokenList => self.leadership.handle_replication(self.cx.now, &self.store, reply),
                InternalCall::AclIndex => self.handle_primary_index(&reply),
                InternalCall::Keys { operation, datacenter } => {
                    self.membership.handle_remote_keys(operation, &datacenter, reply);
                    self.poll_membership();
                }
                InternalCall::Failover(ticket) => self.handle_failover(ticket, reply),
                InternalCall::Cache(id) => self.handle_cache_reply(id, reply),
                InternalCall::Copy(id) => self.handle_copy_reply(id, reply),
                InternalCall::DeleteMachine { ticket, gossip_error } => {
                    self.handle_deleted_machine(ticket, gossip_error, reply);
                }
            }
            self.perform_actions();
        }
    }

    /// Passes the outcome of a file task to the state machine that started it.
    pub(super) fn handle_file_task(&mut self, id: JobId, outcome: JobOutcome) {
        self.cx.essential.finish(id, outcome);
        self.cx.file_tasks.note_outcome(self.cx.now, id, outcome);
        let then = match self.cx.file_tasks.finish(id) {
            None => return,
            Some(Purpose::Rewrite) => {
                return self.storage.continue_rewrite(&mut self.cx, id, outcome, self.raft.log().last());
            }
            Some(Purpose::Snapshot(task)) => {
                if let Some((snapshot, receipt)) = self.storage.handle_snapshot_task(&mut self.cx, id, task, outcome) {
                    self.install_snapshot(snapshot, receipt);
                }
                return self.storage.require(self.store.protocol());
            }
            Some(Purpose::State(then)) => then,
        };

        let is_for_client =
            matches!(then, WhenDurable::Answer(_) | WhenDurable::Registration(_) | WhenDurable::CheckStates);
        if is_for_client && outcome == JobOutcome::NoRoom {
            self.note_refusal(Shortage::FileSpace);
        }

        let reply = || match outcome {
            JobOutcome::Done => Ok(Response::Done(true)),
            JobOutcome::NoRoom => Err(Error::DiskFull),
            JobOutcome::Vanished => Err(Error::NoAnswer),
        };
        // The state machines retry every failed write like one that found the disk full.
        let outcome = if outcome == JobOutcome::Done { outcome } else { JobOutcome::NoRoom };
        match then {
            WhenDurable::Nothing => {}
            WhenDurable::Answer(ticket) => self.calls.reply(ticket, reply()),
            WhenDurable::Registration(number) => {
                for ticket in self.services.finish_write(&mut self.cx, number, outcome) {
                    self.calls.reply(ticket, reply());
                }
            }
            WhenDurable::DeliverEvents => self.membership.handle_clocks_persisted(&mut self.cx, outcome),
            WhenDurable::Members => self.membership.handle_members_written(self.cx.now, outcome),
            WhenDurable::WanServers => self.membership.handle_wan_servers_written(outcome),
            // The agent leaves even if the disk is full.
            WhenDurable::Left => self.membership.handle_leaving_persisted(&mut self.cx),
            WhenDurable::Promise(number) => self.membership.handle_promise_persisted(&mut self.cx, number, outcome),
            WhenDurable::DatacenterId => self.membership.handle_datacenter_id_written(&self.cx, outcome),
            WhenDurable::LogId => self.own_log.file.handle_written(self.cx.now, outcome),
            WhenDurable::ReplicaLag => self.calls.replica_lag.was_stale.handle_written(self.cx.now, outcome),
            WhenDurable::Cluster => self.membership.handle_cluster_written(self.cx.now, outcome),
            WhenDurable::DatacenterNames => self.membership.handle_datacenter_names_written(outcome),
            WhenDurable::ServerNames => self.membership.handle_server_names_written(self.cx.now, outcome),
            WhenDurable::CheckStates => {
                for ticket in self.services.registrations.handle_states_written(self.cx.now, outcome) {
                    self.calls.reply(ticket, reply());
                }
            }
            WhenDurable::LogMark => self.storage.handle_log_marked(&self.cx, outcome),
            WhenDurable::Keyring { wan, revision } => {
                self.membership.handle_keyring_written(self.cx.now, (wan, revision), outcome);
            }
        }
    }

    /// Installs a snapshot that was received from the leader and saved to disk. The snapshot replaces the log and the
    /// store. It is not installed if the log has advanced past it in the meantime.
    fn install_snapshot(&mut self, Snapshot { meta, store, .. }: Snapshot, receipt: Receipt) {
        if !self.raft.install(&meta) {
            lictor_base::reached!("a snapshot completes after the log has already moved past it");
            return self.storage.snapshots.remove_unless_needed(&mut self.cx, meta.position);
        }
        self.storage.snapshots.retire(std::mem::replace(&mut self.store, store));
        self.storage.handle_installed(&mut self.cx, receipt);
        self.handle_change(&StoreChange::Everything);
        self.activity_log.reload(&self.store, self.cx.config.time_of_day(self.cx.now));
        self.logins.keys.clear();
        for ticket in self.calls.proposed_up_to(meta.position.index) {
            // It is unknown whether the snapshot includes the proposal.
            self.calls.reply(ticket, Err(Error::LeadershipLost));
        }
        self.advance_caught_up();
    }
}
