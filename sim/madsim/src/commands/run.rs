//! `lictor-madsim run`.

use std::process::ExitCode;
use std::time::Instant;

use clap::ArgAction;
use serde_json::json;

use super::case::CaseArgs;
use crate::job::{self, Stopped};
use crate::report::{Event, count};
use crate::seed_options::{UNTESTABLE, untested};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    case: CaseArgs,
    /// Print all counters and the event log: -v shows faults, failed requests and the agents' logs; -vv adds every request
    #[arg(long, short, action = ArgAction::Count)]
    verbose: u8,
    /// Print only events on these hosts, such as n4 or n1,n2
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    host: Vec<String>,
    /// Print only events at or after this simulated time
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, allow_negative_numbers = true)]
    from: Option<f64>,
    /// Print only events up to this simulated time
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, allow_negative_numbers = true)]
    to: Option<f64>,
    /// Check determinism: repeat the run in a second process, and compare the hashes of the traces
    #[arg(long)]
    check_determinism: bool,
    /// Print the result as JSON on standard output, and all text on standard error
    #[arg(long)]
    json: bool,
}

fn parse_seconds(text: &str) -> Result<f64, String> {
    let time = crate::seed_options::parse_time(text).map_err(|why| format!("`{text}` is not a valid time: {why}"))?;
    Ok(time.as_secs_f64())
}

impl Args {
    /// Returns the detail of the event log. `--host`, `--from` and `--to` imply `-v`.
    fn verbosity(&self, agents: usize) -> Result<u8, String> {
        if let Some(name) = self.host.iter().find(|name| !(1..=agents).any(|number| **name == format!("n{number}"))) {
            return Err(format!("there is no host {name} in this plan"));
        }
        if let Some((from, to)) = self.from.zip(self.to).filter(|(from, to)| from > to) {
            return Err(format!("--from ({from}) must not be later than --to ({to})"));
        }
        Ok(self.verbose.max(u8::from(!self.host.is_empty() || self.from.or(self.to).is_some())))
    }

    fn selects(&self, event: &Event) -> bool {
        (self.host.is_empty() || event.host.is_empty() || self.host.contains(&event.host))
            && self.from.is_none_or(|from| event.seconds >= from)
            && self.to.is_none_or(|to| event.seconds <= to)
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Stopped> {
    let source = args.case.source.load()?;
    let case = source.case(args.case.seed);
    let verbosity = args.verbosity(case.plan.agents())?;
    tell!(args.json, "{}", case.plan.summary());
    tell!(args.json, "timing      raft multiplier {}", case.raft_multiplier());
    let begin = Instant::now();
    let run = if args.check_determinism { job::run_twice } else { job::run };
    let report = run(&case.plan, &case.configs, verbosity)?;
    let totals = &report.totals;

    if verbosity > 0 {
        for event in report.events.iter().filter(|event| args.selects(event)) {
            tell!(args.json, "{event}");
        }
        let speed = totals.simulated.as_secs_f64() / begin.elapsed().as_secs_f64();
        tell!(args.json, "{}\nspeed       {speed:.0} simulated seconds per second", totals.counter_lines());
    }
    tell!(args.json, "totals      {}", totals.amounts());
    if totals.skipped_faults > 0 {
        tell!(args.json, "skipped     {}; -v gives the reasons", count(totals.skipped_faults, "fault"));
    }
    tell!(args.json, "clients     {}", totals.losses());
    for (label, text) in totals.figures.lines() {
        tell!(args.json, "{label:<11} {text}");
    }
    tell!(args.json, "trace       {}", report.trace);

    let problem = untested(&source.untested_faults(totals), &case.command("run"));
    let verdict = match (&report.failure, &problem) {
        (Some(_), _) => "failed",
        (None, Some(_)) => "untestable",
        (None, None) => "passed",
    };
    if args.json {
        let mut result = totals.to_json();
        result["verdict"] = json!(verdict);
        result["raft_multiplier"] = json!(case.raft_multiplier());
        result["seed"] = json!(case.plan.seed);
        result["figures"] = json!(totals.figures);
        result["trace"] = json!(report.trace);
        result["failure"] = json!(report.failure.as_ref().map(|failure| case.failure_json(failure)));
        crate::revision::add_to(&mut result);
        say!("{result:#}");
    }
    if report.failure.is_some() {
        case.print_failure(&report);
        return Ok(ExitCode::FAILURE);
    }
    tell!(args.json, "{verdict}");
    if let Some(problem) = problem {
        complain!("error: {problem}");
        return Ok(ExitCode::from(UNTESTABLE));
    }
    Ok(ExitCode::SUCCESS)
}
