//! The output of remote execution jobs, collected on one agent for the client that coordinates the job.
//!
//! Whoever may read a job's keys may read its output: each request names the prefix of these keys.

mod commands;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub(crate) use commands::check_call;
pub use commands::{Commands, NamedCommand, Parameter};

use crate::id::{PeerId, SessionId};
pub use crate::rules::acl::{NAMED_EVENT_PREFIX, NAMED_KEY_PREFIX, NAMED_SESSION_PREFIX};
use crate::time::Duration;

/// An operation on the collected output of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Starts to collect the output of a job on this agent, as far as other agents send it. Idempotent.
    Open {
        /// The prefix of the job's keys.
        prefix: String,
        /// The session that locks the job's keys.
        session: SessionId,
    },
    /// Returns the output that the client does not have yet; blocks while there is none.
    Collect {
        /// The prefix of the job's keys.
        prefix: String,
        /// The session that locks the job's keys.
        session: SessionId,
        /// What the client already has, by node name. Nodes without output are left out.
        progress: BTreeMap<String, Progress>,
        /// How long to block; if absent, as long as a blocking query may.
        wait: Option<Duration>,
    },
    /// Stops collecting the output of a job.
    Close {
        /// The prefix of the job's keys.
        prefix: String,
        /// The session that locks the job's keys.
        session: SessionId,
    },
}

impl Request {
    /// Returns the prefix of the job's keys.
    #[must_use]
    pub fn prefix(&self) -> &str {
        match self {
            Self::Open { prefix, .. } | Self::Collect { prefix, .. } | Self::Close { prefix, .. } => prefix,
        }
    }

    /// Returns the session of the job.
    #[must_use]
    pub const fn session(&self) -> SessionId {
        match self {
            Self::Open { session, .. } | Self::Collect { session, .. } | Self::Close { session, .. } => *session,
        }
    }
}

/// The client's progress in the output of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of the first piece that the client has not processed. The command may write more only as this number
    /// grows.
    pub taken: u32,
    /// The number of the first piece that the client has not received. Earlier pieces are not sent again.
    pub have: u32,
}

/// The collector of a job's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inbox {
    /// The collector's ID, known only to those who may read the job.
    pub id: Uuid,
    /// The agent that collects the output.
    pub peer: PeerId,
    /// The address at which other agents reach it.
    pub address: SocketAddr,
}

/// A piece of a command's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The name of the node that the command runs on.
    pub node: String,
    /// The piece's number among all pieces of the command, including those in the store.
    pub number: u32,
    /// The output; empty if the piece only shows that the command still runs.
    pub output: Bytes,
}
