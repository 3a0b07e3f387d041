//! Faults for guest programs, stored as plain data in a plan.

use std::fmt;

use lictor_core::rng::Rng;
use serde::{Deserialize, Serialize};

use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;

/// The key under which a plan stores the guests' settings. The `faults` field of these settings lists the guest faults.
pub const KEY: &str = crate::world::kernel::plan::GUESTS;

/// Upper limit for a fault's start time and duration: one day, in milliseconds.
const MAX_MS: u64 = 24 * 3_600_000;

/// A fault that affects a guest program. Every such fault ends by the end of the plan's fault phase.
///
/// ```json
/// { "at_ms": 4000, "target": "holder", "action": "pause", "ms": 50000 }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct GuestFault {
    /// Earliest start, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The affected guest.
    pub target: Target,
    /// What happens to the guest.
    pub action: Action,
    /// Duration in milliseconds. [`Action::Restart`] and [`Action::DropReply`] ignore it.
    #[serde(default)]
    pub ms: u64,
}

/// Selects which guest a fault affects, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Target {
    /// The guest with this name, such as `worker-1`. The fault starts exactly at `at_ms`.
    Guest(String),
    /// The next guest to receive a response while holding a lock. The fault starts just before the response is
    /// delivered.
    Holder,
    /// Targets whichever guest program is next to receive a read response. The fault starts just before that response
    /// is delivered.
    Reader,
}

/// The effect of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Action {
    /// Suspends all tasks of the guest, like `SIGSTOP`. The guest's clock keeps running.
    Pause,
    /// Kills the guest, like `SIGKILL`, and starts it again after the duration.
    Kill,
    /// Kills the guest and starts it again immediately.
    Restart,
    /// Holds back all traffic to and from the guest.
    #[serde(rename = "isolate")]
    CutOff,
    /// Applies the guest's next successful write, and then resets the connection instead of replying.
    DropReply,
}

impl GuestFault {
    /// Creates a fault that starts at `at_ms` and lasts `ms` milliseconds.
    #[must_use]
    pub const fn new(at_ms: u64, target: Target, action: Action, ms: u64) -> Self {
        Self { at_ms, target, action, ms }
    }

    /// Returns the guest faults of a plan.
    ///
    /// # Errors
    /// Fails if a fault is malformed, or if its start time or duration exceeds one day.
    pub fn of(plan: &Plan) -> Result<Vec<Self>, String> {
        let Some(faults) = plan.workloads.get(KEY).and_then(|settings| settings.get("faults")) else {
            return Ok(Vec::new());
        };
        let faults = Vec::<Self>::deserialize(faults).map_err(|why| format!("invalid guest fault: {why}"))?;
        match faults.iter().find(|fault| fault.at_ms.max(fault.ms) > MAX_MS) {
            Some(fault) => {
                Err(format!("invalid guest fault {fault:?}: `at_ms` and `ms` must each be at most {MAX_MS}"))
            }
            None => Ok(faults),
        }
    }

    /// Replaces the guest faults of a plan.
    pub fn set(plan: &mut Plan, faults: &[Self]) {
        let settings = plan.workloads.entry(KEY.to_owned()).or_default();
        if !settings.is_object() {
            *settings = serde_json::json!({});
        }
        settings["faults"] = serde_json::json!(faults);
    }

    /// Generates random faults for the named guests. `long_ms` is the duration of a long outage, which exceeds a
    /// session's lifetime plus its lock delay.
    pub(crate) fn draw(rng: &mut Rng, guests: &[String], fault_ms: u64, long_ms: u64) -> Vec<Self> {
        use Action::{CutOff, DropReply, Kill, Pause, Restart};

        if guests.is_empty() || rng.one_in(10) {
            return Vec::new();
        }
        // With many faults, all guests tend to be stopped at the same time. Half of the runs therefore get only a few
        // faults.
        let most = if rng.one_in(2) { 2 } else { 2 + guests.len() as u64 * 2 };
        let count = rng.between(1, most);
        let draw_one = |_| {
            let action = *rng.pick(&[Pause, Pause, Pause, CutOff, CutOff, Kill, Restart, DropReply, DropReply]);
            let target = match rng.below(4) {
                0 => Target::Guest(rng.pick(guests).clone()),
                1 => Target::Reader,
                // A pause does the most harm between a read and the write that depends on it.
                2 if action == Pause => Target::Reader,
                _ => Target::Holder,
            };
            let ms = match action {
                Restart | DropReply => 0,
                _ if rng.one_in(3) => rng.between(100, long_ms.max(100)),
                _ => rng.between(long_ms, long_ms * 5 / 4),
            };
            // Start long faults early enough that the end of the fault phase does not cut them short.
            let latest = fault_ms.saturating_sub(ms).max(fault_ms / 4);
            Self { at_ms: rng.between(0, latest), target, action, ms }
        };
        let mut faults: Vec<Self> = (0..count).map(draw_one).collect();
        faults.sort_by_key(|fault| fault.at_ms);
        faults
    }
}

impl fmt::Display for GuestFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = match &self.target {
            Target::Guest(name) => name,
            Target::Holder => "the next lock holder",
            Target::Reader => "the next reader",
        };
        let ms = self.ms;
        match self.action {
            Action::Pause => write!(f, "pause {target} for {ms} ms"),
            Action::Kill => write!(f, "kill {target} for {ms} ms"),
            Action::Restart => write!(f, "restart {target}"),
            Action::CutOff => write!(f, "isolate {target} from the network for {ms} ms"),
            Action::DropReply => write!(f, "drop the reply to a write by {target}"),
        }
    }
}
