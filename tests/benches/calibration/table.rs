//! Compares the medians of the real and the simulated figures.

use lictor_figures::{Figures, Latency, Period, percentile};

/// The difference that is allowed in any case, as a share of the real median and in seconds.
const RELATIVE_TOLERANCE: f64 = 0.2;
const ABSOLUTE_TOLERANCE: f64 = 0.05;

pub(crate) const HEAD: &str = "| event | figure | real agents | their range | `lictor-madsim` | `lictor-sim` |\n\
                               |---|---|---:|---:|---:|---:|";

struct Figure {
    name: &'static str,
    /// Returns the figure of one run, which is NaN if the run has not measured it to its end.
    value: fn(&Figures) -> f64,
    format: fn(f64) -> String,
}

const FIGURES: [Figure; 6] = [
    Figure { name: "write outage", value: |run| length(run.write_outage), format: time },
    Figure { name: "write latency, no fault", value: |run| typical(run.write_latency_all_present), format: time },
    Figure { name: "write latency, fault", value: |run| typical(run.write_latency_some_away), format: time },
    Figure { name: "removal from discovery", value: |run| length(run.discovery_removal), format: time },
    Figure { name: "lock takeover", value: |run| length(run.lock_takeover), format: time },
    Figure { name: "lost locks", value: |run| run.lost_locks as f64, format: |count| count.to_string() },
];

fn length(period: Option<Period>) -> f64 {
    period.filter(|period| period.is_complete).map_or(f64::NAN, |period| period.length.as_secs_f64())
}

fn typical(latency: Option<Latency>) -> f64 {
    latency.map_or(f64::NAN, |latency| latency.median.as_secs_f64())
}

fn time(seconds: f64) -> String {
    match seconds {
        ..0.01 => format!("{:.1} ms", seconds * 1e3),
        ..1.0 => format!("{:.0} ms", seconds * 1e3),
        _ => format!("{seconds:.2} s"),
    }
}

impl Figure {
    /// Returns a percentile over the runs. A missing value counts as the largest.
    fn percentile(&self, runs: &[Figures], percent: usize) -> Option<f64> {
        let mut values: Vec<f64> = runs.iter().map(self.value).collect();
        values.sort_by(f64::total_cmp);
        percentile(&values, percent).filter(|value| !value.is_nan())
    }

    fn cell(&self, value: Option<f64>) -> String {
        value.map_or_else(|| "none".to_owned(), self.format)
    }
}

/// Prints the rows of an event. Returns a line for each median of `lictor-madsim` that is outside the tolerance.
pub(crate) fn print_rows(event: &str, real: &[Figures], madsim: &[Figures], sim: &[Figures]) -> Vec<String> {
    let mut differences = Vec::new();
    for figure in &FIGURES {
        let name = figure.name;
        let [expected, predicted, other] = [real, madsim, sim].map(|runs| figure.percentile(runs, 50));
        let agrees = expected.zip(predicted).is_some_and(|(expected, predicted)| {
            (predicted - expected).abs() <= ABSOLUTE_TOLERANCE.max(RELATIVE_TOLERANCE * expected)
        });
        let [least, most] = [0, 100].map(|percent| figure.cell(figure.percentile(real, percent)));
        let [expected, predicted, other] = [expected, predicted, other].map(|median| figure.cell(median));
        println!("| {event} | {name} | {expected} | {least} to {most} | {predicted} | {other} |");
        if !agrees {
            differences.push(format!("{event}: {name} is {expected} on real agents, but {predicted} in lictor-madsim"));
        }
    }
    differences
}
