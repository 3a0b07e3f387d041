//! Builds the *story* of a run: the events that explain its verdict, formatted as lines of text.

use std::collections::BTreeMap;

use crate::programs::judge::{RuleName, Verdict};
use crate::programs::run::Outcome;
use crate::programs::text::copy_name;
use crate::programs::timeline::{Entry, Topic};

/// The maximum number of lines in the event list that explains a run's verdict. Lines about faults do not count.
const MAX_LINES: usize = 60;

/// The number of recent requests that a failure report always shows, whether or not they are relevant. The requests
/// come from the program copy that is suspected of causing the failure.
const LAST_REQUESTS: usize = 4;

/// Returns the display name of program instance number `copy`. A number beyond the last instance stands for the
/// `--check` command.
pub(super) fn lane_name(outcome: &Outcome, copy: usize) -> String {
    if copy < outcome.plan.copies { copy_name(copy) } else { "check".to_owned() }
}

/// Selects and formats the events that explain a run's verdict.
pub(in crate::programs) fn story(outcome: &Outcome) -> String {
    let (suspect, rule, key) = match &outcome.verdict {
        Some(Verdict::Violated(violation)) => (violation.copy, Some(violation.rule), violation.key.as_ref()),
        Some(Verdict::Untestable { copy, .. }) => (*copy, None, None),
        None => (None, None, None),
    };
    let entries = &outcome.timeline.entries;
    let is_suspect = |entry: &Entry| suspect.is_none() || entry.copy == suspect || rule == Some(RuleName::Check);
    let is_request = |entry: &&Entry| is_suspect(entry) && matches!(entry.topic, Topic::Request | Topic::Trouble);
    let is_about_writes = matches!(rule, Some(RuleName::UnfencedWrite | RuleName::NeverDecreases));
    let shows_requests = outcome.verdict.is_some() && !is_about_writes && rule != Some(RuleName::Check);
    let last_requests = entries.iter().rev().filter(is_request).take(LAST_REQUESTS).last().filter(|_| shows_requests);
    let is_relevant = |entry: &&Entry| match entry.topic {
        Topic::Fault | Topic::Process | Topic::Lock | Topic::Data => true,
        Topic::Acts | Topic::Probe => !is_about_writes,
        Topic::Output => false,
        Topic::Write => {
            outcome.verdict.is_none() || rule == Some(RuleName::Check) || key.is_some() && entry.key.as_ref() == key
        }
        Topic::Trouble | Topic::View => is_suspect(entry),
        Topic::Request => {
            let is_read_of_key = is_about_writes && entry.key.as_ref() == key && entry.text.starts_with("GET");
            is_suspect(entry) && (is_read_of_key || last_requests.is_some_and(|first| entry.at >= first.at))
        }
    };
    let mut lines = condense(&entries.iter().filter(is_relevant).collect::<Vec<_>>());
    let mut excess = lines.len().saturating_sub(MAX_LINES);
    let mut text = if excess > 0 { "  (earlier events are left out)\n".to_owned() } else { String::new() };
    lines.retain(|(entry, _)| {
        let is_early = excess > 0;
        excess = excess.saturating_sub(1);
        !is_early || entry.topic == Topic::Fault
    });
    text.extend(lines.into_iter().map(|(entry, similar)| line(outcome, entry, similar)));
    let shows_output = matches!(
        rule,
        None | Some(
            RuleName::StaleView | RuleName::Unregistered | RuleName::GaveUp | RuleName::Crashed | RuleName::Check
        )
    );
    if let Some((copy, tail)) =
        suspect.filter(|_| shows_output).and_then(|copy| outcome.timeline.tails.get_key_value(&copy))
    {
        text += &format!("{}Last output of {}:\n", if text.is_empty() { "" } else { "\n" }, lane_name(outcome, *copy));
        text.extend(tail.iter().map(|line| format!("  | {line}\n")));
    }
    text
}

/// Condenses repetitive timeline entries. Entries form a series if they have the same program copy and topic, and no
/// fault, process or lock event lies between them. Only the first and last entry of a series are kept, except in short
/// series of requests.
///
/// Returns the kept entries. The last entry of a series is paired with the number of omitted entries, and all others
/// with 0.
fn condense<'a>(entries: &[&'a Entry]) -> Vec<(&'a Entry, usize)> {
    let is_milestone = |entry: &Entry| entry.topic.is_major() || matches!(entry.topic, Topic::Lock | Topic::Data);
    let mut kept = Vec::new();
    for segment in entries.chunk_by(|one, next| !is_milestone(one) && !is_milestone(next)) {
        let mut groups: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (position, entry) in segment.iter().enumerate() {
            groups.entry((entry.copy, entry.topic)).or_default().push(position);
        }
        let mut chosen: BTreeMap<usize, usize> = BTreeMap::new();
        for group in groups.values() {
            // Requests vary more than output lines do, so show a short series of requests in full.
            let is_short =
                group.len() <= LAST_REQUESTS && matches!(segment[group[0]].topic, Topic::Request | Topic::Trouble);
            match group[..] {
                [first, ref between @ .., last] if !is_short => {
                    let omitted: usize = group.iter().map(|position| segment[*position].omitted).sum();
                    chosen.extend([(first, 0), (last, between.len() + omitted)]);
                }
                _ => chosen.extend(group.iter().map(|position| (*position, 0))),
            }
        }
        kept.extend(chosen.into_iter().map(|(position, similar)| (segment[position], similar)));
    }
    kept
}

fn line(outcome: &Outcome, entry: &Entry, similar: usize) -> String {
    let who = entry.copy.map_or_else(|| entry.topic.name().to_owned(), |copy| lane_name(outcome, copy));
    let verb = if entry.topic == Topic::Acts { "prints: " } else { "" };
    let similar = if similar > 0 { format!("  (after {similar} more like it)") } else { String::new() };
    format!("{:7.1}  {who:<7}  {verb}{}{similar}\n", entry.at.as_secs_f64(), entry.text)
}
