//! Formats the metrics for Prometheus, as totals since the agent started.

use lictor_runtime::timer::Times;
use prometheus::TextEncoder;
use prometheus::proto::{self, LabelPair, MetricFamily, MetricType};

use super::table::{Kind, Metric, Series, Snapshot, Value};
use super::telemetry::Telemetry;

/// Quantiles of a summary, as in Consul.
const QUANTILES: [f64; 3] = [0.5, 0.9, 0.99];

/// Returns the metrics in the Prometheus text format.
pub(super) fn text(snapshot: Snapshot, telemetry: &Telemetry) -> String {
    let families = snapshot.into_iter().filter(|(_, all)| !all.is_empty()).filter_map(|(metric, all)| {
        let mut family = MetricFamily::default();
        family.set_name(name(&telemetry.name(metric)?));
        family.set_help(metric.help.replace('`', ""));
        family.set_field_type(match metric.kind {
            Kind::Gauge => MetricType::GAUGE,
            Kind::Counter => MetricType::COUNTER,
            Kind::Summary => MetricType::SUMMARY,
            Kind::Histogram => MetricType::HISTOGRAM,
        });
        family.set_metric(all.into_iter().map(|series| converted(metric, series)).collect());
        Some(family)
    });
    TextEncoder
        .encode_to_string(&families.collect::<Vec<_>>())
        .expect("every metric family has a name and at least one series")
}

/// Converts a dotted name to a valid Prometheus name.
pub(super) fn name(dotted: &str) -> String {
    let name = dotted.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name }
}

fn converted(metric: &Metric, Series { labels, value }: Series) -> proto::Metric {
    let labels = metric.labels().zip(labels).map(|(name, value)| {
        let mut label = LabelPair::default();
        label.set_name(name.to_owned());
        label.set_value(value);
        label
    });
    let mut series = proto::Metric::from_label(labels.collect());
    match (metric.kind, value) {
        (Kind::Counter, Value::Number(number)) => {
            let mut counter = proto::Counter::default();
            counter.set_value(number);
            series.set_counter(counter);
        }
        (_, Value::Number(number)) => {
            let mut gauge = proto::Gauge::default();
            gauge.set_value(number);
            series.set_gauge(gauge);
        }
        (Kind::Summary, Value::Times(times)) => series.set_summary(summary(times)),
        (_, Value::Times(times)) => series.set_histogram(times.histogram),
    }
    series
}

/// Returns a summary in milliseconds. As in Consul, the quantiles are NaN if no operation has completed recently.
fn summary(Times { histogram, mut recent }: Times) -> proto::Summary {
    recent.sort_unstable_by(f64::total_cmp);
    let quantiles = QUANTILES.map(|share| {
        let rank = (share * recent.len() as f64).ceil() as usize;
        let mut quantile = proto::Quantile::default();
        quantile.set_quantile(share);
        quantile.set_value(recent.get(rank.saturating_sub(1)).map_or(f64::NAN, |seconds| seconds * 1e3));
        quantile
    });
    let mut summary = proto::Summary::default();
    summary.set_sample_count(histogram.get_sample_count());
    summary.set_sample_sum(histogram.get_sample_sum() * 1e3);
    summary.set_quantile(quantiles.to_vec());
    summary
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::table::tests::{named, series, times};
    use crate::metrics::telemetry::tests::telemetry;

    fn samples(name: &str, series: Series) -> Vec<String> {
        let text = text(vec![(named(name), vec![series])], &telemetry("").0);
        text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[test]
    fn summary_has_quantiles_in_milliseconds() {
        let expected = [
            r#"consul_kvs_apply{quantile="0.5"} 50000"#,
            r#"consul_kvs_apply{quantile="0.9"} 90000"#,
            r#"consul_kvs_apply{quantile="0.99"} 99000"#,
            "consul_kvs_apply_sum 5050000",
            "consul_kvs_apply_count 100",
        ];
        assert_eq!(samples("consul.kvs.apply", series(&[], times((1..=100).rev()))), expected);
        assert!(samples("consul.kvs.apply", series(&[], times([])))[0].ends_with(" NaN"));
    }

    #[test]
    fn special_characters_in_labels_and_names_are_escaped() {
        let lag = series(&["a\"} 1\nforged\\", "7"], 3_u64);
        let expected = r#"lictor_raft_follower_lag_entries{follower="a\"} 1\nforged\\",id="7"} 3"#;
        assert_eq!(samples("lictor.raft.follower.lag_entries", lag), [expected]);
        assert_eq!(name("1 a.b\n"), "_1_a_b_");
    }
}
