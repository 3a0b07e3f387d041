//! The output of `lictor health -format=json`.

use lictor_client::types::ActivityEvent;
use lictor_core::api::catalog::Check;
use lictor_core::api::health::Instance;
use lictor_core::instances::{Checks, address};
use serde::Serialize;

use super::{Report, condition, state_name};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ReportJson<'r> {
    service: &'r str,
    status: &'static str,
    available: usize,
    instances: Vec<InstanceJson<'r>>,
    /// Whether the token may miss instances.
    filtered: bool,
    known_leader: bool,
    changes: Option<&'r [ActivityEvent]>,
    changes_recorded_since: Option<&'r str>,
    changes_error: Option<&'r str>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct InstanceJson<'r> {
    #[serde(rename = "ID")]
    id: &'r str,
    node: &'r str,
    address: String,
    tags: &'r [String],
    status: &'static str,
    failing_checks: Vec<CheckJson<'r>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CheckJson<'r> {
    #[serde(rename = "CheckID")]
    id: &'r str,
    name: &'r str,
    /// An empty string for a check of the node.
    #[serde(rename = "ServiceID")]
    service_id: &'r str,
    status: &'r str,
    since: Option<&'r str>,
    notes: &'r str,
    output: &'r str,
}

/// Returns the same information as the text output. Unknown values are `null`.
pub(super) fn of(report: &Report) -> ReportJson<'_> {
    let history = report.history.as_ref();
    ReportJson {
        service: &report.name,
        status: report.state().0,
        available: report.summary.available,
        instances: report.instances.iter().map(|one| instance(report, one)).collect(),
        filtered: report.missing.is_some(),
        known_leader: report.known_leader,
        changes: history.ok().map(|history| history.changes.as_slice()),
        changes_recorded_since: history.ok().and_then(|history| history.recorded_since.as_deref()),
        changes_error: history.err().map(String::as_str),
    }
}

fn instance<'r>(report: &'r Report, instance: &'r Instance) -> InstanceJson<'r> {
    let Instance { node, service, checks } = instance;
    InstanceJson {
        id: &service.id,
        node: &node.name,
        address: address(service, node),
        tags: service.tags.as_deref().unwrap_or_default(),
        status: state_name(condition(instance)),
        failing_checks: Checks::new(checks).failing.into_iter().map(|one| check(report, one)).collect(),
    }
}

fn check<'r>(report: &'r Report, check: &'r Check) -> CheckJson<'r> {
    let Check { id, name, service_id, status, notes, output, .. } = check;
    CheckJson { id, name, service_id, status, since: report.onset(check), notes, output }
}
