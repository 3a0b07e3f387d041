//! A single simulation run: [`Simulation`] executes a plan on a new thread and returns a report.

use std::cell::RefCell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::thread;

use lictor_core::time::{Duration, Instant};

use crate::check::{self, CheckOutcome, Checker};
use crate::runs::wan::Datacenters;
use crate::traffic::workload::{self, Workload};
use crate::violation;
use crate::world::event_log::{Level, Recording};
use crate::world::kernel::World;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::trace::{Mark, Trace};
use crate::world::stats::Stats;
use crate::world::violation::{Subject, Violation};

/// Maximum number of events in a run. A run that reaches this limit is assumed to be stuck in a loop.
const MAX_EVENTS: u64 = 60_000_000;

/// Maximum virtual time by which a run may exceed its planned duration.
const MAX_OVERRUN: Duration = Duration::from_secs(4 * 3_600);

/// Source of time for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kernel {
    /// Runs as the only task of a madsim runtime and advances that runtime's clock. madsim intercepts all requests to
    /// the operating system for the time or for random numbers. Available only in builds with `--cfg madsim`.
    #[cfg(madsim)]
    Madsim,
    /// Runs the simulation without the madsim runtime. Both kernels must produce the same trace. A difference means
    /// that something outside the simulation has affected the run.
    Plain,
}

impl Kernel {
    /// The kernels available in this build. The first is the default.
    pub const ALL: &[Self] = &[
        #[cfg(madsim)]
        Self::Madsim,
        Self::Plain,
    ];
}

impl Default for Kernel {
    fn default() -> Self {
        Self::ALL[0]
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Seed of the plan.
    pub seed: u64,
    /// Hash of all events in the run.
    pub trace: Trace,
    /// Counters of what the run exercised.
    pub stats: Stats,
    /// The violation that ended the run, if any.
    pub failure: Option<Failure>,
    /// One line of text per event. Empty unless the event log was requested.
    pub event_log: Vec<String>,
    /// The structured events that were [recorded](Simulation::recording).
    pub recording: Recording,
}

/// Violation of a guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Time of the violation.
    pub at: Instant,
    /// Name of the checker, workload or kernel component that found the violation.
    pub found_by: &'static str,
    /// Description of the violation, optionally followed by a line of JSON. Use [`Failure::violation`] to parse it.
    pub what: String,
}

impl Failure {
    /// Creates a failure from a typed violation.
    #[must_use]
    pub fn new(at: Instant, found_by: &'static str, violation: Violation) -> Self {
        let is_plain = violation.rule == found_by && violation.subjects.is_empty() && violation.lines.is_empty();
        Self { at, found_by, what: if is_plain { violation.text } else { violation.into() } }
    }

    /// Parses this failure into a `Violation`, which has a rule name, subjects and a description. If the failure is
    /// only plain text, the checker's name serves as the rule name.
    #[must_use]
    pub fn violation(&self) -> Violation {
        Violation::decode(&self.what, self.found_by)
    }

    /// Shortens long values in the description, and refers to servers by their host names.
    fn readable(self, world: &World) -> Self {
        let mut violation = self.violation();
        violation.text = world.readable(&violation.text);
        let subjects = std::mem::take(&mut violation.subjects).into_iter().map(|subject| match subject {
            Subject::Server(server) => Subject::Host(world.host_of.get(server).copied().unwrap_or(server)),
            other => other,
        });
        Self::new(self.at, self.found_by, violation.about(subjects))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { rule, text, .. } = self.violation();
        write!(f, "at {}, found by {}: {text}", self.at, self.found_by)?;
        if rule == self.found_by { Ok(()) } else { write!(f, "\n    rule: {rule}") }
    }
}

/// A builder for a run: a plan with optional custom workloads and checkers.
///
/// ```
/// use lictor_sim::{Plan, Simulation};
///
/// let report = Simulation::new(Plan::draw(31, "kv")).run();
/// assert_eq!(report.failure, None);
/// ```
#[derive(Debug)]
pub struct Simulation {
    plan: Plan,
    kernel: Kernel,
    with_event_log: bool,
    level: Option<Level>,
    workloads: Vec<Box<dyn Workload>>,
    checkers: Vec<Box<dyn Checker>>,
}

impl Simulation {
    /// Creates a simulation of `plan`.
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        let (workloads, checkers) = (Vec::new(), Vec::new());
        Self { plan, kernel: Kernel::default(), with_event_log: false, level: None, workloads, checkers }
    }

    /// Sets the source of time.
    #[must_use]
    pub fn kernel(self, kernel: Kernel) -> Self {
        Self { kernel, ..self }
    }

    /// Sets whether the report includes a text log of all events.
    #[must_use]
    pub fn with_event_log(self, with_event_log: bool) -> Self {
        Self { with_event_log, ..self }
    }

    /// Records the events up to and including this level, for [`Report::recording`].
    #[must_use]
    pub fn recording(self, level: Level) -> Self {
        Self { level: Some(level), ..self }
    }

    /// Returns the plan.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Adds a workload.
    #[must_use]
    pub fn workload(mut self, workload: impl Workload + 'static) -> Self {
        self.workloads.push(Box::new(workload));
        self
    }

    /// Adds a checker.
    #[must_use]
    pub fn checker(mut self, checker: impl Checker + 'static) -> Self {
        self.checkers.push(Box::new(checker));
        self
    }

    /// Runs the plan on a new thread, so that thread-local state cannot affect the result.
    ///
    /// # Panics
    /// Panics if the thread cannot be spawned.
    #[must_use]
    pub fn run(mut self) -> Report {
        capture_panics();
        let (seed, with_event_log) = (self.plan.seed, self.with_event_log);
        if with_event_log {
            self.level = Some(Level::All);
        }
        let thread = thread::Builder::new().name(THREAD.to_owned());
        let body = move || match self.kernel {
            #[cfg(madsim)]
            Kernel::Madsim => {
                let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
                runtime.block_on(async move {
                    let time = madsim::time::TimeHandle::current();
                    self.run_here(|passed| time.advance(passed))
                })
            }
            Kernel::Plain => self.run_here(|_| {}),
        };
        let handle = thread.spawn(body).expect("failed to spawn the simulation thread");
        let mut report =
            handle.join().unwrap_or_else(|_| failed(seed, "run/simulator-panic", "the simulator itself panicked"));
        if with_event_log {
            report.event_log = report.recording.events.iter().map(ToString::to_string).collect();
        }
        report
    }

    fn run_here(self, advance: impl FnMut(Duration)) -> Report {
        if self.plan.wan.is_some() {
            return self.run_datacenters(advance);
        }
        let seed = self.plan.seed;
        let mut world = match build_world(&self.plan, self.level, self.workloads, self.checkers) {
            Ok(world) => world,
            Err(why) => return failed(seed, "run/valid-plan", &why),
        };
        let failure = run_guarded(&mut world, advance);
        world.finish_stats();
        world.stats.runs = 1;
        Report {
            seed,
            trace: world.trace,
            stats: std::mem::take(&mut world.stats),
            failure,
            event_log: Vec::new(),
            recording: world.take_recording(),
        }
    }
}

impl Simulation {
    /// Runs a plan with several datacenters. Custom workloads and checkers run in the first datacenter.
    fn run_datacenters(self, mut advance: impl FnMut(Duration)) -> Report {
        let Self { plan, level, workloads, checkers, .. } = self;
        let wan = plan.wan.clone().expect("the plan should have several datacenters");
        let mut worlds = vec![build_world(&plan, level, workloads, checkers)];
        worlds.extend(wan.others.iter().map(|plan| build_world(plan, level, Vec::new(), Vec::new())));
        let worlds = match worlds.into_iter().collect::<Result<Vec<_>, _>>() {
            Ok(worlds) => worlds,
            Err(why) => return failed(plan.seed, "run/valid-plan", &why),
        };
        let mut all = Datacenters::new(&plan, &wan, worlds);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            all.begin()?;
            while let Some((at, number)) = all.next() {
                advance(at.since(all.now));
                all.step(at, number)?;
                // The last number refers to the `Newcomer`, which has no world to check.
                all.worlds.get(number).map_or(Ok(()), check_progress)?;
            }
            all.worlds.iter_mut().try_for_each(World::check_end)
        }));
        let finder = all.worlds.iter().map(World::finder).find(|finder| *finder != World::UNKNOWN_FINDER);
        let failure = failure_of(outcome, finder.unwrap_or("Datacenters"), all.now).map(|failure| {
            match failure.violation().datacenter().and_then(|number| all.worlds.get(number)) {
                Some(world) => failure.readable(world),
                None => failure,
            }
        });
        let mut report = Report {
            seed: plan.seed,
            trace: Trace::default(),
            stats: Stats::default(),
            failure,
            event_log: Vec::new(),
            recording: Recording::default(),
        };
        for (number, world) in all.worlds.iter_mut().enumerate() {
            world.finish_stats();
            report.stats += &world.stats;
            report.trace.event(world.trace.events(), Mark::Workload, number as u64);
            report.trace.word(world.trace.hash());
            report.recording.merge(world.take_recording());
        }
        report.stats.runs = 1;
        wan.count_cuts(all.now, all.healed, &mut report.stats);
        if level.is_some() {
            report.recording.merge(wan.cuts_until(all.now, all.healed));
        }
        report
    }
}

/// Builds the world for `plan`. The custom workloads and checkers are added after the plan's own.
fn build_world(
    plan: &Plan,
    level: Option<Level>,
    more_workloads: Vec<Box<dyn Workload>>,
    more_checkers: Vec<Box<dyn Checker>>,
) -> Result<World, String> {
    let mut workloads = workload::of(plan)?;
    workloads.extend(more_workloads);
    let mut checkers = check::standard(plan);
    checkers.extend(workloads.iter().flat_map(|workload| workload.checkers()));
    checkers.extend(more_checkers);
    Ok(World::new(plan, level, workloads, checkers))
}

/// Runs a plan without custom workloads or checkers.
#[must_use]
pub fn run(plan: &Plan, kernel: Kernel, with_event_log: bool) -> Report {
    Simulation::new(plan.clone()).kernel(kernel).with_event_log(with_event_log).run()
}

pub(crate) fn failed(seed: u64, rule: &str, why: &str) -> Report {
    Report {
        seed,
        trace: Trace::default(),
        stats: Stats { runs: 1, ..Stats::default() },
        failure: Some(Failure::new(Instant::ZERO, "simulator", Violation::new(rule, why))),
        event_log: Vec::new(),
        recording: Recording::default(),
    }
}

/// Runs the world to completion and returns the failure, if any. The run also fails if it panics or does not terminate.
fn run_guarded(world: &mut World, mut advance: impl FnMut(Duration)) -> Option<Failure> {
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        world.begin()?;
        while let Some(at) = world.next() {
            advance(at.since(world.now()));
            world.step()?;
            check_progress(world)?;
        }
        world.check_end()
    }));
    failure_of(outcome, world.finder(), world.now()).map(|failure| failure.readable(world))
}

/// Converts the outcome of a run into a failure, or returns `None` if the run passed.
fn failure_of(outcome: thread::Result<CheckOutcome>, finder: &'static str, at: Instant) -> Option<Failure> {
    let (found_by, violation) = match outcome {
        Ok(Ok(())) => return None,
        Ok(Err(what)) => (finder, Violation::decode(&what, finder)),
        Err(_) => (
            "panic",
            LAST_PANIC.take().unwrap_or_else(|| Violation::new("panic", "the code panicked without a message")),
        ),
    };
    Some(Failure::new(at, found_by, violation))
}

/// Fails if the run has exceeded the event limit or the time limit.
fn check_progress(world: &World) -> CheckOutcome {
    let events = world.trace.events();
    if events >= MAX_EVENTS {
        return Err(violation!(
            "run/event-limit",
            [],
            "the run does not terminate: after {events} events, it is still in phase {:?}",
            world.phase()
        ));
    }
    let planned = Duration::from_millis(world.plan.fault_ms + world.plan.liveness_ms);
    if world.now() > Instant::ZERO + planned + MAX_OVERRUN {
        return Err(violation!(
            "run/time-limit",
            [],
            "the run does not terminate: at {}, it is still in phase {:?}",
            world.now(),
            world.phase()
        ));
    }
    Ok(())
}

const THREAD: &str = "seed";

thread_local! {
    static LAST_PANIC: RefCell<Option<Violation>> = const { RefCell::new(None) };
}

/// Installs a panic hook that records panics on simulation threads instead of printing them. The run's report then
/// shows the panic together with the seed.
fn capture_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if thread::current().name() == Some(THREAD) {
                let location = info.location().map(|location| Subject::Code(location.to_string()));
                LAST_PANIC.set(Some(Violation::new("panic", info.to_string().replace('\n', " ")).about(location)));
            } else {
                usual(info);
            }
        }));
    });
}
