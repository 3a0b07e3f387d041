//! Sessions, which hold locks (see `docs/reference/http.md`).
//!
//! A session belongs to a node. The session ends in any of these cases:
//!
//! - It is destroyed.
//! - It is not renewed within twice its TTL.
//! - One of its checks becomes critical or is deregistered.
//! - Its node is deregistered.
//! - Another machine replaces its [agent](Session::agent).
//!
//! When the session ends, each key that it holds is released or deleted. Those keys cannot be locked again until
//! [`Session::lock_delay`] has passed.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::health::SERF_CHECK_ID;
use super::{ReadOptions, describe};
use crate::id::{Index, PeerId, SessionId};
use crate::rules::acl::{JOB_SESSION_TTL, NAMED_SESSION_PREFIX};
use crate::time::Duration;

/// The maximum lock delay. Longer delays are capped at this value.
pub const MAX_LOCK_DELAY: Duration = Duration::from_secs(60);

/// The default lock delay.
pub const DEFAULT_LOCK_DELAY: Duration = Duration::from_secs(15);

/// A session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The ID, generated when the session is created.
    pub id: SessionId,
    /// A human-readable name, which need not be unique.
    pub name: String,
    /// The node that the session belongs to.
    pub node: String,
    /// The IDs of the checks that the session depends on, as the client sent them.
    pub checks: Vec<String>,
    /// The lock delay. After the session ends, its keys cannot be locked again for this long. The delay is at most
    /// [`MAX_LOCK_DELAY`].
    pub lock_delay: Duration,
    /// The action to take on the session's keys when the session ends.
    pub behavior: Behavior,
    /// The session's TTL. The session ends if it is not renewed within twice this time. A session without a TTL needs
    /// no renewal.
    pub ttl: Ttl,
    /// The index at which the session was created. Clients see no change to the session afterwards.
    pub create_index: Index,
    /// The checks, split into the lists that current Consul clients use. `None` if all checks are node checks.
    pub check_lists: Option<CheckLists>,
    /// The gossip ID of the agent whose `serfHealth` check the session depends on. `None` if the session lacks that check,
    /// or no leader has identified the agent yet. Only servers use this field, and a forwarded reply may omit it.
    pub agent: Option<PeerId>,
}

impl Session {
    /// Returns whether the session depends on the health of its node's agent.
    pub(crate) fn depends_on_agent(&self) -> bool {
        self.checks.iter().any(|check| check.eq_ignore_ascii_case(SERF_CHECK_ID))
    }

    /// Returns a minimal session for tests.
    #[cfg(test)]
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
            agent: None,
        }
    }
}

/// What happens to a session's keys when the session ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Behavior {
    /// The keys are released.
    #[default]
    Release,
    /// When the session ends, the keys that it has locked are deleted. This makes the keys ephemeral.
    Delete,
}

impl Behavior {
    /// Parses the name of a behavior. An empty name selects the default. Returns `None` for an unknown name.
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

/// A time to live, in both its original and its parsed form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ttl {
    /// The TTL as the client wrote it, in Go's duration format. This text is echoed back unchanged.
    pub text: String,
    /// The TTL in nanoseconds, or 0 for no TTL. Out-of-range values are rejected.
    pub nanos: i64,
}

impl Ttl {
    /// Returns the time to live, or `None` if there is none.
    #[must_use]
    pub fn duration(&self) -> Option<Duration> {
        u64::try_from(self.nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos)
    }
}

/// An unvalidated session definition from a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSession {
    /// A human-readable name.
    pub name: String,
    /// The node that the session belongs to. `None` selects the receiving agent's node.
    pub node: Option<String>,
    /// The IDs of the checks that the session depends on (see [`Session::checks`]). With `None`, the session depends
    /// only on [`SERF_CHECK_ID`].
    pub checks: Option<Vec<String>>,
    /// See [`Session::lock_delay`].
    pub lock_delay: Duration,
    /// The name of a [`Behavior`], or an empty string for the default.
    pub behavior: String,
    /// See [`Session::ttl`].
    pub ttl: Ttl,
    /// The checks, split into the lists that current Consul clients use. `None` if all checks are node checks.
    pub check_lists: Option<CheckLists>,
}

/// A session's checks, split into the lists that the client sent. The lists are only for display. [`Session::checks`]
/// determines which checks the session depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckLists {
    /// The contents of the `NodeChecks` field.
    pub node: Vec<String>,
    /// The contents of the `ServiceChecks` field.
    pub service: Vec<String>,
}

impl NewSession {
    /// Returns the node's name, which is empty until the receiving agent has filled in its own.
    fn node_name(&self) -> &str {
        self.node.as_deref().unwrap_or_default()
    }

    /// If the session is being created to run a named command, returns the command's name.
    ///
    /// An ACL `command` rule covers only sessions that have the `delete` behavior and at most a job's TTL, so any
    /// other session yields `None`.
    fn command(&self) -> Option<&str> {
        let is_ephemeral = self.ttl.duration().is_some_and(|ttl| ttl <= JOB_SESSION_TTL)
            && Behavior::named(&self.behavior) == Some(Behavior::Delete);
        self.name.strip_prefix(NAMED_SESSION_PREFIX).filter(|_| is_ephemeral)
    }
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

/// An operation on sessions. Session IDs are unparsed client input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Creates a session.
    Create(NewSession),
    /// Destroys a session. Destroying a nonexistent session is not an error.
    Destroy {
        /// The session's ID.
        id: String,
    },
    /// Renews a session that has a TTL, without writing to the log.
    Renew {
        /// The session's ID.
        id: String,
    },
    /// Reads one session.
    Info {
        /// The session's ID.
        id: String,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists the sessions of a node.
    Node {
        /// The node's name.
        node: String,
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
    /// Lists all sessions.
    List {
        /// The consistency mode and blocking options.
        read: ReadOptions,
    },
}

describe! {
    Request;
    "session.create": Self::Create(session) =>
        kind: Write, need: session.command().map_or_else(|| WriteSessions(session.node_name()), RunCommand),
        objects: named([("node", session.node_name())]);
    "session.destroy": Self::Destroy { id } =>
        kind: Write, need: WriteSession(id), objects: [Object::capability("session", id)],
        path: at("session/destroy/", id);
    "session.renew": Self::Renew { id } =>
        kind: Renewal, need: WriteSession(id), objects: [Object::capability("session", id)];
    "session.info": Self::Info { id, read } =>
        kind: Read(Table, read), need: Token, objects: [Object::capability("session", id)],
        path: at("session/info/", id);
    "session.node": Self::Node { node, read } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("session/node/", node);
    "session.list": Self::List { read } =>
        kind: Read(Table, read), need: Token, objects: [], path: at("session/list", "");
}
