//! Periodically reports the state of the certificates, the audit log and the disk to the agent, and logs the resulting
//! warnings and the datacenter ID.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lictor_core::status::{Condition, DiskUsage, Inspection, Kind, Level};
use lictor_runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use uuid::Uuid;

use crate::blocking::unblock;

/// The interval between inspections.
const PERIOD: Duration = Duration::from_secs(1);

/// The interval at which a lasting warning or the datacenter ID is logged again.
const REMINDER: Duration = Duration::from_hours(24);

/// The conditions that this module logs. The others are logged where they occur, with their causes.
const LOGGED: &[Kind] = &[
    Kind::CertificateExpiry,
    Kind::HttpsExpiry,
    Kind::CaExpiry,
    Kind::Lockout,
    Kind::Renewal,
    Kind::ServerName,
    Kind::Datacenter,
    Kind::SmallServer,
    Kind::GossipPort,
    Kind::ServerPort,
    Kind::LargePackets,
    Kind::Clock,
    Kind::HiddenServices,
    Kind::Inodes,
];

/// An inspection, and the agent's conditions after it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    pub(crate) inspection: Inspection,
    conditions: Vec<Condition>,
}

impl Findings {
    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.conditions.iter().filter(|condition| condition.kind == kind).count()
    }

    pub(crate) fn is_failing(&self, kind: Kind) -> bool {
        self.conditions.iter().any(|condition| condition.kind == kind && condition.level == Level::Failing)
    }
}

/// A handle to the task that inspects the agent. Dropping the handle stops the task.
pub(crate) struct Inspector {
    pub(crate) findings: watch::Receiver<Findings>,
    _task: JoinSet<()>,
}

impl Inspector {
    /// Starts the task. Must be called within a tokio runtime.
    pub(crate) fn start(
        agent: Handle,
        data_dir: Option<PathBuf>,
        inspect: impl Fn() -> Inspection + Send + 'static,
    ) -> Self {
        let (publish, findings) = watch::channel(Findings { inspection: inspect(), conditions: Vec::new() });
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut logged = BTreeMap::new();
            let mut logged_id = None;
            let mut meter = DiskMeter { data_dir, running: JoinSet::new() };
            loop {
                let disk = meter.measure().await;
                let mut inspection = inspect();
                inspection.disk = disk;
                let Some(conditions) = agent.report_inspection(inspection.clone()).await else { return };
                let findings = Findings { inspection, conditions };
                log(&findings, agent.view().config().enrolled_key.is_some(), &mut logged);
                log_datacenter_id(agent.view().identity().datacenter_id, &mut logged_id);
                publish.send_replace(findings);
                sleep(PERIOD).await;
            }
        });
        Self { findings, _task: task }
    }
}

/// Measures the data directory's file system, without letting a hung one stall the inspections.
struct DiskMeter {
    data_dir: Option<PathBuf>,
    /// The measurement that has not returned yet, if there is one.
    running: JoinSet<Option<DiskUsage>>,
}

impl DiskMeter {
    async fn measure(&mut self) -> Option<DiskUsage> {
        let directory = self.data_dir.clone()?;
        // A late result is outdated.
        self.running.try_join_next();
        if !self.running.is_empty() {
            return None;
        }
        self.running.spawn(unblock(move || disk_usage(&directory)));
        timeout(PERIOD, self.running.join_next()).await.ok()??.ok()?
    }
}

/// Returns the capacity of the file system that holds `directory`, or `None` if the file system does not report it.
pub(crate) fn disk_usage(directory: &Path) -> Option<DiskUsage> {
    let system = rustix::fs::statvfs(directory).ok().filter(|system| system.f_blocks > 0)?;
    Some(DiskUsage {
        size_bytes: system.f_blocks.saturating_mul(system.f_frsize),
        free_bytes: system.f_bavail.saturating_mul(system.f_frsize),
        inodes: system.f_files,
        free_inodes: system.f_favail,
    })
}

/// Logs a new datacenter ID, which the operator needs for a rebuild. Repeats the line, because old logs get deleted.
fn log_datacenter_id(id: Option<Uuid>, logged: &mut Option<(Uuid, Instant)>) {
    let Some(id) = id else { return };
    if logged.is_none_or(|(known, at)| known != id || at.elapsed() >= REMINDER) {
        info!("agent: Datacenter ID: {id}");
        *logged = Some((id, Instant::now()));
    }
}

/// Logs a condition when it begins, when its certificate expires, and as a reminder.
fn log(findings: &Findings, is_enrolled: bool, logged: &mut BTreeMap<(Condition, bool), Instant>) {
    let now = findings.inspection.time_of_day;
    logged.retain(|(condition, _), at| findings.conditions.contains(condition) && at.elapsed() < REMINDER);
    for condition in findings.conditions.iter().filter(|condition| LOGGED.contains(&condition.kind)) {
        logged.entry((condition.clone(), condition.time_left(now) == Some(Duration::ZERO))).or_insert_with(|| {
            warn!("agent: {}", condition.describe_for("this agent", is_enrolled, now));
            Instant::now()
        });
    }
}
