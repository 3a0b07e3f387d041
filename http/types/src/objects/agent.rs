//! The JSON types for the agent, gossip members and user events.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::coordinate::Coordinate;
use crate::declare::Omit;

object! {
    /// The description of an agent, as `/v1/agent/self` returns it.
    AgentInfo {
        /// The settings that every release reports.
        "Config" config: AgentConfig,
        /// The network coordinate.
        "Coord" coordinate: Option<Coordinate>,
        /// The agent's own member record in the LAN pool.
        "Member" member: Member,
        /// Statistics, by subsystem and name.
        "Stats" stats: BTreeMap<String, BTreeMap<String, String>>,
        /// The metadata of the node.
        "Meta" meta: BTreeMap<String, String>,
    }
}

impl AgentInfo {
    /// Returns one statistic, such as `stat("raft", "term")`.
    #[must_use]
    pub fn stat(&self, subsystem: &str, name: &str) -> Option<&str> {
        self.stats.get(subsystem)?.get(name).map(String::as_str)
    }
}

object! {
    /// The main settings of an agent.
    AgentConfig {
        /// The datacenter.
        "Datacenter" datacenter: String,
        /// The name of the node.
        "NodeName" node_name: String,
        /// The UUID of the node.
        "NodeID" node_id: String,
        /// Whether the agent is a server.
        "Server" server: bool,
        /// The version of Consul's API that the agent serves.
        "Version" version: String,
        /// The datacenter that stores the tokens. Empty if ACLs are disabled. Consul 1.0 and later omit this field.
        "ACLDatacenter" [skip_serializing_if = "Omit::is_empty"] acl_datacenter: Option<String>,
    }
}

object! {
    /// The result of a configuration reload.
    Reloaded {
        /// The changed settings that take effect only after a restart.
        "RestartRequired" restart_required: Vec<String>,
    }
}

object! {
    /// A member of a gossip pool.
    Member / MemberJson<'a> {
        /// The name of the node.
        "Name" name: String => &'a str,
        /// The IP address for gossip.
        "Addr" addr: String => IpAddr,
        /// The port for gossip.
        "Port" port: u16,
        /// The tags, such as `role` and `dc`.
        "Tags" tags: BTreeMap<String, String> => BTreeMap<&'a str, &'a str>,
        /// Serf's numeric status code. See [`Member::status_name`].
        "Status" status: u8,
        /// The minimum memberlist protocol version that the member reports.
        "ProtocolMin" protocol_min: u8,
        /// The maximum memberlist protocol version that the member reports.
        "ProtocolMax" protocol_max: u8,
        /// The memberlist protocol version in use.
        "ProtocolCur" protocol_cur: u8,
        /// The minimum Serf protocol version that the member reports.
        "DelegateMin" delegate_min: u8,
        /// The maximum Serf protocol version that the member reports.
        "DelegateMax" delegate_max: u8,
        /// The Serf protocol version in use.
        "DelegateCur" delegate_cur: u8,
    }
}

impl Member {
    /// Returns the status as `alive`, `leaving`, `left`, `failed` or `none`.
    #[must_use]
    pub const fn status_name(&self) -> &'static str {
        match self.status {
            1 => "alive",
            2 => "leaving",
            3 => "left",
            4 => "failed",
            _ => "none",
        }
    }

    /// Returns the value of a tag, or an empty string if the member does not have the tag.
    #[must_use]
    pub fn tag(&self, name: &str) -> &str {
        self.tags.get(name).map_or("", String::as_str)
    }
}

object! {
    /// A user event.
    Event / EventJson<'a> {
        /// The UUID.
        "ID" id: String => Uuid,
        /// The name.
        "Name" name: String => &'a str,
        /// The payload.
        "Payload" payload: Bytes => Option<Base64<'a>>,
        /// A regular expression that selects the receiving nodes by name.
        "NodeFilter" node_filter: String => &'a str,
        /// A regular expression that selects the receiving nodes by their services.
        "ServiceFilter" service_filter: String => &'a str,
        /// A regular expression that selects the receiving nodes by service tag. The tag must belong to a service that
        /// matches `ServiceFilter`.
        "TagFilter" tag_filter: String => &'a str,
        /// The version of the event format.
        "Version" version: u32,
        /// The Lamport time.
        "LTime" time: u64,
    }
}
