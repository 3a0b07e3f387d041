//! The workload that starts guests, forwards their requests, and injects their faults.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use lictor_core::id::CallId;
use lictor_core::time::{Duration, Instant};

use super::executor::Executor;
use super::fault::{Action, GuestFault, Target};
use super::gateway::{Delivery, Gateway, ResponseKind};
use super::history::{Invariant, quote};
use super::mailbox::{Mailbox, Message, Process};
use super::observer::Observer;
use super::program::{Program, Runtime};
use super::story::Topic;
use crate::world::kernel::workload::Workload;
use crate::world::kernel::{Answer, CheckOutcome, OpenCall, World, log_fault};
use crate::world::stats::{Counts, counts};
use crate::world::violation::Violation;

/// One-way latency between a guest and its agent. It is constant, so messages stay in order.
const LATENCY: Duration = Duration::from_millis(1);

/// Delay before a guest that returned an error is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The number of errors after the end of the faults that fail a run. Fewer may be late effects of the faults.
const FATAL_ERRORS: usize = 3;

counts! {
    /// Counters for guest requests and faults.
    GuestCounts {
        /// HTTP requests.
        requests: "requests",
        /// Pauses.
        pauses: "pauses",
        /// Kills and restarts.
        kills: "kills",
        /// Network cuts.
        cuts: "cuts",
        /// Replies that were dropped after the write was applied.
        dropped: "dropped replies",
    }
}

/// Selects the runtime for the guests' tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuntimeKind {
    Executor,
    #[cfg(madsim)]
    Madsim,
}

impl RuntimeKind {
    /// Returns the maximum time that a response takes to travel from the mailbox to the guest's code.
    ///
    /// Some faults pause a guest when it gets a response, to test whether it later acts on outdated data. The pause is
    /// delayed by this time, so that the response arrives first. Otherwise the guest would only see a timeout when it
    /// resumes. Any requests that the guest sends during the delay are held back until it resumes.
    const fn delivery_time(self) -> Duration {
        match self {
            Self::Executor => Duration::ZERO,
            #[cfg(madsim)]
            Self::Madsim => Duration::from_millis(15),
        }
    }
}

/// An action that the supervisor has scheduled.
#[derive(Debug)]
enum Step {
    /// Run the guests' tasks.
    Run,
    /// A message arrives from a guest.
    Message(Message),
    /// A response arrives at a guest.
    Deliver(Delivery),
    /// A fault is due.
    Fault(GuestFault),
    /// The pause of this guest takes effect.
    Suspend(usize),
    /// Check whether this guest's pause, network cut or downtime has ended.
    Recover(usize),
    /// An invariant was violated.
    Fail(String),
}

/// The state of one guest.
#[derive(Debug)]
struct Member {
    program: Program,
    generation: u64,
    is_running: bool,
    starts_at: Option<Instant>,
    paused_until: Option<Instant>,
    cut_until: Option<Instant>,
    /// Requests and responses that are waiting for a network cut or pause to end.
    held_back: Vec<Step>,
    drops_next_reply: bool,
    /// The last time at which the guest started or resumed.
    running_since: Instant,
    /// The number of the process's requests that are open, or that ended without a response or with a server error.
    unserved_requests: usize,
    /// The number of errors since the end of the faults that a recovering cluster does not explain.
    late_errors: usize,
}

/// The supervisor's components that are created when the run starts.
#[derive(Debug)]
struct Started {
    /// The runtime, until the guests are stopped.
    runtime: Option<Box<dyn Runtime>>,
    gateway: Gateway,
}

/// Context for a guest's panic. The run's violation contains only the panic's message and location.
#[derive(Debug)]
pub(crate) struct GuestPanic {
    /// The guest's name, or `None` for a panic in a destructor or in a task spawned directly on madsim.
    pub(crate) name: Option<String>,
    /// The last log lines about the guest that panicked. If that guest is unknown, the lines cover all guests.
    pub(crate) lines: Vec<(Instant, String)>,
}

/// Runs guest programs in a world.
#[derive(Debug)]
pub(crate) struct Supervisor {
    kind: RuntimeKind,
    guests: Vec<Member>,
    mailbox: Mailbox,
    started: Option<Started>,
    observer: Observer,
    steps: BTreeMap<u64, Step>,
    last_step: u64,
    /// Time of the earliest scheduled [`Step::Run`].
    runs_at: Option<Instant>,
    /// The faults that are waiting for a trigger. A fault starts when a guest that matches its target receives a
    /// response.
    armed: Vec<GuestFault>,
    counts: GuestCounts,
    panic: Arc<OnceLock<GuestPanic>>,
}

impl Supervisor {
    pub(crate) fn new(kind: RuntimeKind, programs: Vec<Program>, invariants: Vec<Invariant>) -> Self {
        let member = |program| Member {
            program,
            generation: 0,
            is_running: false,
            starts_at: None,
            paused_until: None,
            cut_until: None,
            held_back: Vec::new(),
            drops_next_reply: false,
            running_since: Instant::ZERO,
            unserved_requests: 0,
            late_errors: 0,
        };
        Self {
            kind,
            observer: Observer::new(programs.iter().map(|program| program.name.clone()).collect(), invariants),
            guests: programs.into_iter().map(member).collect(),
            mailbox: Mailbox::default(),
            started: None,
            steps: BTreeMap::new(),
            last_step: 0,
            runs_at: None,
            armed: Vec::new(),
            counts: GuestCounts::default(),
            panic: Arc::default(),
        }
    }

    /// Returns a cell that is set if a guest panics.
    pub(crate) fn panic_cell(&self) -> Arc<OnceLock<GuestPanic>> {
        Arc::clone(&self.panic)
    }

    /// Returns the time at which a guest last started or resumed, or `None` if it is paused or down.
    pub(crate) fn running_since(&self, guest: usize) -> Option<Instant> {
        let member = &self.guests[guest];
        (member.is_running && member.paused_until.is_none()).then_some(member.running_since)
    }

    /// Appends the history of `guest`'s actions on `key` to `violation`. Returns the result as a checker error string.
    pub(crate) fn explain(&self, violation: Violation, guest: Option<usize>, key: Option<&Bytes>) -> String {
        self.observer.story.explain(violation, guest, key).into()
    }

    fn schedule(&mut self, world: &mut World, at: Instant, step: Step) {
        self.last_step += 1;
        self.steps.insert(self.last_step, step);
        world.set_timer_at(at, self.last_step);
    }

    fn run_at(&mut self, world: &mut World, at: Instant) {
        if self.runs_at.is_none_or(|scheduled| at < scheduled) {
            self.runs_at = Some(at);
            self.schedule(world, at, Step::Run);
        }
    }

    fn gateway(&mut self) -> &mut Gateway {
        &mut self.started.as_mut().expect("the run should have started").gateway
    }

    fn runtime(&mut self) -> Option<&mut Box<dyn Runtime>> {
        self.started.as_mut()?.runtime.as_mut()
    }

    /// Applies `change` to the runtime that executes the guest programs. Then schedules that runtime to be polled
    /// immediately, so that the change takes effect.
    fn control(&mut self, world: &mut World, change: impl FnOnce(&mut dyn Runtime)) {
        if let Some(runtime) = self.runtime() {
            change(&mut **runtime);
            self.run_at(world, world.now());
        }
    }

    fn log_guest_event(&mut self, world: &mut World, guest: usize, topic: Topic, text: &str) {
        let text = format!("{} {text}", self.guests[guest].program.name);
        self.observer.story.add(world, world.now(), guest, topic, text);
    }

    /// Adds the guests' undelivered log lines to the failure summary. Call this only when the run is about to end,
    /// because it discards all other pending messages.
    fn flush_logs(&mut self, world: &mut World) {
        let scheduled = std::mem::take(&mut self.steps).into_values();
        for step in scheduled.chain(self.mailbox.take().into_iter().map(Step::Message)) {
            if let Step::Message(message @ Message::Log { .. }) = step {
                self.handle_message(world, message);
            }
        }
    }

    /// Runs the guests' tasks, and schedules the delivery of their messages.
    fn run(&mut self, world: &mut World) -> CheckOutcome {
        let now = world.now();
        if self.runs_at.take_if(|at| *at <= now).is_none() {
            return Ok(());
        }
        let Some(runtime) = self.runtime() else { return Ok(()) };
        let next_event = world.next().unwrap_or(now);
        let progress = match catch_unwind(AssertUnwindSafe(|| runtime.run(now, next_event))) {
            Ok(Ok(progress)) => progress,
            Ok(Err(guest)) => {
                self.flush_logs(world);
                let text = format!(
                    "{} is in a busy loop: it keeps running without waiting for I/O or a timer",
                    self.guests[guest].program.name
                );
                return Err(self.explain(Violation::new("guest/spins", text), Some(guest), None));
            }
            Err(panic) => {
                // Leak the runtime, because dropping it runs the guests' destructors. A second panic during unwinding
                // would abort the process.
                let runtime = self.started.as_mut().and_then(|started| started.runtime.take());
                std::mem::forget(runtime);
                self.flush_logs(world);
                let guest = self.mailbox.panicked_guest();
                let name = guest.map(|guest| self.guests[guest].program.name.clone());
                let _ = self.panic.set(GuestPanic { name, lines: self.observer.story.last_lines(guest) });
                resume_unwind(panic)
            }
        };
        for message in self.mailbox.take() {
            self.schedule(world, progress.reached + LATENCY, Step::Message(message));
        }
        progress.wake_at.into_iter().for_each(|at| self.run_at(world, at));
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, step: Step) -> CheckOutcome {
        let is_cut_off = |guest: &usize| self.guests[*guest].cut_until.is_some();
        let is_paused = |guest: &usize| self.guests[*guest].paused_until.is_some();
        let blocked = match &step {
            Step::Message(Message::Request { guest, .. }) if is_cut_off(guest) || is_paused(guest) => Some(*guest),
            Step::Deliver(Delivery { guest, .. }) if is_cut_off(guest) => Some(*guest),
            _ => None,
        };
        if let Some(guest) = blocked {
            self.guests[guest].held_back.push(step);
            return Ok(());
        }
        match step {
            Step::Run => return self.run(world),
            Step::Fail(violation) => return Err(violation),
            Step::Message(message) => self.handle_message(world, message),
            Step::Deliver(delivery) => self.deliver(world, delivery),
            Step::Fault(fault) => match &fault.target {
                Target::Guest(name) => {
                    let guest = self.guests.iter().position(|member| member.program.name == *name);
                    match guest {
                        Some(guest) => self.inject_fault(world, guest, &fault),
                        None => skip(world, &format!("there is no guest {name:?}")),
                    }
                }
                Target::Holder | Target::Reader => self.armed.push(fault),
            },
            Step::Suspend(guest) => self.suspend(world, guest),
            Step::Recover(guest) => self.recover(world, guest, world.now()),
        }
        Ok(())
    }

    fn handle_message(&mut self, world: &mut World, message: Message) {
        match message {
            Message::Request { id, guest, host, request } => {
                self.counts.requests += 1;
                self.guests[guest].unserved_requests += 1;
                let gateway = &mut self.started.as_mut().expect("the run should have started").gateway;
                if let Some(delivery) = gateway.send(world, &mut self.observer, (id, guest, host), *request) {
                    self.schedule(world, world.now() + LATENCY, Step::Deliver(delivery));
                }
            }
            Message::Cancel(id) => {
                let is_cancelled =
                    |step: &Step| matches!(step, Step::Message(Message::Request { id: other, .. }) if *other == id);
                self.guests.iter_mut().for_each(|member| member.held_back.retain(|step| !is_cancelled(step)));
                self.gateway().cancel(world, id);
            }
            Message::Exit { process: Process { guest, generation }, error } => {
                if self.guests[guest].is_running && self.guests[guest].generation == generation {
                    let text = error.as_ref().map_or_else(|| "exits".to_owned(), |error| format!("fails: {error}"));
                    self.log_guest_event(world, guest, Topic::Process, &text);
                    self.kill(world, guest, error.as_ref().map(|_| RESTART_DELAY));
                    if let Some(error) = error {
                        self.judge_error(world, guest, &error);
                    }
                }
            }
            Message::Log { guest, text } => {
                self.log_guest_event(world, guest, Topic::Process, &format!("logs: {text}"));
            }
        }
    }

    /// Fails the run if a guest keeps returning errors although the faults have ended.
    fn judge_error(&mut self, world: &mut World, guest: usize, error: &str) {
        let host = self.agent_of(world, guest);
        let member = &mut self.guests[guest];
        let is_cluster_to_blame = member.unserved_requests > 0 && !world.is_connected_since(host, member.running_since);
        if member.program.may_keep_failing || world.record.liveness_since.is_none() || is_cluster_to_blame {
            return;
        }
        member.late_errors += 1;
        if member.late_errors == FATAL_ERRORS {
            let name = &member.program.name;
            let text = format!(
                "{name} failed {FATAL_ERRORS} times after the faults had ended, the last time with: {error}. \
                 Fix the guest, or call `sim.may_keep_failing({name:?})`"
            );
            let violation = self.explain(Violation::new("guest/keeps-failing", text), Some(guest), None);
            self.schedule(world, world.now(), Step::Fail(violation));
        }
    }

    /// Delivers a response to its guest program. If the response triggers a pending fault, injects the fault first. For
    /// example, a pause makes the guest act on a stale response when it resumes.
    fn deliver(&mut self, world: &mut World, Delivery { id, guest, mut result, kind }: Delivery) {
        if !self.mailbox.is_pending(id) {
            return;
        }
        if let ResponseKind::Read(Some((key, value))) = &kind {
            self.log_guest_event(world, guest, Topic::Read(key.clone()), &format!("reads {} = {value}", quote(key)));
        }
        let is_hit = |fault: &GuestFault| match fault.target {
            Target::Holder => self.observer.is_holder(guest),
            Target::Reader => matches!(kind, ResponseKind::Read(_)),
            Target::Guest(_) => false,
        };
        if let Some(place) = self.armed.iter().position(is_hit).filter(|_| self.running_since(guest).is_some()) {
            let fault = self.armed.remove(place);
            self.inject_fault(world, guest, &fault);
        }
        if let ResponseKind::Applied(request) = &kind
            && std::mem::take(&mut self.guests[guest].drops_next_reply)
        {
            self.counts.dropped += 1;
            let name = &self.guests[guest].program.name;
            log_fault!(
                world,
                [],
                0,
                "{name} does not receive the reply to {request}, although the request was applied"
            );
            result = Err(io::ErrorKind::ConnectionReset.into());
        }
        if result.as_ref().is_ok_and(|response| !response.status().is_server_error()) {
            let unserved = &mut self.guests[guest].unserved_requests;
            *unserved = unserved.saturating_sub(1);
        }
        self.control(world, |_| {});
        self.mailbox.complete(id, result);
    }

    fn inject_fault(&mut self, world: &mut World, guest: usize, fault: &GuestFault) {
        let (ms, duration) = (fault.ms, Duration::from_millis(fault.ms));
        let (member, until) = (&mut self.guests[guest], world.now() + duration);
        let name = &member.program.name;
        if !member.is_running {
            return skip(world, &format!("{name} is not running"));
        }
        match fault.action {
            Action::Pause => {
                log_fault!(world, [], ms, "{name} is paused");
                self.counts.pauses += 1;
                member.paused_until = member.paused_until.max(Some(until));
                match self.kind.delivery_time() {
                    delay if delay.is_zero() || matches!(fault.target, Target::Guest(_)) => self.suspend(world, guest),
                    delay => self.schedule(world, world.now() + delay, Step::Suspend(guest)),
                }
                self.schedule(world, until, Step::Recover(guest));
            }
            Action::CutOff => {
                log_fault!(world, [], ms, "{name} is isolated from the network");
                self.counts.cuts += 1;
                member.cut_until = member.cut_until.max(Some(until));
                self.control(world, |runtime| runtime.set_cut_off(guest, true));
                self.schedule(world, until, Step::Recover(guest));
            }
            Action::Kill | Action::Restart => {
                let down_ms = if fault.action == Action::Kill { ms } else { 0 };
                let pause = member.paused_until.filter(|_| world.has_exact_faults).map(|end| end.since(world.now()));
                log_fault!(world, [], down_ms, "{name} is killed");
                self.counts.kills += 1;
                self.kill(world, guest, pause.max(Some(Duration::from_millis(down_ms))));
            }
            Action::DropReply => member.drops_next_reply = true,
        }
    }

    fn suspend(&mut self, world: &mut World, guest: usize) {
        if self.guests[guest].paused_until.is_some() {
            self.control(world, |runtime| runtime.set_paused(guest, true));
        }
    }

    /// Ends a guest's process, and schedules its next start after `downtime`.
    pub(crate) fn kill(&mut self, world: &mut World, guest: usize, downtime: Option<Duration>) {
        let (member, starts_at) = (&mut self.guests[guest], downtime.map(|downtime| world.now() + downtime));
        (member.is_running, member.paused_until, member.starts_at) = (false, None, starts_at);
        self.control(world, |runtime| runtime.kill(guest));
        starts_at.into_iter().for_each(|at| self.schedule(world, at, Step::Recover(guest)));
    }

    /// Starts a new process of a guest.
    pub(crate) fn start(&mut self, world: &mut World, guest: usize) {
        let member = &mut self.guests[guest];
        (member.is_running, member.running_since) = (true, world.now());
        member.generation += 1;
        member.unserved_requests = 0;
        let (process, program) = (Process { guest, generation: member.generation }, member.program.clone());
        let host = self.agent_of(world, guest);
        self.control(world, |runtime| runtime.start(process, &program, host));
    }

    /// Returns the host of a guest's agent.
    fn agent_of(&self, world: &World, guest: usize) -> usize {
        // Programs usually talk to a client agent, if there is one.
        let first = world.plan.servers() % world.host_count();
        self.guests[guest].program.host.unwrap_or(first + guest % (world.host_count() - first))
    }

    /// Ends a guest's faults that expire by `deadline`. A paused guest resumes, a disconnected guest is reconnected,
    /// and a stopped guest restarts.
    fn recover(&mut self, world: &mut World, guest: usize, deadline: Instant) {
        let is_over = |until: &mut Instant| *until <= deadline;
        if self.guests[guest].paused_until.take_if(is_over).is_some() {
            self.guests[guest].running_since = world.now();
            self.log_guest_event(world, guest, Topic::Process, "resumes");
            self.control(world, |runtime| runtime.set_paused(guest, false));
        }
        if self.guests[guest].cut_until.take_if(is_over).is_some() {
            self.log_guest_event(world, guest, Topic::Process, "is reconnected");
            self.control(world, |runtime| runtime.set_cut_off(guest, false));
        }
        // A step that is still blocked will be held back again.
        for step in std::mem::take(&mut self.guests[guest].held_back) {
            self.schedule(world, world.now(), step);
        }
        if self.guests[guest].starts_at.take_if(is_over).is_some() {
            self.log_guest_event(world, guest, Topic::Process, "restarts");
            self.start(world, guest);
        }
    }
}

/// Reports a guest's fault that has no effect, if the plan has exact faults.
fn skip(world: &mut World, why: &str) {
    const KEY: &str = "guests.faults";

    // The totals subtract the skipped faults from those that became due.
    if world.has_exact_faults {
        *world.stats.faults.entry(KEY).or_default() += 1;
        world.skip_fault(KEY, why);
    }
}

impl Workload for Supervisor {
    fn name(&self) -> &'static str {
        "guests"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        let mailbox = self.mailbox.clone();
        let runtime: Box<dyn Runtime> = match self.kind {
            RuntimeKind::Executor => Box::new(Executor::new(mailbox, world.rng("guests", 0))),
            #[cfg(madsim)]
            RuntimeKind::Madsim => {
                let programs: Vec<&Program> = self.guests.iter().map(|member| &member.program).collect();
                Box::new(super::nodes::Nodes::new(mailbox, world.plan.seed, &programs, world.host_count()))
            }
        };
        self.started = Some(Started { runtime: Some(runtime), gateway: Gateway::new(world) });
        for (guest, member) in self.guests.iter().enumerate() {
            world.name_client(guest, &member.program.name);
        }
        (0..self.guests.len()).for_each(|guest| self.start(world, guest));
        for fault in GuestFault::of(&world.plan)? {
            if fault.at_ms < world.plan.fault_ms {
                self.schedule(world, Instant::from_millis(fault.at_ms), Step::Fault(fault));
            }
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        self.observer.follow(world)?;
        match self.steps.remove(&timer) {
            Some(Step::Fail(violation)) => Err(violation),
            Some(step) if self.runtime().is_some() => self.handle_step(world, step),
            _ => Ok(()),
        }
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        // Defer the failure, because an error returned here would blame this call, which may not be the cause.
        if let Err(violation) = self.observer.follow(world) {
            self.schedule(world, world.now(), Step::Fail(violation));
        }
        self.observer.handle_answer(world, call.client, id, &answer);
        let delivery = self.gateway().finish(id, &call, answer);
        self.schedule(world, world.now() + LATENCY, Step::Deliver(delivery));
        Ok(())
    }

    fn handle_heal(&mut self, world: &mut World) -> CheckOutcome {
        self.observer.follow(world)?;
        for _ in self.armed.drain(..) {
            skip(world, "no guest with its role got a response before the faults ended");
        }
        for guest in 0..self.guests.len() {
            if std::mem::take(&mut self.guests[guest].drops_next_reply) {
                skip(world, "its target wrote nothing before the faults ended");
            }
            self.recover(world, guest, Instant::NEVER);
        }
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.started.iter_mut().for_each(|started| started.runtime = None);
        self.guests.iter_mut().for_each(|member| member.is_running = false);
        self.gateway().cancel_all(world);
        Ok(())
    }

    /// Allows time for the guests' sessions to expire and their lock delays to end.
    fn time_to_finish(&self, _: &World) -> Duration {
        self.observer.longest_session * 11 / 10 + Duration::from_secs(8)
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.observer.check_end(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("guests", self.counts.named())]
    }
}
