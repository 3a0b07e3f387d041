//! The JSON types for raft, autopilot and the gossip keyring.

use std::collections::BTreeMap;

use lictor_base::api::Writes;

use crate::declare::Omit;

object! {
    /// The Raft configuration.
    RaftConfiguration / RaftConfigurationJson<'a> {
        /// The peers.
        "Servers" servers: Vec<RaftServer> => Vec<RaftServerJson<'a>>,
        /// The index of the configuration's log entry.
        "Index" index: u64,
    }
}

object! {
    /// A Raft peer.
    RaftServer / RaftServerJson<'a> {
        /// The ID.
        "ID" id: String => Uuid,
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The address of the server port.
        "Address" address: String => SocketAddr,
        /// Whether the peer is the leader.
        "Leader" leader: bool,
        /// The Raft protocol version, in Consul's numbering.
        "ProtocolVersion" protocol_version: String => &'a str,
        /// Whether the peer is a voter.
        "Voter" voter: bool,
    }
}

object! {
    /// The autopilot settings. Durations are strings such as `200ms`.
    Autopilot / AutopilotJson {
        /// Whether failed servers are removed.
        "CleanupDeadServers" cleanup_dead_servers: bool,
        /// How long a server may be out of contact with the leader and still count as healthy.
        "LastContactThreshold" last_contact_threshold: String,
        /// The maximum lag of a healthy server, in log entries.
        "MaxTrailingLogs" max_trailing_logs: u64,
        /// The minimum number of servers. Autopilot does not remove a failed server if fewer servers would remain.
        "MinQuorum" min_quorum: u64,
        /// How long a new server must be healthy before it becomes a voter.
        "ServerStabilizationTime" server_stabilization_time: String,
        /// A Consul Enterprise setting. Always empty in Lictor.
        "RedundancyZoneTag" redundancy_zone_tag: String => &'static str,
        /// A Consul Enterprise setting. Always `false` in Lictor.
        "DisableUpgradeMigration" disable_upgrade_migration: bool,
        /// A Consul Enterprise setting. Always empty in Lictor.
        "UpgradeVersionTag" upgrade_version_tag: String => &'static str,
        /// The index of the write that created the object.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the object.
        "ModifyIndex" modify_index: u64,
    }
}

object! {
    /// The health of the servers, as seen by the leader.
    ClusterHealth / ClusterHealthJson<'a> {
        /// Whether all servers are healthy.
        "Healthy" healthy: bool,
        /// How many more voters can fail without losing the quorum.
        "FailureTolerance" failure_tolerance: usize,
        /// The servers.
        "Servers" servers: Vec<ServerHealth> => Vec<ServerHealthJson<'a>>,
        /// A warning that writes are at risk or failing. Absent if writes work normally. Consul does not have this
        /// field.
        "Writes" [skip_serializing_if = "Omit::is_empty"] writes: Option<Writes>,
        /// The reason why writes fail. Consul does not have this field.
        "WriteFailure" [skip_serializing_if = "Omit::is_empty"] write_failure: Option<String>,
    }
}

object! {
    /// The health of one server.
    ServerHealth / ServerHealthJson<'a> {
        /// The ID.
        "ID" id: String => Uuid,
        /// The name of the node.
        "Name" name: String => &'a str,
        /// The address of the server port.
        "Address" address: String => SocketAddr,
        /// The gossip status, such as `alive`.
        "SerfStatus" serf_status: String => &'a str,
        /// The version of Consul's API that the server serves.
        "Version" version: String => &'a str,
        /// The server's release, if the queried agent is in the same datacenter. Consul does not have this field.
        "LictorVersion" [skip_serializing_if = "Omit::is_empty"] lictor_version: Option<String>,
        /// Whether the server is the leader.
        "Leader" leader: bool,
        /// The time since the last contact with the leader, such as `12ms`.
        "LastContact" last_contact: String,
        /// The term of the server's last log entry.
        "LastTerm" last_term: u64,
        /// The index of the server's last log entry.
        "LastIndex" last_index: u64,
        /// Whether the server is healthy.
        "Healthy" healthy: bool,
        /// Whether the server is a voter.
        "Voter" voter: bool,
        /// The time at which `healthy` last changed, in RFC 3339 format.
        "StableSince" stable_since: String,
        /// The reason why the server is unhealthy. Consul does not have this field.
        "Problem" [skip_serializing_if = "Omit::is_empty"] problem: Option<String>,
    }
}

object! {
    /// The encryption keys of one gossip pool.
    Keyring / KeyringJson<'a> {
        /// Whether this is the WAN pool.
        "WAN" wan: bool,
        /// The datacenter.
        "Datacenter" datacenter: String => &'a str,
        /// An error message for each node that did not report its encryption keys, by node name.
        "Messages" [skip_serializing_if = "Omit::is_empty"]
        messages: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// The number of nodes that have each key.
        "Keys" keys: BTreeMap<String, usize> => &'a BTreeMap<String, usize>,
        /// The number of nodes in the pool.
        "NumNodes" nodes: usize,
    }
}
