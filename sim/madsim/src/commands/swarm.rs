//! `lictor-madsim swarm`.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::StepBy;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use lictor_figures::Runs;
use serde_json::{Value, json};

use super::case::{Source, SourceArgs};
use super::{INTERRUPTED, jobs, parallel, shrink};
use crate::job::{self, Stopped};
use crate::report::{Report, Totals, count};
use crate::seed_options::{
    OPEN_END, Shard, UNTESTABLE, create_folder, fresh_seeds, parse_open_seeds, parse_time, save_failure, untested,
};

/// The duration of a swarm without `--seeds` and `--for`.
const DEFAULT_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Range of seeds to run, from A up to but not including B. `A..` has no end [default: 0..]
    #[arg(long, value_name = "A..B", value_parser = parse_open_seeds)]
    seeds: Option<Range<u64>>,
    /// Start at a random seed instead of 0, and print the command that repeats the same seeds
    #[arg(long, conflicts_with_all = ["seeds", "shard"])]
    fresh: bool,
    /// Start no new seed after this much real time, such as 30s or 10m [default without `--seeds`: 30s]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_time)]
    time_limit: Option<Duration>,
    /// Run only shard I of N: every Nth seed, starting with the Ith. Shards 1/N to N/N together run each seed once
    #[arg(long, value_name = "I/N", default_value = "1/1")]
    shard: Shard,
    /// Number of parallel runs [default: one per CPU]
    #[arg(long)]
    jobs: Option<usize>,
    #[command(flatten)]
    source: SourceArgs,
    /// Check determinism: run each seed in two processes, and compare the hashes of the traces
    #[arg(long)]
    check_determinism: bool,
    /// Stop after this many failures
    #[arg(long, default_value_t = 5)]
    most_failures: usize,
    /// Report the first failure without shrinking its plan (reducing it to a smaller plan that still fails)
    #[arg(long)]
    no_shrink: bool,
    /// Write the shrunk plan of the first failure to this file [default: ./NAME-SEED.min.json]
    #[arg(long, short, value_name = "FILE", conflicts_with = "no_shrink")]
    output: Option<PathBuf>,
    /// Write the complete plan of every failing seed to this folder, as NAME-SEED.json
    #[arg(long, value_name = "FOLDER")]
    save_failures: Option<PathBuf>,
    /// After the verdict, print counters of what the runs exercised, and how often each rule was checked
    #[arg(long, short)]
    verbose: bool,
    /// Print the result as JSON on standard output, and all text on standard error
    #[arg(long)]
    json: bool,
}

/// The finished runs of a swarm.
#[derive(Default)]
struct Results {
    runs: u64,
    totals: Totals,
    figures: Runs,
    failures: BTreeMap<u64, Report>,
    /// The reason why the swarm has ended early.
    stopped: Option<Stopped>,
}

impl Results {
    fn add(&mut self, seed: u64, report: Report) {
        self.runs += 1;
        self.totals += &report.totals;
        self.figures.add(seed, report.totals.figures);
        if report.failure.is_some() {
            self.failures.insert(seed, report);
        }
    }

    fn to_json(&self, source: &Source) -> Value {
        let describe = |(seed, report): (&u64, &Report)| {
            report.failure.as_ref().map(|failure| source.case(Some(*seed)).failure_json(failure))
        };
        let mut fields = self.totals.to_json();
        fields["name"] = json!(source.name());
        fields["seeds"] = json!(self.runs);
        fields["raft_multiplier"] = json!(source.is_file().then(|| source.case(None).raft_multiplier()));
        let outages = self.figures.outages();
        fields["median_outage_seconds"] = json!(outages.map(|outages| outages.median.as_secs_f64()));
        fields["worst_seed"] = json!(outages.map(|outages| outages.worst_seed));
        fields["figures"] = json!(source.is_file().then_some(&self.figures));
        fields["failures"] = self.failures.iter().filter_map(describe).collect();
        fields
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Stopped> {
    if let Some((output, plan)) = args.output.as_ref().zip(args.source.plan.as_ref())
        && output.canonicalize().is_ok_and(|output| plan.canonicalize().is_ok_and(|plan| plan == output))
    {
        return Err(format!("--output would overwrite the plan {}: choose another file", plan.display()).into());
    }
    let source = args.source.load()?;
    let seeds =
        args.shard.range(&if args.fresh { fresh_seeds() } else { args.seeds.clone().unwrap_or(0..OPEN_END) })?;
    args.save_failures.as_deref().map_or(Ok(()), create_folder)?;
    let begin = Instant::now();
    let results = run_seeds(args, &source, &seeds);
    if let Some(Stopped::Error(why)) = results.stopped {
        return Err(why.into());
    }

    let failed: Vec<String> = results.failures.keys().map(u64::to_string).collect();
    let problem =
        (!failed.is_empty()).then(|| format!("{} failed; failing seeds: {}", failed.len(), failed.join(", ")));
    let untested = untested(&source.untested_faults(&results.totals), &source.case(Some(seeds.start)).command("run"));
    let (verdict, status) = match (&problem, &results.stopped, &untested) {
        (Some(_), ..) => ("failed", ExitCode::FAILURE),
        (None, Some(_), _) => ("interrupted", ExitCode::from(INTERRUPTED)),
        (None, None, Some(_)) => ("untestable", ExitCode::from(UNTESTABLE)),
        (None, None, None) => ("passed", ExitCode::SUCCESS),
    };
    let untested = untested.filter(|_| verdict == "untestable");
    tell!(args.json, "{}", problem.as_deref().unwrap_or(verdict));
    print_totals(args, &source, &results, seeds.start);
    if let Some(untested) = &untested {
        complain!("error: {untested}");
    }
    if args.verbose {
        let speed = results.totals.simulated.as_secs_f64() / begin.elapsed().as_secs_f64();
        tell!(args.json, "{}\nspeed       {speed:.0} simulated seconds per second", results.totals.counter_lines());
    }
    if args.json {
        let problems: Vec<String> =
            problem.iter().chain(&untested).map(|problem| format!("{}: {problem}", source.name())).collect();
        let mut result = json!({ "verdict": verdict, "problems": problems, "swarms": [results.to_json(&source)] });
        crate::revision::add_to(&mut result);
        say!("{result:#}");
    }
    match report_failures(args, &source, &results) {
        Ok(()) | Err(Stopped::Interrupted) => Ok(status),
        Err(error) => Err(error),
    }
}

/// The seeds that a swarm has yet to run, and the results of the others.
struct Seeds<'a> {
    args: &'a Args,
    source: &'a Source,
    first: u64,
    remaining: StepBy<Range<u64>>,
    begin: Instant,
    results: Results,
}

impl parallel::Queue for Seeds<'_> {
    type Task = u64;

    fn next(&mut self) -> Option<u64> {
        let time_limit = self.args.time_limit.or(self.args.seeds.is_none().then_some(DEFAULT_TIME));
        let seed = self.remaining.next()?;
        let is_late = seed != self.first && time_limit.is_some_and(|limit| self.begin.elapsed() >= limit);
        (!is_late && self.results.failures.len() < self.args.most_failures.max(1)).then_some(seed)
    }

    fn add(&mut self, seed: u64, report: Report) {
        if let Some(failure) = &report.failure {
            complain!("seed {seed} failed, found by {}: {}", failure.rule, failure.message);
            if let Some(folder) = &self.args.save_failures {
                let case = self.source.case(Some(seed));
                save_failure(folder, &case.stem, &case.plan.to_text());
            }
        }
        self.results.add(seed, report);
    }
}

/// Runs the seeds in ascending order, with a progress bar.
fn run_seeds(args: &Args, source: &Source, seeds: &Range<u64>) -> Results {
    let mut queue = Seeds {
        args,
        source,
        first: seeds.start,
        remaining: seeds.clone().step_by(args.shard.count.get() as usize),
        begin: Instant::now(),
        results: Results::default(),
    };
    let run = if args.check_determinism { job::run_twice } else { job::run };
    let execute = |seed: &u64| run(&source.case(Some(*seed)).plan, &source.configs, 0);
    let stopped = parallel::run(&mut queue, jobs(args.jobs), execute);
    Results { stopped, ..queue.results }
}

fn print_totals(args: &Args, source: &Source, results: &Results, first: u64) {
    let step = args.shard.count.get();
    let seeds = first..first + results.runs.saturating_sub(1) * step + 1;
    let steps = if step > 1 { format!(" in steps of {step}") } else { String::new() };
    complain!("{}: {} ({seeds:?}{steps}), {}", source.name(), count(results.runs, "seed"), results.totals.amounts());
    if source.is_file() {
        complain!("timing:  raft multiplier {}", source.case(None).raft_multiplier());
        complain!("clients: {}", results.totals.losses());
        for (label, text) in results.figures.lines() {
            complain!("{label}:{:1$}{text}", "", 8 - label.len());
        }
        if let Some(seed) = results.figures.outages().map(|outages| outages.worst_seed) {
            complain!("worst:   {} -v", source.case(Some(seed)).command("run"));
        }
        if results.totals.skipped_faults > 0 {
            complain!("skipped: {}; `run -v` gives the reasons", count(results.totals.skipped_faults, "fault"));
        }
    }
    if args.fresh {
        let check = if args.check_determinism { " --check-determinism" } else { "" };
        complain!("repeat:  lictor-madsim swarm {} --seeds {seeds:?}{check}", source.options());
    }
}

/// Prints one report per broken rule, and shrinks the first failure.
fn report_failures(args: &Args, source: &Source, results: &Results) -> Result<(), Stopped> {
    let mut reported = BTreeSet::new();
    for (seed, report) in &results.failures {
        let (case, Some(failure)) = (source.case(Some(*seed)), &report.failure) else { continue };
        if !reported.insert(&failure.rule) {
            complain!("also:    seed {seed} breaks {}: {} -v", failure.rule, case.command("run"));
            continue;
        }
        case.print_failure(report);
        if reported.len() == 1 && !args.no_shrink && results.stopped.is_none() {
            let jobs = jobs(args.jobs);
            let output = args.output.as_deref();
            let options = shrink::Options { jobs, time_limit: shrink::DEFAULT_TIME, output, is_json: args.json };
            let (smallest, report) = shrink::shrink(&case, report.clone(), &options)?;
            smallest.print_failure(&report);
        }
    }
    Ok(())
}
