//! The workload's settings. A plan has them under the key `exec`, or in a shorter form under `rollouts`.

use lictor_core::rng::Rng;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::controls::Controls;
use super::rollouts::Rollouts;
use crate::traffic::workload::read;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;

/// The key of [`Settings`] in a plan.
pub(super) const KEY: &str = "exec";
/// The key of [`RolloutSettings`] in a plan.
pub(super) const ROLLOUTS_KEY: &str = "rollouts";

/// The workload's complete settings.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Settings {
    #[serde(flatten)]
    pub(super) plan: ExecPlan,
    /// The settings for named commands, timeouts and health gates. If they are absent, as in plans from release 0.2.0,
    /// no job has these features.
    #[serde(default)]
    pub(super) controls: Option<Controls>,
    /// The settings for the other options of a job. Plans up to release 0.4.0 lack them.
    #[serde(default)]
    pub(super) rollouts: Option<Rollouts>,
}

impl Settings {
    pub(super) fn draw(rng: &mut Rng, agents: usize) -> Self {
        Self {
            plan: ExecPlan::draw(rng, agents),
            controls: Some(Controls::draw(rng, agents)),
            rollouts: (!rng.one_in(10)).then(|| Rollouts::draw(rng, agents)),
        }
    }

    /// Reads the settings under `exec`. If the plan also has the key `rollouts`, adds the services of that key.
    pub(super) fn read(plan: &Plan, value: Value) -> Result<Self, String> {
        let mut settings: Self = read(value)?;
        if plan.has(ROLLOUTS_KEY) {
            let other = read::<RolloutSettings>(plan.workloads[ROLLOUTS_KEY].clone());
            settings.rollouts = Some(other.map_err(|why| format!("in `{ROLLOUTS_KEY}`: {why}"))?.rollouts);
        }
        Ok(settings)
    }
}

/// The settings for frequent jobs with all options.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RolloutSettings {
    /// The hosts that have remote execution disabled.
    disabled: Vec<usize>,
    #[serde(flatten)]
    rollouts: Rollouts,
    #[serde(default, rename = "raw")]
    stream: Option<StreamSettings>,
}

/// The agents' settings for the direct stream.
#[derive(Debug, Serialize, Deserialize)]
struct StreamSettings {
    direct_after: u64,
    inbox_bytes: usize,
}

impl RolloutSettings {
    pub(super) fn draw(rng: &mut Rng, agents: usize) -> Self {
        let ExecPlan { disabled, direct_after, inbox_bytes, .. } = ExecPlan::draw(rng, agents);
        let stream = Some(StreamSettings { direct_after, inbox_bytes });
        Self { disabled, rollouts: Rollouts::draw(rng, agents), stream }
    }
}

impl From<RolloutSettings> for Settings {
    fn from(settings: RolloutSettings) -> Self {
        let usual = lictor_core::config::Exec::default();
        let stream = settings.stream.as_ref();
        let plan = ExecPlan {
            pause_ms: (10, 1_000),
            output_bytes: 100_000,
            direct_after: stream.map_or(usual.direct_after, |stream| stream.direct_after),
            direct_rate: usual.direct_rate,
            inbox_bytes: stream.map_or(usual.inbox_bytes, |stream| stream.inbox_bytes),
            jobs: usual.jobs,
            disabled: settings.disabled,
        };
        Self { plan, controls: Some(Controls::everywhere()), rollouts: Some(settings.rollouts) }
    }
}

/// Returns whether the workload may make agents leave the cluster.
pub(crate) fn may_cause_leaves(plan: &Plan) -> bool {
    let has_rollouts = |settings: &Value| settings.get(ROLLOUTS_KEY).is_some_and(|rollouts| !rollouts.is_null());
    plan.has(ROLLOUTS_KEY) || plan.workloads.get(KEY).is_some_and(has_rollouts)
}

/// The settings of the remote execution workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExecPlan {
    /// The range of the pause between two jobs.
    pub pause_ms: (u64, u64),
    /// The maximum number of output bytes that an agent forwards for one command.
    pub output_bytes: u64,
    /// The output size at which an agent switches to direct delivery. The agent sends any further output straight to
    /// the coordinator, bypassing the raft log.
    pub direct_after: u64,
    /// The rate limit for directly sent output, in bytes per second.
    pub direct_rate: u32,
    /// The size limit of a job's output buffer, in bytes. An agent uses this buffer to hold output for the user.
    pub inbox_bytes: usize,
    /// The maximum number of jobs that an agent runs concurrently.
    pub jobs: usize,
    /// The hosts on which remote execution is disabled.
    pub disabled: Vec<usize>,
}

impl ExecPlan {
    fn draw(rng: &mut Rng, agents: usize) -> Self {
        Self {
            pause_ms: (10, rng.between(300, 700)),
            output_bytes: *rng.pick(&[10_000, 100_000, 1 << 20, 1 << 20, 64 << 20]),
            direct_after: *rng.pick(&[0, 0, 1_000, 4_096, 4_096, 64 << 10, 64 << 10, u64::MAX]),
            direct_rate: *rng.pick(&[1 << 20, 8 << 20]),
            inbox_bytes: *rng.pick(&[64 << 10, 256 << 10, 4 << 20]),
            jobs: *rng.pick(&[1, 2, 3, 3, 4, 32]),
            disabled: (0..agents).filter(|_| rng.one_in(10)).take(agents / 3).collect(),
        }
    }
}
