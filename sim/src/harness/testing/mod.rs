//! A test harness for programs that use a cluster. One call runs many seeds, shrinks the first failure and explains it.

mod failure;
mod sim;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{env, fs, io, thread};

use lictor_core::time::Duration;

use crate::plans::scenario::Shape;
use crate::runs::explain::Explanation;
use crate::runs::run::{Kernel, Report, Simulation};
use crate::runs::shrink::{self, shrink};
use crate::runs::swarm;
use crate::traffic::guest::{GuestFault, GuestPanic, RuntimeKind, Supervisor, Target};
use crate::world::event_log::text::seconds;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::{Stream, stream};
use crate::world::stats::Stats;
use crate::world::violation::Violation;
pub use failure::TestFailure;
use sim::OpenCluster;
pub use sim::Sim;

/// The environment variable that selects a single seed to run.
const SEED_VARIABLE: &str = "LICTOR_SEED";

/// The environment variable that selects a single plan file to run.
const PLAN_VARIABLE: &str = "LICTOR_PLAN";

/// The maximum number of client agents in a test.
const MAX_CLIENT_AGENTS: usize = 64;

/// The maximum duration of a phase or outage in a test.
const MAX_PHASE: Duration = Duration::from_secs(3_600);

/// The last error of each guest program, with the seed of that run, keyed by program name. If several seeds produce an
/// error, the lowest seed wins.
type LastErrors = Arc<Mutex<BTreeMap<String, (u64, String)>>>;

/// Runs guest programs against a simulated cluster, under the faults of many seeds.
///
/// Each seed generates a [`Plan`] with faults that target the agents and [the guests](GuestFault). Seeds run in
/// parallel, each on a fresh thread. The plan of the first failing seed is shrunk and explained.
///
/// ```
/// use lictor_client::{Client, Error};
///
/// async fn greeter(client: Client) -> Result<(), Error> {
///     client.kv().put("greetings", "1").await?;
///     Ok(())
/// }
///
/// lictor_sim::Test::servers(1).seeds(0..2).run(|sim| {
///     sim.guests("greeter", 2, greeter);
///     sim.never_decreases("greetings");
/// });
/// ```
#[derive(Clone, Debug)]
#[must_use = "a test does nothing until it is run"]
pub struct Test {
    servers: usize,
    client_agents: usize,
    has_access_control: bool,
    seeds: Range<u64>,
    jobs: usize,
    fault_phase: Duration,
    recovery_phase: Option<Duration>,
    long_outage: Duration,
    shrink_time: Duration,
    checks_determinism: bool,
    runtime: RuntimeKind,
    replay: Option<Plan>,
}

impl Test {
    /// Creates a test of a cluster with `servers` servers.
    ///
    /// # Panics
    /// Panics unless `servers` is from 1 to 7.
    pub fn servers(servers: usize) -> Self {
        assert!((1..=7).contains(&servers), "a test must have 1 to 7 servers, not {servers}");
        Self {
            servers,
            client_agents: 0,
            has_access_control: false,
            seeds: 0..100,
            jobs: crate::runs::swarm::processors(),
            fault_phase: Duration::from_secs(110),
            recovery_phase: None,
            long_outage: Duration::from_secs(65),
            shrink_time: Duration::from_secs(15),
            checks_determinism: false,
            #[cfg(madsim)]
            runtime: RuntimeKind::Madsim,
            #[cfg(not(madsim))]
            runtime: RuntimeKind::Executor,
            replay: None,
        }
    }

    /// Adds client agents. The guests then connect to the client agents instead of the servers.
    ///
    /// # Panics
    /// Panics if `client_agents` is above 64.
    pub fn client_agents(self, client_agents: usize) -> Self {
        assert!(client_agents <= MAX_CLIENT_AGENTS, "a test can have at most {MAX_CLIENT_AGENTS} client agents");
        Self { client_agents, ..self }
    }

    /// Enables ACLs with the default policy `deny`. The simulator adds the management token to any request that has no
    /// token.
    pub fn access_control(self) -> Self {
        Self { has_access_control: true, ..self }
    }

    /// Sets the seeds. The default is `0..100`.
    ///
    /// # Panics
    /// Panics if the range is empty.
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        assert!(!seeds.is_empty(), "the range of seeds {seeds:?} is empty");
        Self { seeds, ..self }
    }

    /// Sets the number of parallel runs. The default is the number of processors.
    pub fn jobs(self, jobs: usize) -> Self {
        Self { jobs, ..self }
    }

    /// Sets the simulated time during which faults happen. The default is 110 seconds.
    ///
    /// # Panics
    /// Panics unless `duration` is from one second to one hour.
    pub fn fault_phase(self, duration: Duration) -> Self {
        Self { fault_phase: checked(duration), ..self }
    }

    /// Sets the simulated time for which the guests keep running after the faults. The default is 20 seconds.
    ///
    /// # Panics
    /// Panics unless `duration` is from one second to one hour.
    pub fn recovery_phase(self, duration: Duration) -> Self {
        Self { recovery_phase: Some(checked(duration)), ..self }
    }

    /// Sets the duration of a guest's long pauses, partitions and downtimes. The default is 65 seconds.
    ///
    /// A paused guest loses its lock to another guest only if this duration exceeds twice the session's TTL plus the
    /// lock delay. The [fault phase](Self::fault_phase) must be even longer.
    ///
    /// # Panics
    /// Panics unless `duration` is from one second to one hour.
    pub fn long_outage(self, duration: Duration) -> Self {
        Self { long_outage: checked(duration), ..self }
    }

    /// Limits the real time for shrinking a failure. The default is 15 seconds.
    pub fn shrink_time(self, shrink_time: Duration) -> Self {
        Self { shrink_time, ..self }
    }

    /// Runs each seed twice, and fails if the traces differ.
    pub fn check_determinism(self) -> Self {
        Self { checks_determinism: true, ..self }
    }

    /// Runs the guests on the kernel's executor even in a build with `--cfg madsim`. Seeds then have the same traces as in
    /// a build without the flag.
    pub fn without_madsim(self) -> Self {
        Self { runtime: RuntimeKind::Executor, ..self }
    }

    /// Runs only this plan, instead of the seeds. A failure is explained but not shrunk.
    pub fn replay(self, plan: Plan) -> Self {
        Self { replay: Some(plan), ..self }
    }

    /// Runs the test, and returns statistics about what the runs exercised.
    ///
    /// Set the environment variable `LICTOR_SEED` to run a single seed, or `LICTOR_PLAN` to run the plan in a file.
    ///
    /// # Panics
    /// Panics if a run fails. The message includes the seed, the shrunk plan, the events that led to the failure, and
    /// the commands to replay it. The plan is saved in the directory `lictor-failures` next to the test executable.
    /// Also panics if one of the environment variables is invalid.
    #[track_caller]
    pub fn run(self, setup: impl Fn(&mut Sim) + Sync) -> Stats {
        let test = match self.with_environment() {
            Ok(test) => test,
            Err(why) => panic!("{why}"),
        };
        let failure = match test.try_run(setup) {
            Ok(stats) => return stats,
            Err(failure) => failure,
        };
        // The test harness names each thread after its test.
        let name = thread::current().name().filter(|name| *name != "main").unwrap_or_default().to_owned();
        let mut message = format!("{failure}\n\nreplay the seed:  {SEED_VARIABLE}={} cargo test {name}", failure.seed);
        let _ = match save(&name, &failure) {
            Ok(path) => write!(message, "\nreplay the plan:  {PLAN_VARIABLE}={} cargo test {name}", path.display()),
            Err(error) => write!(message, "\ncannot save the plan ({error}):\n{}", failure.plan_json()),
        };
        panic!("{message}\n");
    }

    /// Like [`run`](Self::run), but returns the failure, ignores the environment and writes no file.
    ///
    /// # Errors
    /// Fails if an invariant or one of the simulator's own checks is violated, or if a guest panics. Also fails if an
    /// invariant such as [`Sim::never_decreases`] names a key that no run writes, because the test would then prove
    /// nothing.
    pub fn try_run(&self, setup: impl Fn(&mut Sim) + Sync) -> Result<Stats, Box<TestFailure>> {
        if let Some(plan) = &self.replay {
            check_plan(plan, &describe(&setup)).map_err(|why| unexplained(plan, "test/valid-plan", why))?;
            let report = self.run_once(plan, &setup);
            return if report.failure.is_none() { Ok(report.stats) } else { Err(self.explain(plan, report, &setup)) };
        }
        let unwritten = Arc::new(Mutex::new(describe(&setup).expected_keys));
        let errors = LastErrors::default();
        let run_seed = |seed: u64| {
            let watched = |sim: &mut Sim| {
                setup(sim);
                watch_keys(sim, &unwritten);
                watch_errors(sim, seed, &errors);
            };
            self.run_once(&self.plan(seed, &setup), &watched)
        };
        let has_failed = |summary: &swarm::Summary| !summary.failures.is_empty();
        let summary = swarm::run_seeds(self.seeds.clone(), self.jobs, has_failed, run_seed, |_| {});
        if let Some(report) = summary.failures.into_iter().next() {
            let mut plan = self.plan(report.seed, &setup);
            let options = shrink::Options { jobs: self.jobs, time_limit: Some(self.shrink_time) };
            if report.failure.as_ref().is_some_and(|failure| failure.found_by != swarm::FINDER) {
                let shrunk = shrink(&plan, options, |plan| self.simulation(plan, &setup), |_, _| {});
                plan = shrunk.map_or(plan, |shrunk| shrunk.plan);
            }
            return Err(self.explain(&plan, report, &setup));
        }
        let unwritten = unwritten.lock().map_or_default(|keys| keys.first().cloned());
        let Some(key) = unwritten else { return Ok(summary.stats) };
        let mut why = format!(
            "no run wrote {key:?}, so the invariant on that key was never checked; is the key spelled correctly?"
        );
        for (name, (seed, error)) in errors.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            let _ = write!(why, "\n    last error of {name} (seed {seed}): {error}");
        }
        Err(unexplained(&self.plan(self.seeds.start, &setup), "test/key-is-written", why))
    }

    /// Returns the plan that this test generates for a seed.
    #[must_use]
    pub fn plan(&self, seed: u64, setup: impl Fn(&mut Sim)) -> Plan {
        let sim = describe(&setup);
        let recovery = self.recovery_phase.unwrap_or(Duration::from_secs(if sim.needs_progress { 90 } else { 20 }));
        let shape = Shape {
            servers: self.servers,
            client_agents: self.client_agents,
            has_access_control: self.has_access_control,
            fault_ms: self.fault_phase.as_millis() as u64,
            liveness_ms: recovery.as_millis() as u64,
        };
        let mut plan = shape.draw(seed);
        let names: Vec<String> = sim.programs.into_iter().map(|program| program.name).collect();
        let rng = &mut stream(seed, Stream::Workload("guest faults", 0));
        let faults = GuestFault::draw(rng, &names, plan.fault_ms, self.long_outage.as_millis() as u64);
        GuestFault::set(&mut plan, &faults);
        plan
    }

    /// Builds a simulation of `plan` without running it. `setup` adds the guest programs and invariants.
    ///
    /// Use the returned value to add checkers, to get an event log or a trace hash, or to draw a picture with
    /// [`Explanation`].
    #[must_use]
    pub fn simulation(&self, plan: Plan, setup: impl Fn(&mut Sim)) -> Simulation {
        self.prepare(plan, setup).0
    }

    /// Returns the simulation of `plan`, and a shared cell that records a guest's panic during the simulation.
    fn prepare(&self, plan: Plan, setup: impl Fn(&mut Sim)) -> (Simulation, Arc<OnceLock<GuestPanic>>) {
        let Sim { programs, invariants, .. } = describe(&setup);
        let kernel = if self.runtime == RuntimeKind::Executor { Kernel::Plain } else { Kernel::default() };
        let guests = Supervisor::new(self.runtime, programs, invariants);
        let panic = guests.panic_cell();
        (Simulation::new(plan).kernel(kernel).workload(OpenCluster).workload(guests), panic)
    }

    fn run_once(&self, plan: &Plan, setup: &impl Fn(&mut Sim)) -> Report {
        let run = || self.simulation(plan.clone(), setup).run();
        let mut report = run();
        if self.checks_determinism {
            swarm::compare(&mut report, &run(), "of the same plan");
        }
        report
    }

    /// Reruns `plan` and builds the failure report. `original` is the failed run that the plan was derived from.
    fn explain(&self, plan: &Plan, original: Report, setup: &impl Fn(&mut Sim)) -> Box<TestFailure> {
        let (seed, first) = (original.seed, original.failure.expect("the original run should have failed"));
        let (simulation, panic) = self.prepare(plan.clone(), setup);
        let explanation = Explanation::of(simulation);
        let (mut violation, mut story) =
            match explanation.report().failure.as_ref().filter(|_| first.found_by != swarm::FINDER) {
                Some(failure) => (failure.violation(), explanation.story()),
                None => (first.violation(), NOT_DETERMINISTIC.to_owned()),
            };
        if let Some(GuestPanic { name, lines }) = panic.get().filter(|_| first.found_by != swarm::FINDER) {
            // The text starts with "panicked at", so prefix it with the guest's name.
            violation.text = format!("{} {}", name.as_deref().unwrap_or("a guest"), violation.text);
            if !lines.is_empty() {
                let _ = write!(story, "\nlast events of {}:", name.as_deref().unwrap_or("the guests"));
            }
            for (at, line) in lines {
                let _ = write!(story, "\n{:>9}  {line}", seconds(*at));
            }
        }
        Box::new(TestFailure { seed, plan: plan.clone(), violation, story })
    }

    fn with_environment(self) -> Result<Self, String> {
        if let Some(path) = env::var_os(PLAN_VARIABLE).map(PathBuf::from) {
            return Ok(self.replay(Plan::load(path).map_err(|why| format!("{PLAN_VARIABLE}: {why}"))?));
        }
        let Some(text) = env::var_os(SEED_VARIABLE) else { return Ok(self) };
        match text.to_str().and_then(|text| text.parse::<u64>().ok()).filter(|seed| *seed < u64::MAX) {
            Some(seed) => Ok(self.seeds(seed..seed + 1)),
            None => Err(format!("{SEED_VARIABLE} must be a number, not {text:?}")),
        }
    }
}

const NOT_DETERMINISTIC: &str = "The run is not reproducible. A guest program depends on something outside the \
                                 simulation, such as the real clock, unseeded random numbers, the iteration order of a \
                                 HashMap, or state shared between runs.";

#[track_caller]
fn checked(duration: Duration) -> Duration {
    assert!(
        (Duration::from_secs(1)..=MAX_PHASE).contains(&duration),
        "the duration {duration:?} must be between 1 s and {MAX_PHASE:?}"
    );
    duration
}

fn describe(setup: &impl Fn(&mut Sim)) -> Sim {
    let mut sim = Sim::default();
    setup(&mut sim);
    sim
}

/// Watches the keys that the guests are expected to write, and removes a key from `unwritten` as soon as it changes.
fn watch_keys(sim: &mut Sim, unwritten: &Arc<Mutex<BTreeSet<String>>>) {
    for key in sim.expected_keys.clone() {
        let (unwritten, written) = (Arc::clone(unwritten), key.clone());
        sim.check_history(&key, move |_| {
            unwritten.lock().map_err(|why| why.to_string())?.remove(&written);
            Ok(())
        });
    }
}

/// Records each guest program's last error. If several seeds produce an error, the lowest seed wins, so the order of
/// the runs does not matter.
fn watch_errors(sim: &mut Sim, seed: u64, errors: &LastErrors) {
    for program in &mut sim.programs {
        let (errors, name) = (Arc::clone(errors), program.name.clone());
        program.watch_errors(move |error: &str| {
            let mut errors = errors.lock().unwrap_or_else(PoisonError::into_inner);
            if errors.get(&name).is_none_or(|(lowest, _)| seed <= *lowest) {
                errors.insert(name.clone(), (seed, error.to_owned()));
            }
        });
    }
}

/// Checks that a plan is valid, and that its faults name only existing guests.
fn check_plan(plan: &Plan, sim: &Sim) -> Result<(), String> {
    plan.check()?;
    for fault in GuestFault::of(plan)? {
        if let Target::Guest(name) = &fault.target
            && sim.programs.iter().all(|program| program.name != *name)
        {
            return Err(format!(
                "a fault names the guest `{name}`, which does not exist: the guest programs are {:?}",
                sim.programs
            ));
        }
    }
    Ok(())
}

/// Returns a failure without any events. Used for failures that do not come from a run.
fn unexplained(plan: &Plan, rule: &str, why: String) -> Box<TestFailure> {
    let violation = Violation::new(rule, why);
    Box::new(TestFailure { seed: plan.seed, plan: plan.clone(), violation, story: String::new() })
}

/// Saves the plan of a failed run to the `lictor-failures` directory next to the test executable. Returns the file's
/// path.
fn save(test: &str, failure: &TestFailure) -> io::Result<PathBuf> {
    let directory = env::current_exe()?.with_file_name("lictor-failures");
    fs::create_dir_all(&directory)?;
    let name = test.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let path = directory.join(format!("{name}-{}.json", failure.seed));
    fs::write(&path, failure.plan_json())?;
    Ok(path)
}
