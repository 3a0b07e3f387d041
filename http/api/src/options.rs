//! The agent settings that `Api` needs to translate requests and responses.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use lictor_core::id::PeerId;
use lictor_core::identity::NotReady;
use serde_json::{Map, Value};

use crate::restrictions::Restrictions;
use crate::ui_path::UiPath;

/// The agent settings that affect how requests are parsed and how responses are rendered.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The name of the agent's datacenter. If the name is not empty, it is added to each node in a response.
    pub datacenter: String,
    /// The datacenter whose servers store the ACL tokens, or `None` if access control is disabled.
    pub acl_datacenter: Option<String>,
    /// The host names that browsers may use to reach the agent, in addition to its addresses.
    pub allowed_hosts: Vec<String>,
    /// The blocked endpoints, and the addresses that may write.
    pub restrictions: Restrictions,
    /// The path at which the web UI is served besides `/ui/`.
    pub ui_path: Option<UiPath>,
    /// Whether responses use the WAN addresses for nodes of other datacenters (`translate_wan_addrs`).
    pub translates_addresses: bool,
    /// The limit on connections from one address, as reported by `/v1/agent/self`.
    pub connections_per_client: Option<usize>,
    /// The TLS settings, as reported by `/v1/agent/self`.
    pub tls: TlsSettings,
    /// The wall clock for timestamps in responses. If it is `None`, the time is always the Unix epoch.
    pub clock: Option<fn() -> SystemTime>,
    /// The source of information about the process, for `/v1/agent/self` and `/v1/agent/ready`.
    pub process: Option<Arc<dyn Process>>,
}

impl Options {
    /// Returns the default options for an agent in `datacenter`.
    #[must_use]
    pub fn new(datacenter: impl Into<String>) -> Self {
        Self { datacenter: datacenter.into(), ..Self::default() }
    }
}

/// A source of information about the process that runs the agent. The engine does not have this information.
pub trait Process: fmt::Debug + Send + Sync {
    /// Returns the `Stats.runtime` section of `/v1/agent/self`.
    fn runtime(&self) -> Value;

    /// Returns additional keys for the `DebugConfig` section.
    fn debug_config(&self) -> Map<String, Value>;

    /// Returns additional sections for `Stats`.
    fn statistics(&self) -> Map<String, Value> {
        Map::new()
    }

    /// Returns the release that a server runs, according to the agent's latest view.
    fn release_of(&self, _server: PeerId) -> Option<String> {
        None
    }

    /// Returns the readiness of the agent's latest view, or `None` if the process does not report readiness.
    fn readiness(&self) -> Option<Result<(), NotReady>> {
        None
    }
}

/// The TLS settings of an agent. The fields are named after Consul's configuration keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// Whether clients and peers need a certificate.
    pub verify_incoming: bool,
    /// Whether connections to peers are encrypted and the peers' certificates are verified.
    pub verify_outgoing: bool,
    /// The path of the file with the trusted CA certificates, or empty if there is none.
    pub ca_file: String,
    /// The path of the agent's certificate, or empty if there is none.
    pub cert_file: String,
    /// The path of the certificate's private key, or empty if there is none.
    pub key_file: String,
}
