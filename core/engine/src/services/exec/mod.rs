//! Remote execution: runs a command on many agents and brings its output back.
//!
//! Everything goes through the key-value store, below `<prefix>/<session>/`. Every key is locked with that session,
//! whose behaviour is `delete`: when the session ends, all keys go with it. The *coordinator* writes the job there and
//! fires an event that names it. Each agent that the event matches acknowledges the job, runs the command, and writes
//! its output and exit code. Keys and values are Consul's, so either end may be an agent of Consul.
//!
//! | file | subject |
//! |---|---|
//! | `layout.rs` | keys and values, which both ends know |
//! | `announcement.rs` | the events that announce plain, extended and named jobs |
//! | `report.rs` | the details that follow an exit code |
//! | `launch.rs` | the program and the environment of a job, if the agent allows the job |
//! | `job.rs` | one job on this agent, from the event to the exit code |
//! | `output_sender.rs` | sends the output: through the store, or over the direct stream |
//! | `chunk.rs`, `rate_limiter.rs` | cuts the output into pieces, and limits their rate |
//! | `stream.rs` | the sending end of the direct stream |
//! | `collector.rs` | the receiving end of the direct stream |
//! | `child.rs` | commands, as the agent's owner runs them |
//! | `event.rs` | events for operators |
//! | [`coordinator`] | the coordinator of a job |
//!
//! [`Runner`] is the agent's side: a state machine without I/O that knows nothing of the agent around it.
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
//! [`Runner::poll_output`] returns what the machine wants done. [`Collector`](collector::Collector) is a second machine
//! beside it.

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

/// Number of recent jobs that the agent recognizes. It runs none of them twice, whoever fires their events again.
const MAX_SEEN_JOBS: usize = 256;

/// Number of jobs that may wait for their turn. Further ones are not acknowledged.
const MAX_WAITING_JOBS: usize = 256;

/// An action that the runner asks of the agent around it.
#[derive(Clone, Debug, PartialEq)]
pub enum RunnerOutput {
    /// Sends a request to the cluster. The reply goes to [`Runner::handle_answer`].
    Request {
        /// Identifies the reply. No two open requests have the same ID.
        id: PendingRequest,
        /// The request.
        request: kv::Request,
    },
    /// Gives up a request: its reply is not needed any more. It may take effect all the same.
    Cancel(PendingRequest),
    /// Sends a message to the agent that collects a job's output. The message may get lost. The agent's acknowledgement
    /// goes to [`Runner::handle_acknowledgement`].
    Send {
        /// The receiving agent.
        peer: PeerId,
        /// Address of that agent.
        address: SocketAddr,
        /// The message.
        message: rpc::ExecMessage,
    },
    /// Starts or controls a command. What becomes of it goes to [`Runner::handle_child`].
    Child(child::Action),
    /// Reports an event to the operator.
    Event(JobEvent),
}

/// Identity of an open request. A job has at most one of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRequest {
    /// The job that made the request.
    pub run: RunId,
    /// Purpose of the request.
    pub kind: RequestKind,
}

/// Purpose of a job's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// The next step of the job: a read, or a write that the job waits for.
    Work,
    /// A blocking read of the acknowledgement, which shows when the session ends.
    Watch,
}

/// The health of a local service, for a job with a health gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServiceHealth {
    /// All checks have passed recently enough.
    Healthy,
    /// A check has not passed yet, as the text explains.
    Pending(String),
    /// The service or its checks are missing, as the text explains.
    Unobservable(String),
}

/// All jobs on this agent.
#[derive(Debug)]
pub struct Runner {
    options: config::Exec,
    node: String,
    last_run: RunId,
    jobs: BTreeMap<RunId, Job>,
    /// Recent jobs, the latest last.
    seen: VecDeque<JobPath>,
    /// Whether the agent is leaving. It then accepts no jobs.
    stopping: bool,
    outputs: VecDeque<RunnerOutput>,
}

impl Runner {
    /// Creates a runner without jobs for the node of this name.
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

    /// Returns the number of jobs, those that wait for their turn included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Returns whether there is no job.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Replaces the named commands. Running commands are not affected.
    pub(crate) fn set_commands(&mut self, commands: Commands) {
        self.options.commands = commands;
    }

    /// Begins the job that a `_rexec` event names in its payload. See [`handle_announcement`](Self::handle_announcement).
    pub fn handle_event(&mut self, now: Instant, payload: &[u8]) {
        self.handle_announcement(now, layout::EVENT, payload);
    }

    /// Begins the job that a user event announces. The caller passes each event once, and only those whose filters match
    /// this agent.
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

    /// Checks whether this agent accepts the job of an event.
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

    /// Shows each job with a health gate the health of its service. `health_of` takes the name of the service, and the time
    /// after which check results count.
    pub(crate) fn observe_health(&mut self, now: Instant, health_of: impl Fn(&str, Instant) -> ServiceHealth) {
        let awaited = self.jobs.iter().filter_map(|(id, job)| Some((*id, job.awaited_service()?)));
        let observed: Vec<_> = awaited.map(|(id, (service, since))| (id, health_of(service, since))).collect();
        for (id, health) in observed {
            self.with_job(now, id, |job, context| job.handle_health(health, context));
        }
    }

    /// Takes the reply to a [`RunnerOutput::Request`].
    pub fn handle_answer(&mut self, now: Instant, pending: PendingRequest, reply: Reply) {
        self.with_job(now, pending.run, |job, context| match pending.kind {
            RequestKind::Work => job.handle_reply(reply, context),
            RequestKind::Watch => job.handle_watch_reply(reply, context),
        });
    }

    /// Takes output or the end of a command. Ignores commands whose job is over.
    pub fn handle_child(&mut self, now: Instant, id: RunId, event: child::Event) {
        self.with_job(now, id, |job, context| job.handle_child(event, context));
    }

    /// Takes an acknowledgement from the agent that collects a job's output. Ignores those for jobs that are over.
    pub fn handle_acknowledgement(&mut self, now: Instant, ack: &rpc::OutputAck) {
        self.with_job(now, ack.run, |job, context| job.handle_acknowledgement(ack, context));
    }

    /// Terminates all commands, as the agent is leaving, and accepts no more jobs.
    pub fn stop(&mut self, now: Instant) {
        if std::mem::replace(&mut self.stopping, true) {
            return;
        }
        let ids: Vec<RunId> = self.jobs.keys().copied().collect();
        for id in ids {
            self.with_job(now, id, |job, context| job.stop(context));
        }
    }

    /// Does everything whose time has come.
    pub fn handle_timeout(&mut self, now: Instant) {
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

    /// Starts the commands that wait for their turn, the oldest first, as long as more may run.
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
