//! The short summaries that `run` and `swarm` print instead of all counters.

use std::cmp::Reverse;
use std::time::Duration;

use indicatif::HumanCount;
use lictor_figures::Line;
use lictor_sim::stats::{Counts, Stats};

/// The number of workloads up to which each gets a line of its own.
const MAX_WORKLOAD_LINES: usize = 4;

/// The maximum number of counters on a workload's line.
const MAX_COUNTERS: usize = 3;

/// Formats a number with its noun, such as `1,200 faults`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", HumanCount(number), if number == 1 { "" } else { "s" })
}

/// Describes in one line how much was simulated.
pub(crate) fn totals(stats: &Stats) -> String {
    format!(
        "{} of simulated time, {}, {}",
        humantime::format_duration(Duration::from_secs(stats.simulated.as_secs())),
        count(fired_faults(stats), "fault"),
        count(stats.calls, "API operation"),
    )
}

/// Returns the number of faults that became due and were not skipped.
pub(crate) fn fired_faults(stats: &Stats) -> u64 {
    stats.faults.values().sum::<u64>().saturating_sub(stats.damage.skipped)
}

/// Describes the failed requests and the lost locks. Each cause of failures follows on a line that starts at `column`.
pub(crate) fn losses(stats: &Stats, column: usize) -> String {
    let impact = stats.impact();
    let failed = HumanCount(impact.failed_requests);
    let mut text =
        format!("{failed} of {} failed, {} lost", count(impact.requests, "request"), count(impact.lost_locks, "lock"));
    if impact.abandoned_locks > 0 {
        text += &format!(", {} abandoned on purpose", HumanCount(impact.abandoned_locks));
    }

    let mut causes: Vec<_> = impact.failure_causes.iter().collect();
    causes.sort_by_key(|(_, number)| Reverse(**number));
    for (cause, number) in causes {
        text += &format!("\n{:column$}{} failed because {cause}", "", HumanCount(*number));
    }
    text
}

/// Describes the times that a run has measured. The first line is the outage.
pub(crate) fn figures(stats: &Stats) -> Vec<Line> {
    let impact = stats.impact();
    let mut lines = impact.figures.lines();
    if let Some(name) = impact.longest_outage.as_ref().and_then(|outage| outage.datacenter.as_ref()) {
        lines[0].1 += &format!(" in {name}");
    }
    lines
}

/// Lists the skipped faults, as in `3 faults (move 1, wipe 2)`. Returns `None` if no fault was skipped.
pub(crate) fn skipped(stats: &Stats) -> Option<String> {
    let faults: Vec<String> = stats.skipped_faults().iter().map(|(key, number)| format!("{key} {number}")).collect();
    (!faults.is_empty()).then(|| format!("{} ({})", count(stats.damage.skipped, "fault"), faults.join(", ")))
}

/// Describes a run in a few lines, which show whether its faults and workloads took effect.
pub(crate) fn of_run(stats: &Stats) -> String {
    let mut lines = vec![format!("totals      {}, {}", totals(stats), count(stats.elections, "election"))];
    lines.extend(skipped(stats).map(|faults| format!("skipped     {faults}; -v gives the reasons")));
    let is_active = |counts: &Counts| counts.iter().any(|(_, count)| *count > 0);
    let active: Vec<_> = stats.workloads.iter().filter(|(_, counts)| is_active(counts)).collect();
    if active.len() > MAX_WORKLOAD_LINES {
        let titles: Vec<&str> = active.iter().map(|(title, _)| **title).collect();
        lines.push(format!("workloads   {}", titles.join(", ")));
    } else {
        lines.extend(active.iter().map(|(title, counts)| format!("{title:<11} {}", first_counters(counts))));
    }
    lines.join("\n")
}

/// Lists the first counters that are above zero.
fn first_counters(counts: &Counts) -> String {
    let first = counts.iter().filter(|(_, count)| *count > 0).take(MAX_COUNTERS);
    first.map(|(name, count)| format!("{} {name}", HumanCount(*count))).collect::<Vec<_>>().join(", ")
}
