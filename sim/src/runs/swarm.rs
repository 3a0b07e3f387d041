//! Runs many seeds in parallel and summarizes the results. Such a batch of runs is called a swarm.

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

pub use crate::plans::plan_file::template::Template;
use crate::runs::run::{Failure, Kernel, Report, failed, run};
use crate::world::kernel::plan::Plan;
use crate::world::stats::Stats;
use crate::world::violation::Violation;

/// The `found_by` value for determinism failures, which are detected by comparing repeated runs.
pub(crate) const FINDER: &str = "swarm";

/// Returns the default number of parallel runs.
#[must_use]
pub fn processors() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Summary of many runs.
#[derive(Debug, Default)]
pub struct Summary {
    /// The counters of all runs, added together.
    pub stats: Stats,
    /// Reports of the failed runs, sorted by seed.
    pub failures: Vec<Report>,
}

/// Options of a swarm.
#[derive(Clone, Debug)]
pub struct Options {
    /// Seeds to run.
    pub seeds: Range<u64>,
    /// The distance between two seeds that run, starting with the first of the range.
    pub step: NonZeroU64,
    /// Number of parallel runs.
    pub jobs: usize,
    /// Whether to run each seed three times and compare the traces. In a madsim build, one of the runs does not use
    /// madsim.
    pub check_determinism: bool,
    /// The failure limit. No new run starts once this many runs have failed.
    pub most_failures: usize,
}

/// Runs the plan that `plan` returns for each seed, and calls `on_done` as each run finishes. A seed without a valid
/// plan fails. Starts no new run once `is_done` accepts the combined counters of the finished runs.
#[must_use]
pub fn swarm(
    options: &Options,
    plan: impl Fn(u64) -> Result<Plan, String> + Sync,
    is_done: impl Fn(&Stats) -> bool + Sync,
    on_done: impl Fn(&Report) + Sync,
) -> Summary {
    let Range { start, end } = options.seeds;
    let count = end.saturating_sub(start).div_ceil(options.step.get());
    let stop = |summary: &Summary| summary.failures.len() >= options.most_failures.max(1) || is_done(&summary.stats);
    let run_nth = |number: u64| {
        let seed = start + number * options.step.get();
        match plan(seed) {
            Ok(plan) => one(&plan, options),
            Err(why) => failed(seed, "run/valid-plan", &why),
        }
    };
    run_seeds(0..count, options.jobs, stop, run_nth, on_done)
}

/// Calls `run` for each seed in ascending order, on `jobs` threads. Starts no new run once `stop` returns true.
pub(crate) fn run_seeds(
    seeds: Range<u64>,
    jobs: usize,
    stop: impl Fn(&Summary) -> bool + Sync,
    run: impl Fn(u64) -> Report + Sync,
    on_done: impl Fn(&Report) + Sync,
) -> Summary {
    let next = AtomicU64::new(seeds.start);
    let enough = AtomicBool::new(false);
    let summary = Mutex::new(Summary::default());
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while !enough.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let report = run(seed);
                    on_done(&report);
                    let mut summary = summary.lock().expect("the summary lock should not be poisoned");
                    summary.stats += &report.stats;
                    if report.failure.is_some() {
                        summary.failures.push(report);
                    }
                    enough.fetch_or(stop(&summary), Ordering::Relaxed);
                }
            });
        }
    });
    let mut summary = summary.into_inner().expect("the summary lock should not be poisoned");
    summary.failures.sort_by_key(|report| report.seed);
    summary
}

fn one(plan: &Plan, options: &Options) -> Report {
    let report = run(plan, Kernel::default(), false);
    if options.check_determinism { with_determinism(plan, report) } else { report }
}

/// Checks determinism by running `plan` two more times. If either trace differs from the original, the returned report
/// has the mismatch as its failure.
#[must_use]
pub fn with_determinism(plan: &Plan, mut report: Report) -> Report {
    for kernel in [Kernel::default(), Kernel::Plain] {
        if !compare(&mut report, &run(plan, kernel, false), &format!("with the {kernel:?} kernel")) {
            break;
        }
    }
    report
}

/// Checks determinism by comparing a run (`report`) with its repetition (`again`). Returns whether the two match.
/// Records a mismatch in `report.failure`.
pub(crate) fn compare(report: &mut Report, again: &Report, how: &str) -> bool {
    if again.trace == report.trace && again.failure == report.failure {
        return true;
    }
    let what = format!(
        "the simulation is not deterministic: the first run had the trace hash {} after {} events, but the repeated \
         run {how} had {} after {} events",
        report.trace,
        report.trace.events(),
        again.trace,
        again.trace.events()
    );
    let at = report.failure.as_ref().map_or(lictor_core::time::Instant::ZERO, |failure| failure.at);
    report.failure = Some(Failure::new(at, FINDER, Violation::new("run/deterministic", what)));
    false
}
