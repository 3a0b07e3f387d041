//! The rules for the coordinator of a remote execution job.
//!
//! A [`Judge`] sees every input and output of one coordinator, and derives from the replies what the coordinator must do
//! next. It knows nothing else about the cluster, so the same rules apply to simulated agents and to a mock.
//!
//! This file has the rules for requests, deadlines and the cleanup. The other files cover the choice of `targets`, the
//! events of the `nodes`, `reminders`, the pace of a `rollout`, and the `summary`.

/// Returns a [`Breach`] of the rule from the enclosing function unless the condition holds.
macro_rules! require {
    ($judge:expr, $holds:expr, $rule:literal, $($text:tt)+) => {{
        ($judge.count_check)($rule);
        if std::ops::Not::not($holds) {
            return Err($crate::exec::Breach { rule: $rule, text: format!($($text)+) });
        }
    }};
}

mod nodes;
mod reminders;
mod rollout;
mod summary;
mod targets;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::event::Event;
use lictor_core::api::{Call, Consistency, Request, Response, catalog, event, exec, health, kv, session};
use lictor_core::exec::coordinator::{Answer, CoordinatorEvent, Options, Outcome, RequestId, SkipReason};
use lictor_core::exec::layout::{CommandSpec, JobPath, Spec};
use lictor_core::id::SessionId;
use lictor_core::time::{Duration, Instant};

use nodes::Node;
use targets::Lookup;

/// Half of the session's TTL.
const RENEWAL: Duration = Duration::from_millis(7_500);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which an agent closes an inbox that gets no requests.
const INBOX_TIMEOUT: Duration = Duration::from_secs(75);
/// The maximum number of concurrent reads of keys, or of the services of nodes.
const MAX_READS: usize = 16;

/// A broken rule.
#[derive(Debug)]
#[non_exhaustive]
pub struct Breach {
    /// The stable name of the rule.
    pub rule: &'static str,
    /// The description.
    pub text: String,
}

impl From<Breach> for String {
    fn from(breach: Breach) -> Self {
        format!("{}: {}", breach.rule, breach.text)
    }
}

/// The result of a check.
pub type Verdict = Result<(), Breach>;

/// The user's request for a job.
#[derive(Debug)]
struct Job {
    command: CommandSpec,
    options: Options,
}

impl Job {
    const fn is_named(&self) -> bool {
        matches!(self.command, CommandSpec::Named { .. })
    }

    const fn is_gated(&self) -> bool {
        self.options.wait_healthy.is_some()
    }

    /// Returns whether the job uses a feature that Consul and agents older than protocol 10 lack.
    const fn needs_new_agents(&self) -> bool {
        self.is_named() || self.is_gated() || self.options.timeout.is_some()
    }

    fn selects_in_catalog(&self) -> bool {
        let Options { service_name, node_meta, filter, .. } = &self.options;
        !service_name.is_empty() || !node_meta.is_empty() || !filter.is_empty()
    }

    const fn is_rollout(&self) -> bool {
        self.options.max_parallel.is_some() || self.options.canary.is_some() || self.is_gated()
    }

    /// Returns whether the job's events list their targets by name.
    fn names_targets(&self) -> bool {
        self.is_rollout() || self.selects_in_catalog() || self.needs_new_agents()
    }

    /// Returns the normalized prefix of the job's keys.
    fn prefix(&self) -> String {
        if let CommandSpec::Named { name, .. } = &self.command {
            return format!("_rexec/named/{name}");
        }

        let mut parts = Vec::new();
        for part in self.options.prefix.split('/') {
            match part {
                "" | "." => {}
                ".." => drop(parts.pop()),
                part => parts.push(part),
            }
        }
        parts.join("/")
    }
}

/// Returns the nodes of an event that lists its targets by name.
fn names_in(event: &Event) -> Vec<String> {
    event.node_filter.replace(['^', '(', ')', '$', '\\'], "").split('|').map(str::to_owned).collect()
}

/// The record of one job, against which its coordinator is checked.
#[derive(Debug)]
pub struct Judge {
    job: Job,
    /// A function that receives the name of each checked rule.
    count_check: fn(&str),
    pending: BTreeMap<RequestId, Request>,
    /// The number of events that the user has not read yet.
    unread: usize,

    lookup: Lookup,
    /// The nodes that the coordinator has announced as the job's targets, sorted by name.
    targets: Vec<String>,
    skipped: BTreeMap<String, SkipReason>,
    /// The targets for which an event has been sent, in that order.
    started: Vec<String>,
    /// The requests that repeat the job's announcement.
    reminders: BTreeSet<RequestId>,
    nodes: BTreeMap<String, Node>,
    /// The members that have left, according to the lists that a rollout has read.
    departed: BTreeSet<String>,
    /// The time at which the latest of those reads ended.
    members_read_at: Option<Instant>,
    is_stopped: bool,
    /// Whether a health-gated rollout has read that a node of its service is unhealthy or missing.
    has_seen_outage: bool,

    path: Option<JobPath>,
    has_asked_for_lock: bool,
    written_at: Option<Instant>,
    renewed_at: Option<Instant>,
    /// The time of the latest request for the open inbox.
    collected_at: Option<Instant>,
    is_inbox_closed: bool,

    /// Whether a request has failed, was refused, or got a reply of the wrong type.
    has_failed_request: bool,
    /// Whether a reply has lacked a key that the job needs.
    has_missed_key: bool,
    /// The start of the cleanup, and the outcome that the coordinator must report.
    end: Option<(Instant, Outcome)>,
    is_session_destroyed: bool,
    are_keys_deleted: bool,
    has_warned_of_remains: bool,
}

impl Judge {
    /// Creates the judge of a job with valid options. The judge passes the name of each checked rule to `count_check`.
    #[must_use]
    pub fn new(command: CommandSpec, options: Options, count_check: fn(&str)) -> Self {
        Self {
            lookup: Lookup::new(&options),
            job: Job { command, options },
            count_check,
            pending: BTreeMap::new(),
            unread: 0,
            targets: Vec::new(),
            skipped: BTreeMap::new(),
            started: Vec::new(),
            reminders: BTreeSet::new(),
            nodes: BTreeMap::new(),
            departed: BTreeSet::new(),
            members_read_at: None,
            is_stopped: false,
            has_seen_outage: false,
            path: None,
            has_asked_for_lock: false,
            written_at: None,
            renewed_at: None,
            collected_at: None,
            is_inbox_closed: false,
            has_failed_request: false,
            has_missed_key: false,
            end: None,
            is_session_destroyed: false,
            are_keys_deleted: false,
            has_warned_of_remains: false,
        }
    }

    /// Returns the job's options.
    #[must_use]
    pub const fn options(&self) -> &Options {
        &self.job.options
    }

    /// Returns the location of the job's keys, once its session exists.
    #[must_use]
    pub const fn path(&self) -> Option<&JobPath> {
        self.path.as_ref()
    }

    /// Returns the members that a rollout knows to have left.
    #[must_use]
    pub const fn departed(&self) -> &BTreeSet<String> {
        &self.departed
    }

    /// Returns the nodes that one of the job's events starts, or `None` if the job's events do not name their targets.
    #[must_use]
    pub fn batch_of(&self, event: &Event) -> Option<Vec<String>> {
        self.job.names_targets().then(|| names_in(event))
    }

    /// Returns whether the job may fail even if all of its keys exist.
    #[must_use]
    pub fn has_obstacle(&self) -> bool {
        self.has_failed_request || self.lookup.prevents(&self.job)
    }

    /// Checks that the coordinator has not slept through a deadline. Call this before each input.
    pub fn check_time(&self, now: Instant) -> Verdict {
        require!(self, now < Instant::NEVER, "exec/jobs-end", "the coordinator waits for nothing");
        if let Some((ended_at, _)) = self.end {
            require!(self, now <= ended_at + CLEANUP_TIMEOUT, "exec/cleanup", "the cleanup takes too long");
            return Ok(());
        }

        let is_within = |since: Option<Instant>, limit: Duration| since.is_none_or(|since| now <= since + limit);
        let is_collecting = self.pending.values().any(|it| matches!(it, Request::Exec(exec::Request::Collect { .. })));
        let is_inbox_alive = is_collecting || is_within(self.collected_at, INBOX_TIMEOUT);
        require!(self, is_within(self.renewed_at, RENEWAL), "exec/keepalive", "the session is not renewed");
        require!(self, is_inbox_alive, "exec/keepalive", "the inbox has expired");
        Ok(())
    }

    /// Records the reply to a request. Ignores a request that has been cancelled.
    pub fn handle_answer(&mut self, now: Instant, id: RequestId, answer: &Answer) {
        // A failed reminder is no reason for the job to fail.
        let Some(request) = self.pending.remove(&id).filter(|_| !self.reminders.contains(&id)) else { return };
        if self.path.is_some() && matches!(request, Request::Agent(_)) {
            return self.handle_members(now, answer);
        }
        self.lookup.handle_answer(&self.job, &request, answer);

        let Ok(response) = answer else {
            self.has_failed_request = true;
            if matches!(request, Request::Exec(exec::Request::Collect { .. })) {
                // The failure may have taken longer than the inbox lives.
                self.collected_at = self.collected_at.map(|_| now);
            }
            return;
        };
        match (&request, response) {
            (Request::Session(session::Request::Destroy { .. }), _) => self.is_session_destroyed = true,
            (Request::Kv(kv::Request::DeleteTree { .. }), _) => self.are_keys_deleted = true,
            (_, Response::SessionCreated(session)) => self.path = Some(JobPath::new(&self.job.prefix(), *session)),
            (_, Response::KvKeys(read)) => {
                self.has_missed_key |= self.path.as_ref().is_some_and(|path| !read.value.contains(&path.job()));
            }
            (Request::Kv(kv::Request::Get { key, .. }), Response::KvEntries(read)) => match read.value.first() {
                Some(entry) => self.handle_value(key, &entry.value),
                None => self.has_missed_key = true,
            },
            (_, Response::Collected(pieces)) => {
                for piece in pieces {
                    self.node(&piece.node).receive(piece.number, &piece.output);
                }
            }
            (Request::Health(health::Request::Service { name, read, .. }), Response::HealthOf(instances)) => {
                if read.consistency == Consistency::Consistent {
                    self.handle_health(&instances.value);
                }
                self.has_failed_request |= name == "consul" && instances.value.is_empty();
            }
            (_, Response::Done(false) | Response::KvEntries(_)) => self.has_failed_request = true,
            _ => {}
        }
    }

    /// Records that the user has read one more event.
    pub const fn handle_told(&mut self) {
        self.unread = self.unread.saturating_sub(1);
    }

    /// Records that the user has interrupted the job.
    pub fn handle_interrupt(&mut self, now: Instant) {
        self.end(now, Outcome::Interrupted);
    }

    /// Records that the coordinator has cancelled a request.
    pub fn handle_cancel(&mut self, id: RequestId) {
        self.pending.remove(&id);
    }

    /// Checks a request of the coordinator.
    pub fn check_request(&mut self, now: Instant, id: RequestId, call: &Call) -> Verdict {
        let options = &self.job.options;
        let is_for_agent = matches!(call.request, Request::Agent(_) | Request::Exec(_));
        let datacenter = options.datacenter.as_ref().filter(|_| !is_for_agent);
        let is_in_scope = call.token == options.token && call.datacenter.as_ref() == datacenter;
        require!(self, is_in_scope, "exec/request-scope", "{call:?} has the wrong token or datacenter");
        self.pending.insert(id, call.request.clone());

        match &call.request {
            Request::Catalog(catalog::Request::Node { .. }) => {
                let is_allowed = self.lookup.may_read_services(&self.job);
                require!(self, is_allowed, "exec/bounded-reads", "the job looks up too many remote nodes");
            }
            Request::Session(session::Request::Create(_)) => {
                let may_start = !self.job.options.dry_run && !self.lookup.prevents(&self.job);
                require!(self, may_start, "exec/starts-when-due", "the job creates a session, but must not start");
            }
            Request::Session(session::Request::Renew { .. }) => self.renewed_at = Some(now),
            Request::Kv(kv::Request::Put { key, .. }) if key.ends_with(b"/lock") => self.has_asked_for_lock = true,
            Request::Kv(kv::Request::Put { key, value, .. }) => self.check_job(key, value)?,
            Request::Event(event::Request::Fire(event)) if self.repeats_announcement(event) => {
                self.check_reminder(now, id, event)?;
            }
            Request::Event(event::Request::Fire(event)) => self.check_fire(now, event)?,
            Request::Exec(exec::Request::Collect { .. }) if !self.is_inbox_closed => self.collected_at = Some(now),
            Request::Exec(exec::Request::Close { .. }) => {
                self.collected_at = None;
                self.is_inbox_closed = true;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the write of the job's description.
    fn check_job(&self, key: &[u8], value: &[u8]) -> Verdict {
        let session: Option<SessionId> = self.path.as_ref().map(JobPath::session);
        let expected = session.map_or_default(|session| format!("{}/{session}/job", self.job.prefix()));
        let key = String::from_utf8_lossy(key);
        require!(self, key == expected, "exec/job-key", "the job has the key {key:?}, expected {expected:?}");

        let spec = Spec::decode(value);
        let is_intact = spec.as_ref().is_ok_and(|it| it.order == self.job.command && it.wait == self.job.options.wait);
        require!(self, is_intact, "exec/command-intact", "{:?} is written as {spec:?}", self.job);

        let is_gated = self.job.is_gated();
        require!(
            self,
            self.has_asked_for_lock == is_gated,
            "exec/service-locked",
            "a job must lock its service exactly if it has a health gate (has a gate: {is_gated})"
        );
        Ok(())
    }

    /// Checks an event of the coordinator, at the time at which the coordinator emits it.
    pub fn check_event(&mut self, now: Instant, event: &CoordinatorEvent) -> Verdict {
        match event {
            CoordinatorEvent::Skipped(skipped) => self.check_skipped(skipped)?,
            CoordinatorEvent::Expected { nodes, certain } => self.check_targets(nodes, *certain)?,
            CoordinatorEvent::Bound { datacenter, .. } => {
                let is_right = self.lookup.is_remote && self.job.options.datacenter.as_ref() == Some(datacenter);
                require!(self, is_right, "exec/request-scope", "the session is bound to a server in {datacenter}");
            }
            CoordinatorEvent::Session(_) => self.renewed_at = Some(now),
            CoordinatorEvent::JobWritten => self.written_at = Some(now),
            CoordinatorEvent::Fired { nodes, .. } => {
                for name in nodes {
                    self.node(name).active_at = now;
                }
            }
            CoordinatorEvent::Acknowledged(name) => self.check_acknowledgement(now, name)?,
            CoordinatorEvent::Heartbeat(name) => self.check_output(now, name, &[])?,
            CoordinatorEvent::Wrote { node, output } => self.check_output(now, node, output)?,
            CoordinatorEvent::Reported(_) => {}
            CoordinatorEvent::Ended { node, code } => self.check_exit(node, *code)?,
            CoordinatorEvent::Stopped { node } => self.check_stop(now, node)?,
            CoordinatorEvent::Finished(summary) => {
                let outcome = self.check_summary(now, summary)?;
                self.end(now, outcome);
            }
            CoordinatorEvent::Failed(why) => {
                let has_cause = self.has_obstacle() || self.has_missed_key;
                require!(self, has_cause, "exec/fails-with-reason", "the job fails without a cause: {why}");
                self.end(now, Outcome::Failed);
            }
            CoordinatorEvent::LeftBehind(_) => self.has_warned_of_remains = true,
        }

        self.unread += 1;
        Ok(())
    }

    /// Checks the coordinator after the driver has taken all of its outputs.
    pub fn check_idle(&self) -> Verdict {
        let is_read = |request: &&Request| {
            matches!(request, Request::Kv(kv::Request::Get { .. }) | Request::Catalog(catalog::Request::Node { .. }))
        };
        let reads = self.pending.values().filter(is_read).count();
        require!(self, reads <= MAX_READS, "exec/bounded-reads", "{reads} reads are open");

        self.check_slots_used()
    }

    /// Checks the outcome and the cleanup of a job that has ended.
    pub fn check_outcome(&self, outcome: Outcome) -> Verdict {
        let expected = self.end.map(|(_, outcome)| outcome);
        require!(self, expected == Some(outcome), "exec/outcome", "the outcome is {outcome:?}, expected {expected:?}");
        require!(self, self.pending.is_empty(), "exec/cleanup", "the requests {:?} are not cancelled", self.pending);

        let has_session = self.path.is_some() && !self.is_session_destroyed;
        let has_keys = self.written_at.is_some() && !self.are_keys_deleted;
        require!(
            self,
            self.has_warned_of_remains || !has_session && !has_keys,
            "exec/cleanup",
            "the job ends without a warning, but leaves its session ({has_session}) or its keys ({has_keys})"
        );
        Ok(())
    }

    /// Records the start of the cleanup. The first cause decides the outcome.
    fn end(&mut self, now: Instant, outcome: Outcome) {
        self.end.get_or_insert((now, outcome));
    }
}
