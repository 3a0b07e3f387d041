//! Remote execution: runs a command on many agents and collects its output.
//!
//! A job's data is kept in the key-value store, under `<prefix>/<session>/`. Every key is locked by that session. The
//! session's behaviour is `delete`, so all keys are deleted when the session ends. The *coordinator* writes the job to
//! the store and fires an event that announces it. Each agent that matches the event acknowledges the job, runs the
//! command, and writes the output and the exit code. The keys and values use Consul's format, so either side may be a
//! Consul agent.
//!
//! | file | subject |
//! |---|---|
//! | `layout.rs` | the keys and values that both sides use |
//! | `announcement.rs` | the events that announce plain, extended and named jobs |
//! | `report.rs` | the details that follow an exit code |
//! | `launch.rs` | checks that the agent allows a job, and builds its program and environment |
//! | `job.rs` | one job on this agent, from the event to the exit code |
//! | `output_sender.rs` | sends the output through the store or over the direct stream |
//! | `chunk.rs`, `rate_limiter.rs` | split the output into chunks and limit their rate |
//! | `stream.rs` | the sending end of the direct stream |
//! | `collector.rs` | the receiving end of the direct stream |
//! | `child.rs` | the interface through which the driver runs commands |
//! | `event.rs` | events for operators |
//! | [`coordinator`] | the coordinator of a job |
//!
//! [`Runner`] runs the jobs on each agent. It is a state machine that does no I/O and does not depend on the rest of
//! the agent.
//!
//! | input | method |
//! |---|---|
//! | a user event | [`Runner::handle_announcement`] |
//! | the reply to a request | [`Runner::handle_answer`] |
//! | an acknowledgement on the direct stream | [`Runner::handle_acknowledgement`] |
//! | output or exit of a command | [`Runner::handle_child`] |
//! | the health of local services | `Runner::observe_health` |
//! | time | [`Runner::handle_timeout`] |
//!
//! [`Runner::poll_output`] returns the actions for the agent to perform. [`Collector`](collector::Collector) is a
//! separate state machine that runs alongside the runner.

mod announcement;
pub mod child;
mod chunk;
pub mod collector;
pub mod coordinator;
mod event;
mod job;
mod launch;
pub mod layout;
mod output_sender;
mod rate_limiter;
mod report;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

pub use event::{JobEvent, Loss};

use crate::api::exec::Commands;
use crate::api::{Reply, kv};
use crate::config;
use crate::id::{PeerId, RunId};
use crate::peers::rpc;
use crate::time::Instant;
use job::{Job, JobContext};
use layout::{Announcement, JobPath};

/// The number of recent jobs that the agent remembers. A remembered job does not run twice, even if its event is fired
/// again.
const MAX_SEEN_JOBS: usize = 256;

/// The maximum number of queued jobs. Jobs beyond this limit are not acknowledged.
const MAX_WAITING_JOBS: usize = 256;

/// An action that the runner asks the agent to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum RunnerOutput {
    /// Sends a request to the cluster. The reply goes to [`Runner::handle_answer`].
    Request {
        /// The request's ID, which must be passed back with the reply. It is unique among the open requests.
        id: PendingRequest,
        /// The request.
        request: kv::Request,
    },
    /// Cancels a request whose reply is no longer needed. The request may still take effect.
    Cancel(PendingRequest),
    /// Sends a message to the agent that collects a job's output. The message may be lost. That agent's acknowledgement
    /// goes to [`Runner::handle_acknowledgement`].
    Send {
        /// The receiving agent.
        peer: PeerId,
        /// The address of the receiving agent.
        address: SocketAddr,
        /// The message.
        message: rpc::ExecMessage,
    },
    /// Starts or controls a command. The command's output and exit go to [`Runner::handle_child`].
    Child(child::Action),
    /// Reports an event to the operator.
    Event(JobEvent),
}

/// The ID of a pending request. A job has at most one pending request of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRequest {
    /// The job that made the request.
    pub run: RunId,
    /// The purpose of the request.
    pub kind: RequestKind,
}

/// The purpose of a job's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A read or write that must complete before the job can take its next step.
    Work,
    /// A blocking query on the job's acknowledgement key. The query detects the end of the session.
    Watch,
}

/// The health of a local service, for a job with a health gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServiceHealth {
    /// All of the service's checks have passed, and their results are recent enough to count.
    Healthy,
    /// A check has not passed yet. The string gives the details.
    Pending(String),
    /// The service or its checks are missing. The string gives the details.
    Unobservable(String),
}

/// The state machine that runs all remote execution jobs on this agent.
#[derive(Debug)]
pub struct Runner {
    options: config::Exec,
    node: String,
    last_run: RunId,
    jobs: BTreeMap<RunId, Job>,
    /// The recently accepted jobs, oldest first.
    seen: VecDeque<JobPath>,
    /// Whether the agent is leaving the cluster. A leaving agent accepts no jobs.
    stopping: bool,
    outputs: VecDeque<RunnerOutput>,
}

impl Runner {
    /// Creates a runner with no jobs. `node` is this agent's node name.
    #[must_use]
    pub fn new(options: config::Exec, node: &str) -> Self {
        Self {
            options,
            node: node.to_owned(),
            last_run: RunId::default(),
            jobs: BTreeMap::new(),
            seen: VecDeque::new(),
            stopping: false,
            outputs: VecDeque::new(),
        }
    }

    /// Returns the number of jobs, including queued jobs.
    #[must_use]
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Returns whether there are no jobs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Replaces the named commands. Running commands are not affected.
    pub(crate) fn set_commands(&mut self, commands: Commands) {
        self.options.commands = commands;
    }

    /// Enables or disables remote execution. Disabling terminates the running commands, and the other accepted jobs fail
    /// when their turn comes.
    pub(crate) fn set_enabled(&mut self, now: Instant, enabled: bool) {
        self.options.enabled = enabled;
        if !enabled {
            let (jobs, mut context) = self.split(now);
            jobs.values_mut().filter(|job| job.is_running()).for_each(|job| job.stop(&mut context));
        }
    }

    /// Starts a job from the payload of a `_rexec` event. See [`handle_announcement`](Self::handle_announcement).
    pub fn handle_event(&mut self, now: Instant, payload: &[u8]) {
        self.handle_announcement(now, layout::EVENT, payload);
    }

    /// Starts the job that a user event announces. The caller must pass each event only once, and only if the event's
    /// filters match this agent.
    pub fn handle_announcement(&mut self, now: Instant, name: &str, payload: &[u8]) {
        match self.check_event(name, payload) {
            Ok(announcement) => {
                self.seen.push_back(announcement.path.clone());
                if self.seen.len() > MAX_SEEN_JOBS {
                    self.seen.pop_front();
                }
                self.last_run = self.last_run.next();
                let id = self.last_run;
                let (_, mut context) = self.split(now);
                let job = Job::begin(id, announcement, &mut context);
                self.jobs.insert(id, job);
            }
            Err(event) => self.outputs.push_back(RunnerOutput::Event(event)),
        }
    }

    /// Parses the user event that announces a job. Fails if the event is invalid or this agent declines the job.
    fn check_event(&self, name: &str, payload: &[u8]) -> Result<Announcement, JobEvent> {
        if !self.options.enabled || self.stopping {
            return Err(JobEvent::Disabled);
        }
        let Announcement { path, kind } =
            Announcement::parse(name, payload).map_err(|why| JobEvent::InvalidEvent { why })?;
        if self.seen.contains(&path) {
            return Err(JobEvent::Known { place: path });
        }
        let limit = if self.options.jobs == 0 { 0 } else { self.options.jobs.saturating_add(MAX_WAITING_JOBS) };
        if self.jobs.len() >= limit {
            return Err(JobEvent::TooMany { place: path, limit });
        }
        Ok(Announcement { path, kind })
    }

    /// Updates the jobs that are waiting for a service to become healthy. `health_of(service, since)` must return the
    /// service's health, counting only check results from after `since`.
    pub(crate) fn observe_health(&mut self, now: Instant, health_of: impl Fn(&str, Instant) -> ServiceHealth) {
        let awaited = self.jobs.iter().filter_map(|(id, job)| Some((*id, job.awaited_service()?)));
        let observed: Vec<_> = awaited.map(|(id, (service, since))| (id, health_of(service, since))).collect();
        for (id, health) in observed {
            self.with_job(now, id, |job, context| job.handle_health(health, context));
        }
    }

    /// Handles the reply to a [`RunnerOutput::Request`].
    pub fn handle_answer(&mut self, now: Instant, pending: PendingRequest, reply: Reply) {
        self.with_job(now, pending.run, |job, context| match pending.kind {
            RequestKind::Work => job.handle_reply(reply, context),
            RequestKind::Watch => job.handle_watch_reply(reply, context),
        });
    }

    /// Handles the output or exit of a command. Does nothing if the command's job has ended.
    pub fn handle_child(&mut self, now: Instant, id: RunId, event: child::Event) {
        self.with_job(now, id, |job, context| job.handle_child(event, context));
    }

    /// Handles an acknowledgement from the agent that collects a job's output. Does nothing if the job has ended.
    pub fn handle_acknowledgement(&mut self, now: Instant, ack: &rpc::OutputAck) {
        self.with_job(now, ack.run, |job, context| job.handle_acknowledgement(ack, context));
    }

    /// Terminates all commands and stops accepting jobs. Called when the agent is leaving the cluster.
    pub fn stop(&mut self, now: Instant) {
        if std::mem::replace(&mut self.stopping, true) {
            return;
        }
        let ids: Vec<RunId> = self.jobs.keys().copied().collect();
        for id in ids {
            self.with_job(now, id, |job, context| job.stop(context));
        }
    }

    /// Handles the expired timeouts of all jobs.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.jobs.is_empty() {
            return;
        }
        let due: Vec<RunId> =
            self.jobs.iter().filter(|(_, job)| job.due().is_some_and(|due| due <= now)).map(|(id, _)| *id).collect();
        for id in due {
            self.with_job(now, id, |job, context| job.handle_timeout(context));
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.jobs.values().filter_map(Job::due).min()
    }

    /// Returns the next action for the agent to carry out.
    pub fn poll_output(&mut self) -> Option<RunnerOutput> {
        self.outputs.pop_front()
    }

    fn with_job(&mut self, now: Instant, id: RunId, handle: impl FnOnce(&mut Job, &mut JobContext<'_>)) {
        let (jobs, mut context) = self.split(now);
        let Some(job) = jobs.get_mut(&id) else { return };
        handle(job, &mut context);
        if job.is_over() {
            jobs.remove(&id);
        }
        self.start_waiting(now);
    }

    /// Starts queued commands, oldest first, up to the limit on concurrent jobs.
    fn start_waiting(&mut self, now: Instant) {
        let running = self.jobs.values().filter(|job| job.is_running()).count();
        let free = self.options.jobs.saturating_sub(running);
        let (jobs, mut context) = self.split(now);
        jobs.values_mut().filter(|job| job.is_waiting()).take(free).for_each(|job| job.start_command(&mut context));
    }

    fn split(&mut self, now: Instant) -> (&mut BTreeMap<RunId, Job>, JobContext<'_>) {
        (&mut self.jobs, JobContext { now, node: &self.node, options: &self.options, outputs: &mut self.outputs })
    }
}
