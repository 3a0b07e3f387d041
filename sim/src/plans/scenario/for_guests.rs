//! Generates a cluster and its faults for testing guest programs.

use std::collections::BTreeMap;

use super::preset::BASE;
use super::{draw_host, draw_network, draw_pool};
use crate::traffic::workload::access;
use crate::world::fault::{self, Frame};
use crate::world::kernel::plan::{HostPlan, Plan};
use crate::world::kernel::rng::{Stream, stream};
use crate::world::kernel::zones::Zones;

/// The `performance.raft_multiplier` for these simulations, which equals the agent's default. It minimizes the number
/// of heartbeats, so the simulations finish sooner.
const RAFT_MULTIPLIER: u32 = 5;

/// The maximum duration of a pause or partition of an agent, in milliseconds.
const LONG_MS: u64 = 45_000;

/// The parameters that a test chooses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) servers: usize,
    pub(crate) client_agents: usize,
    pub(crate) has_access_control: bool,
    pub(crate) fault_ms: u64,
    pub(crate) liveness_ms: u64,
}

impl Shape {
    /// Generates a plan with these parameters and no workloads.
    pub(crate) fn draw(self, seed: u64) -> Plan {
        let rng = &mut stream(seed, Stream::Plan);
        let agents = self.servers + self.client_agents;
        let frame = Frame {
            hosts: agents,
            fault_ms: self.fault_ms,
            election_ms: 200 * u64::from(RAFT_MULTIPLIER),
            operated: false,
            pooled: false,
            long_ms: Some(LONG_MS),
        };
        let mut plan = Plan {
            seed,
            scenario: "locks".parse().expect("the `locks` scenario should exist"),
            raft_multiplier: RAFT_MULTIPLIER,
            hosts: (0..agents).map(|host| HostPlan { client: host >= self.servers, ..draw_host(rng) }).collect(),
            network: draw_network(rng),
            clients: Vec::new(),
            keys: 1,
            fault_ms: self.fault_ms,
            liveness_ms: self.liveness_ms,
            snapshots: None,
            pool: Some(draw_pool(rng, &BASE, 0)),
            limits: None,
            rare_choices: false,
            // Every election extends all sessions, so bugs in the handling of lost locks may show only in a fault-free
            // cluster.
            faults: if rng.one_in(4) { Vec::new() } else { fault::draw(rng, frame) },
            zones: Zones::default(),
            exact_faults: false,
            max_outage: None,
            datacenter: None,
            wan: None,
            workloads: BTreeMap::new(),
        };
        if self.has_access_control {
            access::add(&mut stream(seed, Stream::Workload(access::KEY, 0)), &mut plan);
        }
        plan
    }
}
