//! The recent activity of a datacenter. Each server records this activity in memory for the web UI.

use serde::{Deserialize, Serialize};

use super::kv::Key;
use crate::time::Duration;

/// The response to [`operator::Request::Activity`](super::operator::Request::Activity), filtered by the caller's
/// permissions. All times are durations since the Unix epoch, according to the responding server's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Activity {
    /// The time at which the server started recording, or `None` if the server does not know the wall-clock time.
    pub recorded_since: Option<Duration>,
    /// Whether the caller may read every possible node and service. If so, the caller sees every failing health
    /// check.
    pub sees_all_health: bool,
    /// The most recent events, newest first.
    pub events: Vec<Event>,
    /// The checks that are not passing, each with the time of its last status change. A check is omitted if the server
    /// did not observe that change.
    pub failing: Vec<FailingSince>,
    /// The server's load, if [`refined::Request::load`](super::refined::Request::load) has asked for it.
    pub load: Option<super::load::Load>,
}

/// The time at which a check entered its current status. A change to the check's output alone does not reset this time.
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

/// One change in the datacenter. Fields that do not apply to the event's kind are empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// The time at which the server applied the change.
    pub time: Duration,
    /// The kind of change.
    pub kind: Kind,
    /// The node that changed, or the node that the check or session belongs to.
    pub node: String,
    /// The service that the check belongs to.
    pub service: String,
    /// The key of the lock, or the prefix of a job's keys if the caller may read them.
    pub key: Key,
    /// The name of the check or the session, truncated.
    pub name: String,
    /// A summary of the check's output, or the reason for maintenance. A new check has no output to summarize. For
    /// a job whose keys the caller may read, the command, followed by the result once the job has ended.
    pub detail: String,
}

impl Event {
    /// Returns whether a check is critical only because it is new and has no result yet.
    #[must_use]
    pub fn is_registration(&self) -> bool {
        self.kind == Kind::CheckCritical && self.detail.is_empty()
    }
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
    /// A failed agent became reachable again.
    MemberRecovered,
    /// A node was removed from the catalog.
    NodeRemoved,
    /// A failing check started to pass.
    CheckPassing,
    /// A check entered the status `warning` or `unknown`.
    CheckWarning,
    /// A check became critical.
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
    /// A session ended after it had acquired locks.
    SessionEnded,
    /// A remote execution job started.
    JobStarted,
    /// A remote execution job ended.
    JobEnded,
    /// A snapshot was restored. The event's node is the server that recorded the event.
    SnapshotRestored,
}

/// A category of event kinds. A server keeps a fixed number of events per category, so that events from a busy lock
/// cannot evict an election event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Subject {
    /// Elections and restores.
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
    /// Returns the category of this kind.
    #[must_use]
    pub const fn subject(self) -> Subject {
        match self {
            Self::LeaderElected | Self::SnapshotRestored => Subject::Leader,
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
