//! The machine-readable reports: JSON and JUnit XML.

use maud::{Html, html};
use serde_json::{Value, json};

use super::{Failure, Status, Summary, story};
use crate::programs::judge::Verdict;
use crate::programs::shrink::REPEATS;
use crate::programs::text::printable;

const fn status_name(status: Status) -> &'static str {
    match status {
        Status::Passed => "passed",
        Status::Failed => "failed",
        Status::Untestable => "untestable",
        Status::Interrupted => "interrupted",
    }
}

/// Returns the rule and the message of a verdict.
fn parts(verdict: Option<&Verdict>) -> (Option<&'static str>, Option<&str>) {
    match verdict {
        None => (None, None),
        Some(Verdict::Violated(violation)) => (Some(violation.rule.name()), Some(&violation.text)),
        Some(Verdict::Untestable { why, .. }) => (None, Some(why)),
    }
}

/// Returns the result as one JSON object.
pub(in crate::programs) fn json(summary: &Summary) -> String {
    let runs = summary.runs.iter().map(|run| {
        let ((rule, message), verdict) = (parts(run.verdict.as_ref()), status_name(Status::of(run.verdict.as_ref())));
        let seconds = run.duration.as_millis() as f64 / 1e3;
        json!({
            "seed": run.seed,
            "plan_file": run.file.as_ref().map(|file| file.to_string_lossy()),
            "verdict": verdict,
            "rule": rule,
            "message": message,
            "seconds": seconds,
            "faults": run.faults,
            "takeovers": run.takeovers,
            "checked": run.checked.iter().map(|rule| rule.name()).collect::<Vec<_>>(),
        })
    });
    let (rule, message) = parts(summary.failures.first().and_then(|failure| failure.shrunk.outcome.verdict.as_ref()));
    let mut result = json!({
        "verdict": status_name(summary.status()),
        "rule": rule,
        "message": message.or(summary.inconclusive_reason),
        "planned_runs": summary.planned,
        "runs": runs.collect::<Vec<_>>(),
        "notes": summary.notes,
        "failure": summary.failures.first().map(failure_json),
        "failures": summary.failures.iter().map(failure_json).collect::<Vec<_>>(),
        "checked": summary.rules(true),
    });
    crate::revision::add_to(&mut result);
    format!("{result:#}\n")
}

fn failure_json(failure: &Failure) -> Value {
    let (shrunk, files) = (&failure.shrunk, failure.files.as_ref());
    let plan: Value = serde_json::from_str(&shrunk.plan.to_json("copies")).expect("a plan should be valid JSON");
    let (rule, message) = parts(shrunk.outcome.verdict.as_ref());
    json!({
        "seed": shrunk.plan.seed,
        "rule": rule,
        "message": message,
        "fault": shrunk.outcome.cause,
        "story": story(&shrunk.outcome).lines().collect::<Vec<_>>(),
        "remedy": shrunk.outcome.rule().map(|rule| rule.remedy()),
        "plan": plan,
        "reproduced": shrunk.reproduced.map(|times| json!({ "failed": times, "runs": REPEATS })),
        "plan_file": files.map(|files| files.plan.to_string_lossy()),
        "page": files.map(|files| files.page.to_string_lossy()),
        "replay": files.map(|files| &files.replay),
    })
}

/// Replaces the characters that XML does not allow, which can occur in the command line.
fn xml_text(text: &str) -> String {
    text.lines().map(|line| printable(line, usize::MAX)).collect::<Vec<_>>().join("\n")
}

/// Returns the result as JUnit XML, with a test case for each run that has finished.
pub(in crate::programs) fn junit(summary: &Summary) -> String {
    let with_status = |status| summary.runs.iter().filter(|run| Status::of(run.verdict.as_ref()) == status).count();
    let problem =
        summary.inconclusive_reason.or((summary.status() == Status::Interrupted).then_some("the test was interrupted"));
    let (tests, extra) = (summary.runs.len(), usize::from(problem.is_some()));
    let (program, time) = (xml_text(&summary.program), format!("{:.3}", summary.elapsed.as_secs_f64()));
    let details = |name: &str| {
        let failure = summary.failures.iter().find(|failure| failure.shrunk.plan.name() == name);
        failure.map_or_default(|failure| xml_text(&failure.text()))
    };
    let document = html! {
        (Html::from_already_escaped_const("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n"))
        testsuites {
            testsuite name=(program) tests=(tests + extra) failures=(with_status(Status::Failed))
                errors=(with_status(Status::Untestable) + extra) time=(time) {
                @for run in &summary.runs {
                    "\n"
                    testcase classname="lictor-sim" name=(run.name) time=(format!("{:.3}", run.duration.as_secs_f64())) {
                        @match parts(run.verdict.as_ref()) {
                            (Some(rule), Some(text)) => failure type=(rule) message={ (rule) ": " (xml_text(text)) } { (details(&run.name)) },
                            (None, Some(why)) => error message=(xml_text(why)) { (details(&run.name)) },
                            _ => {},
                        }
                    }
                }
                @if let Some(why) = problem {
                    "\n" testcase classname="lictor-sim" name="all seeds" { error message=(why) {} }
                }
                "\n"
            }
        }
        "\n"
    };
    document.into_string()
}
