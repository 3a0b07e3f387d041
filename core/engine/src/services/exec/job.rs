//! The state machine for one job on this agent. A job goes through these stages, from the event to the exit code:
//!
//! 1. *Read*: the agent reads the job from any server. If that fails or finds nothing, the agent reads from the leader.
//! 2. *Acknowledge*: the agent acknowledges the job, unless it already did so before a restart. The command starts only
//!    once the acknowledgement is written, so the coordinator knows of every agent that runs it.
//! 3. *Wait*: the job is queued while the agent is at its limit of concurrent commands. A queued job sends heartbeats
//!    to the coordinator.
//! 4. *Run*: the output is sent in chunks (`output_sender.rs`).
//! 5. *Exit*: the exit code is written after all output, and after the health gate if the job has one
//!    (`job/process.rs`).
//!
//! Every write is an `acquire` with the job's session. Writes are idempotent, so they can be retried. The job also
//! watches its acknowledgement key. If that key disappears or a write is rejected, the session has ended. The command
//! then gets SIGTERM, followed by SIGKILL if it does not exit.

mod process;

use std::collections::VecDeque;

use bytes::Bytes;

use super::event::Loss;
use super::layout::{self, Announcement, CommandSpec, Extensions, JobKind, JobPath, Spec};
use super::output_sender::{Delivery, OutputSender, PushResult};
use super::report::Report;
use super::{JobEvent, PendingRequest, RequestKind, RunnerOutput, child};
use crate::api::{Consistency, Error, ReadOptions, Reply, Response, kv};
use crate::config;
use crate::id::{Index, RunId};
use crate::peers::rpc::{OutputAck, OutputSource};
use crate::time::{Duration, Instant};

/// The grace period between SIGTERM and SIGKILL.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// The initial backoff before a failed write is retried. The backoff doubles after each failure.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum backoff before a failed write is retried.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(4);
/// The retry timeout for writes. The job is abandoned if its writes keep failing for this long. This is twice the usual
/// session TTL, so the session has expired by then.
pub(super) const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum duration of one blocking query on the acknowledgement key.
const WATCH_WAIT: Duration = Duration::from_secs(300);
/// The minimum interval between two blocking queries on the acknowledgement key.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay after a query on the acknowledgement key has failed.
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The parts of the agent that a job can access.
pub(super) struct JobContext<'a> {
    pub(super) now: Instant,
    /// This agent's node name.
    pub(super) node: &'a str,
    pub(super) options: &'a config::Exec,
    pub(super) outputs: &'a mut VecDeque<RunnerOutput>,
}

impl JobContext<'_> {
    fn child(&mut self, action: child::Action) {
        self.outputs.push_back(RunnerOutput::Child(action));
    }

    fn notify(&mut self, event: JobEvent) {
        self.outputs.push_back(RunnerOutput::Event(event));
    }
}

/// The stage that a job has reached.
#[derive(Debug)]
enum JobStage {
    /// The job is being read.
    Reading { consistent: bool },
    /// The agent is checking whether it has already acknowledged the job.
    CheckingAck(Spec),
    /// The acknowledgement is being written.
    Acknowledging(Spec),
    /// The command is queued or running, or its remaining output is being sent.
    Running,
    /// The exit code is being written.
    WritingExit(i32),
    /// The job has been abandoned and is waiting for its command to exit.
    Terminating,
    /// The job is finished and can be removed.
    Done,
}

/// The state of the job's current request. The job needs the reply before it can take its next step.
#[derive(Debug)]
enum PendingWork {
    /// No request is pending.
    Idle,
    /// The request has been sent.
    InFlight(kv::Request),
    /// The request failed and will be retried at this time.
    RetryAt(kv::Request, Instant),
}

/// The state of the blocking query on the acknowledgement key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Watch {
    Off,
    InFlight,
    /// The next blocking query is scheduled. The fields are the time to send the query and the index to block on.
    Due(Instant, Index),
}

/// The state of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessState {
    /// The command has not started. Either this agent has not acknowledged the job yet, or the job is waiting in the
    /// queue.
    NotStarted,
    /// The agent is verifying that the job's service has health checks, before it starts the command. This state
    /// applies only to jobs that wait for a service to become healthy.
    CheckingService,
    Running,
    /// The job is waiting for its service to become healthy. The command succeeded at the given time.
    AwaitingHealth(Instant),
    Ended(i32),
}

/// A remote execution job on this agent.
///
/// Invariants: At most one `Work` request and one `Watch` request are pending. Output is buffered only in the `Running`
/// stage. The command starts at most once, and only after the acknowledgement is written.
#[derive(Debug)]
pub(super) struct Job {
    id: RunId,
    path: JobPath,
    kind: JobKind,
    extensions: Extensions,
    stage: JobStage,
    work: PendingWork,
    /// The retry state of the job's writes, as `(first_failure_time, next_backoff)`. `None` unless writes are failing.
    failing: Option<(Instant, Duration)>,
    watch: Watch,
    process: ProcessState,
    timing: process::Timing,
    /// The most recent reason why the job's service is not healthy yet. It is reported if the wait for that service
    /// times out.
    unhealthy_reason: String,
    /// The details of the result, if the job requests them.
    report: Option<Report>,
    /// The command, while it is queued.
    waiting: Option<CommandSpec>,
    /// The sender of the command's output. It is created once the job is acknowledged.
    output_sender: Option<OutputSender>,
    /// The time at which to send SIGKILL. It is set when SIGTERM is sent.
    kill_at: Option<Instant>,
    /// Whether the command has been sent SIGTERM.
    is_terminating: bool,
}

impl Job {
    /// Creates the job for an announcement and starts reading its description from the store.
    pub(super) fn begin(id: RunId, Announcement { path, kind }: Announcement, context: &mut JobContext<'_>) -> Self {
        let mut job = Self {
            id,
            path,
            kind,
            extensions: Extensions::default(),
            stage: JobStage::Reading { consistent: false },
            work: PendingWork::Idle,
            failing: None,
            watch: Watch::Off,
            process: ProcessState::NotStarted,
            timing: process::Timing::default(),
            unhealthy_reason: String::new(),
            report: None,
            waiting: None,
            output_sender: None,
            kill_at: None,
            is_terminating: false,
        };
        job.send(get(job.path.job(), Consistency::Stale), context);
        job
    }

    pub(super) const fn is_over(&self) -> bool {
        matches!(self.stage, JobStage::Done)
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next.
    pub(super) fn due(&self) -> Option<Instant> {
        let work = match &self.work {
            PendingWork::Idle if matches!(self.stage, JobStage::Running) => {
                self.output_sender.as_ref().and_then(|output_sender| output_sender.due(self.has_ended()))
            }
            PendingWork::Idle | PendingWork::InFlight(_) => None,
            PendingWork::RetryAt(_, at) => Some(*at),
        };
        let watch = match self.watch {
            Watch::Due(at, _) => Some(at),
            Watch::Off | Watch::InFlight => None,
        };
        [work, watch, self.kill_at, self.process_deadline()].into_iter().flatten().min()
    }

    /// Handles the job's expired timeouts.
    pub(super) fn handle_timeout(&mut self, context: &mut JobContext<'_>) {
        let now = context.now;
        if self.kill_at.is_some_and(|at| at <= now) {
            self.kill_at = None;
            context.child(child::Action::Signal { id: self.id, signal: child::Signal::Kill });
        }
        if self.process_deadline().is_some_and(|at| at <= now) {
            self.time_out(context);
        }
        if let Watch::Due(at, index) = self.watch
            && at <= now
        {
            self.watch_ack(index, context);
        }
        if let PendingWork::RetryAt(request, at) = &self.work
            && *at <= now
        {
            let request = request.clone();
            self.send(request, context);
        }
        self.continue_output(context);
    }

    /// Handles the reply to the job's `Work` request.
    pub(super) fn handle_reply(&mut self, reply: Reply, context: &mut JobContext<'_>) {
        let PendingWork::InFlight(request) = std::mem::replace(&mut self.work, PendingWork::Idle) else { return };
        match std::mem::replace(&mut self.stage, JobStage::Done) {
            JobStage::Reading { consistent } => self.handle_job_read(consistent, reply, context),
            JobStage::CheckingAck(spec) => self.handle_ack_read(spec, reply, context),
            stage => {
                self.stage = stage;
                self.handle_written(request, reply, context);
            }
        }
        self.continue_output(context);
    }

    fn handle_job_read(&mut self, consistent: bool, reply: Reply, context: &mut JobContext<'_>) {
        let path = self.path.clone();
        match entry_of(reply) {
            Ok(Some(value)) => match self.accept_job(&value.value) {
                Ok(spec) => {
                    self.stage = JobStage::CheckingAck(spec);
                    self.send(get(self.path.ack(context.node), Consistency::Default), context);
                }
                Err(why) => context.notify(JobEvent::Malformed { place: path, why }),
            },
            Ok(None) | Err(_) if !consistent => {
                lictor_base::reached!("a target asks the leader for a job that its server lacks");
                self.stage = JobStage::Reading { consistent: true };
                self.send(get(self.path.job(), Consistency::Consistent), context);
            }
            Ok(None) => context.notify(JobEvent::NoJob { place: path }),
            Err(error) => context.notify(JobEvent::Unread { place: path, error }),
        }
    }

    /// Decodes the job and checks that it matches the announcement.
    fn accept_job(&mut self, value: &[u8]) -> Result<Spec, layout::Malformed> {
        let (spec, extensions) = Spec::decode_with_extensions(value)?;
        self.kind.verify(value, &spec.order)?;
        self.extensions = extensions;
        Ok(spec)
    }

    fn handle_ack_read(&mut self, spec: Spec, reply: Reply, context: &mut JobContext<'_>) {
        let path = self.path.clone();
        match entry_of(reply) {
            Ok(None) => {
                self.stage = JobStage::Acknowledging(spec);
                self.put(self.path.ack(context.node), Bytes::new(), context);
            }
            Ok(Some(_)) => context.notify(JobEvent::Known { place: path }),
            Err(error) => context.notify(JobEvent::Unread { place: path, error }),
        }
    }

    fn handle_written(&mut self, request: kv::Request, reply: Reply, context: &mut JobContext<'_>) {
        match reply {
            Ok(Response::Done(true)) => {
                self.failing = None;
                self.advance(context);
            }
            Ok(_)
            | Err(
                Error::InvalidSession(_)
                | Error::MalformedSession
                | Error::BadSessionId(_)
                | Error::MissingSession
                | Error::KeyTooLarge { .. }
                | Error::ValueTooLarge { .. },
            ) => self.handle_refused_write(context),
            Err(error @ (Error::PermissionDenied | Error::UnknownToken)) => self.abandon(Loss::Denied(error), context),
            Err(error) => self.retry_later(request, error, context),
        }
    }

    /// Advances the job after a successful write.
    fn advance(&mut self, context: &mut JobContext<'_>) {
        match std::mem::replace(&mut self.stage, JobStage::Done) {
            JobStage::Acknowledging(spec) => self.enqueue_command(spec, context),
            JobStage::Running => {
                self.stage = JobStage::Running;
                if let Some(output_sender) = &mut self.output_sender {
                    output_sender.handle_stored(context.now);
                }
            }
            JobStage::WritingExit(code) => {
                context.notify(JobEvent::Ended { place: self.path.clone(), code });
                self.finish(context);
            }
            stage => self.stage = stage,
        }
    }

    /// Returns whether the command is running.
    pub(super) fn is_running(&self) -> bool {
        self.process == ProcessState::Running
    }

    /// Returns whether the command is queued.
    pub(super) const fn is_waiting(&self) -> bool {
        self.waiting.is_some() && matches!(self.process, ProcessState::NotStarted)
    }

    /// Queues the job's command to run. Also starts sending heartbeats and watching the job's acknowledgement key.
    fn enqueue_command(&mut self, spec: Spec, context: &mut JobContext<'_>) {
        let Spec { order, wait, inbox } = spec;
        let inbox = inbox.map(|inbox| {
            let node = context.node.to_owned();
            (inbox, OutputSource { inbox: inbox.id, node, run: self.id, first: 0 })
        });
        self.output_sender = Some(OutputSender::new(context.now, context.options, wait, inbox));
        self.stage = JobStage::Running;
        lictor_base::reached!("a target has acknowledged a job");
        self.waiting = Some(order);
        if self.extensions.health.is_some() {
            self.process = ProcessState::CheckingService;
        }
        self.watch_ack(Index(0), context);
    }

    /// Ends the job because the servers rejected a write that used the job's session.
    fn handle_refused_write(&mut self, context: &mut JobContext<'_>) {
        if let JobStage::Acknowledging(_) = self.stage {
            context.notify(JobEvent::TooLate { place: self.path.clone() });
            return self.finish(context);
        }
        self.abandon(Loss::SessionEnded, context);
    }

    /// Schedules a retry after a write has failed with an unknown outcome. Abandons the job instead if writes have been
    /// failing for too long.
    fn retry_later(&mut self, request: kv::Request, error: Error, context: &mut JobContext<'_>) {
        let (since, pause) = self.failing.unwrap_or((context.now, MIN_RETRY_INTERVAL));
        if context.now.since(since) >= UNREACHABLE_TIMEOUT {
            return self.abandon(Loss::ServersUnreachable(error), context);
        }
        lictor_base::reached!("a target retries a write of its job");
        self.failing = Some((since, (pause * 2).min(MAX_RETRY_INTERVAL)));
        self.work = PendingWork::RetryAt(request, context.now + pause);
    }

    /// Sends any output that is due, and writes the exit code once all output is sent. Does nothing while a write is
    /// pending.
    fn continue_output(&mut self, context: &mut JobContext<'_>) {
        let ended = self.has_ended();
        while let (JobStage::Running, PendingWork::Idle) = (&self.stage, &self.work)
            && let Some(output_sender) = &mut self.output_sender
        {
            let next = output_sender.next_delivery(context.now, ended);
            if output_sender.take_fallback() {
                lictor_base::reached!("a command's output falls back to the store");
                context.notify(JobEvent::Uncollected { place: self.path.clone() });
            }
            let more = output_sender.grant();
            if more > 0 && self.process == ProcessState::Running {
                context.child(child::Action::Read { id: self.id, bytes: more });
            }
            match (next, self.process) {
                (Some(Delivery::Store(number, piece)), _) => {
                    self.put(self.path.output(context.node, number), piece, context);
                }
                (Some(Delivery::Send(to, messages)), _) => {
                    let step = |message| RunnerOutput::Send { peer: to.peer, address: to.address, message };
                    context.outputs.extend(messages.into_iter().map(step));
                }
                (None, ProcessState::Ended(code)) if output_sender.is_empty() => {
                    self.stage = JobStage::WritingExit(code);
                    lictor_base::reached!("a target writes an exit code");
                    self.put(self.path.exit(context.node), self.exit_value(code), context);
                }
                (None, _) => return,
            }
        }
    }

    fn exit_value(&self, code: i32) -> Bytes {
        self.report.as_ref().map_or_else(|| layout::encode_exit(code), |report| report.encode(code))
    }

    const fn has_ended(&self) -> bool {
        matches!(self.process, ProcessState::Ended(_))
    }

    /// Handles an acknowledgement from the agent that collects the output.
    pub(super) fn handle_acknowledgement(&mut self, ack: &OutputAck, context: &mut JobContext<'_>) {
        if let Some(output_sender) = &mut self.output_sender {
            output_sender.handle_ack(context.now, ack);
        }
        self.continue_output(context);
    }

    /// Handles the output or exit of the command.
    pub(super) fn handle_child(&mut self, event: child::Event, context: &mut JobContext<'_>) {
        match event {
            child::Event::Wrote(bytes) => self.handle_output(&bytes, context),
            child::Event::Ended(ended) => {
                self.kill_at = None;
                self.handle_end(ended, context);
                if let JobStage::Terminating = self.stage {
                    self.finish(context);
                }
            }
        }
        self.continue_output(context);
    }

    fn handle_output(&mut self, bytes: &Bytes, context: &mut JobContext<'_>) {
        if !matches!(self.stage, JobStage::Running) || self.process != ProcessState::Running {
            return;
        }
        let Some(output_sender) = &mut self.output_sender else { return };
        if output_sender.push(context.now, bytes) == PushResult::Truncated {
            context.child(child::Action::Discard { id: self.id });
            context.notify(JobEvent::Truncated { place: self.path.clone(), limit: context.options.output_bytes });
        }
    }

    /// Sends a query that blocks until the acknowledgement key changes after `index`. The reply shows whether the key
    /// still exists and is still locked by the session.
    fn watch_ack(&mut self, index: Index, context: &mut JobContext<'_>) {
        self.watch = Watch::InFlight;
        let wait = (index > Index(0)).then_some(WATCH_WAIT);
        let read = ReadOptions { consistency: Consistency::Default, index, wait };
        let request = kv::Request::Get { key: self.path.ack(context.node), read };
        context.outputs.push_back(RunnerOutput::Request {
            id: PendingRequest { run: self.id, kind: RequestKind::Watch },
            request,
        });
    }

    /// Handles the reply to a query on the acknowledgement key.
    pub(super) fn handle_watch_reply(&mut self, reply: Reply, context: &mut JobContext<'_>) {
        if self.watch != Watch::InFlight {
            return;
        }
        let index = match &reply {
            Ok(Response::KvEntries(read)) => read.meta.index,
            _ => Index(0),
        };
        self.watch = match entry_of(reply) {
            Ok(Some(entry)) if entry.session == Some(self.path.session()) => {
                Watch::Due(context.now + WATCH_INTERVAL, index.max(Index(1)))
            }
            Ok(_) => {
                self.watch = Watch::Off;
                return self.abandon(Loss::SessionEnded, context);
            }
            Err(_) => Watch::Due(context.now + WATCH_RETRY_INTERVAL, Index(0)),
        };
    }

    /// Terminates the command because the agent is leaving. The output and the exit code are still written if time
    /// allows.
    pub(super) fn stop(&mut self, context: &mut JobContext<'_>) {
        match self.stage {
            JobStage::Reading { .. } | JobStage::CheckingAck(_) | JobStage::Acknowledging(_) => {
                self.abandon(Loss::Leaving, context);
            }
            JobStage::Running if self.waiting.is_some() => self.abandon(Loss::Leaving, context),
            JobStage::Running if matches!(self.process, ProcessState::AwaitingHealth(_)) => {
                self.stop_awaiting_health(context);
            }
            JobStage::Running => self.terminate(context),
            JobStage::WritingExit(_) | JobStage::Terminating | JobStage::Done => {}
        }
    }

    fn terminate(&mut self, context: &mut JobContext<'_>) {
        if self.process == ProcessState::Running && !self.is_terminating {
            lictor_base::reached!("a target terminates a command");
            self.is_terminating = true;
            self.kill_at = Some(context.now + GRACE);
            context.child(child::Action::Signal { id: self.id, signal: child::Signal::Terminate });
        }
    }

    /// Abandons the job, drops its unsent output, and terminates its command.
    fn abandon(&mut self, why: Loss, context: &mut JobContext<'_>) {
        context.notify(JobEvent::Lost { place: self.path.clone(), why });
        if let Some(output_sender) = &mut self.output_sender {
            output_sender.clear();
        }
        if self.process != ProcessState::Running {
            return self.finish(context);
        }
        self.stage = JobStage::Terminating;
        // The command may write more before it exits. Discard that output so that the command does not block on a full
        // pipe.
        context.child(child::Action::Discard { id: self.id });
        self.terminate(context);
        self.cancel_requests(context);
    }

    /// Ends the job.
    fn finish(&mut self, context: &mut JobContext<'_>) {
        self.stage = JobStage::Done;
        self.waiting = None;
        self.cancel_requests(context);
    }

    /// Cancels all pending requests.
    fn cancel_requests(&mut self, context: &mut JobContext<'_>) {
        let mut cancel = |kind| context.outputs.push_back(RunnerOutput::Cancel(PendingRequest { run: self.id, kind }));
        if let PendingWork::InFlight(_) = self.work {
            cancel(RequestKind::Work);
        }
        if self.watch == Watch::InFlight {
            cancel(RequestKind::Watch);
        }
        self.work = PendingWork::Idle;
        self.watch = Watch::Off;
    }

    fn put(&mut self, key: kv::Key, value: Bytes, context: &mut JobContext<'_>) {
        let mode = kv::PutMode::Acquire(self.path.session().to_string());
        self.send(kv::Request::Put { key, value, flags: 0, mode }, context);
    }

    fn send(&mut self, request: kv::Request, context: &mut JobContext<'_>) {
        self.work = PendingWork::InFlight(request.clone());
        context
            .outputs
            .push_back(RunnerOutput::Request { id: PendingRequest { run: self.id, kind: RequestKind::Work }, request });
    }
}

fn get(key: kv::Key, consistency: Consistency) -> kv::Request {
    kv::Request::Get { key, read: ReadOptions { consistency, ..ReadOptions::default() } }
}

/// Returns the entry that was read, if the key exists.
fn entry_of(reply: Reply) -> Result<Option<std::sync::Arc<kv::Entry>>, Error> {
    match reply? {
        Response::KvEntries(read) => Ok(read.value.into_iter().next()),
        _ => Ok(None),
    }
}
