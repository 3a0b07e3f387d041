//! The recent activity of a datacenter, which each server records in memory for the web UI.

use serde::{Deserialize, Serialize};

use super::kv::Key;
use crate::time::Duration;

/// The answer to [`operator::Request::Activity`](super::operator::Request::Activity), without what the caller may not read.
/// All times are by the answering server's clock, as durations since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Activity {
    /// The time at which the server started to record; `None` if it does not know the time of day.
    pub recorded_since: Option<Duration>,
    /// Whether the caller may read every possible node and service, so that no failure can be hidden from the caller.
    pub sees_all_health: bool,
    /// The latest events, the newest first.
    pub events: Vec<Event>,
    /// The checks that are not passing, if the server saw them enter their status.
    pub failing: Vec<FailingSince>,
}

/// The time at which a check entered its current status. A change of its output does not count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailingSince {
    /// The node's name.
    pub node: String,
    /// The check's ID.
    pub check: String,
    /// The status that the check entered.
    pub status: String,
    /// The time of the change.
    pub time: Duration,
}

/// One change in the datacenter. A field that does not apply to the kind is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// The time at which the server applied the change.
    pub time: Duration,
    /// The kind of change.
    pub kind: Kind,
    /// The node that changed, or that has the check or the session.
    pub node: String,
    /// The service that has the check.
    pub service: String,
    /// The key of the lock.
    pub key: Key,
    /// The name of the check or the session, truncated.
    pub name: String,
    /// A summary of the check's output, or the reason for maintenance.
    pub detail: String,
}

/// The kind of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Kind {
    /// A server won an election.
    LeaderElected,
    /// An agent was added to the catalog.
    MemberJoined,
    /// An agent stopped responding.
    MemberFailed,
    /// A failed agent responds again.
    MemberRecovered,
    /// A node was removed from the catalog.
    NodeRemoved,
    /// A check that was failing passes.
    CheckPassing,
    /// A check has a warning, or the status `unknown`.
    CheckWarning,
    /// A check is critical.
    CheckCritical,
    /// A failing check was deregistered.
    CheckRemoved,
    /// A node or a service entered maintenance mode.
    MaintenanceStarted,
    /// A node or a service left maintenance mode.
    MaintenanceEnded,
    /// A session acquired a lock.
    LockAcquired,
    /// A session released a lock.
    LockReleased,
    /// A session that had acquired locks ended.
    SessionEnded,
    /// A remote execution job started.
    JobStarted,
    /// A remote execution job ended.
    JobEnded,
}

/// A group of kinds. A server keeps the same number of events for each, so that a busy lock cannot displace an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Subject {
    /// Elections.
    Leader,
    /// Nodes that join, fail or are removed.
    Members,
    /// Checks and maintenance mode.
    Health,
    /// Locks and their sessions.
    Locks,
    /// Remote execution.
    Jobs,
}

impl Kind {
    /// Returns the group of this kind.
    #[must_use]
    pub const fn subject(self) -> Subject {
        match self {
            Self::LeaderElected => Subject::Leader,
            Self::MemberJoined | Self::MemberFailed | Self::MemberRecovered | Self::NodeRemoved => Subject::Members,
            Self::CheckPassing
            | Self::CheckWarning
            | Self::CheckCritical
            | Self::CheckRemoved
            | Self::MaintenanceStarted
            | Self::MaintenanceEnded => Subject::Health,
            Self::LockAcquired | Self::LockReleased | Self::SessionEnded => Subject::Locks,
            Self::JobStarted | Self::JobEnded => Subject::Jobs,
        }
    }
}
