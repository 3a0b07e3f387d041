//! Administrative operations on the cluster, covering raft membership and autopilot (see `docs/reference/http.md`).

use std::net::SocketAddr;

pub use lictor_base::api::Writes;
use serde::{Deserialize, Serialize};

use super::kv::Key;
use super::{ReadOptions, describe};
use crate::error::CommitFailure;
use crate::id::{Index, PeerId, Term};
use crate::time::Duration;

/// An administrative operation on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns the members of the Raft configuration. With `?stale`, any server can answer.
    RaftConfiguration {
        /// The consistency mode. The read never blocks.
        read: ReadOptions,
    },
    /// Removes a server from the Raft configuration.
    RemovePeer(Peer),
    /// Adds a server to the Raft configuration as a non-voter, or updates its address. Agents send this request when
    /// they discover each other. The request is not available over HTTP.
    AddPeer {
        /// The server's stable ID.
        id: PeerId,
        /// The address at which peers reach the server.
        address: SocketAddr,
    },
    /// Transfers leadership.
    TransferLeader {
        /// The server to transfer to. `None` selects the most up-to-date server.
        to: Option<PeerId>,
    },
    /// Returns the autopilot settings.
    AutopilotConfiguration {
        /// The consistency mode. The read never blocks.
        read: ReadOptions,
    },
    /// Replaces the autopilot settings.
    SetAutopilotConfiguration {
        /// The complete new settings.
        settings: Autopilot,
        /// The modify index that the current settings must have (`?cas=`).
        cas: Option<Index>,
    },
    /// Returns the health of the servers.
    AutopilotHealth,
    /// Counts the nodes, services and instances in the catalog.
    Usage {
        /// The consistency mode.
        read: ReadOptions,
    },
    /// Returns the recent activity that the responding server has recorded. The request needs no `operator` permission,
    /// because the result includes only data that the caller's token may read.
    Activity {
        /// The maximum number of events.
        events: usize,
        /// Whether to also return the time at which each failing check entered its current status.
        with_failing: bool,
        /// The consistency mode. The read never blocks.
        read: ReadOptions,
    },
    /// Lists the locked keys and the lock delays below a prefix. Like a listing of keys, the request needs no `operator`
    /// permission.
    Locks {
        /// The prefix of the keys.
        prefix: Key,
        /// The consistency mode. The read never blocks.
        read: ReadOptions,
    },
}

describe! {
    Request;
    "operator.raft_configuration": Self::RaftConfiguration { read } =>
        kind: Read(Cluster, read), need: ReadOperator, objects: [], path: at("operator/raft/configuration", "");
    "operator.remove_peer.address": Self::RemovePeer(Peer::Address(address)) =>
        kind: Operate, need: WriteOperator, objects: named([("server", address)]);
    "operator.remove_peer.id": Self::RemovePeer(Peer::Id(id)) =>
        kind: Operate, need: WriteOperator, objects: named([("server", id)]);
    "operator.add_peer": Self::AddPeer { .. } =>
        kind: Operate, need: WriteOperator, objects: [];
    "operator.transfer_leader": Self::TransferLeader { to } =>
        kind: Operate, need: WriteOperator, objects: to.map(|id| Object::owned("server", id.0.to_string())),
        path: at("operator/raft/transfer-leader", "");
    "operator.autopilot_configuration": Self::AutopilotConfiguration { read } =>
        kind: Read(Cluster, read), need: ReadOperator, objects: [], path: at("operator/autopilot/configuration", "");
    "operator.set_autopilot_configuration": Self::SetAutopilotConfiguration { .. } =>
        kind: Write, need: WriteOperator, objects: [];
    "operator.autopilot_health": Self::AutopilotHealth =>
        kind: Inspect, need: ReadOperator, objects: [], path: at("operator/autopilot/health", "");
    "operator.usage": Self::Usage { read } =>
        kind: Read(Cluster, read), need: ReadOperator, objects: [];
    // The endpoint and the web UI remove the events of blocked objects from the reply.
    "operator.activity": Self::Activity { read, .. } =>
        kind: Read(Cluster, read), need: Token, objects: [], path: at("", "");
    "operator.locks": Self::Locks { prefix, read } =>
        kind: Read(Cluster, read), need: ListKeys(prefix), objects: [Object::prefix(prefix)], path: at("kv/", prefix);
}

/// An operator's reference to a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    /// The server's address, as unparsed input.
    Address(String),
    /// The server's stable ID, as unparsed input.
    Id(String),
}

/// The members of the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftConfiguration {
    /// All members.
    pub servers: Vec<RaftServer>,
    /// The index of the log entry that holds this configuration. The entry may not be committed yet.
    pub index: Index,
}

/// A member of the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftServer {
    /// The server's stable ID.
    pub id: PeerId,
    /// The server's node name, or `None` if it is unknown.
    pub node: Option<String>,
    /// The address at which peers reach the server.
    pub address: SocketAddr,
    /// Whether the server is the leader.
    pub leader: bool,
    /// Whether the server is a voter.
    pub voter: bool,
}

/// The settings of autopilot. Autopilot runs on the leader and manages the set of servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autopilot {
    /// Whether a dead server is removed once another server can replace it.
    pub cleanup_dead_servers: bool,
    /// How long a server may go without contact with the leader and still count as healthy.
    pub last_contact_threshold: Duration,
    /// The maximum lag of a healthy server, in log entries.
    pub max_trailing_logs: u64,
    /// How long a new server must be healthy before it becomes a voter.
    pub server_stabilization_time: Duration,
    /// The index at which the settings were first written, or 0 if they have never been written.
    pub create_index: Index,
    /// The index at which the settings were last written, or 0 if they have never been written.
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
    /// The number of voters that can fail without the cluster losing its quorum.
    pub failure_tolerance: usize,
    /// The health of each server.
    pub servers: Vec<ServerHealth>,
    /// The reason why writes are failing, or `None` if they are not failing.
    pub write_failure: Option<CommitFailure>,
}

impl Health {
    /// Returns whether writes are working, at risk or failing. `lictor status`, the UI and the metrics all show this
    /// result.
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

/// The reason why a server is unhealthy. The `Display` text is a short phrase about the server, such as `lagging`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Problem {
    /// The server does not answer the leader.
    #[error("silent")]
    Silent,
    /// The server's disk has no space for the log.
    #[error("out of disk space")]
    DiskFull,
    /// The server's disk is stalled or too slow.
    #[error("slowed by its disk")]
    DiskSlow,
    /// The server responds, but its log is behind. It has not accepted any entries for several seconds.
    #[error("not replicating")]
    NotReplicating,
    /// The server lags by more than [`Autopilot::max_trailing_logs`] entries.
    #[error("lagging")]
    Lagging,
    /// The server is the leader but cannot commit entries.
    #[error("unable to commit")]
    CannotCommit,
}

/// The health of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerHealth {
    /// The server's stable ID.
    pub id: PeerId,
    /// The server's node name, or `None` if it is unknown.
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
    /// The time since the server's last contact with the leader. It is zero for the leader itself.
    pub last_contact: Duration,
    /// The term of the server's last known log entry.
    pub last_term: Term,
    /// The index of the server's last known log entry.
    pub last_index: Index,
    /// The time since `healthy` last changed.
    pub stable_for: Duration,
    /// The reason why the server is unhealthy.
    pub problem: Option<Problem>,
}

/// The size of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of distinct service names.
    pub services: usize,
    /// The number of service instances.
    pub instances: usize,
    /// The number of instances of the built-in `consul` service. Each server provides one instance.
    pub servers: usize,
}
