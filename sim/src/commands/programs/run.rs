//! Executes one run, which consists of a cluster, the copies of the program, and the event loop that connects them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tokio::sync::mpsc;

use super::data::{self, Data};
use super::exchange::Kind;
use super::faults::{Action, Command, Fault, Injector, Plan};
use super::host::guard::Exit;
use super::host::process::Activity;
use super::input::{Input, Slot};
use super::judge::{Judge, RuleName, Verdict};
use super::live::Live;
use super::lookups::Lookups;
use super::probes::Probes;
use super::processes::Processes;
use super::program::{Program, Role};
use super::proxy::{Parts, Proxy};
use super::timeline::{Timeline, Topic};

/// The delay before an exited copy of the program is restarted. The simulator restarts the program as a service manager
/// would.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The time limit for the `--setup` and `--check` commands.
const SCRIPT_LIMIT: Duration = Duration::from_secs(120);

/// The limit on the estimated size of all writes. A run ends when it exceeds this limit.
const MAX_HISTORY_BYTES: usize = 16 << 20;

/// The capacity of the event loop's input queue. Senders wait while the queue is full.
const QUEUE_LENGTH: usize = 64;

/// The result of a run.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) plan: Plan,
    /// The reason for the failure, or `None` if the run passed or was stopped.
    pub(super) verdict: Option<Verdict>,
    pub(super) is_stopped: bool,
    pub(super) duration: Duration,
    pub(super) fired: Vec<Fault>,
    pub(super) timeline: Timeline,
    pub(super) notes: BTreeSet<String>,
    /// The kinds of the fired faults that had an effect.
    pub(super) effective: Vec<Action>,
    /// The name of the fault that a violation is attributed to.
    pub(super) cause: Option<String>,
    /// The rules that had something to check.
    pub(super) checked: BTreeSet<RuleName>,
    /// The shortest interval at which a request was repeated, if load on the machine may have hidden a busy loop.
    pub(super) doubtful_interval: Option<Duration>,
    pub(super) takeovers: usize,
    /// Whether any copy tried to acquire a lock.
    pub(super) wants_locks: bool,
    pub(super) has_locks: bool,
    pub(super) has_watched_write: bool,
}

impl Outcome {
    /// Returns the outcome of a run that never started.
    pub(super) fn empty(plan: &Plan) -> Self {
        Self {
            plan: plan.clone(),
            verdict: None,
            is_stopped: true,
            duration: Duration::ZERO,
            fired: Vec::new(),
            timeline: Timeline::default(),
            notes: BTreeSet::new(),
            effective: Vec::new(),
            cause: None,
            checked: BTreeSet::new(),
            doubtful_interval: None,
            takeovers: 0,
            wants_locks: false,
            has_locks: false,
            has_watched_write: false,
        }
    }

    /// Returns the rule that was violated.
    pub(super) const fn rule(&self) -> Option<RuleName> {
        if let Some(Verdict::Violated(violation)) = &self.verdict { Some(violation.rule) } else { None }
    }
}

/// Runs a plan. Calls `poll` regularly, and stops the run if `poll` returns true. `poll` receives a flag that says
/// whether all copies have started.
pub(super) fn run(program: &Program, plan: &Plan, mut poll: impl FnMut(bool) -> bool) -> Outcome {
    let attempt = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { Run::new(program, plan).await?.finish(&mut poll).await })
    };
    let why = match catch_unwind(AssertUnwindSafe(attempt)) {
        Ok(Ok(outcome)) => return outcome,
        Ok(Err(error)) => {
            format!("cannot run the program: {error}. If the machine is short of resources, lower --jobs")
        }
        Err(_) => {
            "the simulator failed with the message above, which is a bug in Lictor and not in your program".to_owned()
        }
    };
    Outcome { verdict: Some(Verdict::Untestable { copy: None, why }), is_stopped: false, ..Outcome::empty(plan) }
}

struct Run<'a> {
    plan: &'a Plan,
    processes: Processes<'a>,
    parts: Parts,
    proxy: Proxy,
    lookups: Lookups,
    data: Data<'a>,
    probes: Probes,
    inputs: mpsc::Receiver<Input>,
    restarts: BTreeMap<usize, Duration>,
    is_stopped: bool,
}

impl<'a> Run<'a> {
    async fn new(program: &'a Program, plan: &'a Plan) -> io::Result<Self> {
        let (sender, inputs) = mpsc::channel(QUEUE_LENGTH);
        // These commands may register services, so they get an agent that no fault touches.
        let has_extra_agent = [Role::Setup, Role::Workload].iter().any(|role| program.scripts.contains_key(role));
        let live = Live::new(plan.seed, plan.servers, plan.copies + usize::from(has_extra_agent))?;
        let patience = program.settings.patience;
        Ok(Self {
            plan,
            processes: Processes::new(program, plan, &live, sender.clone()).await?,
            parts: Parts {
                live,
                judge: Judge::new(plan.copies, &program.settings),
                injector: Injector::new(plan, patience),
            },
            proxy: Proxy::default(),
            lookups: Lookups::default(),
            data: Data::new(program, !plan.faults.is_empty(), sender),
            probes: Probes::new(patience),
            inputs,
            restarts: BTreeMap::new(),
            is_stopped: false,
        })
    }

    const fn goes_on(&self) -> bool {
        !self.is_stopped && self.parts.judge.verdict.is_none()
    }

    async fn finish(mut self, poll: &mut impl FnMut(bool) -> bool) -> io::Result<Outcome> {
        self.run_script(Role::Setup, poll).await?;
        self.data.create();
        while self.goes_on() && self.data.is_changing() {
            self.step().await?;
            self.is_stopped = poll(false);
        }
        if self.goes_on() {
            (0..self.plan.copies).try_for_each(|copy| self.start_copy(copy))?;
        }
        while self.goes_on() && !self.ends_early() && !self.advance() {
            self.execute()?;
            self.probes.step(&mut self.processes, &mut self.parts.judge)?;
            self.step().await?;
            self.is_stopped = poll(self.parts.judge.facts.all_are_ready());
        }
        if self.goes_on() {
            self.parts.judge.verdict = self.incomplete();
        }
        (0..self.plan.copies).for_each(|copy| self.stop_copy(copy));
        self.processes.stop_all();
        // Skip the check if the run ended early, because the cluster may have no quorum.
        if self.goes_on() && !self.parts.injector.has_active_faults() {
            self.run_script(Role::Check, poll).await?;
        }
        Ok(self.into_outcome())
    }

    /// Advances the faults and the data. Returns whether the run is complete.
    fn advance(&mut self) -> bool {
        let (cluster, Parts { judge, injector, .. }) = (self.parts.cluster_state(), &mut self.parts);
        if judge.has_allowed {
            // The program may stay broken, and later faults would get the blame.
            injector.stop();
        }
        let has_time = judge.facts.ready_at.is_none_or(|ready| judge.facts.now < ready + self.plan.duration);
        self.data.schedule(injector, judge.facts.now, judge.is_settled(), has_time);
        let is_settled = judge.is_settled() && !self.data.is_changing();
        injector.advance(&judge.facts, cluster, is_settled);
        injector.is_done() && is_settled && !has_time
    }

    /// Returns a verdict if the run has ended without testing what it was meant to.
    fn incomplete(&self) -> Option<Verdict> {
        let Parts { judge, injector, .. } = &self.parts;
        judge.unfinished_startup("before the run ended").or_else(|| {
            let why = match injector.first_unfired() {
                _ if self.plan.fault_limit.is_some() || self.plan.faults.is_empty() => return None,
                Some(number) => format!(
                    "faults[{number}] of the plan was never injected, because its trigger or target did not occur: {}",
                    self.plan.faults[number].to_json()
                ),
                None if injector.effective().next().is_some() => return None,
                None => "no fault of the plan had an effect, because no request arrived that it applies to".to_owned(),
            };
            Some(Verdict::Untestable { copy: None, why })
        })
    }

    fn into_outcome(self) -> Outcome {
        let Parts { mut judge, injector, live } = self.parts;
        let notes = [
            (
                live.has_skipped_check,
                "A health check passed without being run. Only HTTP and TCP checks of loopback addresses are run.",
            ),
            (
                self.probes.has_workload_succeeded == Some(false),
                "The --workload command always failed in a run. Pass --keep-logs to see its output.",
            ),
        ];
        judge.notes.extend(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
        Outcome {
            plan: self.plan.clone(),
            is_stopped: self.is_stopped && judge.verdict.is_none(),
            checked: judge.checked(),
            cause: judge.cause(),
            doubtful_interval: judge.doubtful_interval(),
            verdict: judge.verdict,
            duration: judge.facts.now,
            fired: injector.fired(),
            effective: injector.effective().collect(),
            timeline: judge.timeline,
            notes: judge.notes,
            takeovers: judge.takeovers,
            wants_locks: judge.facts.kinds.contains(&Kind::Acquire),
            has_locks: judge.facts.last_lock.is_some(),
            has_watched_write: judge.has_watched_write,
        }
    }

    fn ends_early(&mut self) -> bool {
        let Parts { live, judge, injector } = &mut self.parts;
        if live.history_bytes > MAX_HISTORY_BYTES {
            let why = format!(
                "the program's writes to the cluster exceeded the limit of {} MiB per run",
                MAX_HISTORY_BYTES >> 20
            );
            match judge.facts.faults == 0 {
                true => {
                    judge.verdict =
                        Some(Verdict::Untestable { copy: None, why: format!("{why} before the first fault") });
                }
                false => drop(judge.notes.insert(format!("A run ended early, because {why}."))),
            }
            return true;
        }
        if judge.facts.running().next().is_none() && self.restarts.is_empty() && !injector.has_active_faults() {
            judge.notes.insert("A run ended early, because all copies had exited with status 0.".to_owned());
            return true;
        }
        false
    }

    /// Waits for an input or for the cluster's next event, and handles everything that is due.
    async fn step(&mut self) -> io::Result<()> {
        let first = tokio::time::timeout(self.parts.live.idle_time(), self.inputs.recv()).await.ok().flatten();
        let Parts { live, judge, injector } = &mut self.parts;
        live.step();
        let has_services = judge.exercised.contains(&RuleName::Unregistered);
        for copy in (0..self.plan.copies).filter(|_| has_services) {
            if let Some(services) = live.services_of(live.host_of(copy)) {
                judge.handle_services(copy, services);
            }
        }
        judge.causes = injector.causes();
        judge.advance(live.now(), injector.has_active_faults());
        let mut input = first;
        while let Some(next) = input {
            self.handle_input(next)?;
            input = self.inputs.try_recv().ok();
        }
        // A fault must take effect before the request that triggered it proceeds, so execute commands between the
        // stages.
        self.execute()?;
        self.proxy.exchange(&mut self.parts);
        self.lookups.exchange(&mut self.parts);
        self.data.step(&mut self.parts)?;
        self.execute()?;
        self.proxy.deliver(&mut self.parts);
        let now = self.parts.judge.facts.now;
        let due: Vec<usize> = self.restarts.extract_if(.., |_, at| *at <= now).map(|(copy, _)| copy).collect();
        due.into_iter().try_for_each(|copy| self.start_copy(copy))
    }

    fn handle_input(&mut self, input: Input) -> io::Result<()> {
        let facts = &self.parts.judge.facts;
        let is_served = |port: usize| facts.copies.get(port).is_none_or(|process| process.is_running);
        match input {
            Input::Arrival(arrival) if arrival.port >= data::FIRST_NUMBER => data::respond(&facts.items, *arrival),
            Input::Arrival(arrival) if is_served(arrival.port) => self.proxy.accept(&mut self.parts, *arrival),
            Input::Query(query) if is_served(query.port) => self.lookups.accept(&mut self.parts, *query),
            Input::Activity(slot, number, activity) if self.processes.record(slot, number, &activity, facts.now)? => {
                self.handle_activity(slot, activity);
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_activity(&mut self, (role, copy): Slot, activity: Activity) {
        let judge = &mut self.parts.judge;
        match (role, activity) {
            (Role::Check, Activity::Output(lines)) => {
                lines.iter().for_each(|line| judge.record(Some(copy), Topic::Output, None, line));
            }
            (Role::Copy, Activity::Output(lines)) => judge.handle_output(copy, &lines),
            (Role::Copy, Activity::Exit(exit)) => {
                let is_finished =
                    exit == Exit::Status(0) && judge.facts.copies[copy].troubled_at.is_none() && !judge.facts.is_job;
                judge.handle_exit(copy, &exit);
                let at = judge.facts.now + RESTART_DELAY;
                self.stop_copy(copy);
                self.restarts.extend((!is_finished).then_some((copy, at)));
            }
            _ => {}
        }
    }

    /// Executes the injector's pending commands.
    fn execute(&mut self) -> io::Result<()> {
        for command in self.parts.injector.take_commands() {
            let Parts { live, judge, .. } = &mut self.parts;
            let lanes = |copies: &[usize]| {
                if copies.is_empty() { vec![None] } else { copies.iter().copied().map(Some).collect() }
            };
            let now = judge.facts.now;
            match command {
                Command::Began { copies, label, text } => {
                    judge.handle_fault(&copies);
                    judge.record(None, Topic::Fault, None, &text);
                    lanes(&copies)
                        .into_iter()
                        .for_each(|lane| judge.timeline.begin_span(now, lane, Topic::Fault, label.clone()));
                }
                Command::Ended { copies, label, text } => {
                    text.iter().for_each(|text| judge.record(None, Topic::Fault, None, text));
                    lanes(&copies).into_iter().for_each(|lane| judge.timeline.end_span(now, lane, &label));
                }
                Command::SetPaused(copy, is_paused) => {
                    judge.facts.copies[copy].is_paused = is_paused;
                    self.processes.set_paused(copy, is_paused);
                }
                Command::SetCutOff(copy, is_cut_off) => judge.facts.copies[copy].is_cut_off = is_cut_off,
                Command::Kill(copy) => self.stop_copy(copy),
                Command::Start(copy) => self.start_copy(copy)?,
                Command::EndSession(id, ending) => {
                    if let Some(session) = judge.facts.sessions.get_mut(&id).filter(|_| live.destroy(id)) {
                        session.ending.get_or_insert(ending);
                    }
                }
                Command::Crash(host) => {
                    live.cluster.kill(host);
                    self.set_refused(host, true);
                }
                Command::Wipe(host) => {
                    live.cluster.wipe(host);
                    judge.handle_wipe((host - live.servers - 1) as usize);
                }
                Command::Restart(host) => {
                    live.restart(host);
                    self.set_refused(host, false);
                }
                Command::Resend => self.proxy.resend_watches(live),
                Command::Isolate(host) => live.isolate(host),
                Command::Heal(host) => live.heal(host),
                Command::Freeze => live.freeze(),
            }
        }
        Ok(())
    }

    /// Closes or opens the port of a host, if it is the agent of a copy.
    fn set_refused(&mut self, host: u64, is_refused: bool) {
        if let Some(copy) = (0..self.plan.copies).find(|copy| self.parts.live.host_of(*copy) == host) {
            self.parts.judge.facts.copies[copy].is_refused = is_refused;
            self.processes.set_port_open(copy, !is_refused);
        }
    }

    fn start_copy(&mut self, copy: usize) -> io::Result<()> {
        self.processes.start((Role::Copy, copy), self.parts.judge.facts.now)?;
        self.parts.judge.handle_start(copy);
        Ok(())
    }

    /// Kills a copy's remaining processes and closes its connections.
    fn stop_copy(&mut self, copy: usize) {
        self.processes.stop((Role::Copy, copy));
        self.restarts.remove(&copy);
        self.proxy.drop_copy(&mut self.parts.live, copy);
        self.lookups.drop_copy(&mut self.parts, copy);
        self.parts.judge.facts.copies[copy].is_running = false;
    }

    /// Runs the `--setup` or `--check` command, if there is one, while the cluster keeps running.
    async fn run_script(&mut self, role: Role, poll: &mut impl FnMut(bool) -> bool) -> io::Result<()> {
        if !self.processes.has_script(role) {
            return Ok(());
        }
        let (slot, began) = ((role, self.plan.copies), self.parts.live.now());
        self.processes.start(slot, began)?;
        while !self.is_stopped
            && self.processes.execution(slot).is_some_and(|execution| execution.exit.is_none())
            && self.parts.live.now() < began + SCRIPT_LIMIT
            && self.parts.live.history_bytes < 2 * MAX_HISTORY_BYTES
        {
            self.step().await?;
            self.is_stopped = poll(role == Role::Check);
        }
        let Parts { judge, live, .. } = &mut self.parts;
        judge.exercised.extend((role == Role::Check).then_some(RuleName::Check));
        if let Some(failed) = self.processes.stop(slot).filter(|execution| !self.is_stopped && !execution.is_success())
        {
            judge.conclude(match &failed.exit {
                Some(exit) if role == Role::Check && !failed.is_unrunnable() => {
                    RuleName::Check.violated(Some(slot.1), None, format!("the --check command {exit}"))
                }
                None if live.history_bytes > MAX_HISTORY_BYTES => Verdict::Untestable {
                    copy: None,
                    why: format!(
                        "the writes of --setup or --check exceeded the limit of {} MiB per run",
                        MAX_HISTORY_BYTES >> 20
                    ),
                },
                _ => Verdict::Untestable { copy: None, why: failed.failure() },
            });
        }
        Ok(())
    }
}
