//! The `swarm` subcommand, which runs many seeds and prints the verdict, followed by the details of any failures.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use lictor_sim::coverage::{LONG_SWARM, missing, unreached};
use lictor_sim::run::Failure;
use lictor_sim::scenario::{self, ScenarioName, Size};
use lictor_sim::stats::Stats;
use lictor_sim::swarm::{Options, Summary, Template, processors, swarm};

use crate::plan_commands::{self, AccessArgs, Case, SizeArgs};
use crate::seed_options::{
    OPEN_END, Shard, create_folder, fresh_seeds, parse_open_seeds, parse_time, save_failure, untested,
};
use crate::swarm_results::{Batch, SharedResults};
use crate::{json_output, summary};

/// The duration of a swarm without `--seeds` and `--for`.
const DEFAULT_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct SwarmArgs {
    /// Range of seeds to run, from A up to but not including B. `A..` has no end [default: 0..]
    #[arg(long, value_name = "A..B", value_parser = parse_open_seeds)]
    seeds: Option<Range<u64>>,
    /// Start at a random seed instead of 0, and print the command that repeats the same seeds
    #[arg(long, conflicts_with_all = ["seeds", "shard"])]
    fresh: bool,
    /// Start no new seed after this much real time, such as 30s or 10m. The scenarios of `--scenario all` share the
    /// time, and each runs at least one seed [default without `--seeds`: 30s]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_time)]
    time_limit: Option<Duration>,
    /// With `--scenario all`, run `mixed` first, for this percentage of the time. The other scenarios share the rest, and
    /// are skipped once a time above zero has run out
    #[arg(long, value_name = "PERCENT", requires = "time_limit", value_parser = clap::value_parser!(u32).range(1..=100))]
    mixed_percent: Option<u32>,
    /// Run only shard I of N: every Nth seed, starting with the Ith. Shards 1/N to N/N together run each seed once
    #[arg(long, value_name = "I/N", default_value = "1/1")]
    shard: Shard,
    /// Number of parallel runs [default: one per CPU]
    #[arg(long)]
    jobs: Option<usize>,
    /// Scenario to use, or `all` to run every scenario in turn (see `lictor-sim scenarios`) [default: mixed, or kv with
    /// `--seeds`]
    #[arg(long)]
    scenario: Option<Scenarios>,
    /// Run this plan file with each seed, instead of generating plans (see docs/reference/plans.md). The hosts and the
    /// fault schedule stay the same
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["scenario", "agents", "services", "acl"],
        conflicts_with_all = ["all_exercised", "until_exercised", "all_reached"]
    )]
    plan: Option<PathBuf>,
    #[command(flatten)]
    size: SizeArgs,
    #[command(flatten)]
    access: AccessArgs,
    /// Check determinism: run each seed three times (once without the madsim async runtime) and compare the hashes of
    /// the event traces
    #[arg(long)]
    check_determinism: bool,
    /// Fail unless the runs together exercise every fault, operation and rule that the scenario is expected to cover.
    /// An unsharded swarm of at least 3,000 seeds of `mixed` always does so
    #[arg(long)]
    all_exercised: bool,
    /// Like `--all-exercised`, but skip the remaining seeds once everything has been exercised
    #[arg(long)]
    until_exercised: bool,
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
    /// Write the shrunk plan of the first failure to this file [default: ./NAME-SEED.min.json, named after the
    /// scenario or the plan file]
    #[arg(long, short, value_name = "FILE", conflicts_with = "no_shrink")]
    output: Option<PathBuf>,
    /// Write the complete plan of every failing seed to this folder, as NAME-SEED.json
    #[arg(long, value_name = "FOLDER")]
    save_failures: Option<PathBuf>,
    /// Write a timeline of the first failure to this SVG file
    #[arg(long, value_name = "FILE.svg")]
    picture: Option<PathBuf>,
    /// After the verdict, print counters of what the runs exercised, and how often each rule was checked
    #[arg(long, short)]
    verbose: bool,
    /// Print the result as JSON on standard output, and all text on standard error
    #[arg(long)]
    json: bool,
}

/// The scenarios selected by `--scenario`: either one or all.
#[derive(Clone, Debug)]
struct Scenarios(Vec<ScenarioName>);

impl FromStr for Scenarios {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => scenario::all().map(|scenario| scenario.name.parse()).collect::<Result<_, _>>().map(Self),
            one => one.parse().map(|one| Self(vec![one])),
        }
    }
}

/// The origin of a swarm's plans.
#[derive(Debug)]
enum Source {
    Scenario(ScenarioName, Size),
    File(Box<Template>),
}

impl Source {
    fn scenario(&self) -> ScenarioName {
        match self {
            Self::Scenario(scenario, _) => *scenario,
            Self::File(template) => template.plan().scenario,
        }
    }

    fn case(&self, seed: u64) -> Result<Case, String> {
        match self {
            Self::Scenario(scenario, size) => Ok(Case::drawn(seed, *scenario, *size)),
            Self::File(template) => Case::reseeded(template, seed),
        }
    }

    /// Returns whether `runs` seeds must have checked every expected rule. A shard or a fixed size may lack some of the
    /// worlds of `mixed`.
    fn is_long(&self, shard: Shard, runs: u64) -> bool {
        let is_mixed =
            matches!(self, Self::Scenario(name, size) if name.to_string() == "mixed" && *size == Size::default());
        is_mixed && shard.count.get() == 1 && runs >= LONG_SWARM
    }

    /// Returns the command-line options that select this source.
    fn options(&self) -> String {
        match self {
            Self::Scenario(scenario, size) => plan_commands::scenario_options(*scenario, *size),
            Self::File(template) => plan_commands::plan_option(template.path()),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scenario(scenario, _) => scenario.fmt(f),
            Self::File(template) => template.path().display().fmt(f),
        }
    }
}

impl SwarmArgs {
    /// Returns the seeds to run, before sharding. With `--fresh`, draws the first seed and prints it.
    fn seeds(&self) -> Range<u64> {
        if self.fresh { fresh_seeds() } else { self.seeds.clone().unwrap_or(0..OPEN_END) }
    }

    /// Returns the sources to run in turn. Prints a note if `--seeds` implies the default scenario.
    fn sources(&self) -> Result<Vec<Source>, String> {
        if let Some(path) = &self.plan {
            if self.output.as_deref().is_some_and(|output| is_same_file(output, path)) {
                return Err(format!("--output would overwrite the plan {}: choose another file", path.display()));
            }
            return Ok(vec![Source::File(Box::new(plan_commands::read_plan(path)?))]);
        }
        let Scenarios(scenarios) = match &self.scenario {
            Some(scenarios) => scenarios.clone(),
            None if self.seeds.is_some() => {
                complain!("{}", plan_commands::implied_scenario("--seeds"));
                scenario::DEFAULT.parse()?
            }
            None => "mixed".parse()?,
        };
        let is_all = scenarios.len() > 1;
        let sources = scenarios.iter().map(|name| Ok(Source::Scenario(self.access.apply(*name)?, self.size.get())));
        // `--scenario all --acl` skips the scenarios that cannot have access control.
        sources.filter(|source: &Result<_, String>| source.is_ok() || !is_all).collect()
    }
}

/// Moves `mixed` to the front. The seed rotates the other scenarios, so that short swarms do not all skip the same ones.
fn put_mixed_first(sources: &mut [Source], seed: u64) -> Result<(), String> {
    let place = sources.iter().position(|source| source.to_string().trim_end_matches("+acl") == "mixed");
    let place = place.filter(|_| sources.len() > 1).ok_or("--mixed-percent requires --scenario all")?;
    sources[..=place].rotate_right(1);
    let others = &mut sources[1..];
    others.rotate_left((seed % others.len() as u64) as usize);
    Ok(())
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

pub(crate) fn run(args: &SwarmArgs) -> Result<ExitCode, String> {
    json_output::select(args.json);
    let results = SharedResults::printed_on_signal()?;
    let mut reported_rules = BTreeSet::new();
    let mut sources = args.sources()?;
    let is_all = sources.len() > 1;
    let seeds = args.shard.range(&args.seeds())?;
    args.save_failures.as_deref().map_or(Ok(()), create_folder)?;
    if args.mixed_percent.is_some() {
        put_mixed_first(&mut sources, seeds.start)?;
    }
    let may_skip = args.mixed_percent.is_some() && args.time_limit != Some(Duration::ZERO);
    let mut time_left = args.time_limit.or(args.seeds.is_none().then_some(DEFAULT_TIME));
    for (done, source) in sources.iter().enumerate() {
        if may_skip && time_left == Some(Duration::ZERO) {
            let names: Vec<String> = sources[done..].iter().map(Source::to_string).collect();
            complain!("note: no time is left for {}", names.join(", "));
            break;
        }
        if is_all {
            tell!("scenario {source}");
        }
        let jobs = args.jobs.unwrap_or_else(processors);
        let time_limit = time_left.map(|left| match args.mixed_percent {
            Some(percent) if done == 0 => left / 100 * percent,
            _ => left / (sources.len() - done) as u32,
        });
        let (summary, elapsed) = run_seeds(args, source, &seeds, time_limit, &results);
        time_left = time_left.map(|left| left.saturating_sub(elapsed));
        let mut problems = problems(args, source, &summary);
        problems.extend(coverage_gaps(args).filter(|_| !is_all));
        let replay = format!("lictor-sim run {} --seed {}", source.options(), seeds.start);
        let untested = untested(&summary.stats.untested_faults(), &replay).filter(|_| problems.is_empty());

        // The lock keeps Ctrl-C from printing the same totals.
        let mut locked = results.lock();
        locked.problems.extend(problems.iter().map(|problem| format!("{source}: {problem}")));
        locked.untested = untested.as_ref().map(|problem| format!("{source}: {problem}"));
        let verdict = if untested.is_some() { "untestable" } else { "passed" };
        tell!("{}", if problems.is_empty() { verdict.to_owned() } else { problems.join("\n") });
        // Seeds start in ascending order, and every seed that starts also finishes.
        let seeds = seeds.start..seeds.start + (summary.stats.runs - 1) * args.shard.count.get() + 1;
        // Scripts compare the standard output with "passed".
        complain!("{source}: {}", totals(&seeds, args.shard, &summary.stats));
        locked.current().print_impact();
        locked.current().bar = None;
        drop(locked);

        if matches!(source, Source::File(_)) {
            report_skipped(&summary.stats, untested.as_deref(), &replay);
        }
        if args.fresh {
            let check = if args.check_determinism { " --check-determinism" } else { "" };
            complain!("repeat:  lictor-sim swarm {} --seeds {seeds:?}{check}", source.options());
        }
        if args.verbose {
            let seconds = elapsed.as_secs_f64();
            tell!("simulations {} (seeds {}..{}, up to {jobs} at a time)", summary.stats.runs, seeds.start, seeds.end);
            tell!("{:#}", summary.stats);
            let speed = summary.stats.simulated.as_secs_f64() / seconds;
            tell!("speed       {speed:.0} simulated seconds per second ({seconds:.1} s elapsed)");
        }
        for report in &summary.failures {
            let Some(failure) = &report.failure else { continue };
            let case = source.case(report.seed)?;
            let rule = failure.violation().rule;
            if reported_rules.is_empty() {
                report_first(args, &case, failure)?;
            } else if reported_rules.contains(&rule) {
                complain!("also:    seed {} breaks {rule}: {} -v", report.seed, case.replay());
            } else {
                case.report(failure, None)?;
            }
            reported_rules.insert(rule);
        }
    }
    if let Some(gaps) = coverage_gaps(args).filter(|_| is_all) {
        tell!("{gaps}");
        results.lock().problems.push(gaps);
    }
    let status = results.lock().finish(false);
    Ok(ExitCode::from(status))
}

/// Describes in one line how much a swarm has simulated.
fn totals(seeds: &Range<u64>, shard: Shard, stats: &Stats) -> String {
    let step = if shard.count.get() > 1 { format!(" in steps of {}", shard.count) } else { String::new() };
    format!("{} ({seeds:?}{step}), {}", summary::count(stats.runs, "seed"), summary::totals(stats))
}

/// Prints the skipped faults, and why the plan is `untested` or else a warning for each kind of fault that never fired.
/// `replay` is the command for one of the swarm's seeds.
fn report_skipped(stats: &Stats, untested: Option<&str>, replay: &str) {
    if let Some(faults) = summary::skipped(stats) {
        complain!("skipped: {faults}");
    }
    if let Some(problem) = untested {
        return complain!("error: {problem}");
    }
    for key in stats.unfired_faults() {
        complain!("warning: the fault `{key}` fired in no seed; `{replay} -v` gives the reason");
    }
}

/// Runs the seeds of one source with a progress bar. Returns their summary and the elapsed time.
fn run_seeds(
    args: &SwarmArgs,
    source: &Source,
    seeds: &Range<u64>,
    time_limit: Option<Duration>,
    results: &SharedResults,
) -> (Summary, Duration) {
    let scenario = source.scenario();
    let options = Options {
        seeds: seeds.clone(),
        step: args.shard.count,
        jobs: args.jobs.unwrap_or_else(processors),
        check_determinism: args.check_determinism,
        most_failures: args.most_failures.max(1),
    };
    let bar = ProgressBar::new((seeds.end - seeds.start).div_ceil(args.shard.count.get()));
    let style = ProgressStyle::with_template(if time_limit.is_some() || seeds.end == OPEN_END {
        "{elapsed_precise} {pos} seeds"
    } else {
        "{elapsed_precise} {bar:40} {pos}/{len} seeds, {eta} left {msg}"
    });
    bar.set_style(style.expect("the progress bar template should be valid"));
    let raft_multiplier = match source {
        Source::File(template) => Some(template.plan().raft_multiplier),
        Source::Scenario(..) => None,
    };
    results.lock().batches.push(Batch::new(source.to_string(), source.options(), raft_multiplier, bar.clone()));
    let begin = Instant::now();
    let is_done = |stats: &Stats| {
        time_limit.is_some_and(|limit| begin.elapsed() >= limit)
            || args.until_exercised && missing(scenario, stats).is_empty()
    };
    let plan = |seed| source.case(seed).map(Case::into_plan);
    let summary = swarm(&options, plan, is_done, |report| {
        let describe = |failure| Some(source.case(report.seed).ok()?.failure_json(failure));
        let failure = report.failure.as_ref().and_then(describe);
        results.lock().current().add(report, failure);
        bar.inc(1);
        if let Some(failure) = &report.failure {
            // The `mutants` command parses this line.
            let first_line = failure.what.lines().next().unwrap_or_default();
            bar.suspend(|| complain!("seed {} failed, found by {}: {first_line}", report.seed, failure.found_by));
            if let (Some(folder), Ok(case)) = (&args.save_failures, source.case(report.seed)) {
                bar.suspend(|| save_failure(folder, &case.stem, &case.plan_text()));
            }
        }
    });
    bar.finish_and_clear();
    (summary, begin.elapsed())
}

/// Returns the reasons why the scenario failed, or an empty list if it passed.
fn problems(args: &SwarmArgs, source: &Source, summary: &Summary) -> Vec<String> {
    if !summary.failures.is_empty() {
        let seeds: Vec<String> = summary.failures.iter().map(|report| report.seed.to_string()).collect();
        return vec![format!("{} failed; failing seeds: {}", seeds.len(), seeds.join(", "))];
    }
    let is_strict = args.all_exercised || args.until_exercised || source.is_long(args.shard, summary.stats.runs);
    let missing = if is_strict { missing(source.scenario(), &summary.stats) } else { Vec::new() };
    if missing.is_empty() { Vec::new() } else { vec![format!("not exercised: {}", missing.join(", "))] }
}

/// Returns a message that lists the coverage marks missed by all seeds in this process. Returns `None` if no mark was
/// missed, or if `--all-reached` is not set.
fn coverage_gaps(args: &SwarmArgs) -> Option<String> {
    let missed = if args.all_reached { unreached() } else { Vec::new() };
    (!missed.is_empty()).then(|| format!("no seed reached these coverage marks:\n  {}", missed.join("\n  ")))
}

/// Reports the first failure of a swarm, then shrinks its plan and reports the shrunk failure.
fn report_first(args: &SwarmArgs, case: &Case, failure: &Failure) -> Result<(), String> {
    let picture = args.picture.as_deref();
    // The report and the picture come first, because the user may interrupt the shrinking.
    case.report(failure, picture)?;
    if args.no_shrink {
        return Ok(());
    }
    tell!("");
    match case.shrink(args.jobs.unwrap_or_else(processors), plan_commands::SHRINK_TIME, args.output.as_deref())? {
        Some((smallest, failure)) => smallest.report(&failure, picture),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    /// Returns the problems of a swarm whose `runs` seeds have checked only one rule.
    fn problems_after(options: &str, runs: u64) -> String {
        let matches =
            SwarmArgs::augment_args(Command::new("swarm").no_binary_name(true)).get_matches_from(options.split(' '));
        let args = SwarmArgs::from_arg_matches(&matches).unwrap();
        let mut summary = Summary::default();
        summary.stats.runs = runs;
        summary.stats.rules.entry("registration/visible".to_owned()).or_default().exempted = 7;
        summary.stats.rules.entry("promise/read".to_owned()).or_default().checked = 1;
        problems(&args, &args.sources().unwrap()[0], &summary).concat()
    }

    #[test]
    fn long_swarm_names_its_unchecked_rules() {
        for problems in [problems_after("--scenario mixed", LONG_SWARM), problems_after("--all-exercised", 1)] {
            assert!(problems.contains("rule registration/visible (never checked, exemptions: 7)"), "{problems}");
            assert!(problems.contains("rule promise/lease (never checked, exemptions: 0)"), "{problems}");
            assert!(!problems.contains("promise/read"), "{problems}");
        }
        assert_eq!(problems_after("--scenario mixed", LONG_SWARM - 1), "");
        for options in ["--scenario kv", "--shard 1/4", "--agents 0", "--acl"] {
            assert_eq!(problems_after(options, LONG_SWARM), "", "{options}");
        }
    }
}
