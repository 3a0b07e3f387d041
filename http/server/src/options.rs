//! The options that the host process passes to the HTTP server.

use std::path::PathBuf;
use std::time::Duration;

use lictor_api::TlsSettings;
use lictor_api::restrictions::Restrictions;

/// The HTTP server's limits, timeouts and other settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// The maximum number of open connections across all listeners. At the limit, a new connection replaces an unused
    /// one. If all are in use, it waits briefly and is then rejected.
    pub max_connections: usize,
    /// The maximum number of open connections from one address. If this field is `None`, one address may use three
    /// quarters of `max_connections`.
    pub max_connections_per_client: Option<usize>,
    /// The timeout for receiving a request's headers. It also serves as the idle timeout of a connection. The default
    /// is longer than the idle timeout of common clients, so that the client closes the connection first.
    pub header_timeout: Duration,
    /// The timeout for a stalled client. It applies while the client sends a request body or receives a response.
    pub body_stall: Duration,
    /// The maximum size of a value in bytes; see [`lictor_core::config::Limits::value_bytes`].
    pub value_bytes: usize,
    /// The maximum size of a transaction's body in bytes. Values count with their size in base64. See
    /// [`lictor_core::config::Limits::txn_bytes`].
    pub txn_bytes: usize,
    /// The size limit for restoring a snapshot, in bytes. It applies to both the compressed and the uncompressed size.
    pub snapshot_bytes: u64,
    /// The agent's datacenter, which is included with each node in responses. If empty, nodes are returned without a
    /// datacenter.
    pub datacenter: String,
    /// The datacenter whose servers store the ACL tokens, or `None` if access control is disabled.
    pub acl_datacenter: Option<String>,
    /// The host names that browsers may use to reach the agent, in addition to the agent's IP addresses. Web pages from
    /// these hosts may call the API.
    pub allowed_hosts: Vec<String>,
    /// The blocked endpoints, and the client addresses that are allowed to write.
    pub restrictions: Restrictions,
    /// The TLS settings that `/v1/agent/self` reports.
    pub tls: TlsSettings,
    /// Headers that are added to every response.
    pub response_headers: Vec<(String, String)>,
    /// Whether nodes of remote datacenters are shown with their WAN addresses (`translate_wan_addrs`).
    pub translates_addresses: bool,
    /// Whether the remote execution endpoint `/v1/exec` is enabled.
    pub remote_exec: bool,
    /// The directory that holds snapshots until they are verified. It needs enough free space for the whole archive.
    pub spool: PathBuf,
    /// The options of the web UI; `None` disables the UI.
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
            restrictions: Restrictions::default(),
            tls: TlsSettings::default(),
            response_headers: Vec::new(),
            translates_addresses: false,
            remote_exec: false,
            spool: std::env::temp_dir(),
            ui: None,
        }
    }
}

/// Information about the agent that the web UI displays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UiOptions {
    /// The agent's node name.
    pub node: String,
    /// The DNS domain.
    pub domain: String,
    /// Whether the agent is a server.
    pub is_server: bool,
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use lictor_core::acl::MAX_RULES_BYTES;
    use lictor_core::config::{Exec, Limits, Local};

    #[test]
    fn documented_limits_match_the_code() {
        let size = |bytes: usize| match bytes.trailing_zeros() {
            30.. => format!("{} GiB", bytes >> 30),
            20.. => format!("{} MiB", bytes >> 20),
            10.. => format!("{} KiB", bytes >> 10),
            _ => format!("{bytes} bytes"),
        };
        let count = |number: usize| format!("{},{:03}", number / 1000, number % 1000);
        let (limits, local, exec, http) =
            (Limits::default(), Local::default(), Exec::default(), crate::options::Options::default());
        let rows = [
            ("value of a key", size(limits.value_bytes)),
            ("key", size(limits.key_bytes)),
            ("transaction", format!("{} operations; {} of keys and values", limits.txn_ops, size(limits.txn_bytes))),
            ("rules of a token", size(MAX_RULES_BYTES)),
            ("snapshot to restore", format!("{} GiB", http.snapshot_bytes >> 30)),
            ("requests in progress on one agent", count(limits.open_calls)),
            ("blocking queries on one agent", count(limits.blocked_queries)),
            ("writes that a leader has not committed yet", size(limits.uncommitted_bytes)),
            ("services and checks registered with one agent", format!("{} each", count(local.services))),
            ("TTL of a session", format!("from {} s", limits.session_ttl_min.as_secs())),
            ("time that a request waits for a leader", format!("{} s", limits.leader_wait.as_secs())),
            ("pause while a client sends a body", format!("{} s", http.body_stall.as_secs())),
            ("commands that one agent runs at the same time", exec.jobs.to_string()),
            ("output of one command", format!("{} MiB", exec.output_bytes >> 20)),
        ];
        let page =
            fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/limits.md")).unwrap();
        for (what, limit) in rows {
            let row = page.lines().find(|line| line.starts_with(&format!("| {what} | ")));
            assert!(row.is_some_and(|row| row.contains(&format!("| {limit}"))), "{what}: {limit}, not {row:?}");
        }
    }
}
