//! The `lictor-sim test` command, which runs the seeds, shrinks each distinct failure and reports the result.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::args::TestArgs;
use super::batch::run_all;
use super::faults::Plan;
use super::judge::{RuleName, Verdict};
use super::program::Program;
use super::report::{self, Failure, RunSummary, Summary};
use super::run::{Outcome, run};
use super::shrink::{REPEATS, Shrunk, shrink};
use super::text::count;
use crate::interrupt::{self, is_interrupted};

/// The maximum number of failures that are shrunk. Each search takes minutes.
const MAX_SHRUNK: usize = 4;

/// The accumulated results of the runs so far.
#[derive(Debug, Default)]
struct Results {
    runs: Vec<RunSummary>,
    notes: BTreeSet<String>,
    /// The first run of each distinct failure.
    failures: Vec<Outcome>,
    /// The passing run that came closest to a busy loop, and the interval at which it repeated a request.
    doubtful: Option<(Duration, Plan)>,
    wants_locks: bool,
    has_locks: bool,
    has_watched_write: bool,
}

/// Returns whether two runs violate the same rule after the same kind of fault. Each plan file counts separately.
fn is_same_failure(one: &Outcome, other: &Outcome) -> bool {
    (one.rule(), &one.cause, &one.plan.file) == (other.rule(), &other.cause, &other.plan.file)
}

impl Results {
    fn add(&mut self, mut outcome: Outcome) {
        self.runs.push(RunSummary::of(&outcome));
        self.notes.append(&mut outcome.notes);
        self.wants_locks |= outcome.wants_locks;
        self.has_locks |= outcome.has_locks;
        self.has_watched_write |= outcome.has_watched_write;
        if let Some(interval) = outcome.doubtful_interval.filter(|_| outcome.verdict.is_none())
            && self.doubtful.as_ref().is_none_or(|(shortest, _)| interval < *shortest)
        {
            self.doubtful = Some((interval, outcome.plan.clone()));
        }
        if outcome.verdict.is_some() && !self.failures.iter().any(|known| is_same_failure(known, &outcome)) {
            self.failures.push(outcome);
        }
    }

    /// Repeats the run that came closest to a busy loop, without the load of other runs. A failure replaces the first result.
    fn settle_doubt(&mut self, program: &Program) {
        let Some((interval, plan)) = self.doubtful.take() else { return };
        if self.failures.iter().any(|failure| failure.rule() == Some(RuleName::BusyLoop)) {
            return;
        }
        let name = plan.name();
        let interval = interval.as_millis();
        complain!(
            "running {name} again alone, because it repeated a request every {interval} ms, which may be a busy loop"
        );
        let outcome = run(program, &plan, |_| is_interrupted());
        if !outcome.is_stopped {
            complain!("{}", RunSummary::of(&outcome));
        }
        if outcome.verdict.is_some() {
            self.runs.retain(|run| (run.seed, &run.file) != (plan.seed, &plan.file));
            self.add(outcome);
        }
    }

    /// Explains why the test is inconclusive although its runs passed. Returns `None` if the runs exercised the faults and
    /// the rules that the user requested.
    fn inconclusive_reason(&self, args: &TestArgs, Program { settings, .. }: &Program) -> Option<&'static str> {
        let watches_keys = !settings.fenced.is_empty() || !settings.never_decreases.is_empty();
        let wants_faults = args.plan.is_none() && !args.actions().is_empty();
        if wants_faults && self.runs.iter().all(|run| run.faults.is_empty()) {
            Some(
                "no fault had an effect, because the program exited or sent no request that the faults apply to. Choose \
                 other --faults, pass --job for a short command, or raise --patience for a program that rarely polls",
            )
        } else if (settings.has_acts || self.wants_locks) && !self.has_locks {
            Some("nobody led: no copy acquired a lock in any run. If you pass --lock, check its prefix")
        } else if watches_keys && !self.has_watched_write {
            Some("no run wrote to any key given with --fenced or --never-decreases")
        } else {
            None
        }
    }

    fn add_notes(&mut self, program: &Program) {
        let notes = [
            (
                self.has_locks && !program.settings.has_acts,
                "The program uses locks. Pass --acts or --acts-if to check `two-leaders` and `abandoned-lock`.",
            ),
            (
                program.services.len() + program.keys.len() > 0 && !program.settings.has_view,
                "Pass --view or --view-line to check that the program follows the changing data.",
            ),
        ];
        self.notes.extend(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
    }
}

/// Runs the `test` command and returns its exit code.
pub(crate) fn test(args: &TestArgs) -> Result<ExitCode, String> {
    let given = args.plan.as_deref().map(|path| Plan::load(path, args.size())).transpose()?;
    let program = args.program()?;
    for folder in
        args.junit.iter().filter_map(|path| path.parent()).chain([args.output.as_path()]).chain(program.logs.as_deref())
    {
        fs::create_dir_all(folder).map_err(|why| format!("cannot create {}: {why}", folder.display()))?;
    }
    if let Some(path) = &args.junit {
        // Fail before the runs start if the file cannot be written.
        write(path, "")?;
    }
    interrupt::listen().map_err(|why| format!("cannot handle signals: {why}"))?;
    // Each run needs a few dozen file descriptors. If the limit cannot be raised, a run that reaches it reports the
    // error.
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
    let began = Instant::now();
    let mut results = run_seeds(args, &program, given.as_deref());
    let is_interrupted = is_interrupted();
    let failures = explain_all(args, &program, std::mem::take(&mut results.failures))?;
    if failures.is_empty() {
        results.add_notes(&program);
    } else {
        // Notes would distract from the failures, or contradict them.
        results.notes.clear();
    }
    results.notes.extend(program.logs.iter().map(|folder| format!("The logs are in {}.", folder.display())));
    results.runs.sort_by_key(|run| (run.file.clone(), run.seed));
    let summary = Summary {
        program: args.command_line(),
        inconclusive_reason: results
            .inconclusive_reason(args, &program)
            .filter(|_| failures.is_empty() && !is_interrupted),
        is_interrupted,
        planned: given.map_or(args.seeds().end - args.seeds().start, |plans| plans.len() as u64),
        runs: results.runs,
        notes: results.notes,
        failures,
        elapsed: began.elapsed(),
    };
    show!("{}", if args.json { report::json(&summary) } else { report::text(&summary) });
    if let Some(path) = &args.junit {
        write(path, &report::junit(&summary))?;
    }
    Ok(ExitCode::from(summary.status() as u8))
}

fn run_seeds(args: &TestArgs, program: &Program, given: Option<&[Plan]>) -> Results {
    let (actions, is_over) = (args.actions(), AtomicBool::new(false));
    let seeds = given.map_or_else(|| args.seeds(), |plans| 0..plans.len() as u64);
    let plan = |seed: u64| match given {
        Some(plans) => plans[seed as usize].clone(),
        None => Plan::draw(seed, args.size(), &actions, args.duration),
    };
    let (total, first) = (seeds.end - seeds.start, plan(seeds.start));
    let what = count(total as usize, if given.is_some() { "plan" } else { "seed" });
    let copies = if first.copies == 1 { "1 copy".to_owned() } else { format!("{} copies", first.copies) };
    complain!(
        "running {what} in real time, with {copies} of your program and {}",
        count(first.servers as usize, "server")
    );
    let bar = progress_bar(ProgressBar::new(total), "{elapsed_precise} {bar:40} {pos}/{len} runs");
    let results = Mutex::new(Results::default());
    let plans = seeds.take_while(|_| !is_over.load(Ordering::Relaxed)).map(plan);
    run_all(
        program,
        plans,
        args.jobs(),
        |_| is_over.load(Ordering::Relaxed),
        |_, outcome| {
            let mut results = results.lock().expect("no thread panics while it holds the results");
            if outcome.is_stopped || is_over.load(Ordering::Relaxed) {
                return;
            }
            let goes_on = given.is_some() || args.keep_going && outcome.rule().is_some();
            is_over.store(outcome.verdict.is_some() && !goes_on, Ordering::Relaxed);
            bar.inc(1);
            bar.suspend(|| {
                complain!("{}", RunSummary::of(&outcome));
                if args.verbose && outcome.verdict.is_none() {
                    show!("{}:\n{}\n", outcome.plan.name(), report::story(&outcome));
                }
            });
            results.add(outcome);
        },
    );
    bar.finish_and_clear();
    let mut results = results.into_inner().expect("no thread panics while it holds the results");
    if total > 1 && args.jobs() > 1 && !is_over.into_inner() && !is_interrupted() {
        results.settle_doubt(program);
    }
    results
}

fn progress_bar(bar: ProgressBar, template: &str) -> ProgressBar {
    bar.set_style(ProgressStyle::with_template(template).expect("the progress bar template should be valid"));
    bar.enable_steady_tick(Duration::from_secs(1));
    bar
}

/// Shrinks the failures, drops those that turn out to be the same, and writes the files of the others.
fn explain_all(args: &TestArgs, program: &Program, outcomes: Vec<Outcome>) -> Result<Vec<Failure>, String> {
    // The first failure of each rule goes first.
    let mut rules = BTreeSet::new();
    let (first, others): (Vec<_>, Vec<_>) = outcomes.into_iter().partition(|outcome| rules.insert(outcome.rule()));
    let mut failures: Vec<Failure> = Vec::new();
    for (number, outcome) in first.into_iter().chain(others).enumerate() {
        let is_known = |new: &Outcome| {
            failures.iter().map(|failure| &failure.shrunk).any(|known| {
                let needs_no_fault = known.reproduced > Some(0) && known.plan.faults.is_empty();
                is_same_failure(&known.outcome, new) || needs_no_fault && known.outcome.rule() == new.rule()
            })
        };
        if is_known(&outcome) {
            continue;
        }
        let failure = explain(args, program, outcome, number < MAX_SHRUNK);
        if !is_known(&failure.shrunk.outcome) {
            failures.push(save(args, failure)?);
        }
    }
    failures.sort_by_key(|failure| failure.shrunk.outcome.rule().is_none());
    Ok(failures)
}

/// Shrinks the plan of a failed run to the faults that cause the violation.
fn explain(args: &TestArgs, program: &Program, outcome: Outcome, may_shrink: bool) -> Failure {
    let (seed, fired) = (outcome.plan.seed, outcome.fired.len());
    let shrunk = match outcome.rule() {
        Some(rule) if may_shrink && !args.no_shrink && args.plan.is_none() && !is_interrupted() => {
            complain!(
                "searching for the faults that make seed {seed} fail, with {REPEATS} runs of each candidate plan \
                 (Ctrl-C skips the search)"
            );
            let bar = progress_bar(ProgressBar::no_length(), "{elapsed_precise} shrinking");
            let shrunk = shrink(program, outcome, rule, args.jobs());
            bar.finish_and_clear();
            shrunk
        }
        _ => Shrunk::unchanged(outcome),
    };
    Failure { shrunk, fired, files: None }
}

/// Writes the plan file and the HTML report of a violation.
fn save(args: &TestArgs, mut failure: Failure) -> Result<Failure, String> {
    if matches!(failure.shrunk.outcome.verdict, Some(Verdict::Violated(_))) {
        let Plan { seed, file, .. } = &failure.shrunk.plan;
        let name = match file {
            None => format!("failure-{seed}"),
            Some(_) if *file == args.plan => format!("replay-{seed}"),
            Some(file) => format!("replay-{}", file.file_stem().unwrap_or_default().display()),
        };
        let plan = file.clone().unwrap_or_else(|| args.output.join(format!("{name}.json")));
        let page = args.output.join(format!("{name}.html"));
        if args.plan.is_none() {
            write(&plan, &failure.shrunk.plan.to_json("copies"))?;
        }
        failure.files = Some(report::Files { replay: args.replay_command(&plan), plan, page: page.clone() });
        write(&page, &report::page(&failure, &args.command_line()))?;
    }
    Ok(failure)
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|why| format!("cannot write {}: {why}", path.display()))
}
