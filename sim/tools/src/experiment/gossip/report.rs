//! Formats the tables and figures of the gossip experiment.

use std::fmt::Write as _;

use lictor_core::time::Duration;

use super::{Args, MEMBERS, Point, Row, SILENT_MS, SLOW, WORKING_MS};
use crate::experiment::plot::{Axis, Figure, Legend, Line, Panel, Scale};
use crate::experiment::sample::Sample;
use crate::experiment::table::markdown;

fn head(cells: &[&str]) -> Vec<String> {
    cells.iter().map(|cell| (*cell).to_owned()).collect()
}

fn millis(time: Option<Duration>) -> String {
    time.map_or_else(|| "–".to_owned(), |time| format!("{:.0}", time.as_secs_f64() * 1e3))
}

fn seconds(time: Option<Duration>) -> String {
    time.map_or_else(|| "–".to_owned(), |time| format!("{:.2}", time.as_secs_f64()))
}

fn median(sample: &Sample) -> Option<Duration> {
    sample.percentile(50)
}

/// Returns the tables of dissemination and detection times by pool size.
pub(super) fn size_tables(args: &Args, points: &[Point]) -> String {
    let mut text = format!("pools of different sizes, seed {}\n", args.seed);
    let mut rows = vec![head(&[
        "members",
        "events",
        "50 %",
        "99 %",
        "all",
        "theory",
        "all, p90",
        "p99",
        "longest",
        "needed push/pull",
    ])];
    rows.extend(points.iter().map(|point| {
        vec![
            point.size.to_string(),
            point.all.trials().to_string(),
            millis(median(&point.half)),
            millis(median(&point.most)),
            millis(median(&point.all)),
            format!("{:.0}", spreading(point.size)),
            millis(point.all.percentile(90)),
            millis(point.all.percentile(99)),
            millis(point.all.percentile(100)),
            format!("{:.1} %", 100.0 * point.by_exchange as f64 / point.all.trials() as f64),
        ]
    }));
    writeln!(
        text,
        "\ntime from firing an event until members receive it (ms, medians):\n\n{}",
        markdown(&rows).trim_end()
    )
    .ok();
    let mut rows = vec![head(&[
        "members",
        "failures",
        "suspected",
        "mean",
        "declared",
        "p99",
        "known to all",
        "p99",
        "theory",
        "packets/s",
    ])];
    rows.extend(points.iter().map(|point| {
        vec![
            point.size.to_string(),
            point.first.trials().to_string(),
            seconds(median(&point.suspected)),
            seconds(point.suspected.mean()),
            seconds(median(&point.first)),
            seconds(point.first.percentile(99)),
            seconds(median(&point.known)),
            seconds(point.known.percentile(99)),
            format!("{:.2}", detection(point.size)),
            format!("{:.1}", point.packets_millis as f64 / 1e3),
        ]
    }));
    writeln!(
        text,
        "\ntime from a member's failure until other members detect it (s, medians unless noted):\n\n{}",
        markdown(&rows)
    )
    .ok();
    text
}

/// Returns the theoretical median time that an event needs to reach all members, in milliseconds.
///
/// A member that receives a new event immediately forwards it to three others. This first wave travels at network speed
/// in log₃ n steps. It misses a fraction s of the members, where s = e^(−3 (1 − s)). Every 200 ms after that, each
/// informed member sends the event to three more members. Each such round misses the same fraction of the remaining
/// members. The result is the time by which all members have been reached with 50 % probability.
fn spreading(size: usize) -> f64 {
    let left_out: f64 = (0..50).fold(0.5, |left: f64, _| (-3.0 * (1.0 - left)).exp());
    let size = size as f64;
    let rounds = (size / 2_f64.ln()).ln() / -left_out.ln() - 1.0;
    size.ln() / 3_f64.ln() + 200.0 * rounds.max(0.0)
}

/// Returns the theoretical time that it takes to declare a failed member dead, in seconds. This time is the sum of:
///
/// - the wait for the next probe of the member, which occurs with a probability of 1 − 1/e in each second;
/// - one second for the probe to time out;
/// - the minimum suspicion timeout.
fn detection(size: usize) -> f64 {
    1.0 / (1.0 - (-1.0_f64).exp()) - 0.5 + 1.0 + 4.0 * (size as f64).log10().max(1.0)
}

/// Plots broadcast latency and failure detection time against pool size. The size axis is logarithmic, so logarithmic
/// growth appears as a straight line.
pub(super) fn size_figure(points: &[Point]) -> Figure {
    let line = |name: &str, y: &dyn Fn(&Point) -> Option<f64>| Line {
        name: name.to_owned(),
        points: points.iter().filter_map(|point| Some((point.size as f64, y(point)?))).collect(),
    };
    let of = |sample: &Sample, percent: usize, unit: f64| Some(sample.percentile(percent)?.as_secs_f64() * unit);
    let spread = vec![
        line("received by 50 %", &|point| of(&point.half, 50, 1e3)),
        line("received by 99 %", &|point| of(&point.most, 50, 1e3)),
        line("received by all", &|point| of(&point.all, 50, 1e3)),
        line("received by all, 90th percentile", &|point| of(&point.all, 90, 1e3)),
        line("received by all, theoretical", &|point| Some(spreading(point.size))),
    ];
    let deaths = vec![
        line("suspected by any member", &|point| of(&point.suspected, 50, 1.0)),
        line("declared dead by any member", &|point| of(&point.first, 50, 1.0)),
        line("known to all", &|point| of(&point.known, 50, 1.0)),
        line("known to all, 99th percentile", &|point| of(&point.known, 99, 1.0)),
        line("declared dead, theoretical", &|point| Some(detection(point.size))),
    ];
    let panel = |title: &str, unit: &str, lines: Vec<Line>| {
        let most = lines.iter().flat_map(|line| &line.points).fold(1.0_f64, |most, (_, y)| most.max(*y));
        let last = points.last().map_or(1.0, |point| point.size as f64);
        Panel {
            title: title.to_owned(),
            x: Axis { label: "members".to_owned(), range: 7.0..last.max(8.0) * 1.2, scale: Scale::Log },
            y: Axis { label: format!("time ({unit})"), range: 0.0..most * 1.5, scale: Scale::Linear },
            lines,
            legend: Legend::UpperRight,
        }
    };
    Figure {
        title: "Gossip in pools of different sizes".to_owned(),
        panels: vec![
            panel("Time since an event was fired (medians)", "ms", spread),
            panel("Time since a member failed (medians)", "s", deaths),
        ],
    }
}

fn ratio(base: u64, count: u64) -> String {
    if count == 0 { "∞".to_owned() } else { format!("{:.1}", base as f64 / count as f64) }
}

/// Returns the tables of false positives and detection times for each configuration.
pub(super) fn lifeguard_tables(args: &Args, rows: &[Row]) -> String {
    let each = args.repetitions * (SILENT_MS.len() * WORKING_MS.len()) as u64;
    let mut text = format!(
        "{MEMBERS} members, {each} tests of 120 s for each combination of setting and number of slow members, seed {}; \
         slow members alternately stall for {SILENT_MS:?} ms and run for {WORKING_MS:?} ms\n",
        args.seed
    );
    let base = &rows[0].total;
    let mut cells = vec![head(&["setting", "FP", "reduction", "FP−", "reduction", "packets", "bytes"])];
    cells.extend(rows.iter().map(|row| {
        let share = |count: u64, base: u64| format!("{:.0} %", 100.0 * count as f64 / base.max(1) as f64);
        vec![
            row.setting.name.clone(),
            row.total.false_positives.to_string(),
            ratio(base.false_positives, row.total.false_positives),
            row.total.by_healthy.to_string(),
            ratio(base.by_healthy, row.total.by_healthy),
            share(row.total.packets, base.packets),
            share(row.total.bytes, base.bytes),
        ]
    }));
    writeln!(
        text,
        "\nhealthy members wrongly declared dead, summed over all tests:\n\n{}",
        markdown(&cells).trim_end()
    )
    .ok();
    for (title, count) in [
        ("by any member (FP)", (|total| total.false_positives) as fn(&super::Total) -> u64),
        ("by healthy members (FP−)", |total| total.by_healthy),
    ] {
        let mut cells = vec![std::iter::once("setting".to_owned()).chain(SLOW.map(|n| format!("C={n}"))).collect()];
        cells.extend(rows.iter().map(|row| {
            let counts = row.by_slow.iter().map(|(_, total)| count(total).to_string());
            std::iter::once(row.setting.name.clone()).chain(counts).collect::<Vec<_>>()
        }));
        writeln!(text, "\n{title}, by the number of slow members:\n\n{}", markdown(&cells).trim_end()).ok();
    }
    let mut cells = vec![head(&[
        "setting",
        "no slow members: first",
        "p99",
        "vs. SWIM",
        "all",
        "p99",
        "vs. SWIM",
        "slow members: first",
        "p99",
        "all",
        "missed",
    ])];
    let relative = |sample: &Sample, base: &Sample| match (median(sample), median(base)) {
        (Some(time), Some(base)) => format!("{:+.1} %", 100.0 * (time.as_secs_f64() / base.as_secs_f64() - 1.0)),
        _ => "–".to_owned(),
    };
    cells.extend(rows.iter().map(|row| {
        let ((first, known), total) = (&row.quiet, &row.total);
        vec![
            row.setting.name.clone(),
            seconds(median(first)),
            seconds(first.percentile(99)),
            relative(first, &rows[0].quiet.0),
            seconds(median(known)),
            seconds(known.percentile(99)),
            relative(known, &rows[0].quiet.1),
            seconds(median(&total.first)),
            seconds(total.first.percentile(99)),
            seconds(median(&total.known)),
            total.known.given_up().to_string(),
        ]
    }));
    writeln!(
        text,
        "\ntime from the failure of a healthy member until the first healthy member declares it dead, and until all \
         healthy members know (s, medians):\n\n{}",
        markdown(&cells)
    )
    .ok();
    text
}

/// Plots the number of false positives (healthy members declared dead) as a function of the number of slow members.
pub(super) fn lifeguard_figure(rows: &[Row]) -> Figure {
    let lines = |count: fn(&super::Total) -> u64| -> Vec<Line> {
        let line = |row: &Row| Line {
            name: row.setting.name.clone(),
            points: row.by_slow.iter().map(|(slow, total)| (*slow as f64, count(total) as f64)).collect(),
        };
        rows.iter().take(5).map(line).collect()
    };
    let panel = |title: &str, lines: Vec<Line>| {
        let most = lines.iter().flat_map(|line| &line.points).fold(10.0_f64, |most, (_, y)| most.max(*y));
        Panel {
            title: title.to_owned(),
            x: Axis { label: "concurrent slow members".to_owned(), range: 0.9..36.0, scale: Scale::Log },
            y: Axis { label: "healthy members declared dead".to_owned(), range: 0.9..most * 2.0, scale: Scale::Log },
            lines,
            legend: Legend::LowerRight,
        }
    };
    Figure {
        title: format!("False positives with slow members ({MEMBERS} members)"),
        panels: vec![
            panel("By any member (FP)", lines(|total| total.false_positives)),
            panel("By healthy members (FP−)", lines(|total| total.by_healthy)),
        ],
    }
}
