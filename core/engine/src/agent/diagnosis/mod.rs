//! The monitors that find blocked ports, a wrong wall clock, failing TLS handshakes, and client agents that cannot
//! update the catalog. `conditions.rs` connects them to the agent.

pub(super) mod catalog_warning;
pub(super) mod failed_probes;
pub(super) mod gossip_port;
pub(super) mod lockout;
pub(super) mod refusals;
pub(super) mod server_ports;
pub(super) mod tls_survey;
pub(super) mod wall_clock;

use std::collections::BTreeMap;

use crate::id::{Index, Ticket};
use crate::status::Condition;

/// The state of the monitors.
#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    /// The agent's problems as of the last inspection, including those that it does not gossip.
    pub(super) conditions: Vec<Condition>,
    pub(super) catalog_warning: catalog_warning::CatalogWarning,
    pub(super) failed_probes: failed_probes::FailedProbes,
    pub(super) gossip_port: gossip_port::GossipPort,
    pub(super) lockout: lockout::Lockout,
    pub(super) refusals: refusals::Refusals,
    pub(super) server_ports: server_ports::ServerPorts,
    pub(super) wall_clock: wall_clock::WallClock,
    /// The surveys of the requests for the TLS status. Each has a running handshake, but its caller may have hung up.
    pub(super) surveys: BTreeMap<Ticket, tls_survey::Survey>,
    /// Whether the last inspection has shown an unfinished CA rotation.
    pub(super) is_rotating_ca: bool,
    /// The ID of the last trial handshake.
    pub(super) last_handshake: u64,
    /// The index of the last log entry at the previous inspection. A follower that still lacks that entry is lagging.
    pub(super) inspected_index: Index,
}
