//! The monitors that find blocked ports, and client agents that cannot update the catalog. `conditions.rs` connects them
//! to the agent.

pub(super) mod catalog_warning;
pub(super) mod failed_probes;
pub(super) mod gossip_port;
pub(super) mod server_ports;

use crate::status::Condition;

/// The state of the monitors.
#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    /// The agent's problems as of the last inspection, including those that it does not gossip.
    pub(super) conditions: Vec<Condition>,
    pub(super) catalog_warning: catalog_warning::CatalogWarning,
    pub(super) failed_probes: failed_probes::FailedProbes,
    pub(super) gossip_port: gossip_port::GossipPort,
    pub(super) server_ports: server_ports::ServerPorts,
}
