//! Coordinator of a job: runs a command on many nodes and reports output and exit codes.
//!
//! The coordinator is a state machine without I/O. It makes all requests to one agent, *its agent*, in the terms of
//! [`api`]; whether they go there by HTTP or directly is up to its owner. The owner carries out its requests
//! ([`Output::Request`]), passes on the responses ([`Coordinator::handle_answer`]), calls
//! [`Coordinator::handle_timeout`] in time, and shows the user its events ([`Output::Event`]). The steps are Consul's,
//! so agents of either kind take part:
//!
//! 1. Find out the name and datacenter of its agent, and which nodes to expect (`expected.rs`).
//! 2. Create a session with a TTL and the behaviour `delete`, which deletes all keys of the job with it. The session
//!    belongs to the node of its agent or, in another datacenter, to a server there. It is renewed as long as the job
//!    lasts.
//! 3. Write the job under a key that the session locks, and give the servers a moment to replicate it. If its agent can
//!    collect output on the direct stream, the job names the inbox there (`collecting.rs`).
//! 4. Fire an event (`announcement.rs`), which announces the job to all agents at once or to some at a time (`rollout.rs`).
//! 5. Watch the keys, read new ones and report them (`nodes.rs`).
//! 6. Finish when all expected nodes have ended. If others may still answer, finish after a time of silence, which is
//!    twice as long while some node is known to be running the command.
//! 7. Destroy the session and delete what may be left. This happens in any case, also after a failure or an
//!    interruption.
//!
//! The coordinator waits out transient errors, such as an election, and does not count silence meanwhile.

mod cleanup;
mod collecting;
mod completion;
mod event;
mod expected;
mod lines;
mod nodes;
mod options;
mod requests;
mod results;
mod rollout;
mod selection;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::api::event::Event;
use crate::api::exec::{Inbox, NAMED_SESSION_PREFIX};
use crate::api::kv::PutMode;
use crate::api::session::{Behavior, NewSession, Ttl};
use crate::api::{self, Consistency, ReadOptions, Request, Response};
use crate::id::{Index, SessionId};
use crate::services::exec::layout::{Announcement, CommandSpec, JobKind, JobPath, Spec, named_prefix};
pub use crate::services::exec::report::NodeStatus;
use crate::time::{Duration, Instant};

use cleanup::Cleanup;
use collecting::Collecting;
pub use event::{Answer, CoordinatorEvent, Outcome, Output, RequestError, RequestId, Summary};
use expected::{Expected, Lookup, LookupRequest};
pub use lines::Lines;
use nodes::{KeyToRead, Nodes};
pub use options::{Canary, DEFAULT_HEALTH_WAIT, DEFAULT_WAIT, DEFAULT_WAIT_REPL, LONGEST_WAIT, Options, OptionsError};
pub use results::{NodeResult, SkipReason, Skipped};
use rollout::{Rollout, exactly};

/// TTL of the session, as text and as a duration.
const TTL: (&str, Duration) = ("15s", Duration::from_secs(15));
/// Interval between renewals of the session.
const RENEW_INTERVAL: Duration = Duration::from_millis(7500);
/// Pause after a transient error.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a transient error counts as permanent.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Time to wait after all expected nodes have ended, for nodes that the list of members did not have yet.
const SETTLE: Duration = Duration::from_millis(100);
/// Error of a job whose keys are gone. They are deleted only with its session.
const SESSION_LOST: &str = "The job's session ended before the job finished, so the job's keys were deleted";
/// Longest duration of a blocking request. Proxies bear longer ones.
const LISTING_WAIT: Duration = Duration::from_secs(30);

/// Purpose of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Purpose {
    AgentInfo,
    Lookup(LookupRequest),
    /// Finds a server of another datacenter that the session can belong to.
    FindServer,
    CreateSession,
    WriteJob,
    FireEvent(Vec<String>),
    ListKeys,
    /// Reads a key that was listed. Only a consistent read proves that it is gone.
    ReadKey(KeyToRead, Consistency),
    RenewSession,
    /// Opens an inbox for the output on the coordinator's agent.
    OpenInbox,
    Collect,
    /// Closes that inbox.
    CloseInbox,
    DestroySession,
    DeleteKeys,
}

/// Progress of the job.
#[derive(Debug)]
enum Phase {
    /// Finds out about the coordinator's agent and the expected nodes.
    Discovering,
    /// Creates the session and writes the job.
    Preparing,
    /// Waits until this time for the servers to replicate the job.
    Replicating(Instant),
    /// Follows the job on the nodes.
    Running,
    /// Removes the session and the keys.
    Cleanup(Cleanup),
    Done,
}

/// State machine that coordinates one job. See the [module](self).
#[derive(Debug)]
pub struct Coordinator {
    command: CommandSpec,
    options: Options,
    phase: Phase,
    pending: BTreeMap<RequestId, Purpose>,
    last_id: u64,
    outputs: VecDeque<Output>,
    outcome: Option<Outcome>,
    /// Name and datacenter of the coordinator's agent.
    agent: Option<(String, String)>,
    /// Whether that agent can collect output on the direct stream.
    can_collect: bool,
    /// Whether the job asks the agents for the details of their results.
    wants_details: bool,
    collecting: Option<Collecting>,
    /// Number of events that the owner has not shown to the user yet, and since when there are any.
    undelivered: usize,
    undelivered_since: Option<Instant>,
    lookup: Lookup,
    expected: Expected,
    path: Option<JobPath>,
    /// The event for the job, once the job is encoded.
    announcement: Option<Announcement>,
    nodes: Nodes,
    rollout: Option<Rollout>,
    /// Index that the next listing waits to pass.
    index: Index,
    has_seen_job: bool,
    /// When the job was announced.
    fired_at: Instant,
    /// When a node last gave a sign of life.
    quiet_since: Instant,
    /// Start of the current time in which silence counts.
    listening_since: Instant,
    /// When the job finishes, as all expected nodes have ended.
    settled_at: Option<Instant>,
    renew_at: Instant,
    /// When the first error occurred of those that still last.
    failing_since: Option<Instant>,
    /// Requests to repeat, and when.
    retries: Vec<(Instant, Purpose)>,
}

impl Coordinator {
    /// Creates a coordinator that is about to make its first request.
    ///
    /// # Errors
    /// If the options or the command are invalid. No request has been made then.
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
            rollout: None,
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

    /// Returns the next output for the owner. Call this at the beginning and after each input until it returns `None`.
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
            Phase::Running if self.counts_silence() => self.renew_at.min(self.next_end()),
            // Silence does not count now: a response or the user comes first.
            Phase::Running => self.renew_at.min(self.keepalive_at().unwrap_or(Instant::NEVER)),
            Phase::Cleanup(cleanup) => cleanup.deadline,
            Phase::Done => return Instant::NEVER,
        };
        phase.min(retry)
    }

    /// Returns the outcome once the job is over and all outputs are taken.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        if matches!(self.phase, Phase::Done) && self.outputs.is_empty() { self.outcome } else { None }
    }

    /// Takes the response to a request. Ignores responses to cancelled requests.
    pub fn handle_answer(&mut self, now: Instant, id: RequestId, answer: Answer) {
        let Some(purpose) = self.pending.remove(&id) else { return };
        match answer {
            Ok(response) => {
                if matches!(purpose, Purpose::ListKeys | Purpose::ReadKey(..)) && self.failing_since.take().is_some() {
                    self.restart_silence(now);
                }
                self.handle_response(now, purpose, response);
            }
            Err(error) => self.handle_error(now, purpose, &error),
        }
        self.advance(now);
    }

    /// Confirms that the user has been shown an event, the oldest one that was not confirmed yet.
    pub fn told(&mut self, now: Instant) {
        self.undelivered = self.undelivered.saturating_sub(1);
        if self.undelivered > 0 {
            return;
        }
        if self.undelivered_since.take().is_some_and(|since| now.since(since) > SETTLE) {
            self.restart_silence(now);
        }
        self.advance(now);
    }

    /// Starts the count of silence again, as nodes could not be heard until now.
    const fn restart_silence(&mut self, now: Instant) {
        self.quiet_since = now;
        self.listening_since = now;
    }

    /// Does everything whose time has come.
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
                self.lookup.handle_agent_info(&info, self.is_remote_datacenter());
                let collects = info.stats.get("exec").and_then(|exec| exec.get("collects"));
                let is_lictor = collects.is_some_and(|collects| collects == "true");
                self.can_collect = is_lictor && !self.is_remote_datacenter();
                self.wants_details |= is_lictor;
            }
            (Purpose::Lookup(subject), response) => self.lookup.handle_answer(subject, Ok(response)),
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
                self.notify(CoordinatorEvent::Fired { event: event.id, nodes });
            }
            (Purpose::ListKeys, Response::KvKeys(read)) => self.handle_listing(now, read.meta.index, &read.value),
            (Purpose::ReadKey(key, consistency), Response::KvEntries(read)) => {
                let Some(entry) = read.value.first() else {
                    // The key was listed, so a server that does not have it may be behind.
                    let is_sure = consistency == Consistency::Consistent;
                    let retry = Purpose::ReadKey(key, Consistency::Consistent);
                    return if is_sure { self.fail(now, SESSION_LOST.into()) } else { self.request_for(retry) };
                };
                let event = self.nodes.handle_value(now, &key, &entry.value);
                self.report(now, event);
            }
            (Purpose::OpenInbox, Response::Inbox(inbox)) => self.handle_inbox(now, Some(inbox)),
            (Purpose::Collect, Response::Collected(pieces)) => self.handle_collected(now, pieces),
            (Purpose::RenewSession | Purpose::CloseInbox, _) => {}
            (purpose, response) => self.fail(now, format!("Unexpected response to {purpose:?}: {response:?}")),
        }
    }

    fn handle_error(&mut self, now: Instant, purpose: Purpose, error: &RequestError) {
        if self.handle_cleanup_error(now, &purpose, error) {
            return;
        }
        match purpose {
            Purpose::Lookup(subject) => return self.lookup.handle_answer(subject, Err(error.clone())),
            // The job works without the direct stream.
            Purpose::OpenInbox => return self.handle_inbox(now, None),
            Purpose::Collect => return self.handle_collecting_error(now, error),
            _ => {}
        }
        let action = match &purpose {
            Purpose::AgentInfo => "Error querying Consul agent",
            Purpose::FindServer => "Failed to create session: Failed to find Consul server in remote datacenter",
            Purpose::CreateSession => "Failed to create session",
            Purpose::WriteJob => "Failed to create job file",
            Purpose::FireEvent(_) => "Failed to fire event",
            Purpose::ListKeys => "Failed to list results",
            Purpose::ReadKey(..) => "Failed to read results",
            Purpose::RenewSession => "Failed to renew session",
            Purpose::Lookup(_)
            | Purpose::OpenInbox
            | Purpose::Collect
            | Purpose::CloseInbox
            | Purpose::DestroySession
            | Purpose::DeleteKeys => return,
        };
        // Before the job is written, the user should learn of errors at once; and no write is repeated.
        let is_permanent = match purpose {
            // At worst the session ends, which the next listing shows.
            Purpose::RenewSession => !error.is_transient,
            Purpose::ListKeys | Purpose::ReadKey(..) => {
                let since = *self.failing_since.get_or_insert(now);
                !error.is_transient || now.since(since) >= TIMEOUT
            }
            _ => true,
        };
        match is_permanent {
            true => self.fail(now, format!("{action}: {error}")),
            false => self.retries.push((now + RETRY_INTERVAL, purpose)),
        }
    }

    /// Takes all steps that are possible now.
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
            // For a plain job, no node is no failure, as in Consul.
            let by_service = !(self.options.service.is_empty() && self.options.service_name.is_empty());
            let has_filters = by_service || !self.options.node.is_empty() || self.options.selects_by_facts();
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

    /// Reports the expected and the skipped nodes.
    fn expect(&mut self, expected: Expected, addresses_nodes: bool) {
        for (node, reason) in &expected.skipped {
            self.notify(CoordinatorEvent::Skipped(Skipped::new(node, *reason)));
        }
        let nodes: Vec<String> = expected.nodes.iter().cloned().collect();
        if addresses_nodes && nodes.is_empty() {
            return;
        }
        self.rollout = addresses_nodes.then(|| Rollout::new(nodes.clone(), &self.options));
        self.notify(CoordinatorEvent::Expected { nodes, certain: expected.certain });
        self.expected = expected;
    }

    fn create_session(&mut self, node: Option<String>) {
        let (mut name, checks) = match (&node, &self.agent) {
            // The health of that node has nothing to do with this job.
            (Some(_), Some((agent, datacenter))) => (format!("Remote Exec via {agent}@{datacenter}"), Some(Vec::new())),
            _ => ("Remote Exec".to_owned(), None),
        };
        if let CommandSpec::Named { name: command, .. } = &self.command {
            // The rule for the command allows a session of this name.
            name = format!("{NAMED_SESSION_PREFIX}{command}");
        }
        let nanos = i64::try_from(TTL.1.as_nanos()).unwrap_or(i64::MAX);
        let ttl = Ttl { text: TTL.0.to_owned(), nanos };
        let behavior = Behavior::Delete.to_string();
        let key = NewSession { name, node, checks, behavior, ttl, ..NewSession::default() };
        self.request_in_datacenter(Purpose::CreateSession, api::session::Request::Create(key));
    }

    fn handle_session_created(&mut self, now: Instant, id: SessionId) {
        let path = JobPath::new(&self.options.prefix, id);
        self.notify(CoordinatorEvent::Session(id));
        self.renew_at = now + RENEW_INTERVAL;
        self.path = Some(path);
        match self.can_collect {
            true => self.request_for(Purpose::OpenInbox),
            false => self.write_job(None),
        }
    }

    /// Writes the job, with the inbox for its output.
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

    /// Announces the job, and begins to follow it.
    fn start(&mut self, now: Instant) {
        self.phase = Phase::Running;
        self.fired_at = now;
        self.quiet_since = now;
        self.listening_since = now;
        if self.rollout.is_none() {
            self.fire(Vec::new());
        }
        self.request_for(Purpose::ListKeys);
        self.continue_running(now);
    }

    fn fire(&mut self, nodes: Vec<String>) {
        let Some(announcement) = &self.announcement else { return };
        let mut event =
            Event { name: announcement.event_name(), payload: announcement.payload(), ..self.options.event() };
        if !nodes.is_empty() {
            event.node_filter = exactly(&nodes);
        }
        self.request_in_datacenter(Purpose::FireEvent(nodes), api::event::Request::Fire(event));
    }

    fn handle_listing(&mut self, now: Instant, index: Index, keys: &[Bytes]) {
        let Some(path) = &self.path else { return };
        let (has_job, event) = self.nodes.handle_listing(now, path, keys);
        // An index that went backwards belongs to another history.
        self.index = if index < self.index { Index(0) } else { index };
        if !has_job && (self.has_seen_job || !self.options.stale) {
            return self.fail(now, SESSION_LOST.into());
        }
        self.has_seen_job |= has_job;
        if index == Index(0) {
            // A proxy has removed the index from the response. Without it, the next request would not block.
            self.retries.push((now + RETRY_INTERVAL, Purpose::ListKeys));
        }
        self.report(now, event);
    }

    /// Reports what nodes have written.
    fn report(&mut self, now: Instant, events: Vec<CoordinatorEvent>) {
        for event in events {
            self.quiet_since = now;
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
            if let Some((node, success)) = ended
                && self.rollout.as_mut().is_some_and(|rollout| rollout.handle_end(&node, success))
            {
                self.notify(CoordinatorEvent::Stopped { node });
            }
        }
    }

    /// Reads new keys, starts the next nodes, and finishes the job if it is over.
    fn continue_running(&mut self, now: Instant) {
        self.continue_collecting(now);
        if self.undelivered > 0 {
            // A slow user needs no more output yet. Open requests bring little.
            return;
        }
        while let Some(key) = self.nodes.next_key_to_read() {
            self.request_for(Purpose::ReadKey(key, consistency(&self.options)));
        }
        let listing = |purpose: &Purpose| *purpose == Purpose::ListKeys;
        let is_listing = self.pending.values().any(listing) || self.retries.iter().any(|(_, purpose)| listing(purpose));
        if !is_listing && self.nodes.is_idle() {
            // Not before everything is read: a flood of output is then listed rarely, and does not pile up here.
            self.request_for(Purpose::ListKeys);
        }
        self.drop_silent_nodes(now);
        self.start_next_nodes(now);
        let all_ended = self.have_all_ended();
        self.settled_at = if all_ended { self.settled_at.or(Some(now + SETTLE.min(self.options.wait))) } else { None };
        let rolled_out = self.rollout.as_ref().is_none_or(Rollout::is_over);
        if rolled_out && self.counts_silence() && now >= self.next_end() {
            self.finish(now);
        }
    }

    fn notify(&mut self, event: CoordinatorEvent) {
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
