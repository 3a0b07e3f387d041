//! The `Agent` type, which connects raft, the store, the open calls and seven smaller state machines.
//!
//! | state machine | subject |
//! |---|---|
//! | `membership/` | the gossip pools: joining, leaving, bootstrapping a cluster, choosing servers |
//! | `leadership/` | the leader's tasks, session timers, lock delays |
//! | `storage/` | the log writer and snapshots |
//! | `services/` | services and checks, user events, remote execution |
//! | `access.rs` | the agent's own tokens, and reports of denied requests |
//! | `cache.rs` | the cache for DNS and `?cached` reads |
//! | `copies/` | a client agent's copies of services, checks, keys and key prefixes |
//!
//! A state machine has no access to the agent, the open calls, raft or the other state machines. It receives a
//! `Context` and plain data such as a `RaftView`. It returns values, and queues `Action`s for the agent and `Output`s
//! for the driver.
//!
//! The methods of [`Agent`] are organized in layers. Each file calls only into the files below it:
//!
//! | file | subject |
//! |---|---|
//! | `mod.rs` | [`Agent::handle`], [`Agent::poll`] and [`Agent::poll_timeout`]; [`crate::io`] defines their contract |
//! | `batch.rs` | the steps that close a batch |
//! | `conditions.rs` | the problems that this agent advertises; `diagnosis/` has the monitors that find them |
//! | `file_checks.rs` | suspends a server whose files are lost |
//! | `messages.rs` | messages from other agents |
//! | `handover.rs` | replaces a leader whose gossip does not work |
//! | `clock_queries.rs` | compares the wall clock with those of other agents |
//! | `service_counts.rs` | compares the number of this node's services with the catalog's |
//! | `removed_members.rs` | finds the saved members that the cluster has removed |
//! | `machines.rs` | polls the state machines and performs their actions |
//! | `sync_retries.rs` | gathers the evidence that ends a backoff of anti-entropy |
//! | `founding.rs` | starts a new cluster's log, empty or from a snapshot |
//! | `floor.rs` | refuses agents that are too old |
//! | `admission.rs` | keeps other clusters out; `own_log.rs` has the logic that does not need the agent |
//! | `serving/` | serves calls; `calls/` has the table of open calls and the logic that does not need the agent |
//! | `handshakes.rs` | tries new TLS connections, for `lictor tls status` and the warning of a lockout |
//! | `replication.rs` | connects raft to the disk and to other servers |
//!
//! To follow the path of a write, read `serving/advance.rs` and then `batch.rs`.

mod access;
mod action;
mod activity_log;
mod admission;
mod batch;
mod cache;
mod calls;
mod clock_queries;
mod conditions;
mod context;
mod copies;
mod diagnosis;
mod essential_files;
mod file_checks;
mod file_tasks;
mod floor;
mod founding;
mod handover;
mod handshakes;
mod leadership;
mod login;
mod machines;
mod membership;
mod messages;
mod name_holders;
mod own_log;
mod peers;
mod quota;
mod raft_view;
mod removed_members;
mod replication;
mod restored_nodes;
mod service_counts;
mod services;
mod serving;
mod storage;
mod stored;
mod sync_retries;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use access::Access;
use activity_log::ActivityLog;
use cache::ReadCache;
use calls::shared::SharedResult;
use calls::write::Lookahead;
use calls::{Arrival, Caller, Calls};
use context::Context;
use copies::Copies;
use diagnosis::Diagnosis;
use essential_files::EssentialFiles;
use founding::InitialSnapshot;
use leadership::Leadership;
use login::Logins;
use membership::Membership;
use own_log::OwnLog;
use peers::Peers;
use quota::QuotaKeeper;
use raft_view::RaftView;
use restored_nodes::RestoredNodes;
use services::Services;
use storage::Storage;
use uuid::Uuid;

use crate::api::Error;
use crate::config::Config;
use crate::gossip::Gossip;
use crate::id::{CallId, PeerId, Term, WriteSeq};
use crate::io::{Input, Output};
use crate::peers::rpc::Body;
use crate::protocol::Protocol;
use crate::raft::{Configuration, InitialState, Raft, Status};
use crate::rare::Odds;
use crate::recovery::{Recovered, bootstrap};
use crate::rng::Rng;
use crate::services::exec::Runner;
use crate::services::exec::collector::Collector;
use crate::services::registrations::Registrations;
use crate::state::store::Store;
use crate::state::view::AgentStatistics;
pub use crate::state::view::View;
use crate::state::view::turnover::Turnover;
use crate::time::{Duration, Instant};
pub use calls::activity::Operation;

pub(crate) use access::imported_tokens;
pub(crate) use membership::persisted::{imported_members, saved_members};
pub(crate) use membership::wan::{imported_wan, saved_remote_servers};

/// The deterministic state machine of one agent. See [`crate::io`] for the contract with its driver.
///
/// [`assert_invariants`](Self::assert_invariants) states what holds between batches.
#[derive(Debug)]
pub struct Agent {
    cx: Context,
    rng: Rng,
    raft: Raft,
    store: Store,
    calls: Calls,
    shared_result: SharedResult,
    /// The recent changes to the store. It is `None` if this server serves no change stream and no copy.
    change_journal: Option<Box<crate::state::changes::Journal>>,
    lookahead: Lookahead,
    quota: QuotaKeeper,
    cache: ReadCache,
    copies: Copies,
    membership: Membership,
    leadership: Leadership,
    restored: RestoredNodes,
    storage: Storage,
    services: Services,
    access: Access,
    logins: Logins,
    diagnosis: Diagnosis,
    /// Recent activity, for the web UI. Empty on a client agent.
    activity_log: ActivityLog,
    peers: Peers,
    own_log: OwnLog,
    initial_snapshot: Option<Box<InitialSnapshot>>,
    /// Whether this server has been on probation, and has not been ready since.
    is_replacing: bool,
    /// The time of the last leader change.
    led_since: Instant,
    /// The last term in which this server has begun an epoch.
    epoch_term: Term,
    /// The last term in which this leader has tried to pass the leadership to an older release.
    yielded_term: Term,
    /// The last term whose leader this server has reported to the operator.
    reported_term: Term,
    /// The time at which this follower last lost its connection to the leader.
    leader_disconnected: Option<Instant>,
    /// The time at which this server next announces its address.
    next_announcement: Instant,
    /// The time of the next sweep. A sweep is one step of the store's background cleanup.
    next_sweep: Option<Instant>,
    view: Arc<View>,
    /// Whether background cleanup has removed rows from the store since the view was published. The view keeps those
    /// rows in memory until it is replaced.
    has_swept: bool,
    turnover: Turnover,
    dropped_messages: u64,
    /// Whether a batch of inputs is open, meaning that the agent has handled an input since it last closed a batch.
    open_batch: bool,
    /// Whether an input has been handled since the timers last ran.
    timers_deferred: bool,
}

impl Agent {
    /// Starts an agent at `now` from the state recovered from its disk ([`Recovered::default`] for a new agent). All of
    /// the agent's randomness derives from `seed` and the configuration's entropy.
    ///
    /// # Panics
    /// Panics if the agent's gossip identity is invalid ([`Config::check`]), or if its keyring was not read by
    /// [`recover`](crate::recovery::recover).
    #[must_use]
    pub fn start(mut config: Config, seed: u64, mut recovered: Recovered, now: Instant) -> Self {
        if recovered.founds_alone() {
            config.bootstrap = Some(Configuration::new([(config.id, config.address)]));
        }
        if recovered.must_rejoin {
            // The server has lost its log, so it must get the log from its cluster instead of bootstrapping a new one.
            config.bootstrap = None;
            config.gossip.bootstrap_expect = 0;
        }
        if !config.server {
            // A client agent ignores any log left over from when it ran as a server.
            let (files, kept) = (recovered.files, recovered.kept);
            recovered = Recovered { files, kept, ..Recovered::default() };
        }
        // The configuration must not pin the protocol to a lower version than the data on disk requires.
        config.protocol = config.protocol.max(recovered.protocol());
        assert!(!config.server || config.protocol >= Protocol::FLOOR, "a server must be able to activate the floor");
        config.local.time_of_day_at = now;
        let mut rng = Rng::seeded_with_entropy(seed, config.gossip.encryption.entropy);
        let storage = Storage::new(&config, &recovered);
        let initial = recovered.take_bootstrap();
        let was_empty = recovered.is_empty();
        let is_forcing_logged = recovered.is_forcing_logged();
        let (snapshot, store) = match recovered.snapshot {
            Some(snapshot) => (Some(snapshot.meta), snapshot.store),
            None => (None, Store::default()),
        };
        let start = InitialState {
            hard_state: recovered.log.hard_state,
            snapshot,
            entries: recovered.log.entries,
            last_seq: storage.last_seq(),
            bootstrap: config.bootstrap.clone().filter(|_| config.server && initial.is_none()),
            forced: recovered.forced.filter(|_| !is_forcing_logged),
        };
        let mut raft = Raft::new(config.id, config.raft.clone(), Rng::seeded(rng.u64()), start, now);
        if is_forcing_logged {
            raft.pin_members();
        }
        let config = Arc::new(config);
        let gossip = membership::gossip(&config, Rng::seeded(rng.u64()), now);
        let services = Services::new(&config, &recovered.files, Rng::seeded(rng.u64()), now);
        let run_id = rng.u64();
        let rngs = (Rng::seeded(!run_id), Rng::seeded(rng.u64()));
        let membership = Membership::new(&config, gossip, &recovered.files, rngs, now);
        let statistics = AgentStatistics {
            dropped: 0,
            snapshot: storage.snapshots.newest(),
            registered: services.registrations.counts(),
            sync_failure: None,
            blocked_ports: None,
            has_reached_server: false,
            quota: None,
            turnover: Turnover::default(),
            is_replacing: false,
            has_lost_files: false,
        };
        let mut agent = Self {
            view: Arc::new(View::new(&config, &raft, false, Arc::new(store.clone()), membership.view(), statistics)),
            activity_log: ActivityLog::new(&store, raft.log().last().index, config.time_of_day(now)),
            cx: Context::new(config, now),
            rng,
            raft,
            store,
            calls: Calls::new(run_id),
            shared_result: SharedResult::default(),
            change_journal: None,
            lookahead: Lookahead::default(),
            quota: QuotaKeeper::default(),
            cache: ReadCache::default(),
            copies: Copies::default(),
            membership,
            leadership: Leadership::default(),
            restored: RestoredNodes::default(),
            storage,
            services,
            access: Access::default(),
            logins: Logins::default(),
            diagnosis: Diagnosis::default(),
            peers: Peers::default(),
            own_log: OwnLog::default(),
            initial_snapshot: None,
            is_replacing: false,
            led_since: Instant::ZERO,
            epoch_term: Term(0),
            yielded_term: Term(0),
            reported_term: Term(0),
            leader_disconnected: None,
            next_announcement: now,
            next_sweep: None,
            has_swept: false,
            turnover: Turnover::default(),
            dropped_messages: 0,
            open_batch: true,
            timers_deferred: false,
        };
        agent.cx.essential = EssentialFiles::new(&recovered.files);
        // Apply the committed entries now. After a restart, stale reads must still reflect every entry that this server
        // knew to be committed.
        agent.apply_committed();
        agent.access.restore(&mut agent.cx, &recovered.files);
        agent.calls.replica_lag.restore(&mut agent.cx, &recovered.files);
        agent.membership.set_must_rejoin(recovered.must_rejoin);
        agent.membership.show_syncing(&mut agent.cx, agent.services.registrations.advertises_syncing());
        agent.membership.restore(&mut agent.cx, &recovered.files, seed);
        if recovered.files.contains_key(bootstrap::FILE) {
            agent.restore_bootstrap_file(initial);
        }
        agent.restore_log_identity(&recovered.files, was_empty);
        agent.membership.update_trust(&agent.cx, &RaftView::new(&agent.raft));
        // Other threads serve reads from this view even before the first batch, so the view must already reflect the stored
        // tokens and a probation.
        agent.view = Arc::new(agent.take_view());
        agent
    }

    /// Replaces the odds that [`Config::rare_choices`] has set. Intended for simulations only.
    pub const fn set_rare_odds(&mut self, odds: Odds) {
        self.cx.rare_odds = odds;
        self.raft.set_rare_odds(odds);
    }

    /// Handles an input. Any resulting outputs are returned by [`poll`](Self::poll). If `now` is earlier
    /// than in a previous call, the previous time is used, so the agent's time never goes backwards.
    pub fn handle(&mut self, now: Instant, input: Input) {
        let now = self.cx.now.max(now);
        self.cx.now = now;
        self.open_batch = true;
        // Most inputs of a busy agent are client calls and forwarded calls. These inputs defer the timers, which then run
        // once per batch instead of once per input.
        self.timers_deferred = match &input {
            Input::Call { .. } => true,
            Input::Packet(packet) => matches!(packet.envelope.body, Body::Forward(_) | Body::ForwardReply { .. }),
            // The timers start the first join and the first check runs, which depend on the other settings too.
            other => other.is_setting(),
        };

        match input {
            Input::Call { id, call, is_audited } => {
                if is_audited {
                    self.calls.audited.entry(Caller::Client(id)).or_default();
                }
                self.admit(Caller::Client(id), call, Arrival::default());
            }
            Input::Hangup { id } => self.hang_up(Caller::Client(id)),
            Input::Packet(packet) => self.handle_message(packet.envelope, packet.header.as_deref(), packet.source),
            Input::Datagram { from, bytes } => self.membership.gossip.handle_datagram(now, from, &bytes),
            Input::Stream { from, bytes } => self.membership.gossip.handle_stream(now, from, &bytes),
            Input::Unreachable { to, reason } => self.membership.gossip.handle_unreachable(now, to, &reason),
            Input::Wan(received) => self.membership.handle_wan(now, &received),
            Input::Resolved { name, addresses } => {
                self.membership.handle_resolved(&mut self.cx, &name, &addresses);
            }
            Input::Discovered { command, output } => self.membership.handle_discovered(&mut self.cx, &command, &output),
            Input::CheckDone { id, finding } => self.services.registrations.handle_check_result(now, id, finding),
            Input::Child { id, event } => self.services.runner.handle_child(now, id, event),
            Input::InvalidFrame { from, reason } => self.drop_message(from, reason),
            Input::Persisted(seq) => self.raft.handle_persisted(now, seq),
            Input::Reserved { file, size, granted } => self.storage.handle_reserved(now, &file, size, granted),
            Input::JobDone { id, outcome } => self.handle_file_task(id, outcome),
            Input::FileRead { bytes, .. } => self.handle_reset_file(&bytes),
            Input::Fetched { id, result } => self.handle_fetched(id, result),
            Input::TimeOfDay(time) => {
                self.observe_wall_clock(time);
                self.cx.set_time_of_day(time);
                self.services.registrations.follow_wall_clock(&self.cx.config.local);
            }
            Input::Disconnected { to, unsent } => {
                self.suspect_path(to);
                self.handle_disconnected(to, &unsent);
            }
            Input::DiskSpace { is_available } => self.storage.handle_disk_space(is_available),
            Input::Files(report) => self.handle_files(*report),
            Input::Backups(report) => self.membership.show_backups(&self.cx, report),
            Input::ReadDone(outcome) => self.handle_task_done(outcome),
            Input::Inspection(inspection) => self.handle_inspection(&inspection),
            Input::Quota(settings) => {
                self.set_reply_budget(settings.memory());
                self.configure_quota(settings);
            }
            Input::ReconnectTimeout(timeout) => self.membership.advertise_reconnect_timeout(&self.cx, timeout),
            Input::CheckSettings(settings) => self.services.registrations.set_check_settings(settings),
            Input::ServerName(settings) => self.membership.set_name_settings(&mut self.cx, settings),
            Input::Credentials(update) => self.handle_credentials(*update),
            Input::Backlog(is_full) => self.calls.set_backlog(now, is_full),
            Input::Handshake { id, findings } => self.handle_handshake(id, *findings),
            Input::Drain => self.begin_draining(),
            Input::Timeout => {}
        }
        self.perform_actions();
        if !self.timers_deferred {
            self.handle_timeouts(now);
        }
    }

    /// Fires all timers that are due. This runs for every kind of input to the agent, not only for timeouts.
    fn handle_timeouts(&mut self, now: Instant) {
        self.poll_founding();
        if self.raft.poll_timeout().is_some_and(|due| due <= now) {
            self.raft.handle_timeout(now);
        }
        if self.membership.gossip.poll_timeout().is_some_and(|due| due <= now) {
            self.membership.gossip.handle_timeout(now);
        }
        if self.cx.file_tasks.poll_timeout().is_some_and(|due| due <= now) {
            self.cx.retry_states();
        }
        self.services.handle_timeout(now);
        self.poll_membership();
        self.poll_servers();
        self.check_links();
        while let Some(ticket) = self.calls.pop_due(now) {
            self.handle_deadline(ticket);
        }
        self.perform_actions();
        self.poll_leadership();
        self.poll_handover();
        self.yield_to_older_server();
        self.maybe_announce();
        if self.raft.is_leader() {
            // Followers report their new addresses to the leader, but the leader must detect its own address change.
            self.note_address(self.cx.config.id, self.cx.config.address, Some(self.cx.config.protocol));
        }
    }

    /// Returns the next output.
    ///
    /// Inputs are processed in batches, and the first call after an input finishes the current batch. This can create
    /// work for another batch. That work waits until the driver has polled all pending outputs, so the agent's state
    /// always matches the outputs being polled.
    pub fn poll(&mut self) -> Option<Output> {
        while !self.cx.has_outputs() && self.open_batch {
            if std::mem::take(&mut self.timers_deferred) {
                self.handle_timeouts(self.cx.now);
            }
            self.open_batch = false;
            self.close_batch();
            // A call may have been moved to a stage whose deadline has passed already.
            while let Some(ticket) = self.calls.pop_due(self.cx.now) {
                self.open_batch = true;
                self.handle_deadline(ticket);
            }
            // The batch may have used a pool, for example to fire an event whose call had waited for its token.
            if self.membership.has_outputs() {
                self.open_batch = true;
                self.poll_membership();
            }
        }
        self.cx.poll_output()
    }

    /// Returns the time of the next timeout, or `None` if no timeout is pending. The driver must feed
    /// [`Input::Timeout`] at that time, unless another input arrives first.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        // This is unrolled because drivers call it after every batch, and `flatten().min()` over an array is ten times
        // slower.
        let mut next = Instant::earlier(self.raft.poll_timeout(), self.calls.poll_timeout());
        next = Instant::earlier(next, self.membership.poll_timeout());
        next = Instant::earlier(next, self.storage.poll_timeout());
        next = Instant::earlier(next, self.services.poll_timeout());
        next = Instant::earlier(next, self.cx.file_tasks.poll_timeout());
        next = Instant::earlier(next, self.cache.poll_timeout());
        next = Instant::earlier(next, self.copies.poll_timeout());
        next = Instant::earlier(next, self.next_sweep);
        next = Instant::earlier(next, self.own_log.file.poll_timeout());
        next = Instant::earlier(next, self.leadership.poll_timeout(&RaftView::new(&self.raft)));
        Instant::earlier(next, self.announces().then_some(self.next_announcement))
    }

    /// Asserts what holds between batches, for checkers. All committed entries are applied, and the published view
    /// reflects the store. Each open call is in the tables of exactly one stage, and nothing outlives its call.
    ///
    /// # Panics
    /// Panics if an invariant is broken, or if [`poll`](Self::poll) has not returned `None` since the last input.
    pub fn assert_invariants(&self) {
        assert!(!self.open_batch && !self.cx.has_outputs(), "the invariants hold only between batches");
        assert!(!self.membership.has_outputs(), "an event or a packet of a gossip pool waits for the next input");

        let applied = self.raft.applied().index;
        assert_eq!(applied, self.raft.log().commit(), "a committed entry has not been applied");
        assert_eq!(self.store.index(), applied, "the store differs from raft in the last applied entry");
        assert_eq!(self.view.store().index(), applied, "the published view is behind the store");

        assert!(self.services.registrations.has_wall_clock(&self.cx.config.local), "the agent has two wall clocks");
        self.calls.assert_invariants();
        self.copies.assert_invariants();
    }

    /// Returns the view of the store that was last published.
    #[must_use]
    pub const fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns the raft state machine, for checkers and statistics.
    #[must_use]
    pub const fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the replicated state, for checkers and statistics.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the wall-clock time as this agent knows it, for checkers.
    #[must_use]
    pub fn time_of_day(&self, now: Instant) -> Option<Duration> {
        self.cx.config.time_of_day(now)
    }

    /// Returns the number of blocked queries and the number of other open calls.
    #[must_use]
    pub fn open_calls(&self) -> (usize, usize) {
        (self.calls.blocked_len(), self.calls.busy_len())
    }

    /// Returns whether reads wait for a later batch, for checkers. These are expensive reads, and woken queries that a
    /// backlog of replies or a full batch has deferred.
    #[must_use]
    pub fn has_queued_reads(&self) -> bool {
        self.calls.has_queued() || self.calls.has_deferred_woken()
    }

    /// Returns the number of open calls that the agent itself has made, for checkers.
    #[must_use]
    pub fn internal_calls(&self) -> usize {
        self.calls.internal.len()
    }

    /// Returns the operations that have completed since the last call, each with its start time. The start time is
    /// `None` if the operation completed instantly.
    ///
    /// The first call to this method turns recording on. From then on, call it after every batch.
    pub fn drain_operations(&mut self) -> impl Iterator<Item = (Operation, Option<Instant>)> {
        self.calls.activity.drain()
    }

    /// Returns whether the agent has work that should finish before it stops. This includes writes whose callers are
    /// waiting for a reply, unsaved states of TTL checks, and remote execution jobs that have not reported their result.
    #[must_use]
    pub fn has_unfinished(&self) -> bool {
        self.calls.awaits_writes()
            || self.services.registrations.has_unsaved_states()
            || self.services.registrations.has_catalog_waits()
            || !self.services.runner.is_empty()
    }

    /// Returns whether the log mark covers `write`. The log mark is a separate file that records the end of the log, so
    /// recovery can detect the loss of any write up to that point.
    ///
    /// The mark is updated shortly after a write is durable. A driver may wait for the update before it stops the
    /// agent.
    #[must_use]
    pub fn has_marked(&self, write: WriteSeq) -> bool {
        self.storage.has_marked(write)
    }

    /// Returns the error for a call that is still open when the agent stops.
    #[must_use]
    pub fn shutdown_error(&self, id: CallId) -> Error {
        let ticket = self.calls.by_caller(&Caller::Client(id));
        match ticket.and_then(|ticket| self.calls.get(ticket)) {
            Some(open) if open.may_have_written() => self.lost_contact(&open.call),
            _ => Error::ShuttingDown,
        }
    }

    /// Returns the LAN pool, for checkers and statistics.
    #[must_use]
    pub const fn gossip(&self) -> &Gossip {
        &self.membership.gossip
    }

    /// Returns the WAN pool, or `None` if this agent is not in it. Meant for checkers and statistics.
    #[must_use]
    pub fn wan(&self) -> Option<&Gossip> {
        self.membership.wan()
    }

    /// Returns the name and persisted ID of each known remote datacenter. Meant for checkers and statistics.
    pub fn datacenter_ids(&self) -> impl Iterator<Item = (&str, Uuid)> {
        self.membership.datacenter_ids()
    }

    /// Returns the datacenters whose servers must prove their name. [`Output::VerifyServers`] reports each change.
    #[must_use]
    pub const fn verified_datacenters(&self) -> &BTreeSet<String> {
        self.membership.verified_datacenters()
    }

    /// Returns the servers that can receive this agent's calls for another datacenter. Meant for checkers and
    /// statistics.
    #[must_use]
    pub fn servers_of(&self, datacenter: &str) -> Vec<PeerId> {
        self.membership.servers_of(datacenter)
    }

    /// Returns the services and checks that are registered with this agent, for checkers and statistics.
    #[must_use]
    pub const fn local(&self) -> &Registrations {
        &self.services.registrations
    }

    /// Returns the runner of remote execution jobs, for checkers and statistics.
    #[must_use]
    pub const fn exec(&self) -> &Runner {
        &self.services.runner
    }

    /// Returns the collector of remote execution output, for checkers and statistics.
    #[must_use]
    pub const fn collector(&self) -> &Collector {
        &self.services.collector
    }

    /// Returns the status of the raft state machine.
    #[must_use]
    pub fn raft_status(&self) -> Status {
        self.raft.status()
    }
}
