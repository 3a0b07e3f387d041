//! Puts an answer into words.

use std::time::Duration;

use lictor_sim::stats::span;

use super::answer::{Answer, Fate, Figure, Reading, Row};
use super::setup::Victim;
use crate::report::count;

/// Returns the sentences of the verdict, the most important first.
pub(super) fn sentences(answer: &Answer<'_>, max_outage: Option<Duration>) -> Vec<String> {
    let mut sentences = fates(answer);
    let survivors: Vec<&Row<'_>> = answer.rows.iter().filter(|row| row.fate() == Fate::Survives).collect();
    if !survivors.is_empty() {
        let condition = if survivors.len() < answer.rows.len() { "where it survives, " } else { "" };
        let costs = [
            outages(answer, &survivors),
            latencies(answer, &survivors),
            slowest_write(&survivors),
            wait(answer, &survivors, Figure::Takeover),
            wait(answer, &survivors, Figure::Removal),
            Some(lost_locks(answer, &survivors)),
        ];
        sentences.extend(costs.into_iter().flatten().map(|text| format!("{condition}{text}")));
    }
    sentences.extend(max_outage.and_then(|bound| judge_bound(answer, bound)));
    sentences.iter().map(|text| format!("{}{}.", text[..1].to_uppercase(), &text[1..])).collect()
}

/// Breaks a text at spaces, into lines of about `columns` characters. A number keeps its unit.
pub(super) fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let is_unit = ["s", "ms", "µs"].contains(&word.trim_end_matches(['.', ',']));
        match lines.last_mut() {
            Some(line) if is_unit || line.chars().count() + word.chars().count() < columns => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Joins items as in `a, b and c`.
fn list(items: impl IntoIterator<Item = String>, conjunction: &str) -> String {
    match Vec::from_iter(items).split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} {conjunction} {last}", others.join(", ")),
        None => String::new(),
    }
}

/// Says for each variant whether the cluster survives. Variants with the same fate share a sentence.
fn fates(answer: &Answer<'_>) -> Vec<String> {
    let mut groups: Vec<(String, Vec<usize>)> = Vec::new();
    for rows in answer.rows.chunk_by(|one, other| one.loss.variant == other.loss.variant) {
        let variant = rows[0].loss.variant;
        for text in fates_of_variant(rows) {
            match groups.iter_mut().find(|(known, _)| *known == text) {
                Some((_, variants)) => variants.push(variant),
                None => groups.push((text, vec![variant])),
            }
        }
    }

    let question = answer.question;
    let introduce = |(text, variants): (String, Vec<usize>)| match question.variants.len() {
        1 => text,
        all if all == variants.len() => format!("in every variant, {text}"),
        _ => format!("with {}, {text}", list(variants.into_iter().map(|variant| question.variant_name(variant)), "or")),
    };
    groups.into_iter().map(introduce).collect()
}

fn fates_of_variant(rows: &[Row<'_>]) -> Vec<String> {
    let mut texts = Vec::new();
    let mut survived = Vec::new();
    for row in rows {
        let victim = victim(row);
        let share = row
            .lost_servers()
            .filter(|_| row.loss.zone.is_some())
            .map_or_default(|servers| format!(" ({servers} of {})", count(row.setup.servers as u64, "server")));
        match row.fate() {
            Fate::Survives => survived.push(victim),
            Fate::Stops(runs) => {
                let all = row.runs.len();
                let often = if runs < all { format!("in {runs} of {all} runs, ") } else { String::new() };
                texts.push(format!(
                    "the cluster does not survive the loss of {victim}{share}: {often}no write succeeds until it is back"
                ));
            }
            Fate::LosesToPartition => texts.push(format!(
                "{victim}{share} keeps the quorum when it is cut off: no other machine can write until it is back, \
                 and its row shows only what it experiences itself"
            )),
            Fate::Unknown => texts.push(match &row.flaw {
                Some(flaw) => format!("there is no answer for the loss of {victim}: seed {} {}", flaw.seed, flaw.why),
                None => format!("there is no answer for the loss of {victim}: no run has finished"),
            }),
        }
    }
    if survived.len() > 1 && survived.len() == rows.len() {
        texts.push("the cluster survives the loss of any one zone".to_owned());
    } else if !survived.is_empty() {
        texts.push(format!("the cluster survives the loss of {}", list(survived, "or")));
    }
    texts
}

fn victim(row: &Row<'_>) -> String {
    match (&row.loss.zone, row.setup.lose) {
        (Some(zone), _) => format!("zone {}", zone.name),
        (None, Victim::Zone) => "the leader's zone".to_owned(),
        (None, victim) => victim.noun().to_owned(),
    }
}

/// Returns the rows with the lowest and the highest median of a figure, each with that median.
fn extremes<'a, 'q>(answer: &Answer<'_>, rows: &[&'a Row<'q>], figure: Figure) -> Option<[(Reading, &'a Row<'q>); 2]> {
    let medians = || rows.iter().filter_map(|row| Some((answer.summary(row, figure)?.median, *row)));
    Some([medians().min_by_key(|(median, _)| *median)?, medians().max_by_key(|(median, _)| *median)?])
}

/// Describes the range of the medians of a figure, such as `2 ms to 81 ms`.
fn range(answer: &Answer<'_>, rows: &[&Row<'_>], figure: Figure) -> Option<String> {
    let [low, high] = extremes(answer, rows, figure)?.map(|(median, _)| median.text());
    Some(if low == high { low } else { format!("{low} to {high}") })
}

fn outages(answer: &Answer<'_>, rows: &[&Row<'_>]) -> Option<String> {
    let [(low, best), (high, last)] = extremes(answer, rows, Figure::Outage)?;
    let worst = rows.iter().flat_map(|row| row.readings(Figure::Outage)).map(|(_, outage)| outage).max()?.text();
    let medians = if low.text() == high.text() {
        format!("is {}", low.text())
    } else {
        let [best, last] = [best, last].map(|row| answer.question.loss_name(row.loss));
        format!("ranges from {} ({best}) to {} ({last})", low.text(), high.text())
    };
    Some(format!("the median write outage {medians}, and the worst is {worst}"))
}

fn latencies(answer: &Answer<'_>, rows: &[&Row<'_>]) -> Option<String> {
    let before = range(answer, rows, Figure::LatencyBefore)?;
    let during = range(answer, rows, Figure::LatencyDuring)?;
    Some(format!("a typical write takes {before} before the loss, and {during} during it"))
}

/// Describes the longest wait of a single machine, which neither the outage nor the median shows.
fn slowest_write(rows: &[&Row<'_>]) -> Option<String> {
    let latencies = rows.iter().flat_map(|row| row.runs.values()).filter_map(|run| run.write_latency_some_away);
    let slowest = latencies.map(|latency| latency.worst).max()?;
    Some(format!("the slowest successful write of a remaining machine takes {}", span(slowest)))
}

/// Describes the lock takeover or the removal from discovery.
fn wait(answer: &Answer<'_>, rows: &[&Row<'_>], figure: Figure) -> Option<String> {
    let (event, failure) = match figure {
        Figure::Takeover => {
            ("a lost machine's lock is typically taken over", "a lost machine's lock is not always taken over")
        }
        _ => (
            "a lost machine's services typically leave discovery",
            "a lost machine's services do not always leave discovery",
        ),
    };
    let has_no_end = |row: &&Row<'_>| row.readings(figure).any(|(_, reading)| reading == Reading::NoEnd);
    if rows.iter().any(has_no_end) {
        return Some(format!("{failure} before the machine is back: a longer --for shows when"));
    }
    Some(format!("{event} after {}", range(answer, rows, figure)?))
}

fn lost_locks(answer: &Answer<'_>, rows: &[&Row<'_>]) -> String {
    let losers: Vec<&&Row<'_>> = rows.iter().filter(|row| row.lost_locks() > 0).collect();
    let locks = count(losers.iter().map(|row| row.lost_locks()).sum(), "lock");
    let runs = count(losers.iter().map(|row| row.runs.len() as u64).sum(), "run");
    match losers.len() {
        0 => "no other machine loses a lock".to_owned(),
        all if all == answer.rows.len() => format!("other machines lose {locks} in {runs}"),
        _ => {
            let names = list(losers.iter().map(|row| answer.question.loss_name(row.loss)), "or");
            format!("with {names}, other machines lose {locks} in {runs}")
        }
    }
}

/// Returns the variants in which a run has exceeded the bound on the write outage.
pub(super) fn variants_beyond(answer: &Answer<'_>, bound: Duration) -> Vec<usize> {
    let rows = answer.rows.iter().filter(|row| row.has_figures() && !row.recovers_within(bound));
    let mut variants: Vec<usize> = rows.map(|row| row.loss.variant).collect();
    variants.dedup();
    variants
}

fn judge_bound(answer: &Answer<'_>, bound: Duration) -> Option<String> {
    let variants = variants_beyond(answer, bound);
    let bound = format!("the --max-outage of {}", span(bound));
    match variants.len() {
        0 => answer.rows.iter().all(Row::has_figures).then(|| format!("every run stays within {bound}")),
        all if all == answer.question.variants.len() => Some(format!("writes stop for longer than {bound}")),
        _ => {
            let names = list(variants.into_iter().map(|variant| answer.question.variant_name(variant)), "or");
            Some(format!("with {names}, writes stop for longer than {bound}"))
        }
    }
}
