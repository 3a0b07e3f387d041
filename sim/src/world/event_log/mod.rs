//! The event log, which records a run as a list of events, each with a kind and a description. The printed log and the
//! [failure summary and timeline](crate::explain) are all generated from this list.
//!
//! Recording uses no random numbers and schedules no events, so it does not affect the run.

pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod text;
mod values;

use std::fmt;
use std::str::FromStr;

use lictor_core::id::{CallId, Index, Term};
use lictor_core::raft::Status;
use lictor_core::time::{Duration, Instant};

pub use text::{Name, name};
pub(crate) use values::writer_of;

/// The separator in the description of a [`Kind::Lock`] event. It stands between the quoted key and the lock holder.
pub(crate) const HELD_BY: &str = " is held by ";

/// Returns the name of a datacenter from its zero-based number.
pub(crate) fn datacenter_name(number: usize) -> String {
    format!("dc{}", number + 1)
}

/// The level of detail in an event log. Each level includes the levels before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The least detailed level. It logs leader changes, membership changes, faults, and responses to clients.
    Cluster,
    /// Also logs messages, votes, snapshots, and the start of each call.
    Messages,
    /// Raft log changes, disk activity, and all agent notices.
    All,
}

/// The kind of an event, with the data that the failure summary and the timeline need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A fault begins.
    Fault {
        /// The end of the fault. This equals the event's time for an instantaneous fault, and [`Instant::NEVER`] for a
        /// permanent one.
        until: Instant,
    },
    /// A scheduled action runs. Faults and workloads schedule these actions, mostly to end a fault.
    Action,
    /// An agent starts.
    Up,
    /// An agent stops.
    Down,
    /// A server's role, term or leader changes.
    Role {
        /// The server's new role.
        role: Role,
        /// The server's current term.
        term: Term,
    },
    /// A leader steps down and reports the reason.
    StepDown,
    /// A server votes for another server.
    Vote {
        /// The term of the vote.
        term: Term,
    },
    /// The raft configuration or the gossip membership changes.
    Members,
    /// A snapshot is taken, sent or installed.
    Snapshot,
    /// A range of entries in a server's log changes state.
    Log {
        /// The kind of change.
        change: LogChange,
        /// The index of the first affected entry.
        first: Index,
        /// The index of the last affected entry.
        last: Index,
    },
    /// An agent sends a message. The event's first host is the sender.
    Message {
        /// The destination host, or `None` if it is in another datacenter or does not exist.
        to: Option<usize>,
        /// Whether the message is part of an election or a leadership transfer.
        is_election: bool,
        /// The arrival times. A lost message has none, and a duplicated message has two.
        arrivals: [Option<Instant>; 2],
    },
    /// A client starts a call.
    Call {
        /// The call's ID.
        id: CallId,
    },
    /// A call ends from the client's point of view.
    Answer {
        /// The call's ID.
        id: CallId,
        /// The time at which the call started.
        since: Instant,
        /// The call's outcome.
        ending: Ending,
    },
    /// A client does something other than a call, such as drawing a conclusion from earlier replies.
    Client,
    /// A committed log entry starts or ends a session or a lock delay.
    Session,
    /// A log write is submitted to a disk or completes.
    Disk,
    /// Any other event.
    Detail,
    /// A leader acquires a lease and renews it without interruption.
    Lease {
        /// The lease's final expiry time, taking all renewals into account. It is a simulated time, and may lie after
        /// the end of the run.
        until: Instant,
    },
    /// A session acquires a lock, according to the committed log.
    Lock {
        /// When the session released or lost the lock, or [`Instant::NEVER`] if it holds the lock at the end of the run.
        until: Instant,
    },
    /// A fault changes the rate of a host's clock.
    Clock {
        /// The clock's new drift, in parts per million. A positive value means that the clock runs fast.
        drift_ppm: i32,
    },
    /// A request counts as [failed](crate::stats::Impact::failed_requests).
    FailedRequest,
}

/// Role of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The server is a follower or is requesting pre-votes.
    Follower,
    /// The server is requesting votes.
    Candidate,
    /// The server is the leader.
    Leader,
}

/// A change in the state of log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogChange {
    /// The entries were appended to the server's in-memory log.
    Appended,
    /// The server considers the entries durable.
    Durable,
    /// The server considers the entries committed.
    Committed,
    /// The entries were removed or replaced.
    Truncated,
}

/// The outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// A read was answered.
    Read,
    /// A request other than a read was answered.
    Done,
    /// The request was rejected and had no effect.
    Refused,
    /// The client does not know whether the request took effect.
    Unknown,
}

/// The role that an event plays in a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The event has no known role in the violation.
    None,
    /// The event serves as evidence: it contradicts the event that caused the violation.
    Evidence,
    /// The event is the violation itself.
    Violation,
}

/// An event in a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The simulated time of the event.
    pub at: Instant,
    /// Number of the datacenter, if there are several.
    pub datacenter: Option<usize>,
    /// The hosts involved. The event occurs on the first host.
    pub hosts: Vec<usize>,
    /// The kind of event.
    pub kind: Kind,
    /// The event's role in the violation that ended the run.
    pub part: Part,
    /// The description, with long values truncated.
    pub text: String,
}

/// State of a host at the end of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostState {
    /// Number of the host's datacenter, if there are several.
    pub datacenter: Option<usize>,
    /// Number of the host.
    pub host: usize,
    /// Whether the host is a server.
    pub is_server: bool,
    /// Whether the host's agent is running.
    pub is_up: bool,
    /// The raft status, if the host is a running server.
    pub raft: Option<Status>,
    /// Remaining time of the host's leader lease, according to its own clock.
    pub lease: Option<Duration>,
}

/// The events of a run and the final state of its hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    /// The events in chronological order.
    pub events: Vec<Event>,
    /// The state of each host at the end of the run.
    pub hosts: Vec<HostState>,
}

impl Kind {
    /// Returns the lowest level of detail that includes events of this kind.
    #[must_use]
    pub const fn level(self) -> Level {
        match self {
            Self::Role { role: Role::Follower, .. }
            | Self::Vote { .. }
            | Self::Snapshot
            | Self::Log { change: LogChange::Truncated, .. }
            | Self::Message { .. }
            | Self::Call { .. } => Level::Messages,
            Self::Log { .. } | Self::Disk | Self::Detail | Self::Lease { .. } | Self::Clock { .. } => Level::All,
            Self::Fault { .. }
            | Self::Action
            | Self::Up
            | Self::Down
            | Self::Role { .. }
            | Self::StepDown
            | Self::Members
            | Self::Answer { .. }
            | Self::Session
            | Self::Lock { .. }
            | Self::FailedRequest
            | Self::Client => Level::Cluster,
        }
    }

    /// Returns the label that precedes events of this kind in the printed log.
    #[must_use]
    pub const fn tag(self) -> &'static str {
        match self {
            Self::Fault { .. } => "fault",
            Self::Action => "action",
            Self::Up | Self::Down => "host",
            Self::Role { role: Role::Leader, .. } | Self::StepDown => "leader",
            Self::Role { .. } => "role",
            Self::Vote { .. } => "vote",
            Self::Members => "members",
            Self::Snapshot => "snapshot",
            Self::Log { .. } => "log",
            Self::Message { .. } => "message",
            Self::Answer { ending: Ending::Read, .. } => "read",
            Self::Answer { ending: Ending::Done, .. } => "done",
            Self::Answer { ending: Ending::Refused, .. } => "refused",
            Self::Answer { ending: Ending::Unknown, .. } => "unknown",
            Self::FailedRequest => "failed",
            Self::Call { .. } => "call",
            Self::Client => "client",
            Self::Session => "session",
            Self::Disk => "disk",
            Self::Detail | Self::Clock { .. } => "detail",
            Self::Lease { .. } => "lease",
            Self::Lock { .. } => "lock",
        }
    }
}

impl Event {
    /// The delay at or above which a message counts as late.
    const LATE: Duration = Duration::from_millis(50);

    /// Returns the description, truncated to `width` characters. Appends details, such as the datacenter and whether a
    /// message was delivered.
    #[must_use]
    pub fn sentence(&self, width: usize) -> String {
        let mut sentence = match (self.kind, self.text.split_once(" -> ")) {
            // Truncate a long request so that its response still fits.
            (Kind::Answer { .. }, Some((request, response))) => {
                let room = width.saturating_sub(response.chars().count() + 4).max(width / 3 * 2);
                text::shorten(&format!("{} -> {response}", text::shorten(request, room)), width).into_owned()
            }
            _ => text::shorten(&self.text, width).into_owned(),
        };
        if let Kind::Lease { until } | Kind::Lock { until } = self.kind
            && until < Instant::NEVER
        {
            let renewed = if matches!(self.kind, Kind::Lease { .. }) { "extended by renewals " } else { "" };
            sentence += &format!(", {renewed}until {} s", text::seconds(until));
        }
        if let Kind::Message { to: Some(_), arrivals, .. } = self.kind {
            let after = |arrival: Instant| text::span(arrival.since(self.at));
            match arrivals {
                [None, None] => sentence += " (lost)",
                [Some(first), Some(second)] => {
                    sentence += &format!(" (arrives twice, after {} and {})", after(first), after(second));
                }
                [Some(only), None] | [None, Some(only)] if only.since(self.at) >= Self::LATE => {
                    sentence += &format!(" (arrives after {})", after(only));
                }
                _ => {}
            }
        }
        if let Some(datacenter) = self.datacenter {
            sentence += &format!("  [{}]", datacenter_name(datacenter));
        }
        sentence
    }

    /// Returns the quoted key and the holder, if the event is a [lock](Kind::Lock).
    pub(crate) fn lock(&self) -> Option<(&str, &str)> {
        let Kind::Lock { .. } = self.kind else { return None };
        self.text.rsplit_once(HELD_BY)
    }

    /// Returns the event's start time. If the event is the end of a call, returns the time at which that call started.
    #[must_use]
    pub const fn since(&self) -> Instant {
        match self.kind {
            Kind::Answer { since, .. } => since,
            _ => self.at,
        }
    }
}

/// Formats the event as a line of the log. A precision, as in `{:.200}`, limits the length of the description.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:<8} {}", self.at, self.kind.tag(), self.sentence(f.precision().unwrap_or(usize::MAX)))
    }
}

impl HostState {
    /// Returns the name of the host.
    #[must_use]
    pub const fn name(&self) -> HostName {
        HostName { host: self.host, datacenter: self.datacenter }
    }

    /// Returns a description of the host's raft role and a description of its log.
    #[must_use]
    pub fn describe(&self) -> [String; 2] {
        let Some(raft) = &self.raft else {
            return [if self.is_up { "client agent" } else { "down" }.to_owned(), String::new()];
        };
        let lease = self.lease.map_or_default(|left| format!(", lease {} left", text::span(left)));
        [
            format!("{} in term {}{lease}", raft.role, raft.term),
            format!("log {}, durable {}, commit {}", raft.last, raft.durable, raft.commit),
        ]
    }
}

impl Recording {
    /// Adds the recording of another datacenter.
    pub(crate) fn merge(&mut self, other: Self) {
        self.events.extend(other.events);
        self.events.sort_by_key(|event| event.at);
        self.hosts.extend(other.hosts);
    }
}

/// The name of a host, such as `n4`, optionally qualified with its datacenter, such as `n4.dc2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostName {
    /// The zero-based host number.
    pub host: usize,
    /// The zero-based datacenter number.
    pub datacenter: Option<usize>,
}

impl FromStr for HostName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |word: &str, prefix: &str| {
            let number = word.strip_prefix(prefix).and_then(|digits| digits.parse::<usize>().ok()?.checked_sub(1));
            number.ok_or_else(|| format!("`{text}` is not a valid host name: expected a name such as n1, n2 or n1.dc2"))
        };
        Ok(match text.split_once('.') {
            Some((host, datacenter)) => Self { host: number(host, "n")?, datacenter: Some(number(datacenter, "dc")?) },
            None => Self { host: number(text, "n")?, datacenter: None },
        })
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let datacenter = self.datacenter.map(|number| format!(".{}", datacenter_name(number)));
        f.pad(&format!("{}{}", name(self.host), datacenter.unwrap_or_default()))
    }
}

/// Criteria that select events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// The level of detail.
    pub level: Level,
    /// The hosts whose events are selected, or empty to select all hosts. Cluster-wide faults match every host.
    pub hosts: Vec<HostName>,
    /// The earliest time to include.
    pub from: Instant,
    /// The latest time to include.
    pub to: Instant,
}

impl Filter {
    /// Returns whether an event is selected.
    #[must_use]
    pub fn selects(&self, event: &Event) -> bool {
        let hits_all = event.hosts.is_empty() && matches!(event.kind, Kind::Fault { .. } | Kind::Action);
        let concerns = |name: &HostName| {
            name.datacenter.is_none_or(|number| number == event.datacenter.unwrap_or(0))
                && (hits_all || event.hosts.contains(&name.host))
        };
        event.kind.level() <= self.level
            && (self.from..=self.to).contains(&event.at)
            && (self.hosts.is_empty() || self.hosts.iter().any(concerns))
    }
}
