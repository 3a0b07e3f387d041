//! The leader's background tasks, and the timers for lock delays and key expiry.
//!
//! [`LeaderTasks`] exists only while this server is the leader. A task produces commands, which go through the log like
//! any client's write. If a leader loses its leadership partway through a task, its successor finishes the work.

mod autopilot;
mod bootstrap_tokens;
mod commit_monitor;
mod coordinates;
mod enrollment_clock;
mod ephemeral_nodes;
mod first_settings;
mod history;
mod key_expiry;
pub(super) mod lock_delays;
mod node_ids;
mod read_only_policy;
mod reap;
mod reconcile;
mod restoration;
mod result_expiry;
mod session_agents;
mod session_timers;
pub(super) mod takeovers;
mod token_copies;
mod token_expiry;
mod upgrade;
mod verdicts;

pub(super) use autopilot::event_of;
use autopilot::{Autopilot, AutopilotContext};
use bootstrap_tokens::BootstrapTokens;
use commit_monitor::CommitMonitor;
use coordinates::Coordinates;
use enrollment_clock::EnrollmentClock;
use first_settings::FirstSettings;
use history::HistoryTask;
use key_expiry::KeyExpiry;
use lock_delays::LockDelays;
use read_only_policy::ReadOnlyPolicy;
use reap::Reaper;
use reconcile::{Correction, Reconcile, ReconcileContext};
use restoration::Restoration;
use session_timers::SessionTimers;
use takeovers::{Decision, TakeoverContext};
use token_copies::TokenCopies;
use token_expiry::TokenExpiry;
use upgrade::Upgrade;
use verdicts::PingContext;

use super::context::Context;
use crate::agent::action::Action;
use crate::agent::name_holders::NameHolders;
use crate::agent::raft_view::RaftView;
use crate::agent::restored_nodes::RestoredNodes;
use crate::api::acl::Replication;
use crate::api::coordinate::NodeCoordinate;
use crate::api::operator::Health;
use crate::api::{Call, Error, Reply, Response};
use crate::config::Config;
use crate::error::CommitFailure;
use crate::gossip::{Gossip, Member, Name, Status};
use crate::id::{Index, PeerId, Term};
use crate::identity;
use crate::io::{Notice, ServerEvent};
use crate::peers::link::Author;
use crate::peers::pool_view::PoolView;
use crate::peers::server_info::ServerInfo;
use crate::protocol::Protocol;
use crate::raft::{Change, ChangeError, Position};
use crate::rules::acl::Authority;
use crate::state::store::{Command, SessionTopic, Store, StoreChange, Topic, expiry};
use crate::time::Instant;

/// The currently known leader, and the leader's tasks if this server is the leader.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    known: KnownLeader,
    /// The time at which this server first knew a leader after its start.
    first_led: Option<Instant>,
    tasks: Option<LeaderTasks>,
    pub(super) lock_delays: LockDelays,
    pub(super) result_expiry: result_expiry::ResultExpiry,
    key_expiry: KeyExpiry,
}

/// The leader and term as this server last observed them. Pending calls assume that both are still current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KnownLeader {
    pub(super) term: Term,
    pub(super) leader: Option<PeerId>,
    pub(super) is_us: bool,
}

/// A log entry that reconciliation wants to propose.
#[derive(Debug, PartialEq)]
pub(super) enum Proposal {
    /// A correction to the catalog.
    Command(Box<Command>),
    /// A raft membership change for the named gossip member.
    Change { member: String, change: Change },
}

impl Leadership {
    pub(super) fn poll_timeout(&self, raft: &RaftView<'_>) -> Option<Instant> {
        let tasks = self.tasks.as_ref().and_then(|tasks| tasks.poll_timeout(raft));
        let timers = Instant::earlier(self.lock_delays.poll_timeout(), self.key_expiry.poll_timeout());
        Instant::earlier(tasks, timers.filter(|_| raft.is_leader()))
    }

    /// Returns the leader and the term if they have changed since the last batch.
    pub(super) fn observe_leader(&mut self, raft: &RaftView<'_>) -> Option<KnownLeader> {
        let known = KnownLeader { term: raft.term, leader: raft.leader, is_us: raft.is_leader() };
        if known.leader.is_some() {
            self.first_led.get_or_insert(raft.now);
        }
        let before = std::mem::replace(&mut self.known, known);
        (before != known).then_some(known)
    }

    /// Starts the leader's tasks. `needed_by_log` is the protocol version that the unapplied log entries require.
    pub(super) fn become_leader(&mut self, cx: &Context, needed_by_log: Protocol) {
        self.tasks = Some(LeaderTasks::new(&cx.config, needed_by_log, cx.now, self.first_led.unwrap_or(cx.now)));
        self.key_expiry.stop();
    }

    /// Drops the leader's tasks.
    pub(super) fn become_follower(&mut self) {
        self.tasks = None;
        self.key_expiry.stop();
    }

    /// Starts the timers of all sessions once this leader has applied the entries of earlier terms.
    pub(super) fn start_session_timers(&mut self, now: Instant, raft: &RaftView<'_>, store: &Store, gossip: &Gossip) {
        if let Some(LeaderTasks { session_timers, .. }) = &mut self.tasks
            && session_timers.is_unarmed()
            && raft.is_caught_up
        {
            session_timers.arm(now, store);
            session_timers.await_agents(now, store, |node| gossip.member(node).is_some());
        }
    }

    /// Updates the lock delays and the leader's tasks to match the store. `protocol_of` returns a server's newest
    /// supported protocol version, or `None` if the server has not been heard from recently.
    ///
    /// Returns any commands that upgrade the protocol or create the built-in tokens. The caller must propose them in
    /// the current batch, because the clients of a new cluster are waiting for them.
    pub(super) fn observe(
        &mut self,
        cx: &Context,
        raft: &RaftView<'_>,
        store: &Store,
        protocol_of: &dyn Fn(PeerId) -> Option<Protocol>,
        is_disk_full: bool,
    ) -> Vec<Command> {
        self.lock_delays.observe(cx.now, store);
        let leads = self.tasks.is_some() && raft.is_caught_up;
        self.key_expiry.observe(cx.now, store, leads, cx.config.raft.clock_drift_percent);
        let Some(tasks) = &mut self.tasks else { return Vec::new() };
        tasks.observe(cx, raft, store, protocol_of, is_disk_full);
        let tokens = std::iter::from_fn(|| tasks.bootstrap_tokens.poll_command(cx.now));
        let mut commands: Vec<_> = tasks.upgrade.poll_command(cx.now).into_iter().chain(tokens).collect();
        commands.extend(tasks.read_only_policy.poll_command(cx.now));
        commands
    }

    /// Determines whether this leader can commit, and reports any change. `is_disk_full` refers to the leader's own
    /// disk.
    pub(super) fn observe_commits(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        pool: &PoolView,
        is_disk_full: bool,
    ) {
        let Some(LeaderTasks { commits, reconcile, .. }) = &mut self.tasks else { return };
        let was_failing = commits.failure().is_some();
        commits.observe(cx.now, &cx.config, raft, pool, is_disk_full);
        if was_failing && commits.failure().is_none() {
            // Corrections were rejected in the meantime, like all writes.
            reconcile.recheck_at(cx.now);
        }
        // In a single-server cluster, the storage layer already reports a full disk and its recovery.
        let lacks_space = is_disk_full || matches!(commits.failure(), Some(CommitFailure::NoSpace(_)));
        if lacks_space && raft.members.voter_count() <= 1 {
            return;
        }
        if let Some(event) = commits.poll_event() {
            cx.notify(Notice::Servers(event));
        }
    }

    /// Sets the client agents whose answers show that this leader's pings get through.
    pub(super) fn set_client_witnesses(&mut self, names: Vec<Name>) {
        if let Some(tasks) = &mut self.tasks {
            tasks.reconcile.verdicts.client_witnesses = names;
        }
    }

    /// Records a follower's report that its disk is full.
    pub(super) fn note_no_space(&mut self, now: Instant, id: PeerId) {
        if let Some(tasks) = &mut self.tasks {
            tasks.commits.note_no_space(now, id);
        }
    }

    /// Returns the reason why this leader cannot commit further entries, if there is one.
    pub(super) fn commit_failure(&self) -> Option<&CommitFailure> {
        self.tasks.as_ref()?.commits.failure()
    }

    /// Returns the reason why this leader cannot commit its pending entries. Returns `None` until the entries have
    /// waited for an election timeout.
    pub(super) fn failure_of_pending(&self, config: &Config) -> Option<&CommitFailure> {
        self.tasks.as_ref()?.commits.failure_of_pending(config)
    }

    /// Returns whether this new leader should step down because its followers' disks are too full to catch up with its
    /// log. A follower with a shorter log can then become leader and serve reads.
    pub(super) fn should_step_aside(&self, config: &Config, raft: &RaftView<'_>) -> bool {
        self.tasks.as_ref().is_some_and(|tasks| tasks.commits.should_step_aside(config, raft))
    }

    /// Returns the full disks that keep this new leader from serving any call, unless another server could take over.
    pub(super) fn failure_since_election(&self, config: &Config, raft: &RaftView<'_>) -> Option<&CommitFailure> {
        let failure = self.failure_of_pending(config).filter(|failure| matches!(failure, CommitFailure::NoSpace(_)));
        failure.filter(|_| raft.is_leader() && !raft.is_caught_up && !self.should_step_aside(config, raft))
    }

    /// Returns whether this server is the leader and is ready to serve calls. Until it is ready, clients see no leader.
    pub(super) fn is_ready(&self) -> bool {
        self.tasks.as_ref().is_some_and(|tasks| tasks.is_ready)
    }

    /// Returns the next command that a leader task wants to propose. The caller may safely drop the command: the task
    /// will produce it again, on this leader or the next.
    pub(super) fn poll_command(&mut self, now: Instant, is_leader: bool, store: &Store) -> Option<Command> {
        let ended_delays = if is_leader { self.lock_delays.poll_command(now, store) } else { None };
        let expired_keys = || if is_leader { self.key_expiry.poll_command(now) } else { None };
        ended_delays.or_else(expired_keys).or_else(|| {
            let tasks = self.tasks.as_mut()?;
            tasks.poll_command(now).or_else(|| tasks.history.poll_command(now, store, &mut self.key_expiry))
        })
    }

    /// Returns the membership change that autopilot wants to make, if any. Also reports servers whose build is too old.
    /// `successors` are the non-voters of which one must be promoted, because all voters are leaving.
    pub(super) fn poll_change(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        store: &Store,
        pool_view: &PoolView,
        successors: &[PeerId],
    ) -> Option<Change> {
        let tasks = self.tasks.as_mut()?;
        while let Some((id, knows)) = tasks.upgrade.poll_too_old() {
            let name = pool_view.name_of(id);
            cx.notify(Notice::Servers(ServerEvent::TooOld { name, knows, needed: tasks.upgrade.needed(store) }));
        }
        let (now, config, settings) = (cx.now, &*cx.config, store.autopilot());
        let commits = &tasks.commits;
        let cx = AutopilotContext { now, config, raft, settings, pool_view, commits };
        let due = tasks.autopilot.poll_change(&cx);
        tasks.autopilot.best_successor(successors, &cx).map(Change::Promote).or(due)
    }

    /// Returns the proposals that reconcile the raft configuration and the catalog with the gossip pool. All committed
    /// entries must have been applied. Pass the result of each proposal to [`handle_proposed`](Self::handle_proposed).
    pub(super) fn reconcile(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        gossip: &mut Gossip,
        holders: &NameHolders,
        restored: &RestoredNodes,
        store: &Store,
    ) -> Vec<Proposal> {
        let Some(tasks) = &mut self.tasks else { return Vec::new() };
        let pings = PingContext { now: cx.now, config: &cx.config, raft, holders };
        tasks.reconcile.check_verdicts(pings, gossip);
        let needed = tasks.upgrade.needed(store);
        let corrections = tasks
            .reconcile
            .poll(cx.now, ReconcileContext { config: &cx.config, raft, gossip, holders, restored, store, needed });
        // Begin to check the verdicts that this pass has found.
        tasks.reconcile.check_verdicts(pings, gossip);

        let mut proposals = Vec::new();
        for correction in corrections {
            match correction {
                Correction::Command(command) => proposals.push(Proposal::Command(command)),
                Correction::Change(member, change) => proposals.push(Proposal::Change { member, change }),
                Correction::Missing(name) => cx.warn(identity::Event::AgentMissing(name)),
                Correction::Unnamed(name) => cx.warn(identity::Event::ServerUnnamed(name)),
                Correction::Untrusted(name) => cx.warn(identity::Event::ServerUntrusted(name)),
                Correction::SecondBootstrap(name) => cx.notify(Notice::Servers(ServerEvent::SecondBootstrap { name })),
                Correction::TooOld { name, knows } => {
                    cx.notify(Notice::Servers(ServerEvent::TooOld { name, knows, needed }));
                }
            }
        }
        for name in tasks.reconcile.ephemeral.take_removed() {
            cx.act(Action::Prune(name));
        }
        proposals
    }

    /// Records a proposal's position in the log, or the reason why it was rejected.
    pub(super) fn handle_proposed(&mut self, now: Instant, proposal: Proposal, result: Result<Position, ChangeError>) {
        let Some(LeaderTasks { reconcile, .. }) = &mut self.tasks else { return };
        match (proposal, result) {
            (_, Ok(position)) => reconcile.note_proposed(position.index),
            (Proposal::Command(_), Err(_)) => reconcile.recheck_soon(now),
            // The member stays in the `due` set, so the change is retried later.
            (Proposal::Change { .. }, Err(ChangeError::TooSoon | ChangeError::NotLeader)) => {}
            (Proposal::Change { member, .. }, Err(_)) => reconcile.note_refused(member),
        }
    }

    /// Records that a gossip member has joined, left, changed or been reaped.
    pub(super) fn note_member(&mut self, cx: &Context, member: &Member, is_reaped: bool) {
        let Some(tasks) = &mut self.tasks else { return };
        if is_reaped {
            let server = ServerInfo::of(member, &cx.config.datacenter).map(|server| server.id);
            tasks.reconcile.note_reaped(member.name.as_str(), server);
        } else {
            tasks.reconcile.note_member(member.name.as_str());
            tasks.session_timers.note_member(cx.now, member.name.as_str());
        }
    }

    /// Validates a node registration before it is proposed, and adds the gossip health check if needed. Other commands
    /// are left unchanged. `caller` is the agent that requested the command, if any. Fails if the node's ID belongs to
    /// a different live agent.
    pub(super) fn complete_command(
        command: &mut Command,
        caller: Option<PeerId>,
        authority: &Authority,
        gossip: &Gossip,
        store: &Store,
    ) -> Result<(), Error> {
        node_ids::check(command, gossip, store)?;
        let Command::Register(registration) = command else { return Ok(()) };
        let node = &registration.node;
        // This adds a check to the node, so the caller needs write permission for the node.
        if authority.may_write_node(&node.name) {
            reconcile::mark_as_member(registration, caller, gossip, store);
        }
        Ok(())
    }

    /// Decides whether a command may be proposed, given that another agent may be taking the name of its node.
    pub(super) fn decide_takeover(
        &mut self,
        command: &Command,
        author: Option<Author>,
        cx: TakeoverContext<'_>,
    ) -> Decision {
        // Without tasks, this server was elected in the current batch.
        self.tasks.as_mut().map_or(Decision::Wait, |tasks| tasks.reconcile.decide_takeover(command, author, cx))
    }

    /// Records the agent in a new session that depends on `serfHealth`.
    pub(super) fn bind_session(&self, command: &mut Command, author: Option<Author>, cx: TakeoverContext<'_>) {
        if let Command::CreateSession(session) = command
            && let Some(tasks) = &self.tasks
            && session.depends_on_agent()
            && session_agents::are_recorded(cx.store)
        {
            session.agent = tasks.reconcile.agent_of(&session.node, author.map(Author::sender), cx);
        }
    }

    /// Sets the start of the TTL if `command` writes an expiring key.
    pub(super) fn stamp_ttl(&mut self, now: Instant, command: &mut Command) {
        if let Command::Expiry(command) = command
            && let expiry::Command::Put { stamp, .. } = &mut **command
        {
            *stamp = self.key_expiry.stamp(now);
        }
    }

    /// Schedules an early reconciliation if `command` gives a node the ID of its member, or registers a node whose agent
    /// has left the gossip pool. Call this before the command is applied.
    pub(super) fn note_command(&mut self, cx: &Context, gossip: &Gossip, store: &Store, command: &Command) {
        let (Command::Register(registration), Some(tasks)) = (command.as_unstamped(), &mut self.tasks) else { return };
        let node = &registration.node;
        let Some(member) = gossip.member(&node.name) else { return };
        if member.id() == Some(&node.id) && store.node(&node.name).is_some_and(|stored| stored.id != node.id) {
            tasks.reconcile.note_node_id(&node.name);
        }
        if member.status() == Status::Left {
            // The pass removes the node of a delayed registration. If the agent has rejoined, gossip reports that first.
            tasks.reconcile.recheck_soon(cx.now);
        }
    }

    /// Starts or stops the timers of the sessions that a change affects.
    pub(super) fn observe_change(&mut self, now: Instant, store: &Store, change: &StoreChange) {
        let Some(LeaderTasks { session_timers, .. }) = &mut self.tasks else { return };
        match change {
            StoreChange::Topic(Topic::Sessions(SessionTopic::One(id))) => session_timers.note(now, store, *id),
            StoreChange::Everything => session_timers.arm(now, store),
            StoreChange::Topic(_) | StoreChange::Key(_) | StoreChange::Tree(_) => {}
        }
    }

    /// Renews a session. The caller must have confirmed that this server is the leader.
    pub(super) fn renew(&mut self, now: Instant, store: &Store, id: &str) -> Reply {
        let unknown = || Error::NoSuchSession(id.to_owned());
        let session = store.session(id.parse()?).ok_or_else(unknown)?;
        // If there are no tasks, this server was just elected, and every session is about to get its full TTL.
        let is_alive = self.tasks.as_mut().is_none_or(|tasks| tasks.session_timers.renew(now, session));
        if is_alive { Ok(Response::Renewed(session.clone())) } else { Err(unknown()) }
    }

    /// Queues a coordinate for the next batched log entry. Losing a coordinate is harmless, because its agent soon
    /// sends another. Returns `false` if this server was just elected and has not started batching yet.
    pub(super) fn gather_coordinate(&mut self, now: Instant, update: &NodeCoordinate) -> bool {
        let Some(tasks) = &mut self.tasks else { return false };
        tasks.coordinates.gather(now, update.clone());
        true
    }

    /// Returns the next replication request for the primary datacenter, if one is due. Also reports the events of the
    /// token tasks.
    pub(super) fn poll_replication(&mut self, cx: &mut Context, store: &Store) -> Option<Call> {
        let tasks = self.tasks.as_mut()?;
        while let Some(event) = tasks.token_copies.poll_event().or_else(|| tasks.bootstrap_tokens.poll_event()) {
            cx.notify(Notice::Servers(event));
        }
        tasks.token_copies.poll_call(cx.now, store)
    }

    /// Handles the primary datacenter's reply to a token replication request.
    pub(super) fn handle_replication(&mut self, now: Instant, store: &Store, reply: Reply) {
        if let Some(tasks) = &mut self.tasks {
            tasks.token_copies.handle_reply(now, store, reply);
        }
    }

    /// Returns the status of token replication, or `None` if this server is not the leader.
    pub(super) fn token_replication(&self, now: Instant) -> Option<Replication> {
        self.tasks.as_ref().map(|tasks| tasks.token_copies.status(now))
    }

    /// Resumes token replication after an outage of the primary datacenter, if this server is the leader.
    pub(super) fn retry_replication(&mut self, now: Instant) {
        if let Some(tasks) = &mut self.tasks {
            tasks.token_copies.retry(now);
        }
    }

    /// Returns the health of the servers, or `None` if this server is not the leader. `term_at` returns the term of a
    /// log entry.
    pub(super) fn health(
        &self,
        cx: &Context,
        raft: &RaftView<'_>,
        store: &Store,
        pool_view: &PoolView,
        term_at: impl Fn(Index) -> Option<Term>,
    ) -> Option<Health> {
        let (now, config, settings) = (cx.now, &*cx.config, store.autopilot());
        let LeaderTasks { autopilot, commits, .. } = self.tasks.as_ref()?;
        Some(autopilot.health(&AutopilotContext { now, config, raft, settings, pool_view, commits }, term_at))
    }
}

/// The background tasks of one term of leadership.
#[derive(Debug)]
struct LeaderTasks {
    autopilot: Autopilot,
    commits: CommitMonitor,
    coordinates: Coordinates,
    session_timers: SessionTimers,
    reaper: Reaper,
    restoration: Restoration,
    reconcile: Reconcile,
    bootstrap_tokens: BootstrapTokens,
    read_only_policy: ReadOnlyPolicy,
    first_settings: FirstSettings,
    upgrade: Upgrade,
    token_copies: TokenCopies,
    token_expiry: TokenExpiry,
    enrollment_clock: EnrollmentClock,
    history: HistoryTask,
    /// Whether the leader is ready to serve. This requires two things. First, the store must contain all entries of
    /// earlier terms, this server's node and the built-in tokens. Second, the newest possible protocol version must be
    /// active.
    is_ready: bool,
}

impl LeaderTasks {
    /// Creates the tasks for a newly elected leader.
    fn new(config: &Config, needed_by_log: Protocol, now: Instant, first_led: Instant) -> Self {
        Self {
            autopilot: Autopilot::new(now),
            commits: CommitMonitor::new(now),
            coordinates: Coordinates::default(),
            session_timers: SessionTimers::default(),
            reaper: Reaper::new(config.limits.tombstone_ttl),
            restoration: Restoration::default(),
            reconcile: Reconcile::new(now, first_led),
            bootstrap_tokens: BootstrapTokens::new(config, now),
            read_only_policy: ReadOnlyPolicy::default(),
            first_settings: FirstSettings::new(config),
            upgrade: Upgrade::new(config, needed_by_log, now),
            token_copies: TokenCopies::new(config),
            token_expiry: TokenExpiry::default(),
            enrollment_clock: EnrollmentClock::default(),
            history: HistoryTask::default(),
            is_ready: false,
        }
    }

    /// Updates all tasks from the store.
    fn observe(
        &mut self,
        cx: &Context,
        raft: &RaftView<'_>,
        store: &Store,
        protocol_of: &dyn Fn(PeerId) -> Option<Protocol>,
        is_full: bool,
    ) {
        let now = cx.now;
        let caught_up = raft.is_caught_up;
        self.first_settings.observe(now, caught_up, store);
        if caught_up {
            self.upgrade.observe(now, &cx.config, raft, store, protocol_of);
        }
        self.upgrade.observe_members(&cx.config, raft, store, protocol_of);
        self.bootstrap_tokens.observe(now, caught_up && self.upgrade.is_settled(), store);
        self.read_only_policy.observe(now, caught_up && self.upgrade.is_settled(), &cx.config, store);
        if caught_up && self.upgrade.is_settled() {
            self.token_copies.observe(now, &cx.config, store);
        }
        self.token_expiry.observe(cx, store);
        self.enrollment_clock.observe(cx, store);
        self.history.observe(now, store, caught_up);
        self.reaper.observe(now, store);
        self.restoration.observe(now, store);
        // The node, the built-in tokens and the upgrade cannot be written if the disk is full. In that case, serve
        // reads without them.
        let has_built_ins = self.bootstrap_tokens.all_exist() && self.read_only_policy.is_done();
        let has_initial_entries =
            || store.node(&cx.config.name).is_some() && has_built_ins && self.upgrade.is_settled();
        let is_full = is_full || self.commits.failure().is_some();
        self.is_ready = self.is_ready || caught_up && (is_full || has_initial_entries());
    }

    /// Returns when the next task is due.
    fn poll_timeout(&self, raft: &RaftView<'_>) -> Option<Instant> {
        let due = [
            self.coordinates.poll_timeout(),
            self.session_timers.poll_timeout(),
            self.reaper.poll_timeout(),
            self.restoration.poll_timeout(),
            self.autopilot.poll_timeout(raft),
            self.commits.poll_timeout(raft),
            self.bootstrap_tokens.poll_timeout(),
            self.read_only_policy.poll_timeout(),
            self.first_settings.poll_timeout(),
            self.upgrade.poll_timeout(),
            self.token_copies.poll_timeout(),
            self.token_expiry.poll_timeout(),
            self.enrollment_clock.poll_timeout(),
            self.history.poll_timeout(),
        ];
        Some(due.into_iter().fold(self.reconcile.poll_timeout(), |next, due| due.map_or(next, |due| due.min(next))))
    }

    /// Returns the next command that is due.
    fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.reaper
            .poll_command(now)
            .or_else(|| self.restoration.poll_command(now))
            .or_else(|| self.coordinates.poll_command(now))
            .or_else(|| self.session_timers.poll_command(now))
            .or_else(|| self.bootstrap_tokens.poll_command(now))
            .or_else(|| self.read_only_policy.poll_command(now))
            .or_else(|| self.first_settings.poll_command(now))
            .or_else(|| self.upgrade.poll_command(now))
            .or_else(|| self.token_copies.poll_command(now))
            .or_else(|| self.token_expiry.poll_command(now))
            .or_else(|| self.enrollment_clock.poll_command(now))
    }
}
