//! The `telemetry` settings: where metrics are sent, how they are filtered, and how they are named.

use super::table::{Kind, Metric};
use crate::settings::PartialConfig;

/// The validated `telemetry` settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Telemetry {
    pub(super) serves_prometheus: bool,
    /// Host and port of a statsd server.
    pub(super) statsd: Option<String>,
    /// The prefix that replaces `consul` in metric names.
    prefix: String,
    /// The host name, which is inserted into each gauge's name after the prefix. Prometheus metric names never include
    /// the host name.
    host_name: Option<String>,
    pub(super) filter: Filter,
}

/// A filter on the prefixes of metric names.
#[derive(Clone, Debug, Default)]
pub(super) struct Filter {
    /// The filter rules as `(prefix, is_blocked)` pairs.
    rules: Vec<(String, bool)>,
    blocks_others: bool,
}

impl Telemetry {
    /// Reads the settings. As in Consul, a malformed filter rule is skipped with a warning.
    pub(crate) fn of(config: &PartialConfig, host_name: String, warnings: &mut Vec<String>) -> Result<Self, String> {
        let mut rules = Vec::new();
        for rule in config.prefix_filter.iter().flatten() {
            match rule.split_at_checked(1) {
                Some((sign @ ("+" | "-"), beginning)) => rules.push((beginning.to_owned(), sign == "-")),
                _ => warnings.push(format!(
                    "telemetry.prefix_filter: ignoring the rule {rule:?}: a rule must start with + or -"
                )),
            }
        }
        Ok(Self {
            serves_prometheus: !config.prometheus_retention_time()?.is_zero(),
            statsd: config.statsd_address.clone().filter(|address| !address.is_empty()),
            prefix: config.metrics_prefix()?,
            host_name: (!config.disable_hostname()?).then_some(host_name),
            filter: Filter { rules, blocks_others: !config.filter_default()? },
        })
    }

    /// Returns the dotted name of a metric, or `None` if the filter blocks the metric. The longest matching rule
    /// applies. If two rules are equally long, the blocking rule applies.
    pub(super) fn name(&self, metric: &Metric) -> Option<String> {
        let name = match metric.name.strip_prefix("consul.") {
            Some(rest) => format!("{}.{rest}", self.prefix),
            None => metric.name.to_owned(),
        };
        let fitting = self.filter.rules.iter().filter(|(beginning, _)| name.starts_with(beginning));
        let rule = fitting.map(|(beginning, blocks)| (beginning.len(), *blocks)).max();
        (!rule.map_or(self.filter.blocks_others, |(_, blocks)| blocks)).then_some(name)
    }

    /// Returns the name for JSON and statsd. Gauges include the host name, so that the values of different agents do
    /// not overwrite each other.
    pub(super) fn name_on_host(&self, metric: &Metric) -> Option<String> {
        let name = self.name(metric)?;
        let Some(host) = self.host_name.as_ref().filter(|_| metric.kind == Kind::Gauge) else { return Some(name) };
        let (_, rest) = metric.name.split_once('.')?;
        Some(format!("{}{host}.{rest}", name.strip_suffix(rest)?))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::metrics::table::tests::named;
    use crate::settings::files::read_hcl_fragments;

    /// Parses the settings for an agent on the host `h1`. Returns the settings and the warnings.
    pub(in crate::metrics) fn telemetry(hcl: &str) -> (Telemetry, Vec<String>) {
        let mut files = read_hcl_fragments(&[format!("telemetry {{ {hcl} }}")]).unwrap();
        (Telemetry::of(&files.config, "h1".to_owned(), &mut files.warnings).unwrap(), files.warnings)
    }

    #[test]
    fn longest_matching_rule_wins() {
        let names = ["consul.raft.apply", "consul.raft.last_index", "consul.kvs.apply", "lictor.checks"];
        let shown = |hcl| names.map(|name| telemetry(hcl).0.name(named(name)).is_some());
        assert_eq!(shown(""), [true; 4]);
        assert_eq!(shown(r#"prefix_filter = ["+consul.raft.apply", "-consul.raft"]"#), [true, false, true, true]);
        assert_eq!(shown(r#"prefix_filter = ["+lictor"] filter_default = false"#), [false, false, false, true]);
        assert_eq!(shown(r#"prefix_filter = ["-consul", "+consul"]"#), [false, false, false, true]);
        assert_eq!(telemetry(r#"prefix_filter = ["consul", "", "é"]"#).1.len(), 3);
    }

    #[test]
    fn only_gauge_names_include_the_host() {
        let names = ["consul.raft.last_index", "lictor.checks", "consul.raft.apply"];
        let named = |hcl| names.map(|name| telemetry(hcl).0.name_on_host(named(name)).unwrap());
        assert_eq!(
            named(r#"metrics_prefix = "a.b""#),
            ["a.b.h1.raft.last_index", "lictor.h1.checks", "a.b.raft.apply"]
        );
        assert_eq!(named("disable_hostname = true"), names);
    }
}
