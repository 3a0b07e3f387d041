//! The coordinator of a job, which runs a command on many nodes and reports their output and exit codes.
//!
//! The coordinator is a state machine without I/O. It sends all requests to a single agent, *the coordinator's agent*,
//! as [`api`] calls. The driver decides whether the calls go over HTTP or directly to the agent. The driver performs
//! the requests ([`Output::Request`]) and passes back the responses ([`Coordinator::handle_answer`]). It also calls
//! [`Coordinator::handle_timeout`] when a timeout is due, and shows events to the user ([`Output::Event`]).
//!
//! A job has the same steps as in Consul, so both Consul and Lictor agents can take part:
//!
//! 1. Look up the agent's name and datacenter, and the nodes that are expected to respond (`expected.rs`).
//! 2. Create a session with a TTL and the behaviour `delete`, so that the job's keys are deleted with the session. The
//!    session belongs to the agent's node, or to a server if the job runs in a remote datacenter. It is renewed until
//!    the job ends. A health-gated rollout locks its service with the session (`service_lock.rs`).
//! 3. Write the job to a key that the session locks, and give the servers a moment to replicate it. If the agent can
//!    collect output over the direct stream, the job specifies an inbox on that agent (`collecting.rs`).
//! 4. Fire an event (`announcement.rs`) that announces the job, either to all agents or in batches (`rollout.rs`).
//!    With a health gate, the health of the whole service decides which nodes start (`health_guard.rs`).
//!    Announce the job again to the targets that stay silent (`reminders.rs`).
//! 5. Watch the job's keys, and read and report new ones (`nodes.rs`).
//! 6. Finish when all expected nodes have finished. If other nodes may still respond, finish after an idle timeout,
//!    which doubles while any node is known to be running the command.
//! 7. Destroy the session and delete any remaining keys. This step also runs after a failure or an interruption.
//!
//! The coordinator retries after transient errors, such as those during an election. The idle timeout is suspended in
//! the meantime.

mod cleanup;
mod collecting;
mod completion;
mod departures;
mod event;
mod expected;
mod health_guard;
mod health_watch;
mod lines;
mod nodes;
mod options;
mod reminders;
mod requests;
mod results;
mod rollout;
mod selection;
mod service_lock;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::api::exec::{Inbox, NAMED_SESSION_PREFIX};
use crate::api::kv::PutMode;
use crate::api::session::{Behavior, NewSession, Ttl};
use crate::api::{self, Consistency, ReadOptions, Request, Response};
use crate::id::{Index, SessionId};
use crate::rules::acl::JOB_SESSION_TTL;
use crate::services::exec::layout::{Announcement, CommandSpec, JobKind, JobPath, Spec, named_prefix};
pub use crate::services::exec::report::NodeStatus;
use crate::time::{Duration, Instant};

use cleanup::Cleanup;
use collecting::Collecting;
pub use event::{Answer, CoordinatorEvent, Outcome, Output, RequestError, RequestId, Summary};
use expected::{Expected, Lookup, LookupRequest};
use health_guard::HealthGuard;
use health_watch::HealthWatch;
pub use lines::Lines;
use nodes::{KeyToRead, Nodes};
pub use options::{Canary, DEFAULT_HEALTH_WAIT, DEFAULT_WAIT, DEFAULT_WAIT_REPL, LONGEST_WAIT, Options, OptionsError};
use reminders::Reminders;
pub use results::{NodeResult, SkipReason, Skipped};
use rollout::Rollout;
use service_lock::LockScope;

/// The interval between session renewals.
const RENEW_INTERVAL: Duration = Duration::from_millis(7500);
/// The delay before a request is retried after a transient error.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The retry timeout. A transient error that keeps recurring for this long is treated as permanent.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The extra time to wait after all expected nodes have finished. Nodes that were missing from the member list can
/// still respond during this time.
const SETTLE: Duration = Duration::from_millis(100);
/// The error message that is shown if a job's keys disappear. They disappear only when the job's session ends.
const SESSION_LOST: &str = "The job's session ended before the job finished, so the job's keys were deleted";
/// The maximum duration of a blocking request. It is short enough to avoid proxy timeouts.
const LISTING_WAIT: Duration = Duration::from_secs(30);

/// The purpose of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Purpose {
    AgentInfo,
    Lookup(LookupRequest),
    /// Finds a server in the remote datacenter. The session will be attached to that server.
    FindServer,
    CreateSession,
    /// Locks the service of a health-gated rollout.
    Lock(LockScope),
    WriteJob,
    ReadHealth,
    /// Looks for targets that have left.
    ReadMembers,
    FireEvent(Vec<String>),
    /// Announces the job again to silent targets.
    Remind,
    ListKeys,
    /// Reads a key that appeared in a listing. Only a consistent read can prove that the key has been deleted.
    ReadKey(KeyToRead, Consistency),
    RenewSession,
    /// Opens an inbox on the coordinator's agent. The inbox collects the job's output.
    OpenInbox,
    Collect,
    /// Closes the inbox on the coordinator's agent.
    CloseInbox,
    DestroySession,
    DeleteKeys,
}

/// The phase that the job has reached.
#[derive(Debug)]
enum Phase {
    /// Looking up the coordinator's agent and the expected nodes.
    Discovering,
    /// Creating the session and writing the job.
    Preparing,
    /// Waiting for the servers to replicate the job. The wait ends at the given time.
    Replicating(Instant),
    /// Tracking the job's progress on the nodes.
    Running,
    /// Removing the session and the keys.
    Cleanup(Cleanup),
    Done,
}

/// The state machine that coordinates one job. See the [module](self) documentation.
#[derive(Debug)]
pub struct Coordinator {
    command: CommandSpec,
    options: Options,
    phase: Phase,
    pending: BTreeMap<RequestId, Purpose>,
    last_id: u64,
    outputs: VecDeque<Output>,
    outcome: Option<Outcome>,
    /// The name and datacenter of the coordinator's agent.
    agent: Option<(String, String)>,
    /// Whether the coordinator's agent can collect output over the direct stream.
    can_collect: bool,
    /// Whether the job asks the agents for the details of their results.
    wants_details: bool,
    collecting: Option<Collecting>,
    /// The number of events that the driver has not yet shown to the user. `undelivered_since` records when this
    /// backlog began.
    undelivered: usize,
    undelivered_since: Option<Instant>,
    lookup: Lookup,
    expected: Expected,
    path: Option<JobPath>,
    /// The event that announces the job. It is set once the job has been encoded.
    announcement: Option<Announcement>,
    nodes: Nodes,
    reminders: Reminders,
    rollout: Option<Rollout>,
    /// The health of the service, if the job is a health-gated rollout.
    health: Option<HealthWatch>,
    min_healthy_time: Duration,
    /// The index to block on in the next listing of the job's keys.
    index: Index,
    has_seen_job: bool,
    /// The time at which the job was announced.
    fired_at: Instant,
    /// The time of the most recent activity from any node.
    quiet_since: Instant,
    /// The time at which the idle timeouts were last restarted.
    listening_since: Instant,
    /// The time at which the job will finish. It is set once all expected nodes have finished.
    settled_at: Option<Instant>,
    renew_at: Instant,
    /// The time at which reads began to fail, or `None` if they are not failing.
    failing_since: Option<Instant>,
    /// The requests to retry, each with the time at which it is due.
    retries: Vec<(Instant, Purpose)>,
}

impl Coordinator {
    /// Creates a coordinator and queues its first request.
    ///
    /// # Errors
    /// Fails without making any request if the options or the command are invalid.
    pub fn new(command: CommandSpec, mut options: Options) -> Result<Self, OptionsError> {
        options.check(&command)?;
        let read = ReadOptions { consistency: consistency(&options), ..ReadOptions::default() };
        let lookup = Lookup::new(&command, &options, read)?;
        if let CommandSpec::Named { name, .. } = &command {
            options.prefix = named_prefix(name);
        }
        let mut coordinator = Self {
            wants_details: options.needs_new_agents(&command),
            command,
            options,
            phase: Phase::Discovering,
            pending: BTreeMap::new(),
            last_id: 0,
            outputs: VecDeque::new(),
            outcome: None,
            agent: None,
            can_collect: false,
            collecting: None,
            undelivered: 0,
            undelivered_since: None,
            lookup,
            expected: Expected::default(),
            path: None,
            announcement: None,
            nodes: Nodes::default(),
            reminders: Reminders::default(),
            rollout: None,
            health: None,
            min_healthy_time: Duration::ZERO,
            index: Index(0),
            has_seen_job: false,
            fired_at: Instant::ZERO,
            quiet_since: Instant::ZERO,
            listening_since: Instant::ZERO,
            settled_at: None,
            renew_at: Instant::NEVER,
            failing_since: None,
            retries: Vec::new(),
        };
        coordinator.request_from_agent(Purpose::AgentInfo, api::agent::Request::AgentInfo);
        Ok(coordinator)
    }

    /// Sets how long each node of a health-gated rollout must stay healthy before it counts as finished. The default is
    /// zero. Call this before the first input.
    ///
    /// # Errors
    /// Fails if `time` exceeds [`LONGEST_WAIT`], or if it is positive and [`Options::wait_healthy`] is not set.
    pub fn with_min_healthy_time(mut self, time: Duration) -> Result<Self, OptionsError> {
        self.options.check_min_healthy_time(time)?;
        self.min_healthy_time = time;
        Ok(self)
    }

    /// Returns the next output for the driver. After creating the coordinator and after each input, call this until it
    /// returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next, or [`Instant::NEVER`].
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let retry = self.retries.iter().map(|(at, _)| *at).min().unwrap_or(Instant::NEVER);
        let phase = match &self.phase {
            Phase::Discovering | Phase::Preparing => self.renew_at,
            Phase::Replicating(until) => (*until).min(self.renew_at),
            Phase::Running if self.is_idle_timer_running() => {
                self.renew_at.min(self.next_end()).min(self.next_reminder()).min(self.refresh_health_at())
            }
            // The idle timeout is suspended while the coordinator waits for a response or for the user.
            Phase::Running => {
                self.renew_at.min(self.keepalive_at().unwrap_or(Instant::NEVER)).min(self.refresh_health_at())
            }
            Phase::Cleanup(cleanup) => cleanup.deadline,
            Phase::Done => return Instant::NEVER,
        };
        phase.min(retry)
    }

    /// Returns the outcome once the job has finished and all outputs have been polled.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        if matches!(self.phase, Phase::Done) && self.outputs.is_empty() { self.outcome } else { None }
    }

    /// Handles the response to a request. Responses to cancelled requests are ignored.
    pub fn handle_answer(&mut self, now: Instant, id: RequestId, answer: Answer) {
        let Some(purpose) = self.pending.remove(&id) else { return };
        match answer {
            Ok(response) => {
                if matches!(purpose, Purpose::ListKeys | Purpose::ReadKey(..)) && self.failing_since.take().is_some() {
                    self.restart_idle_timer(now);
                }
                self.handle_response(now, purpose, response);
            }
            Err(error) => self.handle_error(now, purpose, &error),
        }
        self.advance(now);
    }

    /// Tells the coordinator that one more of its events has been shown to the user. Call this once for each event, in
    /// order.
    pub fn told(&mut self, now: Instant) {
        self.undelivered = self.undelivered.saturating_sub(1);
        if self.undelivered > 0 {
            return;
        }
        if self.undelivered_since.take().is_some_and(|since| now.since(since) > SETTLE) {
            self.restart_idle_timer(now);
        }
        self.advance(now);
    }

    /// Restarts the idle timeouts. Called after a period in which the coordinator could have missed node activity, for
    /// example because its reads were failing.
    const fn restart_idle_timer(&mut self, now: Instant) {
        self.quiet_since = now;
        self.listening_since = now;
    }

    /// Performs all work that is due: retries, the session renewal and state changes.
    pub fn handle_timeout(&mut self, now: Instant) {
        let due: Vec<Purpose> = self.retries.extract_if(.., |(at, _)| *at <= now).map(|(_, purpose)| purpose).collect();
        for purpose in due {
            self.request_for(purpose);
        }
        if now >= self.renew_at && !matches!(self.phase, Phase::Cleanup(_) | Phase::Done) {
            self.renew_at = now + RENEW_INTERVAL;
            self.request_for(Purpose::RenewSession);
        }
        self.advance(now);
    }

    /// Interrupts the job and cleans up.
    pub fn interrupt(&mut self, now: Instant) {
        self.start_cleanup(now, Outcome::Interrupted);
        self.advance(now);
    }

    fn handle_response(&mut self, now: Instant, purpose: Purpose, response: Response) {
        if self.handle_cleanup_response(&purpose, &response) {
            return;
        }
        match (purpose, response) {
            (Purpose::AgentInfo, Response::AgentInfo(info)) => {
                self.agent = Some((info.config.node_name.clone(), info.config.datacenter.clone()));
                let collects = info.stats.get("exec").and_then(|exec| exec.get("collects"));
                let is_lictor = collects.is_some_and(|collects| collects == "true");
                self.lookup.handle_agent_info(&info, self.is_remote_datacenter(), is_lictor);
                self.can_collect = is_lictor && !self.is_remote_datacenter();
                self.wants_details |= is_lictor;
            }
            (Purpose::Lookup(subject), response) => self.lookup.handle_answer(subject, Ok(response)),
            (Purpose::ReadMembers, Response::Members(members)) => self.handle_members(now, &members),
            (Purpose::ReadMembers, _) => self.handle_members(now, &[]),
            (Purpose::FindServer, Response::HealthOf(read)) => match read.value.first() {
                Some(server) => {
                    let (node, datacenter) = (server.node.name.clone(), self.datacenter().to_owned());
                    self.notify(CoordinatorEvent::Bound { node: node.clone(), datacenter });
                    self.create_session(Some(node));
                }
                None => {
                    self.fail(
                        now,
                        "Failed to create session: Failed to find Consul server in remote datacenter: with ACLs, the \
                         token needs service \"consul\" { policy = \"read\" }, and node:read for the servers"
                            .into(),
                    );
                }
            },
            (Purpose::CreateSession, Response::SessionCreated(id)) => self.handle_session_created(now, id),
            (Purpose::Lock(scope), Response::Done(is_acquired)) => self.handle_lock(now, scope, is_acquired),
            (Purpose::ReadHealth, Response::HealthOf(read)) => self.handle_health(now, read),
            (Purpose::WriteJob, Response::Done(true)) => {
                self.notify(CoordinatorEvent::JobWritten);
                self.phase = Phase::Replicating(now + self.options.wait_repl);
            }
            (Purpose::WriteJob, Response::Done(false)) => {
                let key = self.path.as_ref().map(|path| String::from_utf8_lossy(&path.job()).into_owned());
                let key = key.unwrap_or_default();
                self.fail(now, format!("Failed to create job file: failed to acquire key {key:?}"));
            }
            (Purpose::FireEvent(nodes), Response::Fired(event)) => {
                self.quiet_since = now;
                if let Some(rollout) = &mut self.rollout {
                    rollout.handle_fired(&nodes, now);
                }
                self.await_acknowledgements(now, &nodes);
                self.notify(CoordinatorEvent::Fired { event: event.id, nodes });
            }
            (Purpose::ListKeys, Response::KvKeys(read)) => self.handle_listing(now, read.meta.index, &read.value),
            (Purpose::ReadKey(key, consistency), Response::KvEntries(read)) => {
                let Some(entry) = read.value.first() else {
                    // The key appeared in a listing, so if a server does not have the key, that server may just be
                    // lagging.
                    let is_sure = consistency == Consistency::Consistent;
                    let retry = Purpose::ReadKey(key, Consistency::Consistent);
                    return if is_sure { self.fail(now, SESSION_LOST.into()) } else { self.request_for(retry) };
                };
                let event = self.nodes.handle_value(now, &key, &entry.value);
                self.report(now, event);
            }
            (Purpose::OpenInbox, Response::Inbox(inbox)) => self.handle_inbox(now, Some(inbox)),
            (Purpose::Collect, Response::Collected(pieces)) => self.handle_collected(now, pieces),
            (Purpose::RenewSession | Purpose::CloseInbox | Purpose::Remind, _) => {}
            (purpose, response) => self.fail(now, format!("Unexpected response to {purpose:?}: {response:?}")),
        }
    }

    fn handle_error(&mut self, now: Instant, purpose: Purpose, error: &RequestError) {
        if self.handle_cleanup_error(now, &purpose, error) {
            return;
        }
        match purpose {
            Purpose::Lookup(subject) => return self.lookup.handle_answer(subject, Err(error.clone())),
            // At worst, a target that has left counts as failed.
            Purpose::ReadMembers => return self.handle_members(now, &[]),
            // The job works without the direct stream.
            Purpose::OpenInbox => return self.handle_inbox(now, None),
            Purpose::Lock(scope) if scope.tolerates(error) => return self.submit_job(),
            Purpose::Collect => return self.handle_collecting_error(now, error),
            _ => {}
        }
        let action = match &purpose {
            Purpose::AgentInfo => "Error querying Consul agent",
            Purpose::FindServer => "Failed to create session: Failed to find Consul server in remote datacenter",
            Purpose::CreateSession => "Failed to create session",
            Purpose::Lock(_) => "Failed to lock the service for the rollout",
            Purpose::ReadHealth => "Failed to read the health of the service",
            Purpose::WriteJob => "Failed to create job file",
            Purpose::FireEvent(_) => "Failed to fire event",
            Purpose::ListKeys => "Failed to list results",
            Purpose::ReadKey(..) => "Failed to read results",
            Purpose::RenewSession => "Failed to renew session",
            Purpose::Lookup(_)
            | Purpose::ReadMembers
            | Purpose::Remind
            | Purpose::OpenInbox
            | Purpose::Collect
            | Purpose::CloseInbox
            | Purpose::DestroySession
            | Purpose::DeleteKeys => return,
        };
        // Until the job is written, errors are reported to the user immediately. Writes are never retried.
        let is_permanent = match purpose {
            // In the worst case the session expires, and the next listing detects the expiry.
            Purpose::RenewSession => !error.is_transient,
            Purpose::ListKeys | Purpose::ReadKey(..) => {
                let since = *self.failing_since.get_or_insert(now);
                !error.is_transient || now.since(since) >= TIMEOUT
            }
            Purpose::ReadHealth => {
                let since = self.health.as_mut().map_or(now, |watch| watch.handle_error(now));
                !error.is_transient || now.since(since) >= TIMEOUT
            }
            _ => true,
        };
        match is_permanent {
            true => self.fail(now, format!("{action}: {error}")),
            false => self.retries.push((now + RETRY_INTERVAL, purpose)),
        }
    }

    /// Advances the job as far as currently possible.
    fn advance(&mut self, now: Instant) {
        if self.undelivered > 0 {
            self.undelivered_since.get_or_insert(now);
        }
        match self.phase {
            Phase::Discovering => self.discover(now),
            Phase::Replicating(until) if now >= until => self.start(now),
            Phase::Running => self.continue_running(now),
            _ => {}
        }
        // Any of these steps may have ended the job.
        self.continue_cleanup(now);
    }

    fn discover(&mut self, now: Instant) {
        if self.agent.is_none() {
            return;
        }
        while let Some((subject, request)) = self.lookup.next_request() {
            match request {
                Request::Agent(_) => self.request_from_agent(Purpose::Lookup(subject), request),
                _ => self.request_in_datacenter(Purpose::Lookup(subject), request),
            }
        }
        let Some(expected) = self.lookup.result() else { return };
        let is_lookup = |purpose: &Purpose| matches!(purpose, Purpose::Lookup(_));
        for (id, _) in self.pending.extract_if(.., |_, purpose| is_lookup(purpose)) {
            self.outputs.push_back(Output::Cancel(id));
        }
        let addresses_nodes = self.options.addresses_nodes(&self.command);
        match expected {
            Ok(expected) => self.expect(expected, addresses_nodes),
            Err(why) if addresses_nodes || self.options.dry_run => return self.fail(now, why),
            // The agents evaluate the filters of a plain job themselves.
            Err(_) => {}
        }
        if addresses_nodes && self.expected.nodes.is_empty() {
            // A plain job does not reach this check: as in Consul, it succeeds even if no node matches.
            let by_service = !(self.options.service.is_empty() && self.options.service_name.is_empty());
            let has_filters = by_service || !self.options.node.is_empty() || self.options.has_catalog_filters();
            let problem = if has_filters { "matches the filters" } else { "was found" };
            let needed = if by_service { "node:read and service:read" } else { "node:read" };
            let why = format!("no live node with remote exec enabled {problem}; with ACLs, the token needs {needed}");
            return self.fail(now, why);
        }
        if self.options.dry_run {
            return self.finish_dry_run(now);
        }
        self.phase = Phase::Preparing;
        if self.is_remote_datacenter() {
            let (name, filter) = (api::health::SERVER_SERVICE.to_owned(), api::catalog::Filter::default());
            let read = self.read();
            self.request_in_datacenter(
                Purpose::FindServer,
                api::health::Request::Service { name, tag: None, passing: true, filter, read },
            );
        } else {
            self.create_session(None);
        }
    }

    /// Records the expected nodes, and reports the expected and skipped nodes to the user.
    fn expect(&mut self, expected: Expected, addresses_nodes: bool) {
        for (node, reason) in &expected.skipped {
            self.notify(CoordinatorEvent::Skipped(Skipped::new(node, *reason)));
        }
        let nodes: Vec<String> = expected.nodes.iter().cloned().collect();
        if addresses_nodes && nodes.is_empty() {
            return;
        }
        self.rollout = addresses_nodes.then(|| Rollout::new(nodes.clone(), &self.options));
        self.health = HealthGuard::new(&nodes, &self.options, self.min_healthy_time).map(HealthWatch::new);
        self.notify(CoordinatorEvent::Expected { nodes, certain: expected.certain });
        self.expected = expected;
    }

    fn create_session(&mut self, node: Option<String>) {
        let (mut name, checks) = match (&node, &self.agent) {
            // The remote server's health is irrelevant to this job, so the session has no checks.
            (Some(_), Some((agent, datacenter))) => (format!("Remote Exec via {agent}@{datacenter}"), Some(Vec::new())),
            _ => ("Remote Exec".to_owned(), None),
        };
        if let CommandSpec::Named { name: command, .. } = &self.command {
            // The command's ACL rule permits creating a session with this name.
            name = format!("{NAMED_SESSION_PREFIX}{command}");
        }
        let nanos = i64::try_from(JOB_SESSION_TTL.as_nanos()).unwrap_or(i64::MAX);
        let ttl = Ttl { text: crate::duration::format(JOB_SESSION_TTL), nanos };
        let behavior = Behavior::Delete.to_string();
        // A lock delay would hold up the rollout that repairs a failed one.
        let lock_delay = if self.health.is_some() { Duration::ZERO } else { api::session::DEFAULT_LOCK_DELAY };
        let key = NewSession { name, node, checks, lock_delay, behavior, ttl, ..NewSession::default() };
        self.request_in_datacenter(Purpose::CreateSession, api::session::Request::Create(key));
    }

    fn handle_session_created(&mut self, now: Instant, id: SessionId) {
        let path = JobPath::new(&self.options.prefix, id);
        self.notify(CoordinatorEvent::Session(id));
        self.renew_at = now + RENEW_INTERVAL;
        self.path = Some(path);
        match self.health {
            Some(_) => self.request_for(Purpose::Lock(LockScope::Prefix)),
            None => self.submit_job(),
        }
    }

    /// Opens the job's inbox if the agent has that feature, and then writes the job.
    fn submit_job(&mut self) {
        match self.can_collect {
            true => self.request_for(Purpose::OpenInbox),
            false => self.write_job(None),
        }
    }

    /// Writes the job's description to the store. If `inbox` is set, the description names it as the destination for
    /// streamed output.
    fn write_job(&mut self, inbox: Option<Inbox>) {
        let Some(path) = &self.path else { return };
        let spec = Spec { order: self.command.clone(), wait: self.options.wait, inbox };
        let value = spec.encode_with(self.options.extensions(self.wants_details));
        self.announcement = Some(match &self.command {
            CommandSpec::Named { name, .. } => Announcement::named(path.clone(), name, &value),
            command if self.options.needs_new_agents(command) => {
                Announcement { path: path.clone(), kind: JobKind::Extended }
            }
            _ => Announcement { path: path.clone(), kind: JobKind::Plain },
        });
        let mode = PutMode::Acquire(path.session().to_string());
        let put = api::kv::Request::Put { key: path.job(), value, flags: 0, mode };
        self.request_in_datacenter(Purpose::WriteJob, put);
    }

    /// Announces the job and starts tracking its progress.
    fn start(&mut self, now: Instant) {
        self.phase = Phase::Running;
        self.fired_at = now;
        self.quiet_since = now;
        self.listening_since = now;
        if self.rollout.is_none() {
            self.fire(&[]);
        }
        self.request_for(Purpose::ListKeys);
        self.continue_running(now);
    }

    fn fire(&mut self, nodes: &[String]) {
        self.announce(Purpose::FireEvent(nodes.to_vec()), nodes);
    }

    fn handle_listing(&mut self, now: Instant, index: Index, keys: &[Bytes]) {
        let Some(path) = &self.path else { return };
        let (has_job, event) = self.nodes.handle_listing(now, path, keys);
        // An index that went backwards comes from a different history of the store, so start over.
        self.index = if index < self.index { Index(0) } else { index };
        if !has_job && (self.has_seen_job || !self.options.stale) {
            return self.fail(now, SESSION_LOST.into());
        }
        self.has_seen_job |= has_job;
        if index == Index(0) {
            // A proxy has removed the index from the response. Without the index, the next request would not block.
            self.retries.push((now + RETRY_INTERVAL, Purpose::ListKeys));
        }
        self.report(now, event);
    }

    /// Reports the nodes' events to the user and updates the rollout.
    fn report(&mut self, now: Instant, events: Vec<CoordinatorEvent>) {
        for event in events {
            self.quiet_since = now;
            if let CoordinatorEvent::Acknowledged(node) = &event {
                self.reminders.handle_acknowledgement(now, node);
            }
            let ended = match &event {
                CoordinatorEvent::Ended { node, code } => Some((node.clone(), *code == 0)),
                CoordinatorEvent::Acknowledged(node)
                | CoordinatorEvent::Heartbeat(node)
                | CoordinatorEvent::Wrote { node, .. } => {
                    self.rollout.iter_mut().for_each(|rollout| rollout.handle_activity(node, now));
                    None
                }
                _ => None,
            };
            self.notify(event);
            if let Some((node, success)) = ended {
                self.handle_node_end(now, node, success);
            }
        }
    }

    /// Advances a running job. Reads the keys that the nodes have newly written, starts the command on the next nodes,
    /// and finishes the job if it is complete.
    fn continue_running(&mut self, now: Instant) {
        self.continue_collecting(now);
        if now >= self.refresh_health_at() {
            self.refresh_health(now);
        }
        if self.undelivered > 0 {
            // Do not fetch more output while events are waiting to be shown to the user. The pending requests add only
            // a little output.
            return;
        }
        while let Some(key) = self.nodes.next_key_to_read() {
            self.request_for(Purpose::ReadKey(key, consistency(&self.options)));
        }
        let listing = |purpose: &Purpose| *purpose == Purpose::ListKeys;
        let is_listing = self.pending.values().any(listing) || self.retries.iter().any(|(_, purpose)| listing(purpose));
        if !is_listing && self.nodes.is_idle() {
            // List again only after all keys have been read. Heavy output then causes few listings and does not pile up
            // here.
            self.request_for(Purpose::ListKeys);
        }
        self.remind(now);
        self.drop_silent_nodes(now);
        // A health-gated rollout starts nodes only when it has just read the service's health.
        if self.health.is_none() {
            self.take_turn(now);
        }
        let all_ended = self.have_all_ended();
        self.settled_at = if all_ended { self.settled_at.or(Some(now + SETTLE.min(self.options.wait))) } else { None };
        let rolled_out = self.rollout.as_ref().is_none_or(Rollout::is_over);
        if rolled_out && self.is_idle_timer_running() && now >= self.next_end() {
            self.finish(now);
        }
    }

    fn notify(&mut self, event: CoordinatorEvent) {
        if matches!(event, CoordinatorEvent::Stopped { .. }) {
            self.reminders.stop();
        }
        self.undelivered += 1;
        self.outputs.push_back(Output::Event(event));
    }

    fn read(&self) -> ReadOptions {
        ReadOptions { consistency: consistency(&self.options), ..ReadOptions::default() }
    }

    /// Returns the datacenter in which the job runs.
    fn datacenter(&self) -> &str {
        self.options.datacenter.as_deref().unwrap_or(self.agent_datacenter())
    }

    /// Returns the datacenter of the coordinator's agent.
    fn agent_datacenter(&self) -> &str {
        self.agent.as_ref().map_or("", |(_, datacenter)| datacenter)
    }

    fn is_remote_datacenter(&self) -> bool {
        self.datacenter() != self.agent_datacenter()
    }
}

const fn consistency(options: &Options) -> Consistency {
    if options.stale { Consistency::Stale } else { Consistency::Default }
}
