//! The output of `lictor status -format=json`.

use lictor_client::types::AgentInfo;
use lictor_core::causes::Severity;
use lictor_core::status::{Backups, Kind, Warning};
use serde_json::{Value, json};

use super::{Cluster, Leadership, Verdict, screen};

/// Returns the same information as the text output, as JSON. Unknown values are `null`.
pub(super) fn of(cluster: &Cluster) -> Value {
    let status = match cluster.verdict() {
        Verdict::Healthy => "healthy",
        Verdict::Degraded => "degraded",
        Verdict::ReadOnly => "read-only",
        Verdict::NoLeader => "no-leader",
    };
    let health = match &cluster.leadership {
        Leadership::Led(health) => Some(health),
        Leadership::Lost { .. } | Leadership::Unreachable(_) => None,
    };
    let (summary, servers) = screen::servers(cluster);
    let screen::Clients { alive, failed, unseen } = screen::count_clients(cluster);
    let refusals = cluster.warnings.iter().filter(|warning| warning.kind == Kind::OtherCluster);
    let counts = cluster.catalog.as_ref().map(|catalog| &catalog.counts);
    json!({
        "Status": status,
        "Summary": summary,
        "Datacenter": cluster.members.iter().find_map(|member| member.tags.get("dc")),
        "DatacenterID": cluster.datacenter_id,
        "Refusals": refusals.map(|warning| &warning.text).collect::<Vec<_>>(),
        "Warnings": cluster.warnings.iter().map(warning).collect::<Vec<_>>(),
        "Leader": health.and_then(|health| health.servers.iter().find(|it| it.leader)).map(|leader| &leader.name),
        "FailureTolerance": health.map(|health| health.failure_tolerance),
        "Servers": servers.iter().map(|row| server(row)).collect::<Vec<_>>(),
        "Clients": { "Alive": alive, "Failed": failed, "Unseen": unseen },
        "Services": counts.map(|counts| counts.services),
        "ServiceStates": counts.map(|counts| states(&counts.service_states)),
        "NodeStates": counts.map(|counts| states(&counts.node_states)),
        "CatalogRefusal": cluster.catalog_refusal,
        "CriticalChecks": cluster.catalog.as_ref().map(|catalog| &catalog.critical),
        "Backup": cluster.backups.as_ref().map(backups),
        "Audit": audit(&cluster.own),
        "Causes": cluster.catalog.as_ref().map(|catalog| catalog.report.causes.iter().map(|cause| catalog.json(cause)).collect::<Vec<_>>()),
        "CausesPartial": cluster.catalog.as_ref().map(|catalog| catalog.is_partial),
        "Filtered": cluster.catalog.as_ref().and_then(|catalog| catalog.is_filtered),
        "SyncFailure": cluster.own.stat("catalog", "sync_failure"),
        "ReplicationFailure": cluster.replication_failure,
    })
}

/// Converts a row of the server table to JSON. The row's state cell has the form `state` or `state: problem`.
fn server(row: &[String]) -> Value {
    let (state, problem) = row[3].split_once(": ").map_or((&*row[3], None), |(state, problem)| (state, Some(problem)));
    json!({
        "Name": row[0],
        "Address": row[1],
        "Role": row[2],
        "State": state.to_lowercase(),
        "Problem": problem,
        "Version": row.get(4),
    })
}

fn warning(Warning { kind, level, nodes, text, .. }: &Warning) -> Value {
    json!({ "Kind": kind.name(), "Level": level.name(), "Nodes": nodes, "Text": text })
}

fn states(counts: &[(Severity, usize)]) -> Value {
    counts.iter().map(|(severity, count)| (severity.name(), *count)).collect()
}

fn backups(backups: &Backups) -> Value {
    let failures = backups.failures.iter().map(|(server, cause)| json!({ "Server": server, "Cause": cause }));
    json!({
        "AgeSeconds": backups.newest.as_ref().map(|(age, _)| age.as_secs()),
        "Server": backups.newest.as_ref().map(|(_, server)| server),
        "IntervalSeconds": backups.interval.as_secs(),
        "Overdue": backups.overdue().is_some(),
        "Failures": failures.collect::<Vec<_>>(),
    })
}

/// Returns the state of the queried agent's audit log, or `None` if the log is disabled or hidden from the token.
fn audit(agent: &AgentInfo) -> Option<Value> {
    let stat = |name| agent.stat("audit", name);
    let lost: u64 = stat("lost")?.parse().ok()?;
    Some(json!({ "Lost": lost, "Failure": stat("failure"), "RotationFailure": stat("rotation_failure") }))
}
