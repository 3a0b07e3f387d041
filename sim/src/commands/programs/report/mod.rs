//! The result of `lictor-sim test`, and its output formats: text, HTML, JSON and JUnit.

mod machine;
mod page;
mod story;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum as _;

use super::judge::{RuleName, Verdict};
use super::run::Outcome;
use super::shrink::{REPEATS, Shrunk};
use super::text::{count, seconds};
pub(super) use machine::{json, junit};
pub(super) use page::{document, page};
pub(super) use story::story;

/// The overall result. Each discriminant is the corresponding exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Passed = 0,
    Failed = 1,
    Untestable = 2,
    Interrupted = 130,
}

impl Status {
    const fn of(verdict: Option<&Verdict>) -> Self {
        match verdict {
            None => Self::Passed,
            Some(Verdict::Violated(_)) => Self::Failed,
            Some(Verdict::Untestable { .. }) => Self::Untestable,
        }
    }
}

/// The result of one seed or plan.
#[derive(Clone, Debug)]
pub(super) struct RunSummary {
    pub(super) seed: u64,
    pub(super) file: Option<PathBuf>,
    name: String,
    checked: BTreeSet<RuleName>,
    takeovers: usize,
    verdict: Option<Verdict>,
    duration: Duration,
    /// The names of the faults that had an effect.
    pub(super) faults: Vec<String>,
}

impl RunSummary {
    pub(super) fn of(outcome: &Outcome) -> Self {
        let faults = outcome.effective.iter().map(|action| action.name()).collect();
        Self {
            seed: outcome.plan.seed,
            file: outcome.plan.file.clone(),
            name: outcome.plan.name(),
            checked: outcome.checked.clone(),
            takeovers: outcome.takeovers,
            verdict: outcome.verdict.clone(),
            duration: outcome.duration,
            faults,
        }
    }
}

/// Formats the result as one line of progress output.
impl fmt::Display for RunSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = match &self.verdict {
            None if self.faults.is_empty() => "ended".to_owned(),
            None => "passed".to_owned(),
            Some(Verdict::Violated(violation)) => format!("violated {}", violation.rule.name()),
            Some(Verdict::Untestable { .. }) => "could not test the program".to_owned(),
        };
        let faults = if self.faults.is_empty() { "no faults".to_owned() } else { self.faults.join(", ") };
        write!(f, "{} {result} after {} ({faults})", self.name, seconds(self.duration))
    }
}

/// The files that are written for a failure, and the command that replays it.
#[derive(Clone, Debug)]
pub(super) struct Files {
    pub(super) plan: PathBuf,
    pub(super) page: PathBuf,
    /// The command that runs the plan.
    pub(super) replay: String,
}

/// The failed run that the report explains.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) shrunk: Shrunk,
    /// The number of faults that fired in the original failed run, before shrinking.
    pub(super) fired: usize,
    pub(super) files: Option<Files>,
}

impl Failure {
    /// Describes how many faults the failure needs, and how often it was reproduced.
    fn reproduction(&self) -> String {
        let (needed, fired) = (self.shrunk.plan.faults.len(), count(self.fired, "fault"));
        match self.shrunk.reproduced {
            None => format!("The run had {fired}."),
            Some(0) => {
                format!("The run had {fired}. The failure did not recur in {REPEATS} runs with the same faults.")
            }
            Some(times) if needed == 0 => {
                format!("The failure occurs without any fault, and was reproduced in {times} of {REPEATS} runs.")
            }
            Some(times) => {
                let needed = count(needed, "fault");
                format!(
                    "The run had {fired}. A plan with {needed} reproduced the failure in {times} of {REPEATS} runs."
                )
            }
        }
    }

    /// Formats the verdict, the events that led to it, and the next steps.
    fn text(&self) -> String {
        let Shrunk { outcome, plan, .. } = &self.shrunk;
        let (headline, story) = (headline(outcome), story(outcome));
        let Some((Verdict::Violated(violation), files)) = outcome.verdict.as_ref().zip(self.files.as_ref()) else {
            return format!("{headline}\n{}{story}", if story.is_empty() { "" } else { "\n" });
        };
        let faults: String =
            plan.faults.iter().map(|fault| format!("  {}\n", fault.to_json())).collect::<Vec<_>>().concat();
        let allow = outcome
            .cause
            .as_ref()
            .map_or_default(|fault| format!("Accept: --allow {}:{fault}\n", violation.rule.name()));
        format!(
            "{headline}\n\n{story}\n{}\n{faults}Remedy: {}\n{allow}Build:  lictor-sim {}\nReplay: {}\nPage:   {}\n",
            self.reproduction(),
            violation.rule.remedy(),
            crate::revision::version(),
            files.replay,
            files.page.display()
        )
    }
}

/// Returns the first line of the report of a failed run.
fn headline(outcome: &Outcome) -> String {
    match &outcome.verdict {
        Some(Verdict::Violated(violation)) => {
            format!("FAILED {}: {} ({})", violation.rule.name(), violation.text, outcome.plan.name())
        }
        Some(Verdict::Untestable { why, .. }) if outcome.plan.file.is_some() => {
            format!("CANNOT TEST: {why} ({})", outcome.plan.name())
        }
        Some(Verdict::Untestable { why, .. }) => format!("CANNOT TEST: {why}"),
        None => "PASSED".to_owned(),
    }
}

#[derive(Debug)]
pub(super) struct Summary {
    pub(super) program: String,
    /// The number of runs that were requested.
    pub(super) planned: u64,
    pub(super) runs: Vec<RunSummary>,
    pub(super) notes: BTreeSet<String>,
    /// The distinct failures. Violations come first.
    pub(super) failures: Vec<Failure>,
    /// Set if the runs passed but prove nothing. The text explains why.
    pub(super) inconclusive_reason: Option<&'static str>,
    pub(super) is_interrupted: bool,
    pub(super) elapsed: Duration,
}

impl Summary {
    /// Returns the names of the rules that had something to check in any run, or of the others.
    fn rules(&self, were_checked: bool) -> Vec<&'static str> {
        let is_match = |rule: &&RuleName| self.runs.iter().any(|run| run.checked.contains(rule)) == were_checked;
        RuleName::value_variants().iter().filter(is_match).map(|rule| rule.name()).collect()
    }

    pub(super) fn status(&self) -> Status {
        match self.failures.first() {
            Some(failure) => Status::of(failure.shrunk.outcome.verdict.as_ref()),
            None if self.inconclusive_reason.is_some() => Status::Untestable,
            None if self.is_interrupted => Status::Interrupted,
            None => Status::Passed,
        }
    }
}

/// Formats the human-readable report.
pub(super) fn text(summary: &Summary) -> String {
    let mut text = match (summary.failures.first(), summary.inconclusive_reason) {
        (Some(_), _) => failed(summary),
        (None, Some(why)) => format!("CANNOT TEST: {why}\n"),
        (None, None) if summary.is_interrupted => {
            format!("INTERRUPTED after {} of {} runs had passed\n", summary.runs.len(), summary.planned)
        }
        (None, None) => passed(summary),
    };
    text += &tally(summary);
    text.extend(summary.notes.iter().map(|note| format!("Note: {note}\n")));
    text
}

/// Formats one story for each violated rule, and one line for each further fault that violates the rule.
fn failed(summary: &Summary) -> String {
    let mut stories: Vec<(Option<RuleName>, String)> = Vec::new();
    for failure in &summary.failures {
        let Shrunk { outcome, plan, .. } = &failure.shrunk;
        let rule = outcome.rule();
        let told = stories.iter_mut().find(|(other, _)| rule.is_some() && *other == rule);
        let Some((_, story)) = told else {
            stories.push((rule, failure.text()));
            continue;
        };

        let fault =
            outcome.cause.as_ref().map_or_else(|| "without a fault".to_owned(), |fault| format!("after {fault}"));
        let files = failure.files.as_ref().map(|files| format!(": {}, {}", files.plan.display(), files.page.display()));
        let _ = writeln!(story, "Also:   {fault} ({}){}", plan.name(), files.unwrap_or_default());
    }
    stories.into_iter().map(|(_, story)| story).collect::<Vec<_>>().join("\n")
}

/// Lists the failed runs by rule, if there are several.
fn tally(summary: &Summary) -> String {
    let mut runs: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for run in &summary.runs {
        let rule = match &run.verdict {
            None => continue,
            Some(Verdict::Violated(violation)) => violation.rule.name(),
            Some(Verdict::Untestable { .. }) => "untestable",
        };
        runs.entry(rule).or_default().push(&run.name);
    }

    let failed: usize = runs.values().map(Vec::len).sum();
    if failed < 2 {
        return String::new();
    }
    let mut text = format!("\n{failed} of {} runs failed:\n", summary.runs.len());
    for (rule, names) in runs {
        let _ = writeln!(text, "  {rule}: {}", names.join(", "));
    }
    text
}

fn passed(summary: &Summary) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for fault in summary.runs.iter().flat_map(|run| &run.faults) {
        *counts.entry(fault).or_default() += 1;
    }
    let (runs, faults) = (count(summary.runs.len(), "run"), count(counts.values().sum(), "fault"));
    let kinds: Vec<String> = counts.iter().map(|(name, times)| format!("{name} {times}")).collect();
    let kinds = if kinds.is_empty() { String::new() } else { format!("Faults: {}\n", kinds.join(", ")) };
    let mut text = format!("PASSED: {runs} with {faults} in {}\n{kinds}", seconds(summary.elapsed));
    let takeovers: usize = summary.runs.iter().map(|run| run.takeovers).sum();
    text.extend((takeovers > 0).then(|| format!("Takeovers: {takeovers}\n")));
    for (title, rules) in [("Checked", summary.rules(true)), ("Nothing to check", summary.rules(false))] {
        text.extend((!rules.is_empty()).then(|| format!("{title}: {}\n", rules.join(", "))));
    }
    text
}
