//! The `lictor-sim test` command, which runs the seeds, shrinks the first failure and reports the result.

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
use super::host::interrupt::{self, is_interrupted};
use super::judge::Verdict;
use super::report::{self, Failure, RunSummary, Summary};
use super::run::{Outcome, Program};
use super::shrink::{REPEATS, Shrunk, shrink};
use super::text::count;

/// The accumulated results of the runs so far.
#[derive(Debug, Default)]
struct Results {
    runs: Vec<RunSummary>,
    notes: BTreeSet<String>,
    /// The first run with a violation. If no run has a violation, this is the first run that could not test the
    /// program.
    first_failure: Option<Outcome>,
    has_acted: bool,
    has_locks: bool,
    has_watched_write: bool,
}

impl Results {
    fn add(&mut self, mut outcome: Outcome) {
        self.runs.push(RunSummary::of(&outcome));
        self.notes.append(&mut outcome.notes);
        self.has_acted |= outcome.has_acted;
        self.has_locks |= outcome.has_locks;
        self.has_watched_write |= outcome.has_watched_write;
        let takes_precedence = |first: &Outcome| first.rule().is_none() && outcome.rule().is_some();
        if outcome.verdict.is_some() && self.first_failure.as_ref().is_none_or(takes_precedence) {
            self.first_failure = Some(outcome);
        }
    }

    /// Explains why the test is inconclusive although its runs passed, for example because no output matched `--acts`.
    /// Returns `None` if the runs exercised all rules that the user requested.
    fn inconclusive_reason(&self, args: &TestArgs) -> Option<&'static str> {
        let watches_keys = !args.fenced.is_empty() || !args.never_decreases.is_empty();
        if args.acts.is_some() && !self.has_acted {
            Some("no line of output matched --acts in any run")
        } else if watches_keys && !self.has_watched_write {
            Some("no run wrote to any key given with --fenced or --never-decreases")
        } else {
            None
        }
    }

    fn add_notes(&mut self, args: &TestArgs) {
        let has_faults = self.runs.iter().any(|run| !run.faults.is_empty());
        let notes = [
            (
                self.has_locks && args.acts.is_none(),
                "The program uses locks. Pass --acts to check the rules `two-leaders` and `abandoned-lock`.",
            ),
            (
                !self.has_locks && args.acts.is_some(),
                "No copy of the program acquired a lock, so the rules `two-leaders` and `abandoned-lock` had nothing \
                 to check.",
            ),
            (
                !has_faults && args.plan.is_none() && !args.actions().is_empty(),
                "No fault was injected, because the program exited or made no request that the faults apply to.",
            ),
        ];
        self.notes.extend(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
    }
}

/// Runs the `test` command and returns its exit code.
pub(crate) fn test(args: &TestArgs) -> Result<ExitCode, String> {
    let given = args.plan.as_deref().map(|path| Plan::load(path, args.size())).transpose()?;
    for folder in args.junit.iter().filter_map(|path| path.parent()).chain([args.output.as_path()]) {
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
    let (program, began) = (args.program(), Instant::now());
    let mut results = run_seeds(args, &program, given.as_ref());
    let is_interrupted = is_interrupted();
    let failure = results.first_failure.take().map(|outcome| explain(args, &program, outcome)).transpose()?;
    match failure {
        // Notes would distract from the failure, or contradict it.
        Some(_) => results.notes.clear(),
        None if is_interrupted => {}
        None => results.add_notes(args),
    }
    results.runs.sort_by_key(|run| run.seed);
    let summary = Summary {
        program: args.command_line(),
        inconclusive_reason: results.inconclusive_reason(args).filter(|_| failure.is_none() && !is_interrupted),
        is_interrupted,
        planned: if given.is_some() { 1 } else { args.seeds().end - args.seeds().start },
        runs: results.runs,
        notes: results.notes,
        failure,
        elapsed: began.elapsed(),
    };
    show!("{}", if args.json { report::json(&summary) } else { report::text(&summary) });
    if let Some(path) = &args.junit {
        write(path, &report::junit(&summary))?;
    }
    Ok(ExitCode::from(summary.status() as u8))
}

fn run_seeds(args: &TestArgs, program: &Program, given: Option<&Plan>) -> Results {
    let (actions, is_over) = (args.actions(), AtomicBool::new(false));
    let seeds = given.map_or_else(|| args.seeds(), |_| 0..1);
    let plan = |seed| given.cloned().unwrap_or_else(|| Plan::draw(seed, args.size(), &actions, args.duration));
    let (total, first) = (seeds.end - seeds.start, plan(seeds.start));
    let what = if given.is_some() { "the plan".to_owned() } else { count(total as usize, "seed") };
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
            is_over
                .store(outcome.verdict.is_some() && !(args.keep_going && outcome.rule().is_some()), Ordering::Relaxed);
            bar.inc(1);
            bar.suspend(|| {
                complain!("{}", RunSummary::of(&outcome));
                if args.verbose && outcome.verdict.is_none() {
                    show!("seed {}:\n{}\n", outcome.plan.seed, report::story(&outcome));
                }
            });
            results.add(outcome);
        },
    );
    bar.finish_and_clear();
    results.into_inner().expect("no thread panics while it holds the results")
}

fn progress_bar(bar: ProgressBar, template: &str) -> ProgressBar {
    bar.set_style(ProgressStyle::with_template(template).expect("the progress bar template should be valid"));
    bar.enable_steady_tick(Duration::from_secs(1));
    bar
}

/// Shrinks the plan of a failed run to the faults that cause the violation. Then writes the plan file and an HTML
/// report.
fn explain(args: &TestArgs, program: &Program, outcome: Outcome) -> Result<Failure, String> {
    let (seed, fired) = (outcome.plan.seed, outcome.fired.len());
    let shrunk = match outcome.rule() {
        Some(rule) if !args.no_shrink && args.plan.is_none() && !is_interrupted() => {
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
    let mut failure = Failure { shrunk, fired, files: None };
    if matches!(failure.shrunk.outcome.verdict, Some(Verdict::Violated(_))) {
        let name = args.output.join(format!("{}-{seed}", if args.plan.is_some() { "replay" } else { "failure" }));
        let (plan, page) =
            (args.plan.clone().unwrap_or_else(|| name.with_extension("json")), name.with_extension("html"));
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
