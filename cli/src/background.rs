//! Formats the part of `lictor status` that covers scheduled snapshots and the audit log.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api_client::types::{AgentInfo, Member};
use lictor_core::api::agent::MemberStatus;
use lictor_core::backup::{Report, TAG};
use lictor_core::duration;
use serde_json::{Value, json};

use crate::line::one_line;

/// The status of two background features: the datacenter's scheduled snapshots and the queried agent's audit log.
#[derive(Debug, Default)]
pub(crate) struct Background {
    /// The status of scheduled snapshots, or `None` if no server saves them.
    snapshots: Option<Snapshots>,
    /// The status of the audit log. This is `None` if the log is disabled or the token may not read its statistics.
    audit: Option<Audit>,
}

#[derive(Debug)]
struct Snapshots {
    /// The age of the newest snapshot, and the server that has it.
    newest: Option<(Duration, String)>,
    interval: Duration,
    /// The servers on which snapshots are failing, as `(name, cause)` pairs.
    failures: Vec<(String, String)>,
}

#[derive(Debug)]
struct Audit {
    lost: u64,
    failure: Option<String>,
    rotation_failure: Option<String>,
}

impl Background {
    /// Builds the status of backups and of the audit log. The backup status comes from the members' gossip tags. The
    /// audit status comes from the agent's statistics.
    pub(crate) fn of(members: &[Member], agent: &AgentInfo) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let lost = agent.stat("audit", "lost").and_then(|lost| lost.parse().ok());
        let text = |name| agent.stat("audit", name).map(str::to_owned);
        let audit =
            lost.map(|lost| Audit { lost, failure: text("failure"), rotation_failure: text("rotation_failure") });
        Self { snapshots: Snapshots::of(members, now), audit }
    }

    /// Returns the status as human-readable lines.
    pub(crate) fn lines(&self) -> String {
        let mut lines = self.snapshots.as_ref().map(Snapshots::lines).unwrap_or_default();
        if let Some(Audit { lost, failure, rotation_failure }) = &self.audit {
            lines.extend(failure.iter().map(|cause| format!("This agent's audit log is failing: {cause}")));
            lines.extend(rotation_failure.iter().map(|cause| format!("This agent's audit log keeps growing: {cause}")));
            lines.extend(
                (*lost > 0)
                    .then(|| format!("Number of records that this agent's audit log has lost since startup: {lost}")),
            );
        }
        lines.iter().map(|line| format!("{}\n", one_line(line))).collect()
    }

    /// Returns the state of scheduled snapshots as JSON.
    pub(crate) fn backup_json(&self) -> Option<Value> {
        let snapshots = self.snapshots.as_ref()?;
        let failures = snapshots.failures.iter().map(|(server, cause)| json!({ "Server": server, "Cause": cause }));
        Some(json!({
            "AgeSeconds": snapshots.newest.as_ref().map(|(age, _)| age.as_secs()),
            "Server": snapshots.newest.as_ref().map(|(_, server)| server),
            "IntervalSeconds": snapshots.interval.as_secs(),
            "Overdue": snapshots.is_overdue(),
            "Failures": failures.collect::<Vec<_>>(),
        }))
    }

    /// Returns the state of the audit log as JSON.
    pub(crate) fn audit_json(&self) -> Option<Value> {
        self.audit.as_ref().map(
            |audit| json!({ "Lost": audit.lost, "Failure": audit.failure, "RotationFailure": audit.rotation_failure }),
        )
    }
}

impl Snapshots {
    fn of(members: &[Member], now: Duration) -> Option<Self> {
        let reports: Vec<(&Member, Report)> =
            members.iter().filter_map(|member| Some((member, Report::parse(member.tags.get(TAG)?)?))).collect();
        let ages = reports
            .iter()
            .filter_map(|(member, report)| Some((now.saturating_sub(report.last_good_at(now)?), member.name.clone())));
        let live = reports.iter().filter(|(member, _)| member.status == MemberStatus::Alive as u8);
        Some(Self {
            newest: ages.min(),
            interval: reports.iter().map(|(_, report)| report.interval).max()?,
            failures: live
                .filter_map(|(member, report)| Some((member.name.clone(), report.failure.clone()?)))
                .collect(),
        })
    }

    fn is_overdue(&self) -> bool {
        self.newest.as_ref().is_some_and(|(age, _)| *age > self.interval.saturating_mul(2))
    }

    fn lines(&self) -> Vec<String> {
        let summary = match &self.newest {
            None => "No scheduled snapshot has been saved yet.".to_owned(),
            Some((age, server)) => {
                let age = duration::format(Duration::from_secs(age.as_secs()));
                let remark = if self.is_overdue() { " The next one is overdue." } else { "" };
                format!("The last scheduled snapshot is {age} old, on {server}.{remark}")
            }
        };
        let failures =
            self.failures.iter().map(|(server, cause)| format!("Scheduled snapshots are failing on {server}: {cause}"));
        [summary].into_iter().chain(failures).collect()
    }
}
