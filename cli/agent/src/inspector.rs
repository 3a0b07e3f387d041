//! Periodically reports the state of the certificates and the audit log to the agent, and logs the resulting warnings
//! and the datacenter ID.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_core::status::{Condition, Inspection, Kind};
use lictor_runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use uuid::Uuid;

/// The interval between inspections.
const PERIOD: Duration = Duration::from_secs(1);

/// The interval at which a lasting warning or the datacenter ID is logged again.
const REMINDER: Duration = Duration::from_hours(24);

/// The conditions that this module logs. The others are logged where they occur, with their causes.
const LOGGED: [Kind; 9] = [
    Kind::CertificateExpiry,
    Kind::HttpsExpiry,
    Kind::CaExpiry,
    Kind::ServerName,
    Kind::Datacenter,
    Kind::SmallServer,
    Kind::GossipPort,
    Kind::ServerPort,
    Kind::HiddenServices,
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
}

/// A handle to the task that inspects the agent. Dropping the handle stops the task.
pub(crate) struct Inspector {
    pub(crate) findings: watch::Receiver<Findings>,
    _task: JoinSet<()>,
}

impl Inspector {
    /// Starts the task. Must be called within a tokio runtime.
    pub(crate) fn start(agent: Handle, inspect: impl Fn() -> Inspection + Send + 'static) -> Self {
        let (publish, findings) = watch::channel(Findings { inspection: inspect(), conditions: Vec::new() });
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut logged = BTreeMap::new();
            let mut logged_id = None;
            loop {
                let inspection = inspect();
                let Some(conditions) = agent.report_inspection(inspection.clone()).await else { return };
                let findings = Findings { inspection, conditions };
                log(&findings, &mut logged);
                log_datacenter_id(agent.view().identity().datacenter_id, &mut logged_id);
                publish.send_replace(findings);
                sleep(PERIOD).await;
            }
        });
        Self { findings, _task: task }
    }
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
fn log(findings: &Findings, logged: &mut BTreeMap<(Condition, bool), Instant>) {
    let now = findings.inspection.time_of_day;
    logged.retain(|(condition, _), at| findings.conditions.contains(condition) && at.elapsed() < REMINDER);
    for condition in findings.conditions.iter().filter(|condition| LOGGED.contains(&condition.kind)) {
        logged.entry((condition.clone(), condition.time_left(now) == Some(Duration::ZERO))).or_insert_with(|| {
            warn!("agent: {}", condition.describe("this agent", now));
            Instant::now()
        });
    }
}
