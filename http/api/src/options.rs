//! Settings of the translation.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Map, Value};

use crate::restrictions::Restrictions;

/// The settings of an agent that affect how requests are parsed and responses are shown.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The agent's datacenter, which is shown with each node. If it is empty, nodes are shown without one.
    pub datacenter: String,
    /// The datacenter whose servers store the ACL tokens; `None` without access control.
    pub acl_datacenter: Option<String>,
    /// The host names by which browsers may reach the agent, besides its addresses.
    pub allowed_hosts: Vec<String>,
    /// The blocked endpoints, and the addresses that may write.
    pub restrictions: Restrictions,
    /// Whether clients on other machines may register checks that run programs.
    pub remote_scripts: bool,
    /// Whether nodes of other datacenters are shown with their WAN addresses (`translate_wan_addrs`).
    pub translates_addresses: bool,
    /// The limit on connections from one address, which `/v1/agent/self` shows.
    pub connections_per_client: Option<usize>,
    /// The TLS settings that `/v1/agent/self` shows.
    pub tls: TlsSettings,
    /// The source of the time of day, for timestamps in responses. Without one, it is always the Unix epoch.
    pub clock: Option<fn() -> SystemTime>,
    /// The source of facts about the process, for `/v1/agent/self`.
    pub process: Option<Arc<dyn Process>>,
}

impl Options {
    /// Returns the defaults for an agent in this datacenter.
    #[must_use]
    pub fn new(datacenter: impl Into<String>) -> Self {
        Self { datacenter: datacenter.into(), ..Self::default() }
    }
}

/// Facts that only the process around the agent knows.
pub trait Process: fmt::Debug + Send + Sync {
    /// Returns the section `Stats.runtime`.
    fn runtime(&self) -> Value;

    /// Returns further keys of the section `DebugConfig`.
    fn debug_config(&self) -> Map<String, Value>;

    /// Returns further sections of `Stats`.
    fn statistics(&self) -> Map<String, Value> {
        Map::new()
    }
}

/// TLS settings of an agent, with the names of Consul's configuration keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// Whether clients and peers need a certificate.
    pub verify_incoming: bool,
    /// Whether connections to peers are encrypted, and their certificates verified.
    pub verify_outgoing: bool,
    /// File with trusted authorities; empty if there is none.
    pub ca_file: String,
    /// File with the agent's certificate; empty if there is none.
    pub cert_file: String,
    /// File with the key of the certificate; empty if there is none.
    pub key_file: String,
}
