//! The event log: what happened in a run, as a list of events with a kind and a sentence each. The printed log, the
//! [story and the picture](crate::explain) of a failure are all made of this list.
//!
//! Recording draws no random numbers and schedules nothing, so a run is the same with and without it.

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

/// The text between the quoted key and the holder in an event of [`Kind::Lock`].
pub(crate) const HELD_BY: &str = " is held by ";

/// Returns the name of a datacenter, given its number from 0.
pub(crate) fn datacenter_name(number: usize) -> String {
    format!("dc{}", number + 1)
}

/// Amount of detail in an event log. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Leaders, members, faults, and what clients were told.
    Cluster,
    /// Messages, votes, snapshots, and the beginnings of calls.
    Messages,
    /// Logs, disks, and all that agents report.
    All,
}

/// Kind of an event, with what a story or a picture needs to know of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A fault begins.
    Fault {
        /// Its end: the time of the event if it takes none, [`Instant::NEVER`] if it stays.
        until: Instant,
    },
    /// Something that a fault or a workload has scheduled takes place, mostly the end of a fault.
    Action,
    /// An agent starts.
    Up,
    /// An agent stops.
    Down,
    /// A server has another role, term or leader.
    Role {
        /// The role.
        role: Role,
        /// The term.
        term: Term,
    },
    /// A leader says why it steps down.
    StepDown,
    /// A server gives its vote to another one.
    Vote {
        /// The term.
        term: Term,
    },
    /// The members of raft or of the pool change.
    Members,
    /// A snapshot is taken, sent or installed.
    Snapshot,
    /// Something happens to entries of a server's log.
    Log {
        /// What happens.
        change: LogChange,
        /// First entry.
        first: Index,
        /// Last entry.
        last: Index,
    },
    /// An agent sends a message. The event's first host is the sender.
    Message {
        /// Host that it is for, unless that is in another datacenter or nowhere.
        to: Option<usize>,
        /// Whether it belongs to an election or a transfer of leadership.
        is_election: bool,
        /// Times at which it arrives: none, one or two.
        arrivals: [Option<Instant>; 2],
    },
    /// A client begins a call.
    Call {
        /// The call.
        id: CallId,
    },
    /// A call ends for its client.
    Answer {
        /// The call.
        id: CallId,
        /// When it began.
        since: Instant,
        /// How it ended.
        ending: Ending,
    },
    /// A client does or concludes something between its calls.
    Client,
    /// The committed log creates or ends a session or a lock delay.
    Session,
    /// A write of the log is handed to a disk, or has reached it.
    Disk,
    /// Anything else.
    Detail,
    /// A leader gets a lease, and renews it without a gap.
    Lease {
        /// The end of the last renewal, on the world's clock. It may lie after the end of the run.
        until: Instant,
    },
    /// A session acquires a lock, according to the committed log.
    Lock {
        /// When the session released or lost the lock, or [`Instant::NEVER`] if it holds the lock at the end of the run.
        until: Instant,
    },
    /// A fault changes the rate of a host's clock.
    Clock {
        /// The gain of the clock from now on, in parts per million.
        drift_ppm: i32,
    },
}

/// Role of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It follows, or asks for pre-votes.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It leads.
    Leader,
}

/// Change of entries in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogChange {
    /// They are in the server's memory.
    Appended,
    /// The server takes them for durable.
    Durable,
    /// The server takes them for committed.
    Committed,
    /// They are removed or replaced.
    Truncated,
}

/// End of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// A read was answered.
    Read,
    /// Any other request was answered.
    Done,
    /// The request was refused, and has no effect.
    Refused,
    /// The client does not know whether the request has an effect.
    Unknown,
}

/// Part that an event has in a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// None that is known.
    None,
    /// The violation contradicts it.
    Evidence,
    /// It is the violation.
    Violation,
}

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Time on the world's clock.
    pub at: Instant,
    /// Number of the datacenter, if there are several.
    pub datacenter: Option<usize>,
    /// Hosts that it concerns. The first one is where it happens.
    pub hosts: Vec<usize>,
    /// Its kind.
    pub kind: Kind,
    /// Its part in the violation that ends the run.
    pub part: Part,
    /// Description, with long values cut.
    pub text: String,
}

/// State of a host at the end of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostState {
    /// Number of its datacenter, if there are several.
    pub datacenter: Option<usize>,
    /// Number of the host.
    pub host: usize,
    /// Whether it is a server.
    pub is_server: bool,
    /// Whether its agent runs.
    pub is_up: bool,
    /// State of raft, on a server that runs.
    pub raft: Option<Status>,
    /// Remaining time of its leader lease, by its own clock.
    pub lease: Option<Duration>,
}

/// Events of a run, and the state that they led to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    /// Events, by time.
    pub events: Vec<Event>,
    /// All hosts at the end.
    pub hosts: Vec<HostState>,
}

impl Kind {
    /// Returns the lowest level that shows such events.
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
            | Self::Client => Level::Cluster,
        }
    }

    /// Returns the word that stands before such events.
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
    /// Delay from which on a message counts as late.
    const LATE: Duration = Duration::from_millis(50);

    /// Returns the description with the fate of a message and the datacenter. The description has at most `width` characters.
    #[must_use]
    pub fn sentence(&self, width: usize) -> String {
        let mut sentence = match (self.kind, self.text.split_once(" -> ")) {
            // A long request must leave room for its response.
            (Kind::Answer { .. }, Some((request, response))) => {
                let room = width.saturating_sub(response.chars().count() + 4).max(width / 3 * 2);
                text::shorten(&format!("{} -> {response}", text::shorten(request, room)), width).into_owned()
            }
            _ => text::shorten(&self.text, width).into_owned(),
        };
        if let Kind::Lease { until } | Kind::Lock { until } = self.kind
            && until < Instant::NEVER
        {
            sentence += &format!(", until {} s", text::seconds(until));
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

    /// Returns when it began: for the end of a call, that is the call's beginning.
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

    /// Describes the state in two parts: the role, and the log.
    #[must_use]
    pub fn describe(&self) -> [String; 2] {
        let Some(raft) = &self.raft else {
            return [if self.is_up { "client agent" } else { "down" }.to_owned(), String::new()];
        };
        let lease = self.lease.map(|left| format!(", lease {} left", text::span(left))).unwrap_or_default();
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

/// Name of a host, such as `n4`, or of one in a certain datacenter, such as `n4.dc2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostName {
    /// Number of the host, from 0.
    pub host: usize,
    /// Number of the datacenter, from 0.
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

/// Selection of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Amount of detail.
    pub level: Level,
    /// Hosts whose events are wanted, or none for all. Faults of the whole cluster concern each of them.
    pub hosts: Vec<HostName>,
    /// Earliest time.
    pub from: Instant,
    /// Latest time.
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
