//! Executes one run, which consists of a cluster, the copies of the program, and the event loop that connects them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::mpsc;

use super::faults::{Command, Fault, Injector, Plan};
use super::host::guard::Exit;
use super::host::port::{self, Arrival};
use super::host::process::{Activity, Process};
use super::judge::{Judge, RuleName, Settings, Verdict};
use super::live::Live;
use super::proxy::{Parts, Proxy};
use super::text::seconds;
use super::timeline::{Timeline, Topic};

/// The delay before an exited copy of the program is restarted. The simulator restarts the program as a service manager
/// would.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The time limit for the `--check` command.
const CHECK_LIMIT: Duration = Duration::from_secs(120);

/// The limit on the estimated size of all writes. A run ends when it exceeds this limit.
const MAX_HISTORY_BYTES: usize = 16 << 20;

/// The capacity of the event loop's input queue. Senders wait while the queue is full.
const QUEUE_LENGTH: usize = 64;

/// The program under test, and the checks to apply to it.
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) command: Vec<OsString>,
    pub(super) check: Option<String>,
    pub(super) settings: Settings,
}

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
    /// Whether any line of output matched `--acts`.
    pub(super) has_acted: bool,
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
            has_acted: false,
            has_locks: false,
            has_watched_write: false,
        }
    }

    /// Returns the rule that was violated.
    pub(super) const fn rule(&self) -> Option<RuleName> {
        if let Some(Verdict::Violated(violation)) = &self.verdict { Some(violation.rule) } else { None }
    }
}

#[derive(Debug)]
enum Input {
    Arrival(Box<Arrival>),
    /// A process has printed output or exited. The first field identifies the copy of the program, and the second is
    /// the process's sequence number.
    Activity(usize, u32, Activity),
}

impl From<Arrival> for Input {
    fn from(arrival: Arrival) -> Self {
        Self::Arrival(Box::new(arrival))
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
    program: &'a Program,
    plan: &'a Plan,
    parts: Parts,
    proxy: Proxy,
    sender: mpsc::Sender<Input>,
    inputs: mpsc::Receiver<Input>,
    /// The HTTP API addresses that the simulator listens on. Each copy of the program under test has its own address.
    /// The last address is for the `--check` command.
    addresses: Vec<SocketAddr>,
    /// The running processes and their sequence numbers. This field must be dropped before `folder`.
    processes: BTreeMap<usize, (u32, Process)>,
    started: u32,
    restarts: BTreeMap<usize, Duration>,
    check_exit: Option<Exit>,
    folder: TempDir,
}

impl<'a> Run<'a> {
    async fn new(program: &'a Program, plan: &'a Plan) -> io::Result<Self> {
        let (sender, inputs) = mpsc::channel(QUEUE_LENGTH);
        let mut addresses = Vec::new();
        for number in 0..=plan.copies {
            addresses.push(port::listen(0, number, sender.clone()).await?);
        }
        let live = Live::new(plan.seed, plan.servers, plan.copies);
        let parts = Parts { live, judge: Judge::new(plan.copies, &program.settings), injector: Injector::new(plan) };
        let folder = tempfile::Builder::new().prefix("lictor-test-").tempdir()?;
        let (proxy, processes, restarts) = (Proxy::default(), BTreeMap::new(), BTreeMap::new());
        Ok(Self {
            program,
            plan,
            parts,
            proxy,
            sender,
            inputs,
            addresses,
            processes,
            started: 0,
            restarts,
            check_exit: None,
            folder,
        })
    }

    async fn finish(mut self, poll: &mut impl FnMut(bool) -> bool) -> io::Result<Outcome> {
        (0..self.plan.copies).try_for_each(|copy| self.start_copy(copy))?;
        let mut is_stopped = false;
        while !is_stopped && self.parts.judge.verdict.is_none() && !self.is_over() {
            self.step().await?;
            let (cluster, Parts { judge, injector, .. }) = (self.parts.cluster_state(), &mut self.parts);
            let is_settled = judge.is_settled();
            injector.advance(&judge.facts, cluster, is_settled);
            self.execute()?;
            is_stopped = poll(self.parts.judge.facts.all_have_called());
        }
        (0..self.plan.copies).for_each(|copy| self.stop_copy(copy));
        // Skip the check if the run ended early, because the cluster may have no quorum.
        let is_complete = !is_stopped && self.parts.judge.verdict.is_none() && !self.parts.injector.has_active_faults();
        if let Some(check) = self.program.check.as_ref().filter(|_| is_complete) {
            is_stopped = !self.check(check, poll).await?;
        }
        let Parts { judge, injector, .. } = self.parts;
        let skipped = injector.first_unfired().filter(|_| self.plan.fault_limit.is_none() && !is_stopped);
        let unfired = skipped.map(|number| {
            let why = format!(
                "faults[{number}] of the plan was never injected, because its trigger or target did not occur: {}",
                self.plan.faults[number]
            );
            Verdict::Untestable { copy: None, why }
        });
        let verdict = judge.verdict.or(unfired);
        Ok(Outcome {
            plan: self.plan.clone(),
            is_stopped: is_stopped && verdict.is_none(),
            verdict,
            duration: judge.facts.now,
            fired: injector.fired,
            timeline: judge.timeline,
            notes: judge.notes,
            has_acted: judge.facts.has_acted,
            has_locks: judge.facts.last_lock.is_some(),
            has_watched_write: judge.has_watched_write,
        })
    }

    fn is_over(&mut self) -> bool {
        let Parts { live, judge, injector } = &mut self.parts;
        if live.history_bytes > MAX_HISTORY_BYTES {
            let why = format!(
                "the program's writes to the cluster exceeded the limit of {} MiB per run",
                MAX_HISTORY_BYTES >> 20
            );
            match injector.fired.is_empty() {
                true => {
                    judge.verdict =
                        Some(Verdict::Untestable { copy: None, why: format!("{why} before the first fault") });
                }
                false => drop(judge.notes.insert(format!("A run ended early, because {why}."))),
            }
            return true;
        }
        if self.processes.is_empty() && self.restarts.is_empty() && !injector.has_active_faults() {
            judge.notes.insert("A run ended early, because all copies had exited with status 0.".to_owned());
            return true;
        }
        injector.is_done(judge.facts.now) && judge.is_settled()
    }

    /// Waits for an input or for the cluster's next event, and handles everything that is due.
    async fn step(&mut self) -> io::Result<()> {
        let first = tokio::time::timeout(self.parts.live.idle_time(), self.inputs.recv()).await.ok().flatten();
        let Parts { live, judge, injector } = &mut self.parts;
        live.step();
        judge.advance(live.now(), injector.has_active_faults());
        let mut input = first;
        while let Some(next) = input {
            match next {
                Input::Arrival(arrival) if self.processes.contains_key(&arrival.port) => {
                    self.proxy.accept(&mut self.parts, *arrival);
                }
                Input::Activity(copy, number, activity)
                    if self.processes.get(&copy).is_some_and(|(own, _)| *own == number) =>
                {
                    self.handle_activity(copy, activity);
                }
                _ => {}
            }
            input = self.inputs.try_recv().ok();
        }
        // A fault must take effect before the request that triggered it proceeds, so execute commands between the
        // stages.
        self.execute()?;
        self.proxy.exchange(&mut self.parts);
        self.execute()?;
        self.proxy.deliver(&mut self.parts);
        let now = self.parts.judge.facts.now;
        let due: Vec<usize> = self.restarts.extract_if(.., |_, at| *at <= now).map(|(copy, _)| copy).collect();
        due.into_iter().try_for_each(|copy| self.start_copy(copy))
    }

    fn handle_activity(&mut self, copy: usize, activity: Activity) {
        let judge = &mut self.parts.judge;
        match activity {
            Activity::Output(lines) if copy == self.plan.copies => {
                lines.iter().for_each(|line| judge.record(Some(copy), Topic::Output, None, line));
            }
            Activity::Exit(exit) if copy == self.plan.copies => self.check_exit = Some(exit),
            Activity::Output(lines) => judge.handle_output(copy, &lines),
            Activity::Exit(exit) => {
                let is_finished = exit == Exit::Status(0) && judge.facts.copies[copy].troubled_at.is_none();
                judge.handle_exit(copy, &exit);
                let at = judge.facts.now + RESTART_DELAY;
                self.stop_copy(copy);
                self.restarts.extend((!is_finished).then_some((copy, at)));
            }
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
                    self.processes.get(&copy).iter().for_each(|(_, process)| process.set_paused(is_paused));
                }
                Command::SetCutOff(copy, is_cut_off) => judge.facts.copies[copy].is_cut_off = is_cut_off,
                Command::Kill(copy) => self.stop_copy(copy),
                Command::Start(copy) => self.start_copy(copy)?,
                Command::EndSession(id, ending) => {
                    if let Some(session) = judge.facts.sessions.get_mut(&id).filter(|_| live.destroy(id)) {
                        session.ending.get_or_insert(ending);
                    }
                }
                Command::Crash(host) => live.cluster.kill(host),
                Command::Restart(host) => live.restart(host),
                Command::Isolate(host) => live.isolate(host),
                Command::Heal(host) => live.heal(host),
                Command::Freeze => live.freeze(),
            }
        }
        Ok(())
    }

    fn start_copy(&mut self, copy: usize) -> io::Result<()> {
        let address = self.addresses[copy];
        let values: [(&str, OsString); 5] = [
            ("{addr}", address.to_string().into()),
            ("{host}", address.ip().to_string().into()),
            ("{port}", address.port().to_string().into()),
            ("{copy}", (copy + 1).to_string().into()),
            ("{dir}", self.folder.path().into()),
        ];
        let command: Vec<OsString> = self.program.command.iter().map(|word| fill_in(word, &values)).collect();
        self.start(copy, &command, &[("LICTOR_COPY", (copy + 1).to_string().into())])?;
        self.parts.judge.handle_start(copy);
        Ok(())
    }

    fn start(&mut self, port: usize, command: &[OsString], variables: &[(&str, OsString)]) -> io::Result<()> {
        let mut variables = variables.to_vec();
        variables.extend([
            ("CONSUL_HTTP_ADDR", self.addresses[port].to_string().into()),
            ("LICTOR_RUN_DIR", self.folder.path().into()),
            ("LICTOR_RUN_SEED", self.plan.seed.to_string().into()),
        ]);
        self.started += 1;
        let number = self.started;
        let process = Process::start(command, &variables, self.sender.clone(), move |activity| {
            Input::Activity(port, number, activity)
        })?;
        self.processes.insert(port, (number, process));
        Ok(())
    }

    /// Kills a copy's remaining processes and closes its connections.
    fn stop_copy(&mut self, copy: usize) {
        self.processes.remove(&copy);
        self.restarts.remove(&copy);
        self.proxy.drop_copy(&mut self.parts.live, copy);
        self.parts.judge.facts.copies[copy].is_running = false;
    }

    /// Runs the `--check` command while the cluster keeps running. Returns false if the run was stopped in the
    /// meantime.
    async fn check(&mut self, check: &str, poll: &mut impl FnMut(bool) -> bool) -> io::Result<bool> {
        let (port, deadline) = (self.plan.copies, self.parts.live.now() + CHECK_LIMIT);
        let command = check.replace("{addr}", &self.addresses[port].to_string());
        self.start(port, &["/bin/sh", "-c", &command].map(OsString::from), &[])?;
        while self.check_exit.is_none()
            && self.parts.live.now() < deadline
            && self.parts.live.history_bytes < 2 * MAX_HISTORY_BYTES
        {
            self.step().await?;
            if poll(true) {
                return Ok(false);
            }
        }
        let copy = Some(port);
        let verdict = match &self.check_exit {
            Some(Exit::Status(0)) => return Ok(true),
            // The shell uses these statuses for a command that it cannot find or run.
            Some(exit @ (Exit::Status(126 | 127) | Exit::NotStarted(_))) => {
                Verdict::Untestable { copy, why: format!("the --check command could not be run: it {exit}") }
            }
            Some(exit) => RuleName::Check.violated(copy, None, format!("the --check command {exit}")),
            None => {
                let why = format!(
                    "the --check command ran for more than {} or produced too much output",
                    seconds(CHECK_LIMIT)
                );
                Verdict::Untestable { copy, why }
            }
        };
        self.parts.judge.verdict.get_or_insert(verdict);
        Ok(true)
    }
}

/// Replaces the placeholders in one argument of the command.
fn fill_in(word: &OsString, values: &[(&str, OsString)]) -> OsString {
    let (mut rest, mut filled) = (word.as_bytes(), Vec::new());
    while let Some((first, others)) = rest.split_first() {
        match values.iter().find_map(|(name, value)| Some((rest.strip_prefix(name.as_bytes())?, value))) {
            Some((after, value)) => {
                filled.extend(value.as_bytes());
                rest = after;
            }
            None => {
                filled.push(*first);
                rest = others;
            }
        }
    }
    OsString::from_vec(filled)
}
