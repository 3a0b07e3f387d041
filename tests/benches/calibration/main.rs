//! Runs the same events on real agents and in the simulators, and compares the medians of their figures:
//!
//! ```text
//! cargo build --release --bin lictor --bin lictor-sim --bin lictor-madsim
//! cargo bench -p lictor-tests --bench calibration -- "$PWD/target/release/lictor"
//! ```
//!
//! The benchmark needs root and an idle machine. It fails unless each median of `lictor-madsim` is within 20 % or 50 ms of the real one.
//! docs/measurements/calibration.md has the method and the results.

mod case;
mod network;
mod real;
mod simulated;
mod table;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, thread};

use clap::Parser;
use clap::builder::{PossibleValuesParser, RangedU64ValueParser};
use lictor_figures::{Event, Figures, Meter, Observation};

use case::{CASES, Case};
use real::Installation;
use simulated::Simulator;

/// The time in which real writes are not measured, because the start of all applications keeps the processors busy.
const START_UP: Duration = Duration::from_secs(2);

/// Compares the simulators' figures with those of real agents
#[derive(Parser)]
struct Args {
    /// The agent's binary. The simulators must be in the same directory
    lictor: PathBuf,
    /// Run only this event. Can be specified multiple times
    #[arg(long, value_parser = PossibleValuesParser::new(CASES.map(|case| case.name)))]
    event: Vec<String>,
    /// Number of real trials per event
    #[arg(long, default_value_t = 13, value_parser = positive())]
    trials: usize,
    /// Number of seeds per event in lictor-madsim
    #[arg(long, default_value_t = 13)]
    seeds: usize,
    /// Number of seeds per event in lictor-sim, whose figures are only shown
    #[arg(long, default_value_t = 13)]
    sim_seeds: usize,
    /// Save each real trial's observations in this directory, and reuse those that are there
    #[arg(long, value_name = "DIRECTORY")]
    samples: Option<PathBuf>,
    /// Cargo passes this option.
    #[arg(long, hide = true)]
    bench: bool,
}

fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..)
}

fn main() -> ExitCode {
    let args = Args::parse();
    let lictor = args.lictor.canonicalize().unwrap_or_else(|error| panic!("{}: {error}", args.lictor.display()));
    let is_selected = |case: &Case| args.event.is_empty() || args.event.iter().any(|name| name == case.name);
    let cases: Vec<Case> = CASES.into_iter().filter(is_selected).collect();
    let temporary = tempfile::tempdir().expect("a directory");
    let samples = args.samples.as_deref().unwrap_or(temporary.path());

    // The simulators run afterwards, because they would take the processors from the real agents.
    run_missing_trials(&Installation::new(lictor.clone()), &cases, args.trials, samples);

    println!("{}", table::HEAD);
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let mut differences = Vec::new();
    for case in &cases {
        let real: Vec<Figures> = (0..args.trials).map(|trial| measure(&sample_file(samples, case, trial))).collect();
        let [madsim, sim] = [(Simulator::Madsim, args.seeds), (Simulator::Sim, args.sim_seeds)]
            .map(|(simulator, seeds)| in_parallel(seeds, cores, |seed| simulator.run(&lictor, case, seed)));
        differences.extend(table::print_rows(case.name, &real, &madsim, &sim));
    }
    for difference in &differences {
        eprintln!("FAILED: {difference}");
    }
    if differences.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the real trials in rounds of one cluster per event. The clusters of a round start together, because starting
/// agents would delay the writes of a cluster that is being measured.
fn run_missing_trials(installation: &Installation, cases: &[Case], trials: usize, samples: &Path) {
    fs::create_dir_all(samples).unwrap_or_else(|error| panic!("{}: {error}", samples.display()));
    for trial in 0..trials {
        eprintln!("real agents: round {} of {trials}", trial + 1);
        thread::scope(|scope| {
            for case in cases.iter().filter(|case| !sample_file(samples, case, trial).exists()) {
                scope.spawn(move || {
                    let json =
                        serde_json::to_vec(&real::run(installation, case, trial)).expect("observations are JSON");
                    fs::write(sample_file(samples, case, trial), json).expect("the observations are written");
                });
            }
        });
    }
}

fn sample_file(samples: &Path, case: &Case, trial: usize) -> PathBuf {
    samples.join(format!("{}-{trial}.json", case.name))
}

/// Computes the figures of a saved trial.
fn measure(file: &Path) -> Figures {
    let bytes = fs::read(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let mut observations: Vec<Observation> =
        serde_json::from_slice(&bytes).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    observations.retain(|it| it.at >= START_UP || !matches!(it.event, Event::WriteSent { .. }));
    let end = observations.last().expect("a trial has observations").at;
    Meter::measure(observations, end)
}

/// Calls `job` with each number below `count`, on several threads. Returns the results in any order.
fn in_parallel<T: Send>(count: usize, threads: usize, job: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    let work = || {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for number in numbers.take_while(|number| *number < count) {
            let result = job(number);
            results.lock().expect("no thread panics with the lock").push(result);
        }
    };
    thread::scope(|scope| {
        for _ in 0..threads.min(count) {
            scope.spawn(work);
        }
    });
    results.into_inner().expect("no thread panics with the lock")
}
