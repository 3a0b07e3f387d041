//! The output of `lictor status -format=json`.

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
    let (alive, failed) = screen::count_clients(cluster);
    let replication = cluster.replication.as_ref();
    json!({
        "Status": status,
        "Summary": summary,
        "Datacenter": cluster.members.iter().find_map(|member| member.tags.get("dc")),
        "DatacenterID": cluster.datacenter_id,
        "Refusals": cluster.refusals,
        "Leader": health.and_then(|health| health.servers.iter().find(|it| it.leader)).map(|leader| &leader.name),
        "FailureTolerance": health.map(|health| health.failure_tolerance),
        "Servers": servers.iter().map(|row| server(row)).collect::<Vec<_>>(),
        "Clients": { "Alive": alive, "Failed": failed },
        "Services": cluster.catalog.as_ref().map(|catalog| catalog.services),
        "CriticalChecks": cluster.catalog.as_ref().map(|catalog| &catalog.critical),
        "Backup": cluster.background.backup_json(),
        "Audit": cluster.background.audit_json(),
        "Causes": cluster.catalog.as_ref().map(|catalog| catalog.report.causes.iter().map(|cause| catalog.json(cause)).collect::<Vec<_>>()),
        "CausesPartial": cluster.catalog.as_ref().map(|catalog| catalog.is_partial),
        "Filtered": cluster.catalog.as_ref().and_then(|catalog| catalog.is_filtered),
        "SyncFailure": cluster.sync_failure,
        "ReplicationFailure": replication.and_then(|it| it.last_error_message.as_ref()).filter(|it| !it.is_empty()),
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
