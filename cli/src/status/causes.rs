//! Finds the failing nodes and services for `lictor status`, and groups them by cause, as the web UI's overview does.

use std::collections::BTreeSet;
use std::sync::Arc;

use lictor_client::types::Check;
use lictor_core::api::catalog;
use lictor_core::api::health::{CRITICAL, UNKNOWN, WARNING};
use lictor_core::causes::{Cause, Fault, Findings, Report};
use lictor_core::status::{Counts, first_names};
use serde_json::{Value, json};

use super::patience::{PatientClient, is_rate_limited};
use crate::client::Error;

/// The limit on catalog lookups for `lictor status`. The command lists the services of at most this many failing nodes,
/// and counts the instances of at most this many affected services.
const LOOKUPS: usize = 256;

/// The health of the catalog.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) counts: Counts,
    /// The critical checks. A critical node check also appears once for each service on its node.
    pub(super) critical: Vec<Check>,
    pub(super) report: Report,
    /// Whether some nodes or services were not looked up because of [`LOOKUPS`] or a rate limit. If so, the report
    /// may understate the impact of a failure.
    pub(super) is_partial: bool,
    /// Whether the token's rules can hide nodes or services, or `None` if the agent does not say.
    pub(super) is_filtered: Option<bool>,
}

impl Catalog {
    /// Reads the catalog with stale reads, which work even without a leader.
    pub(super) fn fetch(client: &PatientClient) -> Result<Self, Error> {
        let services = client.call(|api| api.catalog().services().stale())?;
        let in_state = |state: &'static str| client.call(|api| api.health().state(state).stale());
        let (mut critical, warning, unknown) = (in_state(CRITICAL)?, in_state(WARNING)?, in_state(UNKNOWN)?);
        let mut findings = findings(critical.iter().chain(&warning).chain(&unknown));
        let (nodes, mut copies) = (findings.failing_nodes(), Vec::new());
        let visibility = client.call(|api| api.query::<Value>("operator/visibility").stale());
        let is_filtered = visibility.ok().and_then(|answer| answer["Filtered"].as_bool());
        let mut is_limited = false;
        let mut note = |error: &Error| is_limited |= is_rate_limited(error);
        // A lookup fails if the name is not a valid path segment, for example `..`. The cause is listed even then.
        for node in nodes.iter().take(LOOKUPS) {
            let found = client.call(|api| api.catalog().node(node).stale()).inspect_err(&mut note);
            let found = found.ok().flatten().unwrap_or_default();
            let mut names = BTreeSet::new();
            for (id, instance) in found.services.iter().filter(|(_, instance)| Counts::includes(&instance.service)) {
                findings.add_instance(node, id, &instance.service);
                names.insert(&instance.service);
            }
            for check in critical.iter().filter(|check| check.node == *node && check.service_name.is_empty()) {
                copies.extend(names.iter().map(|name| {
                    let mut copy = check.clone();
                    (copy.id, copy.service_name) = (String::new(), String::clone(name));
                    copy
                }));
            }
        }
        let affected = findings.affected_services();
        for service in affected.iter().take(LOOKUPS) {
            if let Ok(instances) = client.call(|api| api.catalog().service(service).stale()).inspect_err(&mut note) {
                findings.set_total(service, instances.len());
            }
        }
        critical.extend(copies);
        let report = findings.group();
        Ok(Self {
            counts: Counts::new(services.keys(), &report),
            critical,
            report,
            is_partial: is_limited || nodes.len().max(affected.len()) > LOOKUPS,
            is_filtered,
        })
    }

    /// Returns the table row for a failing node or service. The row shows the severity, the name, the impact on
    /// services and a summary of the failing check.
    pub(super) fn row(&self, cause: &Cause) -> Vec<String> {
        let (check, nodes) = (cause.check(), Vec::from_iter(cause.nodes()));
        let (subject, effect) = match (cause.is_node(), self.availability(cause)) {
            (true, _) if cause.services.is_empty() => (format!("node {}", check.node), String::new()),
            (true, _) => (format!("node {}", check.node), format!("affects {}", first_names(&cause.services))),
            (false, counts) => (
                format!("{} on {}", check.service_name, first_names(&nodes)),
                counts.map_or_default(|(available, total)| format!("{available} of {total} available")),
            ),
        };
        vec![String::new(), cause.severity.name().to_uppercase(), subject, effect, cause.explanation()]
    }

    /// Converts a cause to JSON for `-format=json`.
    pub(super) fn json(&self, cause: &Cause) -> Value {
        let (available, instances) = self.availability(cause).unzip();
        json!({
            "Kind": if cause.is_node() { "node" } else { "service" },
            "Severity": cause.severity.name(),
            "Nodes": cause.nodes(),
            "Services": cause.services,
            "Available": available,
            "Instances": instances,
            "Reason": cause.summary,
            "Maintenance": cause.fault == Fault::Maintenance,
        })
    }

    /// Returns the instance counts of a failing service as `(available, total)`. Returns `None` if `cause` is not a
    /// service or the counts are unknown.
    fn availability(&self, cause: &Cause) -> Option<(usize, usize)> {
        self.report.service(&cause.check().service_name)?.availability
    }
}

/// Collects checks in `Findings` for grouping.
pub(super) fn findings<'c>(checks: impl IntoIterator<Item = &'c Check>) -> Findings {
    Findings::new(checks.into_iter().cloned().map(stored_check))
}

/// Converts a check from the client's type to the engine's type.
pub(crate) fn stored_check(check: Check) -> Arc<catalog::Check> {
    let Check { node, id, name, status, notes, output, service_id, service_name, .. } = check;
    Arc::new(catalog::Check { node, id, name, status, notes, output, service_id, service_name, ..Default::default() })
}
