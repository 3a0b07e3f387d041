//! `lictor-madsim shrink`: simplifies a plan for as long as it breaks the same rule.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{fs, thread};

use lictor_sim::plan::Zones;

use super::case::{Case, CaseArgs};
use super::jobs;
use crate::job::{self, Stopped};
use crate::plan::{Driver, Plan};
use crate::report::Report;

pub(super) const DEFAULT_TIME: Duration = Duration::from_secs(50);

/// The number of seeds with which a smaller plan is tried. Any change reorders the tasks, and can hide a failure.
const SEEDS: u64 = 3;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    case: CaseArgs,
    /// Write the smallest failing plan to this file [default: ./NAME.min.json]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Number of parallel runs [default: one per CPU]
    #[arg(long)]
    jobs: Option<usize>,
    /// Stop after this time, in seconds or with a unit, and save the smallest plan found so far [default: 50]
    #[arg(long, value_name = "TIME", value_parser = crate::seed_options::parse_time)]
    timeout: Option<Duration>,
}

pub(super) struct Options<'a> {
    pub(super) jobs: usize,
    pub(super) time_limit: Duration,
    pub(super) output: Option<&'a Path>,
    /// Whether standard output is reserved for JSON.
    pub(super) is_json: bool,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Stopped> {
    let case = args.case.case()?;
    let report = job::run(&case.plan, &case.configs, 0)?;
    if report.failure.is_none() {
        complain!("there is nothing to shrink: the run `{}` does not fail", case.command("run"));
        return Ok(ExitCode::FAILURE);
    }
    let time_limit = args.timeout.unwrap_or(DEFAULT_TIME);
    let options = Options { jobs: jobs(args.jobs), time_limit, output: args.output.as_deref(), is_json: false };
    let (smallest, _) = shrink(&case, report, &options)?;
    say!("replay:  {}", smallest.command("run"));
    Ok(ExitCode::SUCCESS)
}

/// A search for a smaller plan.
struct Search<'a> {
    case: &'a Case,
    jobs: usize,
    deadline: Instant,
    best: Plan,
    /// The report of `best`.
    report: Report,
    runs: usize,
}

/// Shrinks a plan whose run has failed with `report`, and saves the result. Returns the saved case and its report.
pub(super) fn shrink(case: &Case, report: Report, options: &Options<'_>) -> Result<(Case, Report), Stopped> {
    let begin = Instant::now();
    let deadline = begin + options.time_limit.min(Duration::from_hours(24 * 365));
    let mut search = Search { case, jobs: options.jobs, deadline, best: case.plan.clone(), report, runs: 0 };
    for seeds in [1, SEEDS] {
        while search.try_all_passes(seeds)? {}
    }

    let Search { best, report, runs, .. } = search;
    let seconds = begin.elapsed().as_secs();
    tell!(options.is_json, "before shrinking: {}", case.plan.size());
    tell!(options.is_json, "after shrinking:  {} (same failure; {runs} runs in {seconds} s)", best.size());
    for fault in &best.faults {
        tell!(options.is_json, "    {fault}");
    }
    let path = options.output.map_or_else(|| format!("{}.min.json", case.stem).into(), Path::to_owned);
    fs::write(&path, best.to_text()).map_err(|why| format!("cannot write {}: {why}", path.display()))?;
    tell!(options.is_json, "saved:   {}", path.display());
    let smallest = case.saved_as(best, &path);
    if Instant::now() >= deadline {
        tell!(options.is_json, "shrinking reached its time limit; to continue, run: {}", smallest.command("shrink"));
    }
    Ok((smallest, report))
}

impl Search<'_> {
    /// Applies each pass until it finds nothing. Returns whether the plan has become smaller.
    fn try_all_passes(&mut self, seeds: u64) -> Result<bool, Stopped> {
        let mut has_shrunk = false;
        for pass in [fewer_faults, fewer_workloads, plainer_agents, shorter] {
            while self.try_candidates(&pass(&self.best), seeds)? {
                has_shrunk = true;
            }
        }
        Ok(has_shrunk)
    }

    /// Adopts the first candidate that breaks the same rule. Returns whether there is one.
    fn try_candidates(&mut self, candidates: &[Plan], seeds: u64) -> Result<bool, Stopped> {
        let reseeded = |plan: &Plan, step| Plan { seed: plan.seed.wrapping_add(step), ..plan.clone() };
        let plans: Vec<Plan> = candidates.iter().flat_map(|plan| (0..seeds).map(|step| reseeded(plan, step))).collect();
        let rule = |report: &Report| report.failure.as_ref().map(|failure| failure.rule.clone());
        let configs = &self.case.configs;
        for batch in plans.chunks(self.jobs) {
            if Instant::now() >= self.deadline {
                break;
            }
            let reports: Vec<_> = thread::scope(|scope| {
                let runs: Vec<_> = batch.iter().map(|plan| scope.spawn(|| job::run(plan, configs, 0))).collect();
                runs.into_iter().map(|run| run.join().expect("a run should not panic in this process")).collect()
            });
            self.runs += batch.len();
            for (plan, report) in batch.iter().zip(reports) {
                let report = report?;
                if rule(&report) == rule(&self.report) {
                    self.best = plan.clone();
                    self.report = report;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

fn changed(plan: &Plan, change: impl FnOnce(&mut Plan)) -> Plan {
    let mut plan = plan.clone();
    change(&mut plan);
    plan
}

/// Removes all faults, then halves of them, and finally single ones.
fn fewer_faults(plan: &Plan) -> Vec<Plan> {
    let count = plan.faults.len();
    let sizes =
        std::iter::successors(Some(count), |size| (*size > 1).then(|| size.div_ceil(2))).filter(|size| *size > 0);
    let ranges = sizes.flat_map(|size| (0..count).step_by(size).rev().map(move |start| start..count.min(start + size)));
    ranges.map(|range| changed(plan, |plan| drop(plan.faults.drain(range)))).collect()
}

fn fewer_workloads(plan: &Plan) -> Vec<Plan> {
    plan.workloads.iter().rev().map(|gone| changed(plan, |plan| plan.workloads.retain(|own| own != gone))).collect()
}

/// Returns the settings to their defaults, and removes the zones or a client agent.
fn plainer_agents(plan: &Plan) -> Vec<Plan> {
    let changes: [fn(&mut Driver); 9] = [
        |driver| *driver = Driver::default(),
        |driver| driver.https = false,
        |driver| driver.tls = false,
        |driver| driver.acl = false,
        |driver| driver.gossip_key = false,
        |driver| driver.files = false,
        |driver| driver.stall_ppm = 0,
        |driver| driver.open_files = Driver::default().open_files,
        |driver| driver.memory_mib = Driver::default().memory_mib,
    ];
    let mut plans: Vec<Plan> = changes.iter().map(|change| changed(plan, |plan| change(&mut plan.driver))).collect();
    plans.push(changed(plan, |plan| plan.zones = Zones::default()));
    plans.push(changed(plan, |plan| plan.zones = plan.zones.clone().with_rtt(Duration::ZERO)));
    if plan.client_agents > 0 {
        plans.push(changed(plan, |plan| {
            plan.client_agents -= 1;
            plan.zones.remove_hosts(plan.agents()..plan.agents() + 1);
        }));
    }
    // A fault may name a removed agent or zone, or need it.
    plans.retain(|candidate| candidate != plan && Plan::from_json(&candidate.to_json()).is_ok());
    plans
}

/// Ends the fault phase sooner, but after the start of the last fault.
fn shorter(plan: &Plan) -> Vec<Plan> {
    let least = plan.faults.last().map_or(0, |fault| fault.at.as_secs()) + 1;
    let seconds = plan.duration.as_secs();
    let mut lengths = vec![least, least.midpoint(seconds)];
    lengths.retain(|length| (least..seconds).contains(length));
    lengths.dedup();
    lengths.into_iter().map(|length| changed(plan, |plan| plan.duration = Duration::from_secs(length))).collect()
}
