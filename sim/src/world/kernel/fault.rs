//! The interface through which the kernel runs faults. Also defines the fault parameters that the kernel interprets.
//! The faults themselves are in [`fault`](crate::fault).

use std::fmt;
use std::sync::Arc;

use lictor_core::described::described_enum;
use lictor_core::rng::Rng;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use super::rng::RngExt as _;
use super::zones::Zone;
use super::{CheckOutcome, World};

/// The gossip address in forged messages that impersonate a member.
pub(crate) const IMPOSTOR: ([u8; 4], u16) = ([10, 255, 2, 7], 8301);

/// The start of the name of an impostor that has a member's ID and tags. The member's name follows.
pub(crate) const COPY_PREFIX: &str = "copy-of-";

/// A fault that can be injected into a simulated cluster.
pub trait Fault: fmt::Debug + Send + Sync {
    /// Returns the fault's name in [`Stats::faults`](crate::stats::Stats::faults).
    fn name(&self) -> &'static str;

    /// Returns the name that a plan file uses for the fault.
    fn plan_key(&self) -> &'static str {
        self.name()
    }

    /// Starts the fault and schedules its end.
    ///
    /// # Errors
    /// Returns a description of the violation if starting the fault reveals one.
    fn begin(&self, world: &mut World) -> CheckOutcome;

    /// Returns whether the fault, or the recovery from it, may add a server to the cluster.
    fn may_change_members(&self) -> bool {
        true
    }

    /// Returns whether the fault is mild, which means that the cluster keeps working and no member is declared failed.
    fn is_mild(&self) -> bool {
        false
    }

    /// Returns whether [`begin`](Self::begin) describes the fault in the event log. Otherwise the kernel logs the fault's
    /// `Debug` text.
    fn logs_itself(&self) -> bool {
        false
    }

    /// Returns the numbers of the hosts that the fault refers to explicitly.
    fn hosts(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Returns the fault's JSON form in a plan. Only faults in [`kinds`](crate::fault::kinds) can be read back.
    fn to_json(&self) -> Value {
        Value::String(self.name().to_owned())
    }
}

/// A fault and its start time.
#[derive(Clone, Debug, Serialize)]
pub struct ScheduledFault {
    /// Start time, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The fault to inject.
    #[serde(serialize_with = "to_json")]
    pub fault: Arc<dyn Fault>,
    /// The fault's place in a hand-written plan, such as `faults[1]`, unless the fault is optional there. A run in which
    /// such a fault is skipped has not tested its plan.
    #[serde(skip)]
    pub(crate) required_as: Option<String>,
}

impl ScheduledFault {
    /// Creates a fault that starts at `at_ms`.
    pub fn new(at_ms: u64, fault: impl Fault + 'static) -> Self {
        Self::from_shared(at_ms, Arc::new(fault))
    }

    /// Like [`Self::new`], for a fault whose type is not known.
    pub fn from_shared(at_ms: u64, fault: Arc<dyn Fault>) -> Self {
        Self { at_ms, fault, required_as: None }
    }
}

impl PartialEq for ScheduledFault {
    fn eq(&self, other: &Self) -> bool {
        self.at_ms == other.at_ms && self.fault.to_json() == other.fault.to_json()
    }
}

fn to_json<S: Serializer>(fault: &Arc<dyn Fault>, serializer: S) -> Result<S::Ok, S::Error> {
    fault.to_json().serialize(serializer)
}

described_enum! {
    /// The host that a fault affects. A role such as `Leader` is resolved to a host when the fault starts.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Target {
        /// The host with this name.
        /// The field is the number of the host, counted from 0.
        Host(usize) = 0,
        /// The leader when the fault starts, or any host if there is no leader.
        /// Among several leaders, this is the one with the highest term.
        Leader,
        /// Any host that is not the leader.
        Follower,
        /// Any server that is not the leader.
        FollowingServer,
        /// All hosts of the zone with this name or role.
        Zone(Zone) = Zone::Leader,
    }
}

impl Target {
    pub(crate) fn host(self) -> Option<usize> {
        match self {
            Self::Host(host) => Some(host),
            Self::Leader | Self::Follower | Self::FollowingServer | Self::Zone(_) => None,
        }
    }
}

described_enum! {
    /// Whether and how an agent rejoins after it has left.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Return {
        /// The agent rejoins with all its data.
        Same,
        /// The agent rejoins with an empty disk.
        /// It is a new agent.
        Wiped,
        /// The agent never rejoins.
        Never,
        /// The agent crashes while leaving, is removed with `force-leave`, and never rejoins.
        Dies,
    }
}

described_enum! {
    /// The part of a log that is overwritten with zeros.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum LogPart {
        /// The last half of the raft log.
        Half,
        /// The last tenth of the raft log.
        Tenth,
        /// The log's last segment file and part of the previous one.
        TwoSegments,
    }
}

impl LogPart {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        *rng.pick(&[Self::Half, Self::Tenth, Self::TwoSegments])
    }
}
