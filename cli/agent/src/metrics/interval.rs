//! Computes the difference between two readings of the metrics. Consul's JSON format and statsd need this difference,
//! because they report values per interval instead of totals.

use std::collections::HashMap;
use std::ops::Range;
use std::time::SystemTime;

use serde_json::{Map, json};

use super::table::{Kind, Metric, Snapshot, Value};
use super::telemetry::Telemetry;

/// The maximum number of durations that one time series sends to statsd in each interval. If there are more, the agent
/// sends a sample of them along with the sample rate.
const SENT_DURATIONS: usize = 100;

/// The metrics of one interval.
#[derive(Debug)]
pub(super) struct Interval {
    span: Range<SystemTime>,
    rows: Vec<Row>,
}

/// One series within an interval.
#[derive(Debug)]
struct Row {
    metric: &'static Metric,
    labels: Vec<String>,
    change: Change,
}

#[derive(Debug)]
enum Change {
    /// The value of a gauge at the end of the interval.
    Level(f64),
    /// The increase of a counter.
    Rise(f64),
    /// The operations that completed in the interval: their count, their total duration and the most recent durations.
    /// Durations are in milliseconds.
    Operations { count: u64, sum: f64, latest: Vec<f64> },
}

impl Interval {
    /// Subtracts the readings at the start of an interval from the readings at its end. Omits histograms, because the
    /// summaries cover the same durations.
    pub(super) fn between(earlier: &Snapshot, later: &Snapshot, span: Range<SystemTime>) -> Self {
        let earlier: HashMap<_, _> = earlier
            .iter()
            .flat_map(|(metric, all)| all.iter().map(|series| ((metric.name, &series.labels), &series.value)))
            .collect();
        let mut rows = Vec::new();
        for (metric, all) in later.iter().filter(|(metric, _)| metric.kind != Kind::Histogram) {
            for series in all {
                let change =
                    Change::of(metric.kind, earlier.get(&(metric.name, &series.labels)).copied(), &series.value);
                rows.push(Row { metric, labels: series.labels.clone(), change });
            }
        }
        Self { span, rows }
    }

    /// Returns the JSON of `/v1/agent/metrics`.
    pub(super) fn json(&self, telemetry: &Telemetry) -> serde_json::Value {
        let seconds = self.span.end.duration_since(self.span.start).unwrap_or_default().as_secs_f64().max(1e-3);
        let (mut gauges, mut counters, mut samples) = (Vec::new(), Vec::new(), Vec::new());
        for (name, row) in self.shown(telemetry) {
            let labels = row.metric.labels().zip(&row.labels).map(|(name, value)| (name.to_owned(), json!(value)));
            let labels: Map<_, _> = labels.collect();
            let aggregate = |count: u64, sum: f64, values: &[f64]| {
                let extreme = |pick: fn(f64, f64) -> f64| values.iter().copied().reduce(pick).unwrap_or_default();
                json!({
                    "Name": name, "Count": count, "Rate": sum / seconds, "Sum": sum, "Min": extreme(f64::min), "Max": extreme(f64::max),
                    "Mean": sum / count.max(1) as f64, "Stddev": deviation(values), "Labels": labels,
                })
            };
            match &row.change {
                Change::Level(value) => gauges.push(json!({ "Name": name, "Value": value, "Labels": labels })),
                Change::Rise(rise) => {
                    // An integer counter rises by one per event, so its increase is the number of events. Processor
                    // time is fractional, and is reported as a single event.
                    let count = if rise.fract() == 0.0 { *rise } else { 1.0 };
                    counters.push(aggregate(count as u64, *rise, &[rise / count.max(1.0)]));
                }
                Change::Operations { count, sum, latest } => samples.push(aggregate(*count, *sum, latest)),
            }
        }
        let begin = humantime::format_rfc3339_seconds(self.span.start).to_string();
        json!({
            "Timestamp": begin.replace('T', " ").replace('Z', " +0000 UTC"),
            "Gauges": gauges, "Points": [], "Counters": counters, "Samples": samples,
        })
    }

    /// Returns the lines for statsd. Statsd has no labels, so label values are appended to the name, as in Consul.
    pub(super) fn statsd_lines(&self, telemetry: &Telemetry) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, row) in self.shown(telemetry) {
            let name = row.labels.iter().fold(name, |name, value| format!("{name}.{value}"));
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '-'), "_");
            match &row.change {
                Change::Level(value) => lines.push(format!("{name}:{value}|g")),
                Change::Rise(rise) => lines.extend((*rise > 0.0).then(|| format!("{name}:{rise}|c"))),
                Change::Operations { count, latest, .. } => {
                    let sent = latest.iter().step_by(latest.len().div_ceil(SENT_DURATIONS).max(1));
                    let share = sent.len() as f64 / *count as f64;
                    let rate = if share < 1.0 { format!("|@{share}") } else { String::new() };
                    lines.extend(sent.map(|milliseconds| format!("{name}:{milliseconds:.3}|ms{rate}")));
                }
            }
        }
        lines
    }

    fn shown<'i>(&'i self, telemetry: &'i Telemetry) -> impl Iterator<Item = (String, &'i Row)> {
        self.rows.iter().filter_map(|row| Some((telemetry.name_on_host(row.metric)?, row)))
    }
}

impl Change {
    fn of(kind: Kind, earlier: Option<&Value>, later: &Value) -> Self {
        let totals = |value: &Value| match value {
            Value::Number(number) => (0, *number),
            Value::Times(times) => (times.histogram.get_sample_count(), times.histogram.get_sample_sum()),
        };
        // A total that has fallen has started again, as a follower's series does in each new leadership.
        let (count_now, total_now) = totals(later);
        let (count_before, total_before) =
            earlier.map(totals).filter(|(count, total)| *count <= count_now && *total <= total_now).unwrap_or_default();
        match later {
            Value::Number(number) if kind == Kind::Counter => Self::Rise(number - total_before),
            Value::Number(number) => Self::Level(*number),
            Value::Times(times) => {
                let count = count_now - count_before;
                let latest = times.recent.iter().rev().take(count.try_into().unwrap_or(usize::MAX));
                let sum = (total_now - total_before) * 1e3;
                Self::Operations { count, sum, latest: latest.map(|seconds| seconds * 1e3).collect() }
            }
        }
    }
}

/// Returns the standard deviation of a sample.
fn deviation(values: &[f64]) -> f64 {
    if values.len() < 2 {
        return 0.0;
    }
    let mean = values.iter().sum::<f64>() / values.len() as f64;
    (values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (values.len() - 1) as f64).sqrt()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::metrics::table::tests::{named, series, times};
    use crate::metrics::telemetry::tests::telemetry;

    /// Returns the metrics of a ten-second test interval. The interval has 30 raft proposals, and one key-value write
    /// for each duration in `writes` (in seconds).
    fn interval(writes: &[u64]) -> Interval {
        let snapshot = |proposals: u64, writes: &[u64]| {
            vec![
                (named("lictor.raft.follower.lag_entries"), vec![series(&["a:1|c\nb", "7"], proposals)]),
                (named("consul.raft.apply"), vec![series(&[], proposals)]),
                (named("consul.kvs.apply"), vec![series(&[], times([60].iter().chain(writes).copied()))]),
            ]
        };
        Interval::between(&snapshot(5, &[]), &snapshot(35, writes), UNIX_EPOCH..UNIX_EPOCH + Duration::from_secs(10))
    }

    #[test]
    fn json_reports_changes_within_the_interval() {
        let expected = json!({
            "Timestamp": "1970-01-01 00:00:00 +0000 UTC",
            "Gauges": [{
                "Name": "lictor.h1.raft.follower.lag_entries", "Value": 35.0, "Labels": { "follower": "a:1|c\nb", "id": "7" },
            }],
            "Points": [],
            "Counters": [{
                "Name": "consul.raft.apply", "Count": 30, "Rate": 3.0, "Sum": 30.0, "Min": 1.0, "Max": 1.0, "Mean": 1.0, "Stddev": 0.0,
                "Labels": {},
            }],
            "Samples": [{
                "Name": "consul.kvs.apply", "Count": 3, "Rate": 600.0, "Sum": 6000.0, "Min": 1000.0, "Max": 3000.0, "Mean": 2000.0,
                "Stddev": 1000.0, "Labels": {},
            }],
        });
        assert_eq!(interval(&[1, 2, 3]).json(&telemetry("").0), expected);
    }

    #[test]
    fn a_series_that_has_started_again_counts_from_zero() {
        let lines = |proposals: u64, writes: &[u64]| {
            let snapshot = |proposals: u64, writes: &[u64]| {
                vec![
                    (named("consul.raft.apply"), vec![series(&[], proposals)]),
                    (named("consul.kvs.apply"), vec![series(&[], times(writes.iter().copied()))]),
                ]
            };
            let interval =
                Interval::between(&snapshot(5, &[3, 3]), &snapshot(proposals, writes), UNIX_EPOCH..UNIX_EPOCH);
            interval.statsd_lines(&telemetry("").0)
        };
        assert_eq!(lines(2, &[7]), ["consul.raft.apply:2|c", "consul.kvs.apply:7000.000|ms"]);
        assert_eq!(lines(5, &[1, 1]), ["consul.kvs.apply:1000.000|ms"; 2]);
        assert_eq!(lines(5, &[3, 3]), [""; 0]);
    }

    #[test]
    fn statsd_names_are_sanitized_and_durations_are_sampled() {
        let lines = |writes: &[u64]| interval(writes).statsd_lines(&telemetry("").0);
        let expected = [
            "lictor.h1.raft.follower.lag_entries.a_1_c_b.7:35|g",
            "consul.raft.apply:30|c",
            "consul.kvs.apply:2000.000|ms",
        ];
        assert_eq!(lines(&[2]), expected);
        assert_eq!(lines(&[]), expected[..2]);
        assert_eq!(lines(&[1; 400])[2..], ["consul.kvs.apply:1000.000|ms|@0.25"; 100]);
    }
}
