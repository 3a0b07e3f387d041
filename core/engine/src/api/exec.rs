//! Requests for collecting the output of a remote execution job. One agent collects the output on behalf of the client
//! that coordinates the job.
//!
//! Each request names the prefix of the job's keys. A token that may read those keys may also read the job's output.

mod commands;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub(crate) use commands::check_call;
pub use commands::{Commands, NamedCommand, Parameter};

use super::describe;
use crate::id::{PeerId, SessionId};
pub use crate::rules::acl::{NAMED_EVENT_PREFIX, NAMED_KEY_PREFIX, NAMED_SESSION_PREFIX};
use crate::time::Duration;

/// An operation on the collected output of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Makes this agent start collecting the job output that other agents send. The request is idempotent.
    Open {
        /// The prefix of the job's keys.
        prefix: String,
        /// The session that locks the job's keys.
        session: SessionId,
    },
    /// Returns the output that the client has not yet received. Blocks while there is no new output.
    Collect {
        /// The prefix of the job's keys.
        prefix: String,
        /// The session that locks the job's keys.
        session: SessionId,
        /// How much output the client has received from each node, keyed by node name. Nodes without output are
        /// omitted.
        progress: BTreeMap<String, Progress>,
        /// The maximum time to block. If it is `None`, the maximum wait time of blocking queries applies.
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

describe! {
    Request;
    // In addition to `WriteJob`, only the token that opened an inbox can read it. See `exec/collector.rs`.
    "exec.open": Self::Open { prefix, session } =>
        kind: LocalWrite, need: WriteJob(prefix, *session), objects: named([("prefix", prefix)]);
    "exec.collect": Self::Collect { prefix, session, .. } =>
        kind: LocalRead, need: WriteJob(prefix, *session), objects: named([("prefix", prefix)]);
    "exec.close": Self::Close { prefix, session } =>
        kind: LocalWrite, need: WriteJob(prefix, *session), objects: named([("prefix", prefix)]);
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

/// How much of one node's output the client has received and processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The sequence number of the first chunk that the client has not processed. This number provides backpressure: the
    /// command can write more output only after the number has increased.
    pub taken: u32,
    /// The sequence number of the first chunk that the client has not received. Earlier chunks are not sent again.
    pub have: u32,
}

/// The collector of a job's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inbox {
    /// The collector's ID. Only callers that may read the job learn this ID.
    pub id: Uuid,
    /// The agent that collects the output.
    pub peer: PeerId,
    /// The address at which other agents reach the collecting agent.
    pub address: SocketAddr,
}

/// A chunk of a command's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The name of the node that the command runs on.
    pub node: String,
    /// The chunk's sequence number within the command's output. Chunks that are sent directly and chunks that are
    /// written to the store share one sequence.
    pub number: u32,
    /// The output bytes. An empty chunk is a heartbeat, which shows that the command is still running.
    pub output: Bytes,
}
