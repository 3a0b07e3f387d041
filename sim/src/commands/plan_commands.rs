//! Implements the subcommands that work on a single plan: `plan`, `run`, `shrink` and `explain`. Also prints the
//! failure report, which the `swarm` subcommand uses too.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{ArgAction, Args};
use indicatif::{ProgressBar, ProgressStyle};
use lictor_core::time;
use lictor_sim::event_log::{Filter, HostName, Level};
use lictor_sim::explain::Explanation;
use lictor_sim::run::Failure;
use lictor_sim::scenario::{self, ScenarioName, Size};
use lictor_sim::shrink::{self, Shrunk};
use lictor_sim::swarm::{self, Template, processors};
use lictor_sim::{Plan, Simulation};
use serde_json::{Value, json};

use crate::seed_options::{UNTESTABLE, parse_time, quoted, untested};
use crate::{json_output, revision, summary};

/// Maximum number of characters printed per event, except at the most verbose level.
const WIDTH: usize = 200;

/// Number of recent events printed at the end of a failure report.
const LAST_EVENTS: usize = 12;

/// Default time limit for shrinking.
pub(crate) const SHRINK_TIME: Duration = Duration::from_secs(50);

#[derive(Debug, Args)]
pub(crate) struct SizeArgs {
    /// Number of client agents per cluster [default: derived from the seed]
    #[arg(long)]
    agents: Option<usize>,
    /// Number of services that each agent defines in its configuration files
    #[arg(long, default_value_t = 0)]
    services: usize,
}

impl SizeArgs {
    pub(crate) const fn get(&self) -> Size {
        Size { agents: self.agents, services: self.services }
    }
}

#[derive(Debug, Args)]
pub(crate) struct AccessArgs {
    /// Enable ACLs in every plan, like `--scenario NAME+acl` [default: derived from the seed]
    #[arg(long)]
    acl: bool,
}

impl AccessArgs {
    pub(crate) fn apply(&self, scenario: ScenarioName) -> Result<ScenarioName, String> {
        if self.acl { scenario.with_access_control() } else { Ok(scenario) }
    }
}

/// Options that select a plan.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// Seed from which to generate the plan. With `--plan`, it is optional and replaces the file's seed
    #[arg(long, required_unless_present = "plan")]
    seed: Option<u64>,
    /// Plan file in JSON, written by hand (see docs/reference/plans.md) or by `lictor-sim plan`
    #[arg(long)]
    plan: Option<PathBuf>,
    /// Scenario to use (see `lictor-sim scenarios`). `mixed` combines all features [default: kv]
    #[arg(long)]
    scenario: Option<ScenarioName>,
    #[command(flatten)]
    size: SizeArgs,
    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    source: PlanArgs,
    /// Print all counters and the event log: -v shows leader and membership changes, faults and client calls; -vv adds
    /// messages; -vvv shows everything
    #[arg(long, short, action = ArgAction::Count)]
    verbose: u8,
    /// Print only events on these hosts, such as n4 or n1,n2.dc2
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    host: Vec<HostName>,
    /// Print only events at or after this simulated time
    #[arg(long, value_name = "TIME", value_parser = parse_instant)]
    from: Option<time::Instant>,
    /// Print only events up to this simulated time
    #[arg(long, value_name = "TIME", value_parser = parse_instant)]
    to: Option<time::Instant>,
    /// Write a timeline to this SVG file. The timeline shows the events around the failure, or the whole run if the run
    /// passes
    #[arg(long, value_name = "FILE.svg")]
    picture: Option<PathBuf>,
    /// Check determinism: repeat the run with and without the madsim async runtime, and compare the hashes of the event
    /// traces
    #[arg(long)]
    check_determinism: bool,
    /// Print the result as JSON on standard output, and all text on standard error
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ShrinkArgs {
    #[command(flatten)]
    source: PlanArgs,
    /// Write the smallest failing plan to this file [default: ./NAME.min.json]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Number of parallel runs [default: one per CPU]
    #[arg(long)]
    jobs: Option<usize>,
    /// Stop after this time, such as 90 or 15m, and save the smallest plan found so far [default: 50s]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    #[command(flatten)]
    source: PlanArgs,
    /// Write the HTML page to this file [default: ./NAME.html]
    #[arg(long, short, value_name = "FILE.html")]
    output: Option<PathBuf>,
    /// Also write the page's initial view of the timeline to this SVG file
    #[arg(long, value_name = "FILE.svg")]
    picture: Option<PathBuf>,
}

/// A plan together with its origin, which is a seed, a file, or a file with another seed.
#[derive(Debug)]
pub(crate) struct Case {
    plan: Plan,
    /// Command-line options that select this plan.
    options: String,
    /// File name stem for the files generated from this plan.
    pub(crate) stem: String,
}

impl PlanArgs {
    /// Returns the selected plan, and prints the note about an implied scenario on standard error.
    fn case(&self) -> Result<Case, String> {
        let case = self.select()?;
        if let Some(note) = self.note() {
            complain!("{note}");
        }
        Ok(case)
    }

    /// Returns a note if the options select the default scenario without naming it.
    fn note(&self) -> Option<String> {
        (self.plan.is_none() && self.scenario.is_none()).then(|| implied_scenario("--seed"))
    }

    fn select(&self) -> Result<Case, String> {
        match (&self.plan, self.seed) {
            (Some(_), _) if self.access.acl => {
                Err("--acl cannot be used with --plan, because a plan file contains its own ACL settings".to_owned())
            }
            (Some(path), seed) => {
                // Earlier releases accept these options, so they are not an error.
                if self.scenario.is_some() || self.size.agents.is_some() || self.size.services > 0 {
                    complain!("warning: --scenario, --agents and --services have no effect with --plan");
                }
                let template = read_plan(path)?;
                match seed {
                    Some(seed) => Case::reseeded(&template, seed),
                    None => Ok(Case::saved(template.plan().clone(), path)),
                }
            }
            (None, Some(seed)) => {
                let scenario = self.scenario.map_or_else(|| scenario::DEFAULT.parse(), Ok)?;
                Ok(Case::drawn(seed, self.access.apply(scenario)?, self.size.get()))
            }
            (None, None) => Err("either --seed or --plan is required".to_owned()),
        }
    }
}

/// Returns the note that `option` selects the default scenario, which tests only a few features.
pub(crate) fn implied_scenario(option: &str) -> String {
    format!(
        "note: {option} without --scenario selects the scenario {}; use --scenario mixed for all features",
        scenario::DEFAULT
    )
}

/// Returns the command-line options that select a scenario and a size.
pub(crate) fn scenario_options(scenario: ScenarioName, size: Size) -> String {
    let mut options = format!("--scenario {scenario}");
    if let Some(agents) = size.agents {
        options += &format!(" --agents {agents}");
    }
    if size.services > 0 {
        options += &format!(" --services {}", size.services);
    }
    options
}

/// Returns the command-line option that selects a plan file.
pub(crate) fn plan_option(path: &Path) -> String {
    format!("--plan {}", quoted(path))
}

impl Case {
    pub(crate) fn drawn(seed: u64, scenario: ScenarioName, size: Size) -> Self {
        Self {
            plan: Plan::draw_sized(seed, scenario.for_seed(seed), size),
            options: format!("--seed {seed} {}", scenario_options(scenario, size)),
            stem: format!("{scenario}-{seed}"),
        }
    }

    fn saved(plan: Plan, path: &Path) -> Self {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        Self { plan, options: plan_option(path), stem }
    }

    pub(crate) fn reseeded(template: &Template, seed: u64) -> Result<Self, String> {
        let Self { plan, options, stem, .. } = Self::saved(template.with_seed(seed)?, template.path());
        Ok(Self {
            plan,
            options: format!("{options} --seed {seed}"),
            stem: format!("{}-{seed}", stem.trim_end_matches(".min")),
        })
    }

    pub(crate) fn into_plan(self) -> Plan {
        self.plan
    }

    /// Returns the content of the plan's file.
    pub(crate) fn plan_text(&self) -> String {
        self.plan.to_json() + "\n"
    }

    fn explain(&self) -> Explanation {
        Explanation::of(Simulation::new(self.plan.clone()))
    }

    pub(crate) fn replay(&self) -> String {
        format!("lictor-sim run {}", self.options)
    }

    pub(crate) fn failure_json(&self, failure: &Failure) -> Value {
        json_output::failure(self.plan.seed, failure, &self.replay())
    }

    /// Prints a summary of the failure, the last events, and the commands to investigate it. Repeats the run to record
    /// the events.
    pub(crate) fn report(&self, failure: &Failure, picture: Option<&Path>) -> Result<(), String> {
        let explanation = self.explain();
        complain!("\n{}", self.plan.summary());
        if explanation.report().failure.as_ref() == Some(failure) {
            complain!("{}\nlast events:", explanation.story());
            let events = explanation.report().recording.events.iter();
            let last: Vec<_> =
                events.rev().filter(|event| event.kind.level() <= Level::Messages).take(LAST_EVENTS).collect();
            last.iter().rev().for_each(|event| complain!("  {event:.WIDTH$}"));
        } else {
            // The repeated run had a different result, so its events would not explain this failure.
            complain!("FAILED {failure}");
        }
        complain!("build:   lictor-sim {}", revision::version());
        complain!("replay:  {} -v\nexplore: lictor-sim explain {}", self.replay(), self.options);
        picture.map_or(Ok(()), |path| save("picture", path, &explanation.picture()))
    }

    /// Shrinks the plan and saves the result. Returns the shrunk plan and its failure, or `None` if the plan passes.
    pub(crate) fn shrink(
        &self,
        jobs: usize,
        time_limit: Duration,
        output: Option<&Path>,
    ) -> Result<Option<(Self, Failure)>, String> {
        let bar = ProgressBar::new_spinner().with_message(format!("shrinking {}", self.plan.size()));
        bar.set_style(
            ProgressStyle::with_template("{elapsed_precise} {wide_msg}")
                .expect("the progress bar template should be valid"),
        );
        bar.enable_steady_tick(Duration::from_millis(500));
        let options = shrink::Options { jobs, time_limit: Some(time_limit) };
        let begin = Instant::now();
        let shrunk = shrink::shrink(&self.plan, options, Simulation::new, |best, doing| {
            bar.set_message(format!("run {}, shrinking {doing}: {}", best.runs, best.plan.size()));
        });
        bar.finish_and_clear();
        let Some(Shrunk { plan, failure, runs, is_complete }) = shrunk else { return Ok(None) };
        tell!("before shrinking: {} (failure found by {})", self.plan.size(), failure.found_by);
        tell!(
            "after shrinking:  {} (same failure; {runs} runs in {:.0} s)",
            plan.size(),
            begin.elapsed().as_secs_f64()
        );
        for fault in &plan.faults {
            tell!("    {fault}");
        }
        let usual = PathBuf::from(format!("{}.min.json", self.stem.trim_end_matches(".min")));
        let path = output.unwrap_or(&usual);
        let smallest = Self::saved(plan, path);
        save("saved", path, &smallest.plan_text())?;
        if !is_complete {
            tell!("shrinking reached its time limit; to continue, run: lictor-sim shrink {}", smallest.options);
        }
        Ok(Some((smallest, failure)))
    }
}

pub(crate) fn print_plan(args: &PlanArgs) -> Result<(), String> {
    say!("{}", args.case()?.plan.to_json());
    Ok(())
}

pub(crate) fn run(args: &RunArgs) -> Result<ExitCode, String> {
    json_output::select(args.json);
    let case = args.source.select()?;
    let filter = args.filter(&case.plan)?;
    tell!("{}", case.plan.summary());
    // The note is part of the report, so a passing run leaves standard error empty.
    if let Some(note) = args.source.note() {
        tell!("{note}");
    }
    let mut simulation = Simulation::new(case.plan.clone());
    if let Some(filter) = &filter {
        simulation = simulation.recording(filter.level);
    }
    let begin = Instant::now();
    let mut report = simulation.run();
    let wall = begin.elapsed();
    if args.check_determinism {
        report = swarm::with_determinism(&case.plan, report);
    }
    if let Some(filter) = &filter {
        let width = if filter.level == Level::All { usize::from(u16::MAX) } else { WIDTH };
        report
            .recording
            .events
            .drain(..)
            .filter(|event| filter.selects(event))
            .for_each(|event| tell!("{event:.width$}"));
        tell!("{:#}", report.stats);
        let speed = report.stats.simulated.as_secs_f64() / wall.as_secs_f64();
        tell!("speed       {speed:.0} simulated seconds per second");
    } else {
        tell!("{}", summary::of_run(&report.stats));
    }
    tell!("clients     {}", summary::losses(&report.stats, 12));
    for (label, text) in summary::figures(&report.stats) {
        tell!("{label:<11} {text}");
    }
    tell!("trace       {}", report.trace);

    let problem = untested(&report.stats.untested_faults(), &case.replay());
    let verdict = match (&report.failure, &problem) {
        (Some(_), _) => "failed",
        (None, Some(_)) => "untestable",
        (None, None) => "passed",
    };
    let mut result = json_output::totals(&report.stats);
    result["verdict"] = json!(verdict);
    result["raft_multiplier"] = json!(case.plan.raft_multiplier);
    result["seed"] = json!(report.seed);
    result["figures"] = json!(report.stats.impact().figures);
    result["trace"] = json!(report.trace.to_string());
    result["failure"] = json!(report.failure.as_ref().map(|failure| case.failure_json(failure)));
    json_output::print(result);

    if let Some(failure) = &report.failure {
        case.report(failure, args.picture.as_deref())?;
        return Ok(ExitCode::FAILURE);
    }
    if let Some(path) = &args.picture {
        save("picture", path, &case.explain().picture())?;
    }
    tell!("{verdict}");
    if let Some(problem) = problem {
        complain!("error: {problem}");
        return Ok(ExitCode::from(UNTESTABLE));
    }
    Ok(ExitCode::SUCCESS)
}

impl RunArgs {
    /// Returns the filter for the event log, or `None` if no events should be printed. `--host`, `--from` and `--to`
    /// imply `-v`.
    fn filter(&self, plan: &Plan) -> Result<Option<Filter>, String> {
        let level = match self.verbose {
            0 if self.host.is_empty() && self.from.or(self.to).is_none() => return Ok(None),
            0 | 1 => Level::Cluster,
            2 => Level::Messages,
            _ => Level::All,
        };
        let plans: Vec<&Plan> = [plan].into_iter().chain(plan.wan.iter().flat_map(|wan| &wan.others)).collect();
        let exists = |name: &&HostName| {
            let mut named =
                plans.iter().enumerate().filter(|(number, _)| name.datacenter.is_none_or(|of| of == *number));
            named.any(|(_, plan)| name.host < plan.hosts.len())
        };
        if let Some(name) = self.host.iter().find(|name| !exists(name)) {
            return Err(format!("there is no host {name} in this plan"));
        }
        let (from, to) = (self.from.unwrap_or(time::Instant::ZERO), self.to.unwrap_or(time::Instant::NEVER));
        if from > to {
            return Err(format!("--from ({from}) must not be later than --to ({to})"));
        }
        Ok(Some(Filter { level, hosts: self.host.clone(), from, to }))
    }
}

pub(crate) fn shrink(args: &ShrinkArgs) -> Result<ExitCode, String> {
    let case = args.source.case()?;
    let Some((smallest, _)) =
        case.shrink(args.jobs.unwrap_or_else(processors), args.timeout.unwrap_or(SHRINK_TIME), args.output.as_deref())?
    else {
        complain!("there is nothing to shrink: the run `{}` does not fail", case.replay());
        return Ok(ExitCode::FAILURE);
    };
    tell!("replay:  {}", smallest.replay());
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn explain(args: &ExplainArgs) -> Result<ExitCode, String> {
    let case = args.source.case()?;
    let explanation = case.explain();
    tell!("{}", explanation.story());
    tell!("clients: {}", summary::losses(&explanation.report().stats, 9));
    tell!("outage:  {}", summary::figures(&explanation.report().stats)[0].1);
    if let Some(faults) = summary::skipped(&explanation.report().stats) {
        tell!("skipped: {faults}; `{} -v` gives the reasons", case.replay());
    }
    let usual = PathBuf::from(format!("{}.html", case.stem));
    save("page", args.output.as_deref().unwrap_or(&usual), &explanation.page(&case.replay()))?;
    if let Some(path) = &args.picture {
        save("picture", path, &explanation.picture())?;
    }
    Ok(ExitCode::SUCCESS)
}

fn parse_instant(text: &str) -> Result<time::Instant, String> {
    let time = parse_time(text).map_err(|why| format!("`{text}` is not a valid time: {why}"))?;
    Ok(time::Instant::ZERO + time)
}

/// Reads a plan file, and prints its warnings.
pub(crate) fn read_plan(path: &Path) -> Result<Template, String> {
    let template = Template::load(path)?;
    for warning in template.plan().warnings() {
        complain!("warning: {}: {warning}", path.display());
    }
    Ok(template)
}

/// Writes `text` to `path`, and prints the path with the label `what`.
fn save(what: &str, path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(|why| format!("cannot write {}: {why}", path.display()))?;
    tell!("{:<8} {}", format!("{what}:"), path.display());
    Ok(())
}
