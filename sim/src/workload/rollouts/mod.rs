//! A workload of `lictor exec` users. Their random jobs cover every option: rollouts, filters, prefixes, remote
//! datacenters and all kinds of commands. Large outputs and slow users are left to the `exec` workload.
//!
//! [`spec`] generates the jobs, and [`judge`] models each coordinator. A [`raw`] client tests the agents without a
//! coordinator.

mod judge;
mod late_renewals;
mod raw;
mod spec;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::Request;
use lictor_core::api::agent::ServiceDefinition;
use lictor_core::config::Config;
use lictor_core::exec::JobEvent;
use lictor_core::exec::child::{Action, Ended, Event as ChildEvent};
use lictor_core::exec::coordinator::{self, Canary, Coordinator, Outcome, Output, RequestError, RequestId};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::id::{CallId, RunId, SessionId};
use lictor_core::io::{Input, Notice};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::exec::{is_transient, session_of};
use super::timers::Timers;
use super::{CheckRunEvent, HostChange, Kind, Workload, json, read};
use crate::check::exec::interference::{check_keys_removed, is_rewritten};
use crate::check::exec::job_of;
use crate::check::{CheckOutcome, Checker};
use crate::event_log::{self, name};
use crate::fault::Severity;
use crate::fault::members::Return;
use crate::kernel::remote::datacenter_name;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, Phase, World, log_event};
use crate::stats::{Counts, counts};
use crate::tally::exempts;
use crate::{require, violation};
use judge::Judge;
use raw::Raw;
use spec::{SERVICE, Spec};

/// The registry entry of the `rollouts` workload.
pub(super) const KIND: Kind = Kind {
    key: "rollouts",
    draw: |rng, cluster| json(&Settings::draw(rng, cluster.agents)),
    build: |_, settings| Ok(Box::new(Users::new(read(settings)?))),
};

/// Maximum number of concurrent jobs per datacenter.
const MAX_JOBS: usize = 3;

/// Settings of the agents.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The hosts that have remote execution disabled.
    disabled: Vec<usize>,
    /// For each host, the tag of its service, or `None` if the host does not run the service.
    tags: Vec<Option<String>>,
    /// The settings for the raw client, which speaks the remote execution protocol directly, without a coordinator.
    /// `None` disables this client.
    #[serde(default)]
    raw: Option<raw::Settings>,
}

impl Settings {
    fn draw(rng: &mut Rng, agents: usize) -> Self {
        Self {
            disabled: (0..agents).filter(|_| rng.one_in(8)).collect(),
            tags: (0..agents).map(|_| rng.pick(&[None, Some("blue"), Some("green")]).map(str::to_owned)).collect(),
            raw: Some(raw::Settings::draw(rng)),
        }
    }
}

counts! {
    /// Counts of jobs by outcome.
    Outcomes {
        /// Jobs that succeeded.
        succeeded: "succeeded",
        /// Jobs whose command did not succeed on every node.
        unsuccessful: "unsuccessful",
        /// Jobs that could not be run.
        failed: "failed",
        /// Jobs that their users interrupted.
        interrupted: "interrupted",
        /// Jobs with invalid options.
        rejected: "rejected",
        /// Commands that agents started.
        commands: "commands started",
    }
}

/// The jobs of all datacenters. Each entry holds the job, the datacenter in which the job must run, and the nodes that
/// have started the job.
#[derive(Debug, Default)]
struct AllJobs(Vec<(Spec, String, BTreeSet<String>)>);

/// A running job.
#[derive(Debug)]
struct Job {
    host: usize,
    coordinator: Coordinator,
    judge: Judge,
    /// The pending requests, each with its call ID. The call ID is `None` if the connection was refused.
    requests: BTreeMap<RequestId, (Option<CallId>, Request)>,
    /// The number of requests that remain until the user interrupts the job.
    interrupt_after: Option<u64>,
    /// The time of the next scheduled wake-up.
    armed: Instant,
}

/// A running command.
#[derive(Debug)]
struct Child {
    /// The output that the command has yet to write.
    output: Bytes,
    /// The exit code, or `None` if the command has received a signal.
    code: Option<i32>,
    credit: usize,
}

/// A scheduled step of the workload.
#[derive(Clone, Copy, Debug)]
enum Step {
    Begin,
    Raw,
    Wake(u64),
    Interrupt(u64),
    /// A request fails because its connection was refused or broken.
    Refused(u64, RequestId),
    /// A running command makes progress. The fields are the host, its generation and the run ID.
    Child(usize, u64, RunId),
    Leave(usize),
}

/// The rollout workload for one datacenter. It simulates the users who start jobs, and the commands that these jobs
/// run.
#[derive(Debug)]
struct Users {
    settings: Settings,
    rng: Rng,
    timers: Timers<Step>,
    jobs: BTreeMap<u64, Job>,
    children: BTreeMap<(usize, RunId), Child>,
    counts: Outcomes,
    raw: Raw,
}

impl Users {
    fn new(settings: Settings) -> Self {
        let (jobs, children) = (BTreeMap::new(), BTreeMap::new());
        Self {
            settings,
            rng: Rng::seeded(0),
            timers: Timers::default(),
            jobs,
            children,
            counts: Outcomes::default(),
            raw: Raw::new(),
        }
    }

    fn begin_job(&mut self, world: &mut World) -> CheckOutcome {
        if world.phase() != Phase::Faults {
            return Ok(());
        }
        self.timers.set(world, Duration::from_millis(self.rng.between(100, 2_000)), Step::Begin);
        let mut spec = Spec::draw(&mut self.rng, world.plan.datacenter.as_ref().map_or(1, |place| place.datacenters));
        if self.rng.one_in(6) {
            return self.check_rejection(&mut spec);
        }
        if self.jobs.len() >= MAX_JOBS {
            return Ok(());
        }
        let (id, host) = (spec.id, self.rng.below(world.host_count() as u64) as usize);
        log_event!(
            world,
            event_log::Kind::Client,
            "a user starts job {id} on {}: {}",
            name(host),
            event_log::request::job(&spec.options)
        );
        let coordinator = Coordinator::new(spec.command.clone(), spec.options.clone())
            .map_err(|why| violation!("rollouts/job-accepted", [], "{spec:?} was rejected: {why}"))?;
        let here = datacenter_name(world.datacenter_number());
        let target = spec.options.datacenter.clone().unwrap_or_else(|| here.clone());
        let is_remote = target != here;
        world.record.shared.lock::<AllJobs>().0.push((spec.clone(), target, BTreeSet::new()));
        let judge = Judge::new(spec, is_remote, world.now());
        let interrupt_after = self.rng.one_in(5).then(|| self.rng.below(12));
        let job = Job { host, coordinator, judge, requests: BTreeMap::new(), interrupt_after, armed: Instant::NEVER };
        self.jobs.insert(id, job);
        self.advance(world, id, |_| {})
    }

    fn continue_raw(&mut self, world: &mut World) -> CheckOutcome {
        let mut client = self.raw.client();
        if client.tick(world)? {
            self.timers.set(world, raw::TICK, Step::Raw);
        }
        let may_leave = |_: &usize| Severity::of(&world.plan.faults) == Severity::Full && self.rng.one_in(100);
        if let Some(host) = client.gated_host().filter(may_leave) {
            self.timers.set(world, Duration::ZERO, Step::Leave(host));
        }
        Ok(())
    }

    fn check_rejection(&mut self, spec: &mut Spec) -> CheckOutcome {
        self.counts.rejected += 1;
        let is_expected = spec.invalidate(&mut self.rng);
        let error = Coordinator::new(spec.command.clone(), spec.options.clone()).err();
        require!(
            error.as_ref().is_some_and(is_expected),
            "rollouts/invalid-job-rejected",
            [],
            "the invalid job {spec:?} was not rejected with the expected error: got {error:?}"
        );
        let canary = *self.rng.pick(&["0", "0%", "101%", "-1", "%"]);
        require!(
            Canary::parse(canary).is_none(),
            "rollouts/invalid-job-rejected",
            [],
            "the invalid canary size `{canary}` was accepted"
        );
        Ok(())
    }

    /// Applies `input` to a job, and carries out the outputs of the job's coordinator.
    fn advance(&mut self, world: &mut World, id: u64, input: impl FnOnce(&mut Job)) -> CheckOutcome {
        let Some(job) = self.jobs.get_mut(&id) else { return Ok(()) };
        input(job);
        while let Some(output) = job.coordinator.poll_output() {
            match output {
                Output::Request { id: request, call } => {
                    job.judge.check_request(&call)?;
                    let asked = world.ask(job.host, Ask::of((*call).clone()));
                    job.requests.insert(request, (asked, call.request));
                    if asked.is_none() {
                        self.timers.set(world, Duration::from_millis(5), Step::Refused(id, request));
                    }
                    if job.interrupt_after == Some(0) {
                        self.timers.set(world, Duration::ZERO, Step::Interrupt(id));
                    }
                    job.interrupt_after = job.interrupt_after.and_then(|count| count.checked_sub(1));
                }
                Output::Cancel(request) => {
                    if let Some((Some(call), _)) = job.requests.remove(&request) {
                        world.forget(call);
                    }
                }
                Output::Event(event) => {
                    log_event!(world, event_log::Kind::Client, "job {id}: {event:?}");
                    job.judge.check_event(world, &event)?;
                    job.coordinator.told(world.now());
                }
            }
        }
        let Some(outcome) = job.coordinator.outcome() else {
            let due = job.coordinator.poll_timeout().max(world.now());
            if due < job.armed {
                job.armed = due;
                self.timers.set_at(world, due, Step::Wake(id));
            }
            return Ok(());
        };
        job.judge.check_outcome(outcome)?;
        require!(
            job.requests.is_empty(),
            "rollouts/requests-cancelled",
            [],
            "job {id} ended without cancelling its pending requests {:?}",
            job.requests
        );
        self.jobs.remove(&id);
        *match outcome {
            Outcome::Success => &mut self.counts.succeeded,
            Outcome::Unsuccessful => &mut self.counts.unsuccessful,
            Outcome::Failed => &mut self.counts.failed,
            Outcome::Interrupted => &mut self.counts.interrupted,
        } += 1;
        Ok(())
    }

    fn answer(&mut self, world: &mut World, id: u64, request: RequestId, answer: coordinator::Answer) -> CheckOutcome {
        let now = world.now();
        self.advance(world, id, |job| {
            if let Some((_, asked)) = job.requests.remove(&request) {
                job.judge.handle_answer(&asked, &answer);
                job.coordinator.handle_answer(now, request, answer);
            }
        })
    }

    /// Checks that the agent on `host` may run a command. Returns the command's output and exit code.
    fn check_start(
        &self,
        world: &World,
        host: usize,
        command: &CommandSpec,
        session: Option<SessionId>,
    ) -> Result<(Vec<u8>, i32), String> {
        let (config, mut jobs) = (&world.hosts[host].config, world.record.shared.lock::<AllJobs>());
        let Some((spec, datacenter, started)) = jobs.0.iter_mut().find(|(spec, ..)| spec.command == *command) else {
            return Err(violation!(
                "rollouts/command-intact",
                [Host(host)],
                "an agent ran the command {command:?}, which does not belong to any job"
            ));
        };
        let tag = self.settings.tags.get(host).and_then(Option::as_ref);
        require!(
            config.exec.enabled
                && *datacenter == config.datacenter
                && spec.matches_name(&config.name)
                && spec.matches_service(tag.map(std::slice::from_ref))
                && (started.insert(config.name.clone())
                    || exempts(
                        "rollouts/runs-once-where-addressed",
                        session.is_some_and(|id| is_rewritten(&world.record.model, id))
                    )),
            "rollouts/runs-once-where-addressed",
            [Host(host)],
            "{} runs the job {spec:?}, although the job does not target that node or has already run there",
            name(host)
        );
        Ok(spec.result_on(&config.name))
    }

    fn schedule_child(&mut self, world: &mut World, host: usize, id: RunId) {
        let step = Step::Child(host, world.hosts[host].generation, id);
        self.timers.set(world, Duration::from_millis(self.rng.between(1, 150)), step);
    }

    fn continue_child(&mut self, world: &mut World, host: usize, id: RunId) {
        let Some(child) = self.children.get_mut(&(host, id)) else { return };
        if child.output.is_empty() || child.code.is_none() {
            world.feed(host, Input::Child { id, event: ChildEvent::Ended(Ended::Exited { code: child.code }) });
            self.children.remove(&(host, id));
            return;
        }
        let length = (*self.rng.pick(&[1, 30, 10_000, 40_000])).min(child.output.len()).min(child.credit);
        child.credit -= length;
        if length > 0 {
            world.feed(host, Input::Child { id, event: ChildEvent::Wrote(child.output.split_to(length)) });
        }
        self.schedule_child(world, host, id);
    }
}

impl Workload for Users {
    fn name(&self) -> &'static str {
        "rollouts"
    }

    fn configure(&self, host: usize, config: &mut Config) {
        config.exec.enabled = !self.settings.disabled.contains(&host);
        // These jobs are shell commands, and their deadlines do not allow for a queue.
        config.exec.commands.only_named = false;
        config.exec.jobs = lictor_core::config::Exec::default().jobs;
        // The coordinator reads these settings from the agent's self-description. In production, the daemon fills them
        // in.
        config.settings.node_name.clone_from(&config.name);
        config.settings.datacenter.clone_from(&config.datacenter);
        config.local.sync_interval = Duration::from_secs(5);
        if let Some(Some(tag)) = self.settings.tags.get(host) {
            // With access control, services in configuration files must have this name prefix, because their token may
            // not register other names.
            let (id, name, tags) = (SERVICE.to_owned(), "many-rollout".to_owned(), Some(vec![tag.clone()]));
            config.local.definitions.services.push(ServiceDefinition {
                id,
                name,
                tags,
                ..ServiceDefinition::default()
            });
        }
        if let Some(raw) = self.settings.raw {
            raw.configure(host, config);
        }
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(self.raw.clone()), Box::new(late_renewals::LateRenewals::default())]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("rollouts", 0);
        self.timers.set(world, Duration::from_secs(2), Step::Begin);
        if self.settings.raw.is_some() {
            self.raw.client().begin(world);
            self.timers.set(world, Duration::from_secs(2), Step::Raw);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let now = world.now();
        match self.timers.take(timer) {
            Step::Begin => self.begin_job(world)?,
            Step::Raw => self.continue_raw(world)?,
            Step::Wake(id) => self.advance(world, id, |job| {
                if job.armed == now {
                    job.armed = Instant::NEVER;
                    job.coordinator.handle_timeout(now);
                }
            })?,
            Step::Interrupt(id) => self.advance(world, id, |job| {
                job.judge.handle_interrupt();
                job.coordinator.interrupt(now);
            })?,
            Step::Refused(id, request) => {
                let error = RequestError { text: "connection refused".to_owned(), is_transient: true };
                self.answer(world, id, request, Err(error))?;
            }
            Step::Child(host, generation, id) if world.hosts[host].generation == generation => {
                self.continue_child(world, host, id);
            }
            Step::Leave(host) if world.phase() == Phase::Faults => {
                world.leave(host, Duration::from_secs(1), Return::Same);
            }
            Step::Child(..) | Step::Leave(_) => {}
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, call: CallId, open: OpenCall, answer: Answer) -> CheckOutcome {
        self.raw.client().handle_answer(world, call, &open, &answer)?;
        let found = self.jobs.iter().find_map(|(id, job)| {
            job.requests.iter().find(|(_, (asked, _))| *asked == Some(call)).map(|(request, _)| (*id, *request))
        });
        let Some((id, request)) = found else { return Ok(()) };
        let Answer::Reply(reply) = answer else {
            self.timers.set(world, Duration::from_millis(1), Step::Refused(id, request));
            return Ok(());
        };
        let reply = reply.map_err(|error| RequestError { is_transient: is_transient(&error), text: error.to_string() });
        self.answer(world, id, request, reply)
    }

    fn handle_child(&mut self, world: &mut World, host: usize, action: &Action) -> CheckOutcome {
        if self.raw.client().handle_child(world, host, action)? {
            return Ok(());
        }
        match action {
            // The `exec` workload has submitted this job.
            Action::Start { order, .. } if job_of(order).is_some() => {}
            Action::Start { id, order, credit, env } => {
                let (output, code) = self.check_start(world, host, order, session_of(env))?;
                self.counts.commands += 1;
                self.children.insert((host, *id), Child { output: output.into(), code: Some(code), credit: *credit });
                self.schedule_child(world, host, *id);
                if Severity::of(&world.plan.faults) == Severity::Full && self.rng.one_in(15) {
                    self.timers.set(world, Duration::from_millis(self.rng.below(50)), Step::Leave(host));
                }
            }
            Action::Read { id, bytes } => {
                self.children.entry((host, *id)).and_modify(|child| child.credit += bytes);
            }
            Action::Discard { id } => {
                self.children.entry((host, *id)).and_modify(|child| child.output.clear());
            }
            Action::Signal { id, .. } => {
                self.children.entry((host, *id)).and_modify(|child| child.code = None);
            }
        }
        Ok(())
    }

    fn handle_host(&mut self, _: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        if change == HostChange::Stopped {
            self.children.retain(|(other, _), _| *other != host);
            self.raw.client().handle_stop(host);
        }
        Ok(())
    }

    fn handle_check_run(&mut self, world: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        if let CheckRunEvent::Started(run) = event
            && let Some(finding) = raw::check_result(host, run)
        {
            world.feed(host, Input::CheckDone { id: run.id, finding });
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        if self.raw.client().handle_notice(world, host, notice)? {
            return Ok(());
        }
        let is_own = |session| self.jobs.values().any(|job| job.judge.session() == Some(session));
        require!(
            !matches!(notice, Notice::Exec(JobEvent::Malformed { place, .. }) if is_own(place.session())),
            "rollouts/command-intact",
            [Host(host)],
            "{} rejected a valid job as malformed: {notice:?}",
            name(host)
        );
        require!(
            !matches!(notice, Notice::Left)
                || self.children.iter().all(|((other, _), child)| *other != host || child.code.is_none()),
            "rollouts/leave-terminates-commands",
            [Host(host)],
            "{} has left the cluster without terminating its running commands",
            name(host)
        );
        Ok(())
    }

    fn stop(&mut self, _: &mut World) -> CheckOutcome {
        self.raw.client().is_stopped = true;
        Ok(())
    }

    /// Returns the time needed for the last jobs to end and for their leftover sessions to expire.
    fn time_to_finish(&self, world: &World) -> Duration {
        world.time_to_see_all() + Duration::from_secs(120)
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        require!(self.jobs.is_empty(), "rollouts/jobs-end", [], "the jobs {:?} have not ended", self.jobs.keys());
        check_keys_removed(&world.record.model)
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        self.time_to_finish(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("rollouts", [self.counts.named(), self.raw.client().counts.named()].concat())]
    }
}
