//! Simulates users who run commands on many agents, with the coordinator of `lictor exec` (`users.rs`), and the commands
//! that the agents run (`children.rs`).
//!
//! One job may combine named commands, timeouts and health gates (`controls.rs`, `service.rs`) with canaries, filters and
//! other datacenters (`rollouts.rs`). With access control, some users have narrowly scoped tokens (`callers.rs`), and one
//! of them forges jobs (`forgery.rs`). Some users have an unreliable `connection.rs`, and an operator restricts busy
//! agents (`reloads.rs`).

mod callers;
mod children;
mod connection;
mod controls;
mod forgery;
mod late_renewals;
mod notices;
mod reloads;
mod rollouts;
mod service;
mod settings;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::Request;
use lictor_core::check_run::CheckKind;
use lictor_core::config::{self, Config};
use lictor_core::exec::child::Action;
use lictor_core::exec::coordinator::RequestId;
use lictor_core::id::{CallId, CheckRunId, RunId};
use lictor_core::io::{CheckResult, Input, Notice};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::timers::Timers;
use super::{CheckRunEvent, HostChange, Kind, Workload, json, read};
use crate::check::exec::buffers::Collected;
use crate::check::exec::deadline::Deadline;
use crate::check::exec::gated::GatedRollouts;
use crate::check::exec::interference::check_keys_removed;
use crate::check::exec::outages::Outages;
use crate::check::exec::reachability::DelayObserver;
use crate::check::exec::{Jobs, Run};
use crate::check::{CheckOutcome, Checker};
use crate::world::event_log::name;
use crate::world::fault::members::Return;
use crate::world::kernel::{Answer, OpenCall, Phase, World};
use crate::world::stats::{Counts, counts};
use crate::{require, violation};
use children::Child;
use controls::{ControlCounts, Controls};
use late_renewals::LateRenewals;
use reloads::Restriction;
use rollouts::{RolloutCounts, Rollouts};
pub use settings::ExecPlan;
pub(super) use settings::may_cause_leaves;
use settings::{RolloutSettings, Settings};
use users::{JobInput, User};

/// How long open jobs may keep running after the workload stops. The jobs are then interrupted, because some commands
/// never exit.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between attempts to create the ACL tokens that the simulated users still lack.
const TOKEN_INTERVAL: Duration = Duration::from_millis(500);

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: settings::KEY,
    draw: |rng, cluster| json(&Settings::draw(rng, cluster.agents)),
    build: |plan, settings| Ok(Box::new(Executors::new(Settings::read(plan, settings)?)?)),
};

/// The registry entry of the same workload with frequent jobs and all options. [`KIND`] takes over these settings if a
/// plan has both.
pub(super) const ROLLOUTS: Kind = Kind {
    key: settings::ROLLOUTS_KEY,
    draw: |rng, cluster| json(&RolloutSettings::draw(rng, cluster.agents)),
    build: |_, settings| Ok(Box::new(Executors::new(read::<RolloutSettings>(settings)?.into())?)),
};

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
    is_stopped: bool,
    /// The running jobs, keyed by job number.
    open: BTreeMap<u64, User>,
    /// The open calls, each with its job and the coordinator's request ID.
    asked: BTreeMap<CallId, (u64, RequestId)>,
    timers: Timers<Step>,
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
    /// The time at which each successful command of a health-gated rollout exited.
    gates: BTreeMap<Run, Instant>,
    /// The time since which all checks of each host's instance have passed.
    passing_since: BTreeMap<usize, Instant>,
    /// The starts of the service's checks, keyed by host and the check's address.
    check_starts: BTreeMap<(usize, &'static str), service::Starts>,
    restrictions: BTreeMap<usize, Restriction>,
    /// The hosts on which the job of another workload may occupy a slot.
    shared_hosts: BTreeSet<usize>,
    rollouts: Option<Rollouts>,
    rollout_counts: RolloutCounts,
}

/// A scheduled step of the workload.
#[derive(Debug)]
enum Step {
    /// A new job starts.
    Begin,
    /// A job's coordinator gets an input.
    Input(u64, JobInput),
    /// The user resumes reading.
    Resume(u64),
    /// The user disconnects without cleaning up.
    Disconnect(u64),
    /// Checks that a job advances on all of its targets.
    Inspect(u64),
    /// The events of the open jobs are fired again through this host.
    Repeat(usize),
    /// The operator restricts remote execution on a host.
    Restrict(usize),
    /// The operator reloads a restricted host.
    Reload(usize),
    /// An agent leaves the cluster, and returns.
    Leave(usize),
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
        if let Some(rollouts) = &self.rollouts {
            rollouts.configure(host, config);
        }
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Collected), Box::new(LateRenewals::default()), Box::new(DelayObserver::default())]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("exec", 0);
        if self.controls.is_some() && world.plan.has_access_control() {
            self.timers.set(world, TOKEN_INTERVAL, Step::CreateTokens);
        }
        // Give the cluster time to form before the first job starts.
        self.timers.set(world, Duration::from_secs(2), Step::Begin);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        match self.timers.take(timer) {
            Step::Begin => self.begin_job(world),
            Step::Input(job, input) => self.advance(world, job, input),
            Step::Resume(job) => self.resume_user(world, job),
            Step::Disconnect(job) => {
                self.disconnect(world, job);
                Ok(())
            }
            Step::Inspect(job) => self.inspect(world, job),
            Step::Repeat(host) => {
                self.repeat_events(world, host);
                Ok(())
            }
            Step::Restrict(host) => {
                self.restrict(world, host);
                Ok(())
            }
            Step::Reload(host) => {
                self.reload(world, host);
                Ok(())
            }
            Step::Leave(host) => {
                if world.phase() == Phase::Faults {
                    world.leave(host, Duration::from_secs(1), Return::Same);
                }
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
            HostChange::Started if !self.open.is_empty() => {
                let delay = self.rng.duration(Duration::from_millis(50), Duration::from_secs(1));
                self.timers.set(world, delay, Step::Repeat(host));
            }
            HostChange::Stopped => self.end_children(world, host),
            HostChange::Started | HostChange::Wiped => {}
        }
        Ok(())
    }

    fn handle_check_run(&mut self, world: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        if let CheckRunEvent::Started(run) = event
            && let CheckKind::Tcp { address } = &run.question
        {
            self.probe(world, host, run.id, address);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, open: OpenCall, answer: Answer) -> CheckOutcome {
        self.answer_reload(world, open.host, id, &answer);
        self.answer_job(world, id, &open, answer)
    }

    fn handle_child(&mut self, world: &mut World, host: usize, action: &Action) -> CheckOutcome {
        self.perform_action(world, host, action)
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        match notice {
            Notice::Exec(event) => self.check_notice(world, host, event),
            Notice::Left => self.check_left(host),
            _ => Ok(()),
        }
    }

    /// Schedules the interruption of all open jobs.
    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.is_stopped = true;
        for job in self.open.keys() {
            self.timers.set(world, TIMEOUT, Step::Input(*job, JobInput::Interrupt));
        }
        Ok(())
    }

    /// Allows time for all of the following:
    ///
    /// - The jobs are interrupted.
    /// - Their sessions expire after twice the 15-second TTL, possibly under a new leader.
    /// - Commands that ignore SIGTERM are killed.
    /// - Users in another datacenter, whose fault phase may be longer, stop submitting jobs.
    fn time_to_finish(&self, world: &World) -> Duration {
        let remote_users = Duration::from_secs(if world.plan.datacenter.is_some() { 30 } else { 0 });
        world.time_to_see_all() + TIMEOUT + Duration::from_secs(90) + remote_users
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
        let left = model.sessions.alive().find(|session| Jobs::lock(world).job_with(session.id).is_some());
        require!(left.is_none(), "exec/sessions-end", [], "the session {left:?} of a finished job still exists");
        check_keys_removed(model)
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.time_to_register() + self.time_to_finish(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        let exec = [self.counts.named(), self.control_counts.named()].concat();
        vec![("exec", exec), ("rollouts", self.rollout_counts.named())]
    }
}

impl Executors {
    fn new(Settings { plan, controls, rollouts }: Settings) -> Result<Self, String> {
        controls.iter().try_for_each(Controls::validate)?;
        Ok(Self {
            plan,
            rng: Rng::seeded(0),
            is_stopped: false,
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
            gates: BTreeMap::new(),
            passing_since: BTreeMap::new(),
            check_starts: BTreeMap::new(),
            restrictions: BTreeMap::new(),
            shared_hosts: BTreeSet::new(),
            rollouts,
            rollout_counts: RolloutCounts::default(),
        })
    }
}
