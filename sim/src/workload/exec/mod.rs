//! Simulates users who run commands on many agents. Each job uses the coordinator of `lictor exec`. Some users
//! interrupt their jobs, and some disconnect without cleaning up. `children.rs` simulates the commands that the agents
//! run.
//!
//! Most plans also use named commands, timeouts and health-gated rollouts (`controls.rs`, `service.rs`). With access
//! control, some users have narrowly scoped tokens (`callers.rs`), and one of them forges jobs (`forgery.rs`).

mod callers;
mod children;
mod controls;
mod forgery;
mod service;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lictor_core::api::{Call, Error, Request, Response, event};
use lictor_core::config::{self, Config};
use lictor_core::error::Busy;
use lictor_core::exec::child::Action;
use lictor_core::exec::coordinator::{
    Coordinator, CoordinatorEvent, Options, Outcome, Output, RequestError, RequestId,
};

use lictor_core::check_run::CheckKind;
use lictor_core::exec::JobEvent;
use lictor_core::id::{CallId, CheckRunId, RunId, SessionId};
use lictor_core::io::{CheckResult, CheckRun, Input, Notice};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::timers::Timers;
use super::{CheckRunEvent, HostChange, Kind, Workload, json, read};
use crate::check::exec::Jobs;
use crate::check::exec::buffers::Collected;
use crate::check::exec::deadline::Deadline;
use crate::check::exec::gated::GatedRollouts;
use crate::check::exec::intent::SOME_NODES;
use crate::check::exec::interference::{check_keys_removed, is_undisturbed, is_valid_reason, may_be_denied};
use crate::check::exec::outages::Outages;
use crate::check::{CheckOutcome, Checker};
use crate::event_log::{self, name};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, Phase, World, log_event};
use crate::stats::{Counts, counts};
use crate::tally::exempts;
use crate::{require, violation};
use children::Child;
use controls::{ControlCounts, Controls, Draft};

/// How long open jobs may keep running after the workload stops. The jobs are then interrupted, because some commands
/// never exit.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between attempts to create the ACL tokens that the simulated users still lack.
const TOKEN_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of concurrent jobs.
const MAX_JOBS: usize = 3;

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "exec",
    draw: |rng, cluster| json(&Settings::draw(rng, cluster.agents)),
    build: |_, settings| Ok(Box::new(Executors::new(read(settings)?)?)),
};

/// The workload's settings in a plan.
#[derive(Debug, Serialize, Deserialize)]
struct Settings {
    #[serde(flatten)]
    plan: ExecPlan,
    /// The settings for named commands, timeouts and rollouts. If they are absent, as in plans from release 0.2.0, all
    /// jobs are plain shell commands.
    #[serde(default)]
    controls: Option<Controls>,
}

impl Settings {
    fn draw(rng: &mut Rng, agents: usize) -> Self {
        Self { plan: ExecPlan::draw(rng, agents), controls: (!rng.one_in(5)).then(|| Controls::draw(rng, agents)) }
    }
}

/// The settings of the remote execution workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExecPlan {
    /// The range of the pause between two jobs.
    pub pause_ms: (u64, u64),
    /// The maximum number of output bytes that an agent forwards for one command.
    pub output_bytes: u64,
    /// The output size at which an agent switches to direct delivery. The agent sends any further output straight to
    /// the coordinator, bypassing the raft log.
    pub direct_after: u64,
    /// The rate limit for directly sent output, in bytes per second.
    pub direct_rate: u32,
    /// The size limit of a job's output buffer, in bytes. An agent uses this buffer to hold output for the user.
    pub inbox_bytes: usize,
    /// The maximum number of jobs that an agent runs concurrently.
    pub jobs: usize,
    /// The hosts on which remote execution is disabled.
    pub disabled: Vec<usize>,
}

impl ExecPlan {
    fn draw(rng: &mut Rng, agents: usize) -> Self {
        Self {
            pause_ms: (200, rng.between(500, 6_000)),
            output_bytes: *rng.pick(&[10_000, 1 << 20, 64 << 20]),
            direct_after: *rng.pick(&[0, 4_096, 64 << 10, 64 << 10, u64::MAX]),
            direct_rate: *rng.pick(&[1 << 20, 8 << 20]),
            inbox_bytes: *rng.pick(&[64 << 10, 256 << 10, 4 << 20]),
            jobs: rng.between(1, 4) as usize,
            disabled: (0..agents).filter(|_| rng.one_in(8)).collect(),
        }
    }
}

counts! {
    /// Counts of remote execution events.
    Executed {
        /// Jobs started.
        begun: "jobs started",
        /// Commands started.
        started: "commands started",
        /// Acknowledgements that reached a user.
        acknowledged: "acknowledged",
        /// Command exits that were reported to a user.
        ended: "exited",
        /// Commands killed.
        killed: "killed",
        /// Bytes written by commands.
        bytes: "bytes written",
        /// Bytes of output that reached users directly.
        collected: "bytes received directly",
        /// Bytes of output that reached users through the store.
        read: "bytes received through the store",
        /// Commands whose output was written to the KV store because direct streaming failed.
        turned_back: "fallbacks to the store",
        /// Jobs that finished.
        finished: "jobs finished",
        /// Jobs that failed.
        failed: "jobs failed",
        /// Users who disconnected without cleaning up.
        vanished: "users disconnected",
    }
}

/// The remote execution workload.
#[derive(Debug)]
pub struct Executors {
    plan: ExecPlan,
    rng: Rng,
    /// The running jobs, keyed by job number.
    open: BTreeMap<u64, Executor>,
    /// The open calls, each with its job and the coordinator's request ID.
    asked: BTreeMap<CallId, (u64, RequestId)>,
    timers: Timers<Step>,
    jobs: Jobs,
    children: BTreeMap<(usize, RunId), Child>,
    counts: Executed,
    controls: Option<Controls>,
    control_counts: ControlCounts,
    /// The timeout of each command, keyed by host and run ID. Entries outlive their commands, because a timeout may
    /// still fire before the agent learns that the command has exited.
    deadlines: BTreeMap<(usize, RunId), Deadline>,
    outages: Outages,
    /// The time until which each host's instance is down for a reason other than a command.
    crashes: BTreeMap<usize, Instant>,
    gated: GatedRollouts,
    /// Maps node names to hosts. Includes every name that has ever been in use.
    hosts: BTreeMap<String, usize>,
}

/// A user who is running a job.
#[derive(Debug)]
struct Executor {
    host: usize,
    machine: Coordinator,
    began: Instant,
    /// The members that advertised remote execution when the coordinator listed them.
    advertising: BTreeSet<String>,
    /// The time of the next scheduled wake-up.
    armed: Instant,
    /// Whether the user sometimes stops reading for a while.
    is_slow: bool,
    /// The events that the user has not read yet. While this queue is not empty, a timer is set for the user to resume
    /// reading.
    undelivered: VecDeque<CoordinatorEvent>,
}

/// A scheduled step of the workload.
#[derive(Debug)]
enum Step {
    /// A new job starts.
    Begin,
    /// The timeout of a job's coordinator expires.
    Wake(u64),
    /// The user resumes reading.
    Resume(u64),
    /// The connection for a request was refused or broken.
    Refused(u64, RequestId),
    /// The user interrupts the job.
    Interrupt(u64),
    /// The user disconnects without cleaning up.
    Disconnect(u64),
    /// A command runs its next step.
    Child(usize, RunId),
    /// Checks whether a command has met its deadline. The fields are the host, its generation (start count) and the ID
    /// of the command's run.
    Deadline(usize, u64, RunId),
    /// A health check produces a result. The first two fields are the host and its generation.
    Probed(usize, u64, CheckRunId, CheckResult),
    /// The forger sends a request.
    Forge(Box<Request>),
    /// The users' missing tokens are created.
    CreateTokens,
}

impl Workload for Executors {
    fn name(&self) -> &'static str {
        "exec"
    }

    fn configure(&self, host: usize, config: &mut Config) {
        let ExecPlan { output_bytes, direct_after, direct_rate, inbox_bytes, jobs, .. } = self.plan;
        config.exec = config::Exec {
            enabled: !self.plan.disabled.contains(&host),
            jobs,
            output_bytes,
            direct_after,
            direct_rate,
            inbox_bytes,
            ..config::Exec::default()
        };
        if let Some(controls) = &self.controls {
            controls.configure(host, config);
        }
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Collected)]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("exec", 0);
        self.jobs.limit = world.hosts[0].config.exec.output_bytes;
        self.hosts.extend(world.hosts.iter().enumerate().map(|(number, host)| (host.config.name.clone(), number)));
        if self.controls.is_some() && world.plan.has_access_control() {
            self.timers.set(world, TOKEN_INTERVAL, Step::CreateTokens);
        }
        // Give the cluster time to form before the first job starts.
        self.timers.set(world, Duration::from_secs(2), Step::Begin);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        match self.timers.take(timer) {
            Step::Begin => self.begin_execution(world),
            Step::Wake(job) => self.wake_job(world, job),
            Step::Resume(job) => self.resume_user(world, job),
            Step::Refused(job, request) => {
                let why = RequestError { text: "connection refused".to_owned(), is_transient: true };
                let now = world.now();
                self.with_job(world, job, |machine| machine.handle_answer(now, request, Err(why)))
            }
            Step::Interrupt(job) => {
                let now = world.now();
                self.with_job(world, job, |machine| machine.interrupt(now))
            }
            Step::Disconnect(job) => {
                log_event!(world, event_log::Kind::Client, "the user of job {job} disconnects without cleaning up");
                if self.open.remove(&job).is_some() {
                    self.counts.vanished += 1;
                }
                self.drop_calls_of(job);
                Ok(())
            }
            Step::Child(host, id) => self.handle_child_step(world, host, id),
            Step::Deadline(host, generation, _) | Step::Probed(host, generation, ..)
                if world.agent(host).is_none() || world.hosts[host].generation != generation =>
            {
                Ok(())
            }
            Step::Deadline(host, _, id) => self.check_deadline(world, host, id),
            Step::Probed(host, _, id, finding) => {
                world.feed(host, Input::CheckDone { id, finding });
                Ok(())
            }
            Step::Forge(request) => {
                self.forge(world, *request);
                Ok(())
            }
            Step::CreateTokens => {
                // A restore can remove the tokens again.
                if world.phase() == Phase::Faults {
                    callers::create_tokens(world);
                    self.timers.set(world, TOKEN_INTERVAL, Step::CreateTokens);
                }
                Ok(())
            }
        }
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        match change {
            HostChange::Started => drop(self.hosts.insert(world.hosts[host].config.name.clone(), host)),
            HostChange::Stopped => self.end_children(world, host),
            HostChange::Wiped => {}
        }
        Ok(())
    }

    fn handle_check_run(&mut self, world: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        if let CheckRunEvent::Started(run) = event
            && connects_to(run, controls::CHECK_ADDRESS)
        {
            self.probe(world, host, run);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, open: OpenCall, answer: Answer) -> CheckOutcome {
        let Some((job, request)) = self.asked.remove(&id) else { return Ok(()) };
        let Answer::Reply(reply) = answer else {
            self.timers.set(world, Duration::from_millis(1), Step::Refused(job, request));
            return Ok(());
        };
        self.gated.handle_reply(job, &open.call.request, &reply);
        match &reply {
            Ok(Response::Collected(pieces)) => {
                self.counts.collected += pieces.iter().map(|piece| piece.output.len() as u64).sum::<u64>();
            }
            Ok(Response::Members(members)) => {
                let enabled =
                    members.iter().filter(|member| member.tags.get(config::EXEC_TAG).is_some_and(|tag| tag == "1"));
                self.open
                    .entry(job)
                    .and_modify(|user| user.advertising.extend(enabled.map(|member| member.name.clone())));
            }
            Ok(Response::KvEntries(read)) => {
                self.counts.read += read.value.iter().map(|entry| entry.value.len() as u64).sum::<u64>();
            }
            _ => {}
        }
        let reply = reply.map_err(|error| RequestError { is_transient: is_transient(&error), text: error.to_string() });
        let now = world.now();
        self.with_job(world, job, |machine| machine.handle_answer(now, request, reply))
    }

    fn handle_child(&mut self, world: &mut World, host: usize, action: &Action) -> CheckOutcome {
        self.perform_action(world, host, action)
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        match notice {
            Notice::Exec(JobEvent::Uncollected { .. }) => self.counts.turned_back += 1,
            Notice::Exec(JobEvent::Lost { place, why }) => {
                require!(
                    is_valid_reason(world, host, place.session(), why),
                    "exec/gives-up-with-reason",
                    [Host(host)],
                    "{} abandoned the job {place:?} for a reason that does not apply: {why:?}",
                    name(host)
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Schedules the interruption of all open jobs.
    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        for job in self.open.keys() {
            self.timers.set(world, TIMEOUT, Step::Interrupt(*job));
        }
        Ok(())
    }

    /// Allows time for all of the following:
    ///
    /// - The jobs are interrupted.
    /// - Their sessions expire after twice the 15-second TTL, possibly under a new leader.
    /// - Commands that ignore SIGTERM are killed.
    fn time_to_finish(&self, world: &World) -> Duration {
        world.time_to_see_all() + TIMEOUT + Duration::from_secs(90)
    }

    /// Checks that the jobs have left no keys, sessions or running commands behind.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        require!(self.open.is_empty(), "exec/jobs-end", [], "the jobs {:?} have not finished", self.open.keys());
        if let Some((host, run)) = self.running().next() {
            return Err(violation!(
                "exec/commands-end",
                [Host(host)],
                "{} is still running the command of job {}",
                name(host),
                run.job
            ));
        }
        let model = &world.record.model;
        let left = model.sessions.alive().find(|session| self.jobs.has_session(session.id));
        require!(left.is_none(), "exec/sessions-end", [], "the session {left:?} of a finished job still exists");
        check_keys_removed(model)
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.time_to_register() + self.time_to_finish(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("exec", [self.counts.named(), self.control_counts.named()].concat())]
    }
}

impl Executors {
    fn new(Settings { plan, controls }: Settings) -> Result<Self, String> {
        controls.iter().try_for_each(Controls::validate)?;
        Ok(Self {
            jobs: Jobs::new(plan.output_bytes),
            plan,
            rng: Rng::seeded(0),
            open: BTreeMap::new(),
            asked: BTreeMap::new(),
            timers: Timers::default(),
            children: BTreeMap::new(),
            counts: Executed::default(),
            controls,

            control_counts: ControlCounts::default(),
            deadlines: BTreeMap::new(),
            outages: Outages::default(),
            crashes: BTreeMap::new(),
            gated: GatedRollouts::default(),
            hosts: BTreeMap::new(),
        })
    }

    fn options(&mut self) -> Options {
        let rng = &mut self.rng;
        Options {
            node: if rng.one_in(4) { SOME_NODES.to_owned() } else { String::new() },
            service: if rng.one_in(6) { "service-0".to_owned() } else { String::new() },
            wait: Duration::from_millis(*rng.pick(&[500, 2_000, 5_000])),
            wait_repl: Duration::from_millis(*rng.pick(&[1, 50, 200])),
            stale: rng.one_in(8),
            max_parallel: rng.one_in(6).then(|| rng.between(1, 3) as usize),
            ..Options::default()
        }
    }

    fn begin_execution(&mut self, world: &mut World) -> CheckOutcome {
        if world.phase() != Phase::Faults {
            return Ok(());
        }
        let pause = self.rng.micros((self.plan.pause_ms.0 * 1_000, self.plan.pause_ms.1 * 1_000));
        let host = self.rng.below(world.host_count() as u64) as usize;
        let user_action = self.rng.below(8);
        let action_after = self.rng.duration(Duration::from_millis(10), Duration::from_secs(8));
        let options = self.options();
        self.timers.set(world, pause, Step::Begin);
        if world.agent(host).is_none() || self.open.len() >= MAX_JOBS {
            return Ok(());
        }
        let job = self.jobs.create();
        let Draft { command, options, min_healthy_time, intent } = self.draw_job(world, job, options);
        log_event!(
            world,
            event_log::Kind::Client,
            "a user starts job {job} on {}: {} {intent:?}",
            name(host),
            event_log::request::job(&options)
        );
        self.control_counts.forbidden += u64::from(intent.is_forbidden);
        *self.jobs.intent(job) = intent;
        let machine = Coordinator::new(command, options)
            .and_then(|machine| machine.with_min_healthy_time(min_healthy_time))
            .map_err(|why| violation!("exec/job-accepted", [], "job {job} was rejected: {why}"))?;
        let is_slow = self.rng.one_in(4);
        let executor = Executor {
            host,
            machine,
            began: world.now(),
            advertising: BTreeSet::new(),
            armed: Instant::NEVER,
            is_slow,
            undelivered: VecDeque::new(),
        };
        self.open.insert(job, executor);
        self.counts.begun += 1;
        match user_action {
            0 => self.timers.set(world, action_after, Step::Interrupt(job)),
            1 => self.timers.set(world, action_after, Step::Disconnect(job)),
            _ => {}
        }
        self.with_job(world, job, |_| ())
    }

    fn wake_job(&mut self, world: &mut World, job: u64) -> CheckOutcome {
        let now = world.now();
        let Some(executor) = self.open.get_mut(&job) else { return Ok(()) };
        executor.armed = Instant::NEVER;
        self.with_job(world, job, |machine| {
            if machine.poll_timeout() <= now {
                machine.handle_timeout(now);
            }
        })
    }

    /// Calls `act` on a job's coordinator, and then handles the coordinator's outputs.
    fn with_job(&mut self, world: &mut World, job: u64, act: impl FnOnce(&mut Coordinator)) -> CheckOutcome {
        let Some(executor) = self.open.get_mut(&job) else { return Ok(()) };
        act(&mut executor.machine);
        while let Some(executor) = self.open.get_mut(&job)
            && let Some(output) = executor.machine.poll_output()
        {
            let host = executor.host;
            match output {
                Output::Request { id, call } => self.ask_for_job(world, job, host, id, *call)?,
                Output::Cancel(id) => self.forget_for_job(world, job, id),
                Output::Event(event) => self.queue_job_event(world, job, event)?,
            }
        }
        let Some(executor) = self.open.get_mut(&job) else { return Ok(()) };
        // An interrupted job ends without waiting for its user to read the remaining events.
        let over = executor.machine.outcome();
        if over == Some(Outcome::Interrupted) || (over.is_some() && executor.undelivered.is_empty()) {
            let advertising = std::mem::take(&mut executor.advertising);
            self.open.remove(&job);
            self.drop_calls_of(job);
            if over == Some(Outcome::Success) {
                // Only an agent without a token may leave open whether it takes part.
                let must_answer = |node: &str| {
                    advertising.contains(node)
                        || world.hosts.iter().any(|host| {
                            host.config.name == node && host.config.exec.enabled && !host.config.acl.is_on()
                        })
                };
                return self
                    .jobs
                    .succeeded(job, must_answer)
                    .map_err(|why| violation!("exec/job-correct", [], "job {job}: {why}"));
            }
            return Ok(());
        }
        let due = executor.machine.poll_timeout().max(world.now());
        if due < executor.armed {
            executor.armed = due;
            self.timers.set_at(world, due, Step::Wake(job));
        }
        Ok(())
    }

    /// Delivers an event to a job's user, or queues it until the user resumes reading.
    fn queue_job_event(&mut self, world: &mut World, job: u64, event: CoordinatorEvent) -> CheckOutcome {
        self.gated.handle_event(world.now(), job, &event);
        let Self { rng, open, jobs, .. } = self;
        if let CoordinatorEvent::Session(session) = &event {
            jobs.session_created(job, *session);
        }
        let Some(executor) = open.get_mut(&job) else { return Ok(()) };
        let waits = !executor.undelivered.is_empty();
        if waits || (executor.is_slow && rng.one_in(30)) {
            executor.undelivered.push_back(event);
            if !waits {
                let pause = rng.duration(Duration::from_millis(10), Duration::from_secs(15));
                self.timers.set(world, pause, Step::Resume(job));
            }
            return Ok(());
        }
        executor.machine.told(world.now());
        self.deliver_job_event(world, job, event)
    }

    /// Delivers the queued events when a user resumes reading.
    fn resume_user(&mut self, world: &mut World, job: u64) -> CheckOutcome {
        let now = world.now();
        let Some(executor) = self.open.get_mut(&job) else { return Ok(()) };
        for event in std::mem::take(&mut executor.undelivered) {
            self.deliver_job_event(world, job, event)?;
            self.with_job(world, job, |machine| machine.told(now))?;
        }
        Ok(())
    }

    fn ask_for_job(&mut self, world: &mut World, job: u64, host: usize, id: RequestId, mut call: Call) -> CheckOutcome {
        if let Request::Event(event::Request::Fire(event)) = &call.request
            && event.node_filter.starts_with('^')
        {
            self.gated.check_batch(world, job, &batch_of(event))?;
            self.jobs.intent(job).started.get_or_insert_default().extend(batch_of(event));
        }
        self.intercept(world, job, &mut call.request);
        let ask = Ask::new(call.request);
        match world.ask(host, if call.token.is_some() { ask.with_token(call.token) } else { ask }) {
            Some(number) => drop(self.asked.insert(number, (job, id))),
            None => self.timers.set(world, Duration::from_millis(5), Step::Refused(job, id)),
        }
        Ok(())
    }

    fn forget_for_job(&mut self, world: &mut World, job: u64, id: RequestId) {
        let Some((&call, _)) = self.asked.iter().find(|(_, asked)| **asked == (job, id)) else { return };
        self.asked.remove(&call);
        world.forget(call);
    }

    /// Drops the open calls of a job.
    fn drop_calls_of(&mut self, job: u64) {
        self.asked.retain(|_, (of, _)| *of != job);
    }

    fn deliver_job_event(&mut self, world: &mut World, job: u64, event: CoordinatorEvent) -> CheckOutcome {
        log_event!(world, event_log::Kind::Client, "job {job}: {event:?}");
        self.check_controls(world, job, &event)?;
        let counts = &mut self.counts;
        match &event {
            CoordinatorEvent::Acknowledged(_) => counts.acknowledged += 1,
            CoordinatorEvent::Ended { .. } => counts.ended += 1,
            CoordinatorEvent::Finished(summary) => {
                counts.finished += 1;
                let is_disturbed = || {
                    self.open.get(&job).is_none_or(|user| !is_undisturbed(world, user.began))
                        || self.jobs.is_rewritten(job, &world.record.model)
                        || summary
                            .unfinished
                            .iter()
                            .filter_map(|node| self.hosts.get(node))
                            .any(|host| may_be_denied(world, *host))
                };
                require!(
                    summary.unfinished.is_empty() || exempts("exec/no-needless-give-up", is_disturbed()),
                    "exec/no-needless-give-up",
                    [],
                    "job {job} stopped waiting for the nodes {:?} before their commands finished, although there are \
                     no faults",
                    summary.unfinished
                );
            }
            CoordinatorEvent::Failed(_) => counts.failed += 1,
            _ => {}
        }
        self.jobs
            .handle_event(job, event, &world.record.model)
            .map_err(|why| violation!("exec/job-correct", [], "job {job}: {why}"))
    }
}

/// Returns the names of the nodes in one batch of a rollout, parsed from the event's node filter.
pub(super) fn batch_of(event: &event::Event) -> BTreeSet<String> {
    event.node_filter.trim_matches(['^', '(', ')', '$']).split('|').map(str::to_owned).collect()
}

/// Returns whether an error is worth retrying. The HTTP API signals this through the status code.
pub(super) fn is_transient(error: &Error) -> bool {
    matches!(
        error,
        Error::NoLeader
            | Error::LeadershipLost
            | Error::LeaderUnreachable
            | Error::DatacenterUnreachable(_)
            | Error::NoServers
            | Error::DiskFull
            | Error::CannotCommit { .. }
            | Error::NoAnswer
            | Error::ShuttingDown
            | Error::Leaving
            | Error::Busy { what: Busy::OpenCalls | Busy::BlockedQueries | Busy::UncommittedBytes, .. }
    )
}

/// Returns the session of a job, given the environment of its command.
pub(super) fn session_of(env: &[(String, String)]) -> Option<SessionId> {
    env.iter().find(|(name, _)| name == "LICTOR_JOB_ID").and_then(|(_, id)| SessionId::parse(id))
}

/// Returns whether a health check connects to `target`.
pub(super) fn connects_to(run: &CheckRun, target: &str) -> bool {
    matches!(&run.question, CheckKind::Tcp { address } if address == target)
}
