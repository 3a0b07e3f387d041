//! The identity of a cluster, and whether an agent is ready to take its place in that cluster.
//!
//! Names and addresses get reused, so two IDs identify a cluster:
//!
//! - The *log ID* identifies one history of writes. It is random, and an operator cannot choose it. Servers with
//!   different log IDs never exchange raft messages.
//! - The *datacenter ID* identifies the cluster to its client agents and to other datacenters. An operator can pass it
//!   on to a rebuilt cluster.
//!
//! `docs/internals/identity.md` explains the design.

pub(crate) mod cluster;
mod log;

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use uuid::Uuid;

use crate::protocol::{Protocol, REMEDY};
use crate::trust::Rejection;

pub use cluster::LOG_ID_TAG;
pub(crate) use cluster::{Cluster, LABEL_TAGS, PARENT_LOG_TAG, has_other_log, prevailing_log};
pub use log::LogId;
pub(crate) use log::{LOG_ID_FILE, LogIdFile, LogIdentity, LogOrigin, PROMISE_FILE, SnapshotId};

/// What an agent knows about the cluster that it belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// The datacenter ID, if the agent knows it.
    pub datacenter_id: Option<Uuid>,
    /// The log ID, if the agent knows it. A cluster has none until protocol 11 is active.
    pub log_id: Option<LogId>,
    /// Whether this server's log has no ID or is older than its ID. Data without a log ID may then belong to that log.
    pub is_upgraded: bool,
    /// The agents of other clusters that this agent has recently refused.
    pub refusals: Vec<Refusal>,
}

/// A contact with an agent of another cluster. The `Display` text names both clusters and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The other agent's node name, if it is known.
    pub(crate) name: Option<String>,
    pub(crate) address: IpAddr,
    pub(crate) own: Side,
    pub(crate) other: Side,
}

impl Refusal {
    /// Returns whether this refusal is about the given agent. An unknown name matches any name.
    pub(crate) fn concerns(&self, name: Option<&str>, address: IpAddr) -> bool {
        self.address == address && self.name.as_deref().zip(name).is_none_or(|(own, other)| own == other)
    }
}

/// One of the two agents in a [`Refusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Side {
    pub(crate) cluster: Cluster,
    pub(crate) is_server: bool,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, address, own, other } = self;
        let role = if other.is_server { "server" } else { "client agent" };
        let name = name.as_ref().map_or_default(|name| format!(" {}", name.escape_debug()));
        write!(f, "{role}{name} at {address} belongs to another cluster ({}). ", other.cluster)?;
        write!(f, "This agent's cluster has {}. ", own.cluster)?;
        let (server, client) = if own.is_server { (own, other) } else { (other, own) };
        match (server.cluster.datacenter, client.cluster.datacenter) {
            _ if client.is_server => f.write_str(
                "Check which cluster has the data that you need. To move a server from the other one, empty its data \
                 directory, and restart it without -bootstrap or -bootstrap-expect=1",
            ),
            (Some(of_server), Some(of_client)) if server.is_server => write!(
                f,
                "If all servers were rebuilt, restart them with -datacenter-id={of_client}. To move only the client \
                 agent, restart it with -datacenter-id={of_server}"
            ),
            _ => f.write_str("To move a client agent, restart it with the other cluster's ID in -datacenter-id"),
        }
    }
}

/// An event that concerns the identity of a cluster or of one of its servers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Event {
    /// An agent of another cluster was refused. Repeated refusals of one agent are reported once.
    #[error("{0}")]
    Refused(Box<Refusal>),
    /// This server has found that it lacks entries that it had acknowledged.
    #[error(
        "this server has lost log entries that it had acknowledged, probably because its disk was rolled back. It does \
         not vote until it has caught up"
    )]
    LostState,
    /// This leader has demoted the named voter, which has lost its state.
    #[error(
        "demoting server {0} to a non-voter: its disk was emptied or rolled back. It is promoted again once it has \
         caught up"
    )]
    Demoted(String),
    /// A gossip pool has rejected a member or a packet at this address.
    #[error("ignoring the agent at {0}: {1}")]
    Stranger(IpAddr, Rejection),
    /// Two servers were prepared with different snapshots. Each text names a server and its snapshot.
    #[error(
        "not bootstrapping, because the servers have different snapshots: {0}, but {1}. Stop the server with the wrong \
         snapshot, and repeat `lictor snapshot bootstrap` there with the other servers' file and options"
    )]
    SnapshotsDiffer(String, String),
    /// This server was prepared with a snapshot, but is not configured to found a cluster.
    #[error(
        "this server has a snapshot for a new cluster, but does not found that cluster. Unless another server does, \
         restart all servers with -bootstrap-expect"
    )]
    CannotBootstrap,
    /// This server was prepared with a snapshot, and has met a cluster that did not start from that snapshot.
    #[error(
        "not joining the running cluster, because it did not start from this server's snapshot. If that cluster has \
         the wrong data, use `lictor snapshot restore` there. Then remove agent/bootstrap from this server's data \
         directory, and restart this server"
    )]
    SnapshotUnused,
    /// The named node is in the catalog, but its agent is not in the gossip pool.
    #[error(
        "the agent of node {0:?} has not joined this cluster. Start that agent, or the node is removed in a minute with \
         its services and sessions"
    )]
    AgentMissing(String),
    /// This leader, which has the given gossip address, is transferring its leadership to the named server.
    #[error(
        "no other server answers this leader's gossip, so it cannot detect dead nodes: transferring leadership to \
         server {1}. Check that the firewalls admit UDP and TCP to {0}"
    )]
    GossipBlocked(SocketAddr, String),
    /// The named server was prepared with a snapshot, but no server with that snapshot may propose a cluster.
    #[error(
        "not bootstrapping, because server {0} has a snapshot, but no server with that snapshot can found the cluster. \
         Restart all servers with the same -bootstrap-expect"
    )]
    SnapshotWithoutProposer(String),
    /// This server has declined to found a cluster, because its disk shows that one exists.
    #[error(
        "not bootstrapping, because this server's data directory holds a lost log or Consul's data. Join the existing \
         cluster, or prepare this server with `lictor snapshot bootstrap`. To start empty, use another data directory"
    )]
    DeclinesBootstrap,
    /// The named member is alive, but its newest protocol version is below the floor.
    #[error("refusing agent {0:?}, which supports only protocol version {1}. {REMEDY}")]
    TooOld(String, Protocol),
    /// This leader is transferring its leadership to the named server, which still serves agents below the floor.
    #[error("transferring leadership to server {0}, whose release still serves the agents that this server refuses")]
    YieldsToOlderServer(String),
    /// This leader does not add the named server, whose certificate lacks the name that the datacenter verifies.
    #[error(
        "not adding server {0:?}, because its TLS certificate is not a server's. Give it a certificate from `lictor tls \
         cert create -server`, or set verify_server_hostname to false on all agents"
    )]
    ServerUnnamed(String),
    /// This leader does not add the named server, because the cluster's key or TLS is not enforced yet.
    #[error("not adding server {0:?}: {reason}", reason = Rejection::Server)]
    ServerUntrusted(String),
}

/// The reason why an agent is not ready. See [`View::readiness`](crate::view::View::readiness).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    /// A client agent knows no live server of its cluster.
    #[error("this agent knows no live server of its cluster")]
    NoServers,
    /// The server has no contact with a leader.
    #[error("this server has no contact with a leader")]
    NoLeader,
    /// The server lacks the cluster's state, or lags by more than autopilot's `max_trailing_logs`.
    #[error("this server is still catching up with the leader")]
    CatchingUp,
    /// The server is a non-voter, or its promotion is not committed.
    #[error("this server is not a voter yet")]
    NotVoter,
    /// The server that this server replaces is still a voter.
    #[error("the server that this server replaces is still a voter: wait for autopilot, or remove that raft peer")]
    PredecessorVotes,
    /// The server is configured to join others, but has founded a cluster of its own, which another server refuses.
    #[error("this server is a cluster of its own, and another cluster refuses it: see `lictor status`")]
    Refused,
    /// A client agent knows a live server, but no server has answered it since its start.
    #[error("no server has answered this agent yet: check that it can connect to the server port, 8300 by default")]
    NoAnswer,
    /// Agents below the floor still work with the servers of an older release. The text names the agents.
    #[error("stop the upgrade of the servers: this release refuses old agents ({0}). {REMEDY}")]
    OldAgents(String),
    /// The server knew agents below the floor before its restart, and has not heard of them since.
    #[error("waiting to learn whether the agents that needed an upgrade before this server's restart are still alive")]
    UnseenOldAgents,
    /// The server has lost files that it relies on, or its data directory.
    #[error(
        "files in this server's data directory were deleted or replaced: see `lictor status` before you restart it"
    )]
    LostFiles,
    /// The cluster refuses to renew the agent's credentials.
    #[error("the cluster refuses this agent's identity, so the agent must enroll again: see its log")]
    MustEnroll,
    /// An enrolled agent has just started, and its first renewal is in progress.
    #[error("waiting for the cluster to confirm this agent's identity")]
    FirstRenewal,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::state_file::assert_same;

    #[test]
    fn log_id_file_matches_its_samples() {
        assert_same::<LogIdFile>(include_str!("../../samples/state-1/logid.txt"));
    }

    #[test]
    fn cluster_file_matches_its_samples() {
        assert_same::<Cluster>(include_str!("../../samples/state-1/cluster.txt"));
    }
}
