//! The JSON objects for raft, autopilot, the gossip keyring and the reports for operators.

use std::collections::BTreeMap;

use lictor_base::api::Writes;

objects! {
    /// The servers of a datacenter.
    struct RaftConfiguration / RaftConfigurationJson<'a> {
        /// The servers.
        "Servers" servers: Vec<RaftServer> => Vec<RaftServerJson<'a>>,
        /// The index of the configuration.
        "Index" index: u64,
    }

    /// A server in the raft configuration.
    struct RaftServer / RaftServerJson<'a> {
        /// The UUID.
        "ID" id: String => Uuid,
        /// The name, or `(unknown)`.
        "Node" node: String => &'a str,
        /// The IP address and port.
        "Address" address: String => SocketAddr,
        /// Whether the server is the leader.
        "Leader" leader: bool,
        /// Always `3`.
        "ProtocolVersion" protocol_version: String => &'a str,
        /// Whether the server votes.
        "Voter" voter: bool,
    }

    /// The result of a leadership transfer.
    schema Transfer {
        "Success" success: bool = "Always true.",
    }

    /// The settings of autopilot.
    schema AutopilotSettings {
        "CleanupDeadServers"? cleanup_dead_servers: Value as "boolean" = "Removes dead servers.",
        "LastContactThreshold"? last_contact_threshold: Value as "duration" =
            "How long a healthy server may go without contact with the leader.",
        "MaxTrailingLogs"? max_trailing_logs: Value as "unsigned" =
            "How many log entries a healthy server may lag behind.",
        "ServerStabilizationTime"? server_stabilization_time: Value as "duration" =
            "How long a new server must be healthy before it votes.",
        "MinQuorum"? min_quorum: Value as "unsigned" = "Must be 0.",
        "RedundancyZoneTag"? redundancy_zone_tag: Value as "string" = "Must be empty.",
        "UpgradeVersionTag"? upgrade_version_tag: Value as "string" = "Must be empty.",
        "DisableUpgradeMigration"? disable_upgrade_migration: Value as "boolean" = "Must be false.",
        example = r#"{"CleanupDeadServers": true, "MaxTrailingLogs": 500}"#
    }

    /// The stored settings of autopilot.
    struct Autopilot / AutopilotJson {
        /// Removes dead servers.
        "CleanupDeadServers" cleanup_dead_servers: bool as "?",
        /// How long a healthy server may go without contact with the leader.
        "LastContactThreshold" last_contact_threshold: String as "duration?",
        /// How many log entries a healthy server may lag behind.
        "MaxTrailingLogs" max_trailing_logs: u64 as "?",
        /// Must be 0.
        "MinQuorum" min_quorum: u64 as "?",
        /// How long a new server must be healthy before it votes.
        "ServerStabilizationTime" server_stabilization_time: String as "duration?",
        /// Must be empty.
        "RedundancyZoneTag" redundancy_zone_tag: String as "?" => &'static str,
        /// Must be false.
        "DisableUpgradeMigration" disable_upgrade_migration: bool as "?",
        /// Must be empty.
        "UpgradeVersionTag" upgrade_version_tag: String as "?" => &'static str,
        /// The index of the write that created the settings.
        "CreateIndex" create_index: u64,
        /// The index of the last write that changed the settings.
        "ModifyIndex" modify_index: u64,
    }

    /// The health of a datacenter's servers.
    struct ClusterHealth / ClusterHealthJson<'a> {
        /// Whether all servers are healthy.
        "Healthy" healthy: bool,
        /// The number of further servers that may fail.
        "FailureTolerance" failure_tolerance: usize,
        /// The servers.
        "Servers" servers: Vec<ServerHealth> => Vec<ServerHealthJson<'a>>,
        /// The state of writes, if they do not work.
        "Writes"? writes: Option<Writes> as "string",
        /// The reason why writes fail.
        "WriteFailure"? write_failure: Option<String>,
    }

    /// The health of a server.
    struct ServerHealth / ServerHealthJson<'a> {
        /// The UUID.
        "ID" id: String => Uuid,
        /// The name, or `(unknown)`.
        "Name" name: String => &'a str,
        /// The IP address and port.
        "Address" address: String => SocketAddr,
        /// The state in gossip.
        "SerfStatus" serf_status: String as "'alive' | 'failed'" => &'a str,
        /// The version of Consul's API.
        "Version" version: String => &'a str,
        /// The release of Lictor.
        ///
        /// Absent unless the queried agent is in the same datacenter.
        "LictorVersion"? lictor_version: Option<String>,
        /// Whether the server is the leader.
        "Leader" leader: bool,
        /// The time since the last contact with the leader.
        "LastContact" last_contact: String as "duration",
        /// The term of the last log entry.
        "LastTerm" last_term: u64,
        /// The index of the last log entry.
        "LastIndex" last_index: u64,
        /// Whether the server is healthy.
        "Healthy" healthy: bool,
        /// Whether the server votes.
        "Voter" voter: bool,
        /// The time of the last change in health.
        "StableSince" stable_since: String as "time",
        /// The reason why the server is unhealthy.
        "Problem"? problem: Option<String>,
    }

    /// The health of a datacenter's servers, by ID.
    schema AutopilotState {
        "Healthy" healthy: bool = "Whether all servers are healthy.",
        "FailureTolerance" failure_tolerance: u64 = "The number of further servers that may fail.",
        "OptimisticFailureTolerance" optimistic_failure_tolerance: u64 = "The same as `FailureTolerance`.",
        "Servers" servers: BTreeMap<String, ServerState> = "The servers by ID.",
        "Leader" leader: Option<String> = "The ID of the leader.",
        "Voters" voters: Vec<String> = "The IDs of the voters.",
    }

    /// The health and role of a server.
    schema ServerState {
        ..health: ServerHealth,
        "NodeStatus" node_status: String = "The same as `SerfStatus`.",
        "NodeType" node_type: String = "Always `voter`.",
        "Status" status: String as "'leader' | 'voter' | 'non-voter'" = "The role.",
    }

    /// The size of the catalog.
    schema Usage {
        ..metadata: ReadMetadata,
        "Usage" usage: BTreeMap<String, DatacenterUsage> = "The counts, under the name of the datacenter.",
    }

    /// The size of one datacenter's catalog.
    schema DatacenterUsage {
        "Nodes" nodes: u64 = "The number of nodes.",
        "Services" services: u64 = "The number of service names.",
        "ServiceInstances" service_instances: u64 = "The number of instances.",
        "BillableServiceInstances" billable_service_instances: u64 =
            "The number of instances, without the servers' own.",
        "ConnectServiceInstances" connect_service_instances: Value = "Always empty.",
    }

    /// The load on a server.
    schema Load {
        "Server" server: String = "The name of the server.",
        "Seconds" seconds: f64 = "The measured period.",
        "Callers" callers: Vec<Caller> = "The heaviest callers.",
        "Others" others: Cost = "The sum of all other callers.",
    }

    /// The cost of requests.
    schema Cost {
        "Requests" requests: u64 = "The number of requests.",
        "Rows" rows: u64 = "The number of rows.",
        "Bytes" bytes: u64 = "The number of bytes.",
        "Weight" weight: u64 = "The combined cost, by which callers are sorted.",
    }

    /// A source of load.
    schema Caller {
        ..cost: Cost,
        "Agent" agent: String = "The agent that received the requests.",
        "AccessorID" accessor_id: String = "The token, or an empty string.",
        "Endpoint" endpoint: String = "The kind of request.",
    }

    /// The size of the stored data. `Bytes`, `Quota` and `Tables` are `null` without `operator:read`.
    schema Storage {
        "Bytes" bytes: Option<u64> = "The bytes that count toward the quota.",
        "Quota" quota: Option<Quota> = "The quota.",
        "Tables" tables: Option<BTreeMap<String, u64>> = "The bytes of each table.",
        "Prefixes" prefixes: Vec<StoredPrefix> = "The largest folders and keys.",
        "Others" others: StoredPrefix = "The sum of all other folders and keys.",
    }

    /// The storage quota.
    schema Quota {
        "Bytes" bytes: u64 = "The quota.",
        "HardLimit" hard_limit: u64 = "The size from which all growth is refused.",
        "Enforced" enforced: bool = "Whether the quota is enforced.",
    }

    /// The size of a folder or key.
    schema StoredPrefix {
        "Prefix" prefix: String = "The folder or key.",
        "Keys" keys: u64 = "The number of keys.",
        "Bytes" bytes: u64 = "The size.",
    }

    /// What a token can see.
    schema Visibility {
        "Filtered" filtered: bool = "Whether the token's rules can hide nodes or services.",
    }

    /// The gossip keys of one pool.
    struct Keyring / KeyringJson<'a> {
        /// Whether this is the WAN pool.
        "WAN" wan: bool,
        /// The datacenter.
        "Datacenter" datacenter: String => &'a str,
        /// The errors by node.
        "Messages"? messages: BTreeMap<String, String> => &'a BTreeMap<String, String>,
        /// The number of nodes that have each key.
        "Keys" keys: BTreeMap<String, usize> => &'a BTreeMap<String, usize>,
        /// The number of nodes in the pool.
        "NumNodes" nodes: usize,
    }

    /// A gossip encryption key.
    schema GossipKey {
        "Key" key: String as "base64" = "The key.",
        example = r#"{"Key": "3lg9DxVfKNzI8O+IQ5Ek+Q=="}"#
    }
}
