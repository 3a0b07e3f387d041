//! The output of `run --json` and `swarm --json`. docs/reference/plans.md lists the fields.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lictor_core::time::Instant;
use lictor_sim::run::Failure;
use lictor_sim::stats::Stats;
use serde_json::{Value, json};

use crate::{out, revision, summary};

/// Whether standard output is reserved for the JSON object.
static IS_SELECTED: AtomicBool = AtomicBool::new(false);

/// Prints a line for people: on standard output, or with `--json` on standard error.
macro_rules! tell {
    ($($words:tt)*) => { $crate::json_output::print_text(format_args!("{}\n", format_args!($($words)*))) };
}

/// Sets whether the command prints JSON.
pub(crate) fn select(is_selected: bool) {
    IS_SELECTED.store(is_selected, Ordering::Relaxed);
}

pub(crate) fn print_text(text: fmt::Arguments<'_>) {
    if IS_SELECTED.load(Ordering::Relaxed) { out::print_error(text) } else { out::print(text) }
}

/// Prints the command's result with the build that has produced it, if JSON is selected.
pub(crate) fn print(mut result: Value) {
    if IS_SELECTED.load(Ordering::Relaxed) {
        revision::add_to(&mut result);
        say!("{result:#}");
    }
}

pub(crate) fn seconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e6
}

/// Returns the fields that a run and a swarm share.
pub(crate) fn totals(stats: &Stats) -> Value {
    let impact = stats.impact();
    let outage = impact.longest_outage.as_ref().map(|outage| {
        json!({
            "seconds": seconds(outage.length),
            "from_seconds": seconds(outage.start.since(Instant::ZERO)),
            "datacenter": outage.datacenter.as_deref().unwrap_or("dc1"),
        })
    });
    json!({
        "simulated_seconds": seconds(stats.simulated),
        "faults": summary::fired_faults(stats),
        "skipped_faults": stats.damage.skipped,
        "longest_outage": outage,
        "requests": impact.requests,
        "failed_requests": impact.failed_requests,
        "failure_causes": impact.failure_causes,
        "lost_locks": impact.lost_locks,
        "abandoned_locks": impact.abandoned_locks,
    })
}

/// Describes a failure. `replay` is the command that repeats the run.
pub(crate) fn failure(seed: u64, failure: &Failure, replay: &str) -> Value {
    let violation = failure.violation();
    json!({ "seed": seed, "rule": violation.rule, "message": violation.text, "replay": replay })
}
