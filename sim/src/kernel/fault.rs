//! The interface through which the kernel runs faults, and the parameters of faults that the kernel interprets. The
//! faults themselves are in [`fault`](crate::fault).

use std::fmt;
use std::sync::Arc;

use lictor_core::rng::Rng;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use super::rng::RngExt as _;
use super::{CheckOutcome, World};

/// Gossip address of all impostors.
pub(crate) const IMPOSTOR: ([u8; 4], u16) = ([192, 0, 2, 7], 8301);

/// A fault.
pub trait Fault: fmt::Debug + Send + Sync {
    /// Returns the fault's name in summaries.
    fn name(&self) -> &'static str;

    /// Begins the fault, and schedules its end.
    ///
    /// # Errors
    /// If that shows a violation.
    fn begin(&self, world: &mut World) -> CheckOutcome;

    /// Returns whether the cluster goes on as if nothing had happened: nobody is taken for failed.
    fn is_mild(&self) -> bool {
        false
    }

    /// Returns whether [`begin`](Self::begin) describes the fault in the event log. Otherwise the kernel logs the fault's
    /// `Debug` text.
    #[doc(hidden)]
    fn logs_itself(&self) -> bool {
        false
    }

    /// Returns the numbers of the hosts that the fault names.
    fn hosts(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Returns the fault as it stands in a plan's JSON. Only those of [`KINDS`](crate::fault::KINDS) can be read again.
    fn to_json(&self) -> Value {
        Value::String(self.name().to_owned())
    }
}

/// A fault, and when it begins.
#[derive(Clone, Debug, Serialize)]
pub struct ScheduledFault {
    /// Start time, in milliseconds after the world began.
    pub at_ms: u64,
    /// The fault.
    #[serde(serialize_with = "to_json")]
    pub fault: Arc<dyn Fault>,
}

impl ScheduledFault {
    /// Schedules a fault.
    pub fn new(at_ms: u64, fault: impl Fault + 'static) -> Self {
        Self { at_ms, fault: Arc::new(fault) }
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

/// Host that a fault hits. Roles are resolved when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// Host with this number.
    Host(usize),
    /// The leader of the highest term, or a random host if there is none.
    Leader,
    /// A random host that does not lead.
    Follower,
}

impl Target {
    pub(crate) fn host(self) -> Option<usize> {
        match self {
            Self::Host(host) => Some(host),
            Self::Leader | Self::Follower => None,
        }
    }
}

/// How an agent returns after it has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Return {
    /// With all its data.
    Same,
    /// With an empty disk, as another agent.
    Wiped,
    /// Never.
    Never,
    /// Never: it dies while it leaves, and somebody removes it by force.
    Dies,
}

/// The part of a log that reads as zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogPart {
    /// The last half of what is used.
    Half,
    /// The last tenth of what is used.
    Tenth,
    /// The last segment, and a part of the one before.
    TwoSegments,
}

impl LogPart {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        *rng.pick(&[Self::Half, Self::Tenth, Self::TwoSegments])
    }
}
