//! The `lictor-sim` command: runs one seed, or many.

// All binaries print in one way.
#[macro_use]
#[path = "../../cli/src/out.rs"]
mod out;
mod hunt;
mod line_coverage;
mod mutants;
mod outline;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Instant;

use clap::{Args, Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use lictor_sim::coverage::{missing, unreached};
use lictor_sim::experiment::Experiment;
use lictor_sim::explain::Explanation;
use lictor_sim::fault::catalog;
use lictor_sim::run::{Failure, Kernel, run};
use lictor_sim::scenario::{self, ScenarioName, Size};
use lictor_sim::swarm::{Options, swarm};
use lictor_sim::{Plan, Simulation};

// Resets the signal handling that the tests have inherited, before they start any process.
#[cfg(test)]
use lictor_tests as _;

use hunt::Case;
use workspace::{processor_seconds, processors};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Deterministic simulator for Lictor clusters
///
/// Runs whole clusters of Lictor agents in virtual time, injects faults, and checks that Lictor's guarantees hold. A
/// seed and a scenario generate a plan, which lists the hosts, workloads and faults of one run. The same plan always
/// produces the same run.
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one seed, or a plan from a file
    Run(hunt::RunArgs),
    /// Run many seeds in parallel and summarize what they exercised
    Swarm(SwarmArgs),
    /// Reduce a failing plan to a smaller plan that fails in the same way, and save it
    Shrink(hunt::ShrinkArgs),
    /// Print the events that led to a failure, and write an interactive HTML page of the run
    Explain(hunt::ExplainArgs),
    /// Print the plan for a seed as JSON, which you can edit and pass to `run --plan`
    Plan {
        /// Seed from which to generate the plan
        #[arg(long)]
        seed: u64,
        /// Scenario to use (see `lictor-sim scenarios`)
        #[arg(long, default_value = scenario::DEFAULT)]
        scenario: ScenarioName,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// List the scenarios
    Scenarios,
    /// List the available faults, with their fields and defaults
    Faults {
        /// Print the list as Markdown, as in docs/internals/faults.md
        #[arg(long)]
        markdown: bool,
    },
    /// Benchmark the simulator on one core, with five servers and five clients under faults
    Bench {
        /// Number of runs
        #[arg(long, default_value_t = 20)]
        runs: u64,
        /// Factor that scales the raft heartbeat interval and election timeout. Real agents default to 5. With the
        /// lowest value, 1, they send five times as many heartbeats
        #[arg(long, default_value_t = 5)]
        multiplier: u32,
    },
    /// Inject known bugs into a copy of the workspace, one at a time, and check that each bug is detected
    Mutants(mutants::Args),
    /// Measure which lines of the simulated crates the seeds execute, and list the functions that never ran
    Coverage(line_coverage::Args),
    /// Measure how many of a random sample of mechanical mutants the seeds find
    Sample(mutants::sample::Args),
    /// Search for one mutant on behalf of `sample`
    #[command(hide = true)]
    Probe(mutants::probe::Args),
    /// Reproduce a measurement from a research paper in virtual time
    #[command(subcommand)]
    Experiment(Experiment),
}

#[derive(Debug, Args)]
struct SizeArgs {
    /// Number of client agents per cluster [default: derived from the seed]
    #[arg(long)]
    agents: Option<usize>,
    /// Number of services that each agent defines in its configuration files
    #[arg(long, default_value_t = 0)]
    services: usize,
}

impl SizeArgs {
    const fn get(&self) -> Size {
        Size { agents: self.agents, services: self.services }
    }
}

#[derive(Debug, Args)]
struct AccessArgs {
    /// Enable ACLs in every plan, like `--scenario NAME+acl` [default: derived from the seed]
    #[arg(long)]
    acl: bool,
}

impl AccessArgs {
    fn apply(&self, scenario: ScenarioName) -> Result<ScenarioName, String> {
        if self.acl { scenario.with_access_control() } else { Ok(scenario) }
    }
}

#[derive(Debug, Args)]
struct SwarmArgs {
    /// Range of seeds to run, from A up to but not including B
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: std::ops::Range<u64>,
    /// Number of parallel runs [default: one per CPU]
    #[arg(long)]
    jobs: Option<usize>,
    /// Scenario to use, or `all` to run every scenario in turn (see `lictor-sim scenarios`)
    #[arg(long, default_value = scenario::DEFAULT)]
    scenario: Scenarios,
    #[command(flatten)]
    size: SizeArgs,
    #[command(flatten)]
    access: AccessArgs,
    /// Check determinism: run each seed three times (once without the madsim async runtime) and compare the hashes of
    /// the event traces
    #[arg(long)]
    check_determinism: bool,
    /// Fail unless the runs together exercise every fault and operation that the scenario is expected to cover
    #[arg(long)]
    all_exercised: bool,
    /// Fail unless the runs together reach every coverage mark (an annotated code path in the engine). They must also
    /// use every type of request, message and command. Intended for thousands of seeds with `--scenario all`
    #[arg(long)]
    all_reached: bool,
    /// Stop after this many failures
    #[arg(long, default_value_t = 5)]
    most_failures: usize,
    /// Report the first failure without shrinking its plan (reducing it to a smaller plan that still fails)
    #[arg(long)]
    no_shrink: bool,
    /// Write the shrunk plan of the first failure to this file [default: ./SCENARIO-SEED.min.json]
    #[arg(long, short, value_name = "FILE", conflicts_with = "no_shrink")]
    output: Option<PathBuf>,
    /// Write a timeline of the first failure to this SVG file
    #[arg(long, value_name = "FILE.svg")]
    picture: Option<PathBuf>,
}

fn main() -> ExitCode {
    out::status(execute(Cli::parse().command).unwrap_or_else(|why| {
        complain!("error: {why}");
        ExitCode::from(2)
    }))
}

fn execute(command: Command) -> Result<ExitCode, String> {
    match command {
        Command::Run(args) => return hunt::run(&args),
        Command::Swarm(args) => return run_swarms(&args),
        Command::Shrink(args) => return hunt::shrink(&args),
        Command::Explain(args) => return hunt::explain(&args),
        Command::Plan { seed, scenario, access } => {
            say!("{}", plan_text(&Plan::draw_sized(seed, access.apply(scenario)?.for_seed(seed), Size::default())));
        }
        Command::Scenarios => {
            for scenario in scenario::SCENARIOS {
                say!("{:<12} {}", scenario.name, scenario.about);
            }
        }
        Command::Faults { markdown } => show!("{}", if markdown { catalog::markdown() } else { catalog::text() }),
        Command::Bench { runs, multiplier } => return Ok(bench(runs, multiplier)),
        Command::Mutants(args) => return Ok(mutants::run(&args)),
        Command::Coverage(args) => line_coverage::run(&args)?,
        Command::Sample(args) => mutants::sample::run(&args)?,
        Command::Probe(args) => mutants::probe::run(args),
        Command::Experiment(experiment) => show!("{}", experiment.conduct()?),
    }
    Ok(ExitCode::SUCCESS)
}

fn parse_seeds(text: &str) -> Result<std::ops::Range<u64>, String> {
    let number = |text: &str| {
        text.parse::<u64>().map_err(|_| format!("`{text}` is not a valid seed: expected a non-negative integer"))
    };
    let (from, to) = text.split_once("..").ok_or("expected a range of seeds in the form A..B, for example 0..2000")?;
    let (from, to) = (number(from)?, number(to)?);
    if from < to {
        Ok(from..to)
    } else {
        Err(format!("the range {from}..{to} is empty: the end is exclusive and must be greater than the start"))
    }
}

fn plan_text(plan: &Plan) -> String {
    serde_json::to_string_pretty(plan).expect("a plan should serialize to JSON")
}

/// One scenario, or all of them.
#[derive(Clone, Debug)]
struct Scenarios(Vec<ScenarioName>);

impl FromStr for Scenarios {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => {
                scenario::SCENARIOS.iter().map(|scenario| scenario.name.parse()).collect::<Result<_, _>>().map(Self)
            }
            one => one.parse().map(|one| Self(vec![one])),
        }
    }
}

fn run_swarms(args: &SwarmArgs) -> Result<ExitCode, String> {
    let (mut status, mut has_failure) = (ExitCode::SUCCESS, false);
    let is_all = args.scenario.0.len() > 1;
    for scenario in &args.scenario.0 {
        let scenario = match args.access.apply(*scenario) {
            Err(_) if is_all => continue,
            scenario => scenario?,
        };
        if is_all {
            say!("scenario {scenario}");
        }
        if !run_swarm(args, scenario, &mut has_failure)? {
            status = ExitCode::FAILURE;
        }
    }
    if args.all_reached {
        let missed = unreached();
        if !missed.is_empty() {
            say!("not reached by any seed:\n  {}", missed.join("\n  "));
            status = ExitCode::FAILURE;
        }
    }
    Ok(status)
}

/// Runs the seeds of one scenario. Returns whether they have passed. `has_failure` says whether one was reported before.
fn run_swarm(args: &SwarmArgs, scenario: ScenarioName, has_failure: &mut bool) -> Result<bool, String> {
    let jobs = args.jobs.unwrap_or_else(processors);
    let options = Options {
        seeds: args.seeds.clone(),
        jobs,
        scenario,
        size: args.size.get(),
        check_determinism: args.check_determinism,
        most_failures: args.most_failures.max(1),
    };
    let bar = ProgressBar::new(args.seeds.end - args.seeds.start);
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:40} {pos}/{len} seeds, {eta} left {msg}");
    bar.set_style(style.expect("the progress bar template should be valid"));
    let begin = Instant::now();
    let summary = swarm(&options, |report| {
        bar.inc(1);
        if let Some(failure) = &report.failure {
            let first_line = failure.what.lines().next().unwrap_or_default();
            bar.suspend(|| complain!("seed {} failed, found by {}: {first_line}", report.seed, failure.found_by));
        }
    });
    let wall = begin.elapsed();
    bar.finish_and_clear();
    let speed = summary.stats.simulated.as_secs_f64() / wall.as_secs_f64();
    say!("{} runs from seeds {}..{}, {jobs} in parallel", summary.stats.runs, args.seeds.start, args.seeds.end);
    say!("{}", summary.stats);
    say!("speed       {speed:.0} simulated seconds per second ({:.1} s elapsed)", wall.as_secs_f64());
    for (seed, failure) in summary.failures.iter().filter_map(|report| Some((report.seed, report.failure.as_ref()?))) {
        let case = Case::drawn(seed, scenario, args.size.get());
        match std::mem::replace(has_failure, true) {
            false => report_first(args, &case, failure)?,
            true => case.report(failure, None)?,
        }
    }
    let missing = if args.all_exercised { missing(scenario, &summary.stats) } else { Vec::new() };
    if summary.failures.is_empty() && missing.is_empty() {
        say!("passed");
        Ok(true)
    } else if summary.failures.is_empty() {
        say!("not exercised: {}", missing.join(", "));
        Ok(false)
    } else {
        let seeds: Vec<String> = summary.failures.iter().map(|report| report.seed.to_string()).collect();
        say!("{} failed; failing seeds: {}", seeds.len(), seeds.join(", "));
        Ok(false)
    }
}

/// Reports the first failure of a swarm: as it was found, and then shrunk.
fn report_first(args: &SwarmArgs, case: &Case, failure: &Failure) -> Result<(), String> {
    let picture = args.picture.as_deref();
    // Whoever interrupts the shrinking has a report and a picture all the same.
    case.report(failure, picture)?;
    if args.no_shrink {
        return Ok(());
    }
    say!("");
    match case.shrink(args.jobs.unwrap_or_else(processors), hunt::SHRINK_SECONDS, args.output.as_deref())? {
        Some((smallest, failure)) => smallest.report(&failure, picture),
        None => Ok(()),
    }
}

fn bench(runs: u64, multiplier: u32) -> ExitCode {
    let mut simulated = 0.0;
    let mut events = 0;
    let begin = processor_seconds();
    for seed in 0..runs {
        let plan = Plan { raft_multiplier: multiplier, ..Plan::draw(seed, "bench") };
        let report = run(&plan, Kernel::default(), false);
        simulated += report.stats.simulated.as_secs_f64();
        events += report.stats.events;
        if report.failure.is_some() {
            complain!("{}\n{}", plan.summary(), Explanation::of(Simulation::new(plan)).story());
            return ExitCode::FAILURE;
        }
    }
    let seconds = processor_seconds() - begin;
    say!("five servers and five clients under faults, raft multiplier {multiplier}, {runs} runs:");
    say!("{:.0} simulated seconds and {:.0} events", simulated / seconds, events as f64 / seconds);
    say!("per second of CPU time ({seconds:.1} s of CPU time in total)");
    ExitCode::SUCCESS
}
