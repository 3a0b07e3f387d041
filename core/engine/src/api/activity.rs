//! The recent activity of a datacenter. Each server records this activity in memory, for the web UI and for
//! `lictor health`.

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

    /// Returns the parts of a sentence that describes the event.
    #[must_use]
    pub fn sentence(&self) -> Vec<Part<'_>> {
        use Part::{Node, Service, Words};

        let owner: &[Part<'_>] =
            if self.service.is_empty() { &[Words("Node "), Node] } else { &[Service, Words(" on "), Node] };
        let of_owner = |verb| [owner, &[Words(verb)]].concat();
        let of_check = |verb| [owner, &[Words(" · "), Words(&self.name), Words(verb)]].concat();
        let quoted = |noun| vec![Words(noun), Words(" “"), Words(&self.name), Words("”")];
        let of_session = |rest: &[Part<'static>]| {
            let session = if self.name.is_empty() { vec![Words("A session")] } else { quoted("Session") };
            [&session[..], &[Words(" on "), Node], rest].concat()
        };
        let of_job = |rest: &[Part<'static>]| {
            // The command in the detail says more than the session's name.
            let job = if self.detail.is_empty() { quoted("Exec job") } else { vec![Words("Exec job")] };
            [&job[..], rest].concat()
        };
        match self.kind {
            Kind::LeaderElected => vec![Node, Words(" became the leader")],
            Kind::MemberJoined => of_owner(" joined"),
            Kind::MemberFailed => of_owner(" stopped responding"),
            Kind::MemberRecovered => of_owner(" is responding again"),
            Kind::NodeRemoved => vec![Words("Node "), Words(&self.node), Words(" was removed from the catalog")],
            Kind::CheckPassing => of_check(" is passing"),
            Kind::CheckWarning => of_check(" has a warning"),
            Kind::CheckCritical if self.is_registration() => of_check(" was registered"),
            Kind::CheckCritical => of_check(" became critical"),
            Kind::CheckRemoved => of_check(" was deregistered"),
            Kind::MaintenanceStarted => of_owner(" entered maintenance"),
            Kind::MaintenanceEnded => of_owner(" left maintenance"),
            Kind::LockAcquired => of_session(&[Words(" acquired the lock "), Part::Key]),
            Kind::LockReleased => of_session(&[Words(" released the lock "), Part::Key]),
            Kind::SessionEnded => of_session(&[Words(" ended, and holds no more locks")]),
            Kind::JobStarted => of_job(&[Words(" was started from "), Node]),
            Kind::JobEnded => of_job(&[Words(" from "), Node, Words(" ended")]),
            Kind::SnapshotRestored => vec![Words("A snapshot was restored, and replaced all data")],
        }
    }

    /// Returns the detail, unless it adds nothing to the [sentence](Self::sentence).
    #[must_use]
    pub fn shown_detail(&self) -> Option<&str> {
        (self.kind != Kind::MemberFailed && !self.detail.is_empty()).then_some(&self.detail)
    }

    /// Returns the sentence and the detail as plain text.
    #[must_use]
    pub fn text(&self) -> String {
        let key = String::from_utf8_lossy(&self.key);
        let words = self.sentence().into_iter().map(|part| match part {
            Part::Words(words) => words,
            Part::Node => &self.node,
            Part::Service => &self.service,
            Part::Key => &key,
        });
        words.chain(self.shown_detail().into_iter().flat_map(|detail| [": ", detail])).collect()
    }
}

/// A part of the [sentence](Event::sentence) about an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'e> {
    /// Text that refers to no existing object.
    Words(&'e str),
    /// The event's node.
    Node,
    /// The event's service.
    Service,
    /// The event's key.
    Key,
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

impl Subject {
    /// Returns the category's name in the HTTP API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Members => "members",
            Self::Health => "health",
            Self::Locks => "locks",
            Self::Jobs => "jobs",
        }
    }
}

impl Kind {
    /// Returns the kind's name in the HTTP API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::LeaderElected => "leader-elected",
            Self::MemberJoined => "member-joined",
            Self::MemberFailed => "member-failed",
            Self::MemberRecovered => "member-recovered",
            Self::NodeRemoved => "node-removed",
            Self::CheckPassing => "check-passing",
            Self::CheckWarning => "check-warning",
            Self::CheckCritical => "check-critical",
            Self::CheckRemoved => "check-removed",
            Self::MaintenanceStarted => "maintenance-started",
            Self::MaintenanceEnded => "maintenance-ended",
            Self::LockAcquired => "lock-acquired",
            Self::LockReleased => "lock-released",
            Self::SessionEnded => "session-ended",
            Self::JobStarted => "job-started",
            Self::JobEnded => "job-ended",
            Self::SnapshotRestored => "snapshot-restored",
        }
    }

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
