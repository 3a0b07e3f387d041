//! The maintainers' commands that build on the simulator. They are not shipped, and most of them need a checkout.

#[macro_use]
mod out;
mod experiment;
mod line_coverage;
mod mutants;
mod parallel;
mod rust_source;
mod time;
mod workspace;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use lictor_sim::explain::Explanation;
use lictor_sim::run::{Kernel, run};
use lictor_sim::{Plan, Simulation};

use experiment::Experiment;
use time::processor_seconds;

/// Measures Lictor's protocols, and what its simulator covers and detects
#[derive(Debug, Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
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
    /// Generate a random sample of mutants, and measure how many of them the seeds detect
    Sample(mutants::sample::Args),
    /// Search for one mutant on behalf of `sample`
    #[command(hide = true)]
    Probe(mutants::probe::Args),
    /// Measure elections, gossip or a large cluster in virtual time
    #[command(subcommand)]
    Experiment(Experiment),
}

/// Runs the command that the process's arguments name.
pub fn main() -> ExitCode {
    out::status(execute(Cli::parse().command).unwrap_or_else(|why| {
        complain!("error: {why}");
        ExitCode::from(2)
    }))
}

fn execute(command: Command) -> Result<ExitCode, String> {
    match command {
        Command::Bench { runs, multiplier } => return Ok(bench(runs, multiplier)),
        Command::Mutants(args) => return mutants::run(&args),
        Command::Coverage(args) => line_coverage::run(&args)?,
        Command::Sample(args) => mutants::sample::run(&args)?,
        Command::Probe(args) => mutants::probe::run(args),
        Command::Experiment(experiment) => show!("{}", experiment.conduct()?),
    }
    Ok(ExitCode::SUCCESS)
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
    say!("speed with five servers, five clients and injected faults (raft multiplier {multiplier}, {runs} runs):");
    say!("per second of CPU time: {:.0} simulated seconds, {:.0} events", simulated / seconds, events as f64 / seconds);
    say!("the runs took {seconds:.1} s of CPU time in total");
    ExitCode::SUCCESS
}
