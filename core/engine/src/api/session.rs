//! Sessions, which hold locks (`http-api.txt`, "Session").
//!
//! A session belongs to a node. It ends when it is destroyed, when it is not renewed for twice its TTL, when one of its
//! checks becomes critical or is deregistered, or when its node is deregistered. Then each key that it holds is
//! released or deleted, and nobody can lock that key for [`Session::lock_delay`].

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ReadOptions;
use crate::id::{Index, SessionId};
use crate::time::Duration;

/// The longest lock delay. Longer ones are reduced to it.
pub const MAX_LOCK_DELAY: Duration = Duration::from_secs(60);

/// The lock delay of sessions that specify none.
pub const DEFAULT_LOCK_DELAY: Duration = Duration::from_secs(15);

/// A session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The ID, generated when the session is created.
    pub id: SessionId,
    /// A name for people; need not be unique.
    pub name: String,
    /// The node that the session belongs to.
    pub node: String,
    /// The IDs of the node's checks that the session depends on, as the client gave them.
    pub checks: Vec<String>,
    /// How long a key that the session held when it ended cannot be locked. At most [`MAX_LOCK_DELAY`].
    pub lock_delay: Duration,
    /// What happens to the session's keys when it ends.
    pub behavior: Behavior,
    /// The session ends if it is not renewed for twice this time. Without a TTL it needs no renewal.
    pub ttl: Ttl,
    /// The index at which the session was created. A session never changes afterwards.
    pub create_index: Index,
    /// The checks as today's clients name them; `None` if all are checks of the node.
    pub check_lists: Option<CheckLists>,
}

#[cfg(test)]
impl Session {
    /// Returns a session without any options.
    pub(crate) fn plain() -> Self {
        Self {
            id: SessionId(uuid::Uuid::nil()),
            name: String::new(),
            node: "n".to_owned(),
            checks: Vec::new(),
            lock_delay: Duration::ZERO,
            behavior: Behavior::Release,
            ttl: Ttl::default(),
            check_lists: None,
            create_index: Index(1),
        }
    }
}

/// What happens to the keys that a session holds when it ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Behavior {
    /// The keys are released.
    #[default]
    Release,
    /// The keys are deleted: such keys are called ephemeral.
    Delete,
}

impl Behavior {
    /// Parses the name of a behavior; an empty one is the default. Returns `None` for an unknown one.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "" | "release" => Some(Self::Release),
            "delete" => Some(Self::Delete),
            _ => None,
        }
    }
}

impl fmt::Display for Behavior {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Release => "release",
            Self::Delete => "delete",
        })
    }
}

/// A time to live, as text and as a number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ttl {
    /// The client's text in Go's notation, shown as it was given.
    pub text: String,
    /// Nanoseconds; 0 for none. Values out of bounds are rejected.
    pub nanos: i64,
}

impl Ttl {
    /// Returns the time to live; `None` if there is none.
    #[must_use]
    pub fn duration(&self) -> Option<Duration> {
        u64::try_from(self.nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos)
    }
}

/// The definition of a session as the client gave it, not yet validated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSession {
    /// A name for people.
    pub name: String,
    /// The node that the session is to belong to; if absent, the receiving agent's.
    pub node: Option<String>,
    /// See [`Session::checks`]; if absent, [`SERF_CHECK_ID`](super::health::SERF_CHECK_ID) alone.
    pub checks: Option<Vec<String>>,
    /// See [`Session::lock_delay`].
    pub lock_delay: Duration,
    /// The name of a [`Behavior`], or empty.
    pub behavior: String,
    /// See [`Session::ttl`].
    pub ttl: Ttl,
    /// The checks as today's clients name them; `None` if all are checks of the node.
    pub check_lists: Option<CheckLists>,
}

/// The lists in which a client has named the checks of a session. They are only shown: [`Session::checks`] has all that count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckLists {
    /// `NodeChecks`.
    pub node: Vec<String>,
    /// `ServiceChecks`.
    pub service: Vec<String>,
}

impl Default for NewSession {
    fn default() -> Self {
        Self {
            check_lists: None,
            name: String::new(),
            node: None,
            checks: None,
            lock_delay: DEFAULT_LOCK_DELAY,
            behavior: String::new(),
            ttl: Ttl::default(),
        }
    }
}

/// An operation on sessions. IDs are the text that the client gave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Creates a session.
    Create(NewSession),
    /// Destroys a session. A session that does not exist is no error.
    Destroy {
        /// The session's ID.
        id: String,
    },
    /// Renews a session with a TTL. Writes nothing to the log.
    Renew {
        /// The session's ID.
        id: String,
    },
    /// Reads one session.
    Info {
        /// The session's ID.
        id: String,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists the sessions of a node.
    Node {
        /// The node's name.
        node: String,
        /// Consistency and blocking.
        read: ReadOptions,
    },
    /// Lists all sessions.
    List {
        /// Consistency and blocking.
        read: ReadOptions,
    },
}
