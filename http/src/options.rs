//! Options of the HTTP server.

use std::path::PathBuf;
use std::time::Duration;

/// Limits of the HTTP server, and the directory for data that does not fit into memory.
#[derive(Clone, Debug)]
pub struct Options {
    /// Limit of open connections over all listeners. Further ones wait for a moment, and are then refused.
    pub max_connections: usize,
    /// Limit of open connections from one address. `None` leaves a quarter of all to others.
    pub max_connections_per_client: Option<usize>,
    /// Timeout for a request's head, and for an idle connection. It is longer than common clients keep idle
    /// connections, so that the client closes first.
    pub header_timeout: Duration,
    /// Timeout for a client that pauses within a request's body, or while it receives a large answer or a snapshot.
    pub body_stall: Duration,
    /// Limit of a value in bytes; see [`lictor_core::config::Limits::value_bytes`].
    pub value_bytes: usize,
    /// Limit of a transaction's body in bytes, with values in base64; see [`lictor_core::config::Limits::txn_bytes`].
    pub txn_bytes: usize,
    /// Limit of a snapshot to restore in bytes, both compressed and uncompressed.
    pub snapshot_bytes: u64,
    /// Datacenter of the agent, shown with each node; if empty, nodes are shown without one.
    pub datacenter: String,
    /// Datacenter whose servers store the ACL tokens; `None` without access control.
    pub acl_datacenter: Option<String>,
    /// Host names by which browsers may reach the agent, and whose pages may use it, besides its addresses.
    pub allowed_hosts: Vec<String>,
    /// TLS settings that `/v1/agent/self` shows.
    pub tls: TlsSettings,
    /// Headers that every response has.
    pub response_headers: Vec<(String, String)>,
    /// Whether clients on other machines may register checks that run programs.
    pub remote_scripts: bool,
    /// Whether nodes of other datacenters are shown with the addresses that are known there (`translate_wan_addrs`).
    pub translates_addresses: bool,
    /// Whether clients may run commands on many nodes (`/v1/exec`).
    pub remote_exec: bool,
    /// Directory for snapshots that are not yet verified. It needs as much space as the archive.
    pub spool: PathBuf,
    /// The web UI; `None` for none.
    pub ui: Option<UiOptions>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_connections: 16_384,
            max_connections_per_client: None,
            header_timeout: Duration::from_secs(300),
            body_stall: Duration::from_secs(30),
            value_bytes: lictor_core::config::Limits::default().value_bytes,
            txn_bytes: 2 * lictor_core::config::Limits::default().txn_bytes,
            snapshot_bytes: 64 << 30,
            datacenter: String::new(),
            acl_datacenter: None,
            allowed_hosts: Vec::new(),
            tls: TlsSettings::default(),
            response_headers: Vec::new(),
            remote_scripts: false,
            translates_addresses: false,
            remote_exec: false,
            spool: std::env::temp_dir(),
            ui: None,
        }
    }
}

/// What the web UI knows of its agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UiOptions {
    /// Name of the agent's node.
    pub node: String,
    /// Domain of the names in DNS.
    pub domain: String,
    /// Whether the agent is a server.
    pub is_server: bool,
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
