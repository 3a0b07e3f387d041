//! `lictor-madsim whatif`: says what a loss costs a cluster, without a plan.
//!
//! | file | subject |
//! |---|---|
//! | `setup.rs`, `question.rs` | the options, their variants and the plans |
//! | `answer.rs` | the figures of the runs, and their statistics |
//! | `verdict.rs`, `table.rs`, `picture.rs`, `json.rs` | the forms of the answer |

mod answer;
mod json;
mod picture;
mod question;
mod setup;
mod table;
mod verdict;

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use answer::Answer;
use question::{Axis, Question, suggest_option};
use serde_json::json;
use setup::Setup;

use super::case::Configs;
use super::{INTERRUPTED, jobs, parallel};
use crate::job::{self, Stopped};
use crate::layout::SETTINGS_FILE;
use crate::plan::Plan;
use crate::report::{Report, count};
use crate::seed_options::{parse_seeds, parse_time};
use crate::user_config::{self, Overrides};

const MAX_SEEDS: u64 = 10_000;

/// The width at which the verdict is wrapped.
const COLUMNS: usize = 116;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  lictor-madsim whatif --lose leader --by crash
  lictor-madsim whatif --config /etc/lictor --lose zone --zone-rtt 80ms --vary performance.raft_multiplier=1,2,5
  lictor-madsim whatif --lose zone --vary zones=2,3 --vary servers=3,5 --picture zones.svg")]
pub(super) struct Args {
    #[command(flatten)]
    setup: Setup,
    /// Compare several values of an agent's setting, such as gossip_lan.probe_interval=500ms,1s, or of an option above,
    /// such as servers=3,5. Repeat the option to compare all combinations
    #[arg(long, value_name = "NAME=VALUES")]
    vary: Vec<Axis>,
    /// Configuration file or directory of the agents. Can be specified multiple times [default: the agents' defaults]
    #[arg(long, value_name = "PATH")]
    config: Vec<PathBuf>,
    /// Configuration file or directory of the client agents, if it differs. Can be specified multiple times
    #[arg(long, value_name = "PATH")]
    client_config: Vec<PathBuf>,
    /// Number of runs per variant, or a range of seeds such as 100..120
    #[arg(long, value_name = "N", default_value = "20", value_parser = parse_seed_count)]
    seeds: Range<u64>,
    /// Exit with status 1 if writes stop for longer than this in any run
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    max_outage: Option<Duration>,
    /// Draw the distribution of each figure into this SVG file
    #[arg(long, value_name = "FILE")]
    picture: Option<PathBuf>,
    /// Write the plan of the run with the longest write outage to this file, and print the command that replays it
    #[arg(long, value_name = "FILE")]
    save_worst: Option<PathBuf>,
    /// Number of parallel runs [default: one per CPU]
    #[arg(long)]
    jobs: Option<usize>,
    /// Print the result as JSON on standard output, with each seed's values, and all text on standard error
    #[arg(long)]
    json: bool,
}

fn parse_seed_count(text: &str) -> Result<Range<u64>, String> {
    let seeds = if text.contains("..") { Some(parse_seeds(text)?) } else { text.parse().ok().map(|count| 0..count) };
    let seeds = seeds.filter(|seeds| (1..=MAX_SEEDS).contains(&(seeds.end - seeds.start)));
    seeds.ok_or_else(|| format!("expected 1 to {MAX_SEEDS} seeds, as a number or as a range such as 100..120"))
}

/// The runs of a question. Each seed runs in all rows before the next, so an interrupted answer is still balanced.
struct Runs<'a> {
    answer: Answer<'a>,
    seeds: Range<u64>,
    /// The number of runs that have been started or left out.
    position: u64,
}

impl parallel::Queue for Runs<'_> {
    /// The index of a row, and its plan with a seed.
    type Task = (usize, Plan);

    fn next(&mut self) -> Option<Self::Task> {
        let rows = &self.answer.rows;
        loop {
            let seed = self.seeds.clone().nth((self.position / rows.len() as u64) as usize)?;
            let row = (self.position % rows.len() as u64) as usize;
            self.position += 1;
            if rows[row].flaw.is_none() {
                return Some((row, Plan { seed, ..rows[row].loss.plan.clone() }));
            }
        }
    }

    fn add(&mut self, (row, plan): Self::Task, report: Report) {
        self.answer.rows[row].add(plan.seed, report);
    }

    fn remaining(&self) -> Option<u64> {
        let rows = self.answer.rows.iter().filter(|row| row.flaw.is_none());
        Some(rows.map(|row| self.seeds.end - self.seeds.start - row.runs.len() as u64).sum())
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Stopped> {
    let question = Question::new(&args.setup, &args.vary)?;
    let configs = load_configs(args, &question)?;
    for path in args.picture.iter().chain(&args.save_worst) {
        check_output(args, path)?;
    }
    try_settings(args, &question, &configs)?;

    let mut runs = Runs { answer: Answer::new(&question), seeds: args.seeds.clone(), position: 0 };
    complain!("simulating {}", count(question.losses.len() as u64 * (args.seeds.end - args.seeds.start), "run"));
    let stopped = parallel::run(&mut runs, jobs(args.jobs), |(_, plan)| job::run(plan, &configs.files, 0));
    if let Some(Stopped::Error(why)) = stopped {
        return Err(why.into());
    }
    report(args, &runs.answer, &configs, stopped.is_some())
}

fn load_configs(args: &Args, question: &Question) -> Result<Configs, String> {
    if !args.client_config.is_empty() {
        return Configs::load(&args.config, &args.client_config);
    }
    let (servers, mut client_agents) = user_config::divide_by_role(&args.config)?;
    if question.variants.iter().all(|variant| variant.setup.client_agents == 0) {
        client_agents.clear();
    }
    Configs::load(&servers, &client_agents)
}

/// Fails before the runs if a result could not be written, or would change the user's configuration.
fn check_output(args: &Args, path: &Path) -> Result<(), String> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let folder = folder.canonicalize().map_err(|why| format!("cannot write {}: {why}", path.display()))?;
    if path.is_dir() {
        return Err(format!("cannot write {}: it is a directory", path.display()));
    }
    let file = path.canonicalize().ok();
    let mut inputs = args.config.iter().chain(&args.client_config).filter_map(|input| input.canonicalize().ok());
    if inputs.any(|input| Some(&input) == file.as_ref() || input == folder && user_config::has_format(path)) {
        return Err(format!(
            "{} would become a part of the agents' configuration: choose another file",
            path.display()
        ));
    }
    Ok(())
}

/// Starts agents with the settings of each variant. Fails if they refuse or ignore one, and prints their other warnings
/// about the varied settings.
fn try_settings(args: &Args, question: &Question, configs: &Configs) -> Result<(), Stopped> {
    let client_agents = question.variants.iter().map(|variant| variant.setup.client_agents).max().unwrap_or(0).min(1);
    let start = |settings: &Overrides| {
        let plan = json!({
            "servers": 1, "client_agents": client_agents, "workloads": [], "duration": "1s", "recovery": "0s",
            "settings": settings,
        });
        job::run(&Plan::from_json(&plan)?, &configs.files, 1)
    };

    let mut tried: Vec<&Overrides> = Vec::new();
    let mut warnings = BTreeSet::new();
    for (at, variant) in question.variants.iter().enumerate() {
        let settings = &variant.settings;
        if tried.contains(&settings) || settings.is_empty() && configs.files.is_empty() {
            continue;
        }
        tried.push(settings);
        let report = start(settings).map_err(|stopped| match stopped {
            Stopped::Error(why) => Stopped::Error(question.about(at, &explain_refusal(args, settings, &why))),
            Stopped::Interrupted => Stopped::Interrupted,
        })?;

        for warning in report.events.iter().filter_map(|event| event.text.strip_prefix("==> WARNING: ")) {
            if let Some((_, problem)) = warning.split_once(&format!("{SETTINGS_FILE}: ")) {
                return Err(question.about(at, problem).into());
            }
            if settings.names().any(|name| warning.contains(name)) && warnings.insert(warning.to_owned()) {
                complain!("warning: {}", question.about(at, warning));
            }
        }
    }
    Ok(())
}

/// Names the role instead of the host in the message of a trial's agent, and adds likely remedies.
fn explain_refusal(args: &Args, settings: &Overrides, why: &str) -> String {
    let mut text = match why.split_once(' ') {
        Some(("n1", rest)) => format!("a server {rest}"),
        Some(("n2", rest)) if args.client_config.is_empty() && !args.config.is_empty() => {
            format!("a client agent {rest}. Client agents use --config too, unless you give them --client-config")
        }
        Some(("n2", rest)) => format!("a client agent {rest}"),
        _ => why.to_owned(),
    };
    text.extend(settings.names().map(suggest_option));
    text
}

/// Prints the answer, writes the requested files, and returns the exit status.
fn report(args: &Args, answer: &Answer<'_>, configs: &Configs, is_interrupted: bool) -> Result<ExitCode, Stopped> {
    let has_flaw = answer.rows.iter().any(|row| row.flaw.is_some());
    let is_too_slow = args.max_outage.is_some_and(|bound| !verdict::variants_beyond(answer, bound).is_empty());
    let (outcome, status) = match (has_flaw || is_too_slow, is_interrupted) {
        (true, _) => ("failed", ExitCode::FAILURE),
        (false, true) => ("interrupted", ExitCode::from(INTERRUPTED)),
        (false, false) => ("answered", ExitCode::SUCCESS),
    };

    let mut cluster = answer.question.cluster();
    cluster.push(if configs.files.is_empty() { "default settings" } else { "your configuration" }.to_owned());
    cluster.push(count(answer.seeds() as u64, "seed") + if is_interrupted { " before the interruption" } else { "" });
    let cluster = cluster.join(", ");
    let sentences = verdict::sentences(answer, args.max_outage);
    tell!(args.json, "{}\n{cluster}\n", answer.question.title());
    for sentence in &sentences {
        tell!(args.json, "{}", verdict::wrap(sentence, COLUMNS).join("\n  "));
    }
    if answer.seeds() > 0 {
        tell!(args.json, "\n{}", [table::tables(answer), table::notes(answer).join("\n")].join("\n").trim_end());
    }

    if let Some(path) = &args.picture {
        write(path, &picture::draw(answer, &cluster, &sentences))?;
        complain!("picture: {}", path.display());
    }
    let replay = save_worst(args, answer, configs)?;
    if args.json {
        let worst = answer.worst_run().map(|(row, seed)| {
            let variant = answer.rows.iter().position(|other| std::ptr::eq(other, row));
            json!({ "variant": variant, "seed": seed, "replay": replay })
        });
        let mut result = json!({
            "verdict": outcome,
            "question": answer.question.title(),
            "answer": sentences,
            "seeds": answer.seeds(),
            "high_percentile": answer.percent(),
            "variants": json::variants(answer),
            "worst": worst,
        });
        crate::revision::add_to(&mut result);
        say!("{result:#}");
    }
    Ok(status)
}

/// Saves the plan of the worst run, if the user has asked for it or the run has failed. Returns the command that replays it.
fn save_worst(args: &Args, answer: &Answer<'_>, configs: &Configs) -> Result<Option<String>, String> {
    let Some((row, seed)) = answer.worst_run() else { return Ok(None) };
    let fallback = PathBuf::from(format!("whatif-{seed}.json"));
    let needs_fallback = row.flaw.is_some() && check_output(args, &fallback).is_ok();
    let Some(path) = args.save_worst.as_ref().or(needs_fallback.then_some(&fallback)) else { return Ok(None) };

    let case = configs.case(Plan { seed, ..row.loss.plan.clone() }, path);
    match write(path, &case.plan.to_text()) {
        // A file that the user has not asked for must not hide the verdict.
        Err(why) if args.save_worst.is_none() => {
            complain!("warning: {why}");
            return Ok(None);
        }
        written => written?,
    }
    match row.flaw.as_ref().filter(|flaw| flaw.report.failure.is_some()) {
        Some(flaw) => case.print_failure(&flaw.report),
        None => complain!("replay:  {} -v", case.command("run")),
    }
    Ok(Some(case.command("run")))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|why| format!("cannot write {}: {why}", path.display()))
}
