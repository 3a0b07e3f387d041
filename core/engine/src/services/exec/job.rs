//! One job on this agent, from the event to the exit code:
//!
//! 1. *Read*: the agent reads the job from any server. If that one does not have it, the leader must.
//! 2. *Acknowledge*: the agent checks whether it acknowledged the job in a previous run, and acknowledges it if not.
//!    The command starts only when that is certain, so the coordinator knows of every agent that runs it.
//! 3. *Wait*: no more commands run at a time than the agent allows. The coordinator sees signs of life meanwhile.
//! 4. *Run*: output goes out piece by piece (`output_sender.rs`).
//! 5. *Exit*: the exit code is written after all output, and after the health gate if the job has one (`job/process.rs`).
//!
//! Every write is an `acquire` with the job's session. It may be repeated, as it puts the same value under the same
//! key. A refused write shows that the session has ended; so does the loss of the acknowledgement, which the job
//! watches. The command then gets SIGTERM, and SIGKILL if it does not end.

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

/// Time between SIGTERM and SIGKILL.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// First pause before a failed write is repeated. Each further pause is twice as long, up to …
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// … this one.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(4);
/// Time without a successful write after which the job is given up. Its session has ended by then: this is twice its
/// usual TTL.
pub(super) const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest duration of one blocking read of the acknowledgement.
const WATCH_WAIT: Duration = Duration::from_secs(300);
/// Least pause between two such reads.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after such a read has failed.
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The agent around a job, as far as the job may know it.
pub(super) struct JobContext<'a> {
    pub(super) now: Instant,
    /// Name of this node.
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

/// Progress of a job.
#[derive(Debug)]
enum JobStage {
    /// The job is being read.
    Reading { consistent: bool },
    /// The agent checks whether the job is acknowledged already.
    CheckingAck(Spec),
    /// The acknowledgement is being written.
    Acknowledging(Spec),
    /// The command waits for its turn, runs, or its last output is being sent.
    Running,
    /// The exit code is being written.
    WritingExit(i32),
    /// The job is given up, and its command has to end.
    Terminating,
    /// Nothing is left to do.
    Done,
}

/// The request that the job's next step depends on.
#[derive(Debug)]
enum PendingWork {
    /// No request is open.
    Idle,
    /// The request has been sent.
    InFlight(kv::Request),
    /// The request failed and will be repeated at this time.
    RetryAt(kv::Request, Instant),
}

/// The blocking read of the acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Watch {
    Off,
    InFlight,
    /// The time of the next read, which waits for a change after this index.
    Due(Instant, Index),
}

/// State of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessState {
    /// Not before the job is acknowledged, and not before there is a command.
    NotStarted,
    /// The job has a health gate, and the agent has not verified yet that the service has checks.
    CheckingService,
    Running,
    /// The command succeeded at this time, and its service is not healthy yet.
    AwaitingHealth(Instant),
    Ended(i32),
}

/// One job.
///
/// Invariants: at most one request for the next step is open, and one read of the acknowledgement; output waits only
/// while `Running`; the command starts at most once, and only after the acknowledgement is written.
#[derive(Debug)]
pub(super) struct Job {
    id: RunId,
    path: JobPath,
    kind: JobKind,
    extensions: Extensions,
    stage: JobStage,
    work: PendingWork,
    /// Time of the first failed write since the last successful one, and the pause before the next attempt.
    failing: Option<(Instant, Duration)>,
    watch: Watch,
    process: ProcessState,
    timing: process::Timing,
    /// The latest reason why the awaited service is not healthy.
    obstacle: String,
    /// The details of the result, if the job asks for them.
    report: Option<Report>,
    /// The command, while it waits for its turn.
    waiting: Option<CommandSpec>,
    /// Exists as soon as the job is acknowledged.
    output_sender: Option<OutputSender>,
    /// When to kill the command, once it has been terminated.
    kill_at: Option<Instant>,
    /// Whether the command has been sent SIGTERM.
    is_terminating: bool,
}

impl Job {
    /// Begins the job of an event by reading it.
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
            obstacle: String::new(),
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

    /// Does everything whose time has come.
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

    /// Takes the reply to the request that the next step depends on.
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
                self.stage = JobStage::Reading { consistent: true };
                self.send(get(self.path.job(), Consistency::Consistent), context);
            }
            Ok(None) => context.notify(JobEvent::NoJob { place: path }),
            Err(error) => context.notify(JobEvent::Unread { place: path, error }),
        }
    }

    /// Decodes the job, and checks that it is the one that the event announced.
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

    /// Takes the next step after a successful write.
    fn advance(&mut self, context: &mut JobContext<'_>) {
        match std::mem::replace(&mut self.stage, JobStage::Done) {
            JobStage::Acknowledging(spec) => self.await_turn(spec, context),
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

    /// Returns whether the command runs.
    pub(super) fn is_running(&self) -> bool {
        self.process == ProcessState::Running
    }

    /// Returns whether the command waits for its turn.
    pub(super) const fn is_waiting(&self) -> bool {
        self.waiting.is_some() && matches!(self.process, ProcessState::NotStarted)
    }

    /// Holds the command ready, and begins to tell the coordinator that this agent is there.
    fn await_turn(&mut self, spec: Spec, context: &mut JobContext<'_>) {
        let Spec { order, wait, inbox } = spec;
        let inbox = inbox.map(|inbox| {
            let node = context.node.to_owned();
            (inbox, OutputSource { inbox: inbox.id, node, run: self.id, first: 0 })
        });
        self.output_sender = Some(OutputSender::new(context.now, context.options, wait, inbox));
        self.stage = JobStage::Running;
        self.waiting = Some(order);
        if self.extensions.health.is_some() {
            self.process = ProcessState::CheckingService;
        }
        self.watch_ack(Index(0), context);
    }

    /// Ends the job, as the servers refuse writes with its session.
    fn handle_refused_write(&mut self, context: &mut JobContext<'_>) {
        if let JobStage::Acknowledging(_) = self.stage {
            context.notify(JobEvent::TooLate { place: self.path.clone() });
            return self.finish(context);
        }
        self.abandon(Loss::SessionEnded, context);
    }

    /// Repeats a write whose fate is unknown, or gives up the job if writes have failed for too long.
    fn retry_later(&mut self, request: kv::Request, error: Error, context: &mut JobContext<'_>) {
        let (since, pause) = self.failing.unwrap_or((context.now, MIN_RETRY_INTERVAL));
        if context.now.since(since) >= UNREACHABLE_TIMEOUT {
            return self.abandon(Loss::ServersUnreachable(error), context);
        }
        self.failing = Some((since, (pause * 2).min(MAX_RETRY_INTERVAL)));
        self.work = PendingWork::RetryAt(request, context.now + pause);
    }

    /// Sends the output that is due, unless a write is open, and the exit code after all output.
    fn continue_output(&mut self, context: &mut JobContext<'_>) {
        let ended = self.has_ended();
        while let (JobStage::Running, PendingWork::Idle) = (&self.stage, &self.work)
            && let Some(output_sender) = &mut self.output_sender
        {
            let next = output_sender.next_delivery(context.now, ended);
            if output_sender.take_fallback() {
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

    /// Takes an acknowledgement from the agent that collects the output.
    pub(super) fn handle_acknowledgement(&mut self, ack: &OutputAck, context: &mut JobContext<'_>) {
        if let Some(output_sender) = &mut self.output_sender {
            output_sender.handle_ack(context.now, ack);
        }
        self.continue_output(context);
    }

    /// Takes output or the end of the command.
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

    /// Reads the acknowledgement, blocking until it is newer than `index`, to see whether it still exists and the
    /// session still holds it.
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

    /// Takes the reply to a read of the acknowledgement.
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

    /// Terminates the command, as the agent is leaving. Output and exit code are still written as long as there is
    /// time.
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
            self.is_terminating = true;
            self.kill_at = Some(context.now + GRACE);
            context.child(child::Action::Signal { id: self.id, signal: child::Signal::Terminate });
        }
    }

    /// Gives up the job: nobody waits for it any more, or no server can be reached.
    fn abandon(&mut self, why: Loss, context: &mut JobContext<'_>) {
        context.notify(JobEvent::Lost { place: self.path.clone(), why });
        if let Some(output_sender) = &mut self.output_sender {
            output_sender.clear();
        }
        if self.process != ProcessState::Running {
            return self.finish(context);
        }
        self.stage = JobStage::Terminating;
        // The command may still write before it ends. Nobody reads that, and it must not wait for a reader.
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

    /// Gives up all open requests.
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
