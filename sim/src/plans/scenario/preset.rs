//! The choices from which a seed draws a plan.

use crate::world::fault::incidents::Incident;

/// A selection of features, and the ranges of the cluster's settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Preset<'a> {
    /// Possible numbers of servers. Each plan picks one at random.
    pub(super) servers: &'a [u64],
    /// Possible numbers of datacenters. Each plan picks one at random.
    pub(super) datacenters: &'a [u64],
    /// How many client agents run alongside the servers.
    pub(super) client_agents: ClientAgents,
    /// Possible raft multipliers. Each plan picks one at random.
    pub(super) multipliers: &'a [u32],
    /// Minimum and maximum number of key-value clients.
    pub(super) clients: (u64, u64),
    pub(super) deletes_trees: bool,
    /// Minimum and maximum duration of the fault phase.
    pub(super) fault_ms: (u64, u64),
    /// Maximum duration of a pause or partition. Set only in scenarios where these faults can last much longer than an
    /// election.
    pub(super) long_ms: Option<u64>,
    /// How often a plan uses small snapshot limits: `Some(n)` means one plan in `n`. Small limits make agents compact
    /// their logs frequently.
    pub(super) small_in: Option<u64>,
    /// Minimum size of a snapshot chunk. Scenarios with a larger store need larger chunks, or transfers would take too
    /// long.
    pub(super) piece_bytes: usize,
    /// Keys of the scenario's workloads in [`kinds`](crate::workload::kinds).
    pub(super) workloads: &'a [&'static str],
    /// Whether the agents form the cluster themselves, leave and return, and synchronize their services with the catalog.
    pub(super) is_pooled: bool,
    /// Possible intervals of that synchronization.
    pub(super) sync_ms: &'a [u64],
    /// Whether the operator makes [mistakes](crate::fault::mistakes).
    pub(super) has_mistakes: bool,
    /// Whether the faults form a [storm](crate::fault::storm).
    pub(super) is_storm: bool,
    /// Whether the fault phase ends with a [long fault](crate::fault::neighbours).
    pub(super) has_long_fault: bool,
    /// The incident that replaces all other faults.
    pub(super) incident: Option<Incident>,
    pub(super) scale: Scale,
}

/// How much a plan adds to its main schedule of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scale {
    /// The plan adds no outage or runaway client, and its clients stop soon after the faults.
    Bare,
    /// As `Bare`, but the clients continue for a few elections. A long fault replaces the schedule.
    Small,
    /// The plan may add any fault, and its clients continue in a settled cluster.
    Large,
}

/// The number of client agents in a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientAgents {
    /// No client agents.
    None,
    /// Up to two client agents.
    Few,
    /// One or two client agents.
    AtLeastOne,
    /// Usually up to six client agents, and occasionally up to 30.
    Many,
}

/// The settings of a preset that does not say otherwise.
pub(super) const BASE: Preset<'static> = Preset {
    servers: &[1, 2, 3, 3, 3, 5],
    datacenters: &[1],
    client_agents: ClientAgents::Few,
    multipliers: &[1, 1, 1, 2, 3, 5],
    clients: (0, 0),
    deletes_trees: false,
    fault_ms: (10_000, 25_000),
    long_ms: None,
    small_in: Some(3),
    piece_bytes: 2_000,
    workloads: &[],
    is_pooled: false,
    sync_ms: &[3_000, 10_000, 30_000],
    has_mistakes: false,
    is_storm: false,
    has_long_fault: false,
    incident: None,
    scale: Scale::Large,
};
