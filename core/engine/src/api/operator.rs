//! Operations on the cluster itself, for its operators (`operator-http.txt`): Raft's members and autopilot.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::ReadOptions;
use crate::error::CommitFailure;
use crate::id::{Index, PeerId, Term};
use crate::time::Duration;

/// An operation on the cluster itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns the members of the Raft configuration. With `?stale` any server answers.
    RaftConfiguration {
        /// The consistency; the read never blocks.
        read: ReadOptions,
    },
    /// Removes a server from the Raft configuration.
    RemovePeer(Peer),
    /// Adds a server to the Raft configuration, as a non-voter at first, or updates its address. Agents make this call
    /// as they discover each other; there is no such call over HTTP.
    AddPeer {
        /// The server's stable ID.
        id: PeerId,
        /// The address at which peers reach the server.
        address: SocketAddr,
    },
    /// Transfers leadership.
    TransferLeader {
        /// The transfer target; if absent, the most up-to-date server.
        to: Option<PeerId>,
    },
    /// Returns the settings of autopilot.
    AutopilotConfiguration {
        /// The consistency; the read never blocks.
        read: ReadOptions,
    },
    /// Replaces the settings of autopilot.
    SetAutopilotConfiguration {
        /// The new settings, all of them.
        settings: Autopilot,
        /// `?cas=`: the modify index that the current settings must have.
        cas: Option<Index>,
    },
    /// Returns the health of the servers.
    AutopilotHealth,
    /// Counts what the catalog has.
    Usage {
        /// Consistency.
        read: ReadOptions,
    },
    /// Returns the recent activity that the answering server has recorded. Needs no `operator` rule: the result is filtered.
    Activity {
        /// The maximum number of events.
        events: usize,
        /// Whether to return the times of the failing checks.
        with_failing: bool,
        /// The consistency; the read never blocks.
        read: ReadOptions,
    },
}

/// A server, as an operator names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    /// The server's address, as the operator wrote it.
    Address(String),
    /// The server's stable ID, as the operator wrote it.
    Id(String),
}

/// The members of the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftConfiguration {
    /// All members.
    pub servers: Vec<RaftServer>,
    /// The index of the log entry with this configuration. It may not be committed yet.
    pub index: Index,
}

/// A member of the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftServer {
    /// The server's stable ID.
    pub id: PeerId,
    /// The server's node name; `None` if unknown.
    pub node: Option<String>,
    /// The address at which peers reach the server.
    pub address: SocketAddr,
    /// Whether the server is the leader.
    pub leader: bool,
    /// Whether the server is a voter.
    pub voter: bool,
}

/// The settings of autopilot, which manages the servers on the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autopilot {
    /// Whether a dead server is removed once another can replace it.
    pub cleanup_dead_servers: bool,
    /// The longest time since the last contact with the leader at which a server is healthy.
    pub last_contact_threshold: Duration,
    /// The largest number of missing log entries at which a server is healthy.
    pub max_trailing_logs: u64,
    /// How long a new server must be healthy before it becomes a voter.
    pub server_stabilization_time: Duration,
    /// The index at which the settings were first written; 0 if never.
    pub create_index: Index,
    /// The index at which the settings were last written; 0 if never.
    pub modify_index: Index,
}

impl Default for Autopilot {
    fn default() -> Self {
        Self {
            cleanup_dead_servers: true,
            last_contact_threshold: Duration::from_millis(200),
            max_trailing_logs: 250,
            server_stabilization_time: Duration::from_secs(10),
            create_index: Index(0),
            modify_index: Index(0),
        }
    }
}

/// The health of the servers, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Whether all servers are healthy.
    pub healthy: bool,
    /// The number of voters that may fail before the healthy ones are no quorum.
    pub failure_tolerance: usize,
    /// The health of each server.
    pub servers: Vec<ServerHealth>,
    /// The reason why writes fail, if they do.
    pub write_failure: Option<CommitFailure>,
}

impl Health {
    /// Returns what clients can expect of writes. `lictor status`, the UI and the metrics all show this verdict.
    #[must_use]
    pub fn writes(&self) -> Writes {
        let voters = self.servers.iter().filter(|server| server.voter);
        if self.write_failure.is_some() {
            Writes::Failing
        } else if voters.clone().filter(|voter| voter.healthy).count() <= voters.count() / 2 {
            Writes::AtRisk
        } else {
            Writes::Working
        }
    }
}

/// The state of writes in a cluster with a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Writes {
    /// A quorum of the voters is healthy.
    Working,
    /// The healthy voters are no quorum, so writes may stall.
    AtRisk,
    /// The leader cannot commit.
    Failing,
}

/// The reason why a server is not healthy. The text describes the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Problem {
    /// The server does not answer the leader.
    #[error("silent")]
    Silent,
    /// The server's disk has no space for the log.
    #[error("out of disk space")]
    DiskFull,
    /// The server's disk hangs or is too slow. A follower before protocol 10 reports a full disk this way, too.
    #[error("slowed by its disk")]
    DiskSlow,
    /// The server answers, but has taken none of the entries that it lacks for seconds.
    #[error("not replicating")]
    NotReplicating,
    /// The server lacks more entries than [`Autopilot::max_trailing_logs`].
    #[error("lagging")]
    Lagging,
    /// The server leads and cannot commit.
    #[error("unable to commit")]
    CannotCommit,
}

/// The health of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerHealth {
    /// The server's stable ID.
    pub id: PeerId,
    /// The server's node name; `None` if unknown.
    pub node: Option<String>,
    /// The address at which peers reach the server.
    pub address: SocketAddr,
    /// Whether the server is the leader.
    pub leader: bool,
    /// Whether the server is a voter.
    pub voter: bool,
    /// Whether the server is healthy.
    pub healthy: bool,
    /// Whether the server has been silent for so long that it counts as dead.
    pub dead: bool,
    /// The time since the server's last contact with the leader; zero on the leader itself.
    pub last_contact: Duration,
    /// The term of the last entry that the server is known to have.
    pub last_term: Term,
    /// The index of the last entry that the server is known to have.
    pub last_index: Index,
    /// How long `healthy` has had its value.
    pub stable_for: Duration,
    /// The reason why the server is not healthy. A leader before protocol 10 gives none.
    pub problem: Option<Problem>,
}

/// The size of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of names of services.
    pub services: usize,
    /// The number of their instances.
    pub instances: usize,
    /// The number of instances that are servers.
    pub servers: usize,
}
