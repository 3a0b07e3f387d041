//! Plans: the hosts, the clients and the faults of one run. docs/reference/madsim.md describes their format.

mod draw;
mod fault;
mod file;

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

pub(crate) use fault::{Fault, Kind};
pub(crate) use file::{PlanFile, RequiredFault};
use lictor_sim::plan::Zones;
use serde::{Deserialize, Serialize};

use crate::report::count;
use crate::user_config::Overrides;

/// The maximum number of client agents. Each has its own threads and files, so a large cluster is too slow.
pub(crate) const MAX_CLIENT_AGENTS: usize = 32;

/// Everything that decides a run, besides the code and the user's configuration.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) servers: usize,
    pub(crate) client_agents: usize,
    pub(crate) zones: Zones,
    /// The agents' `performance.raft_multiplier`. If it is `None`, their configuration decides.
    pub(crate) raft_multiplier: Option<u32>,
    /// The number of clients of the workload `keys`, and the number of their keys.
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// The length of the fault phase.
    pub(crate) duration: Duration,
    /// How long the clients continue once the cluster has recovered.
    pub(crate) recovery: Duration,
    pub(crate) max_outage: Option<Duration>,
    pub(crate) workloads: BTreeSet<Workload>,
    pub(crate) driver: Driver,
    /// The settings of all agents that override their files and `raft_multiplier`.
    pub(crate) settings: Overrides,
    pub(crate) faults: Vec<Fault>,
}

/// The settings of the agents and their machines. `lictor-sim` has no counterpart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Driver {
    /// Whether ACLs deny by default.
    pub(crate) acl: bool,
    pub(crate) gossip_key: bool,
    /// Whether agents verify each other's certificates.
    pub(crate) tls: bool,
    /// Whether clients use HTTPS.
    pub(crate) https: bool,
    /// Whether agents write a log file, an audit log, a PID file and scheduled snapshots.
    pub(crate) files: bool,
    pub(crate) open_files: u64,
    pub(crate) memory_mib: u64,
    pub(crate) latency_us: u64,
    pub(crate) window_kib: usize,
    pub(crate) sync_us: u64,
    /// The probability that a task or thread waits for a processor, in parts per million.
    pub(crate) stall_ppm: u32,
    /// The probability that a client gives up in the middle of an exchange, in parts per million.
    pub(crate) give_up_ppm: u32,
}

impl Default for Driver {
    fn default() -> Self {
        Self {
            acl: false,
            gossip_key: false,
            tls: false,
            https: false,
            files: false,
            open_files: 4_096,
            memory_mib: 4_096,
            latency_us: 500,
            window_kib: 128,
            sync_us: 1_000,
            stall_ppm: 0,
            give_up_ppm: 0,
        }
    }
}

/// A group of clients. `simulation/workloads/` has a module for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Workload {
    Keys,
    Locks,
    Services,
    Watches,
    Streams,
    Snapshots,
    Probes,
    SlowReaders,
    Leaks,
    Hoarders,
    Steady,
}

impl Workload {
    /// The workloads that check rules. `Steady` only measures.
    const ALL: [Self; 10] = [
        Self::Keys,
        Self::Locks,
        Self::Services,
        Self::Watches,
        Self::Streams,
        Self::Snapshots,
        Self::Probes,
        Self::SlowReaders,
        Self::Leaks,
        Self::Hoarders,
    ];

    /// Returns the workload's name in a plan.
    pub(crate) fn name(self) -> String {
        serde_json::json!(self).as_str().expect("a workload is a string").to_owned()
    }
}

/// A named choice of workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scenario {
    name: &'static str,
    pub(crate) has_acl: bool,
}

impl Scenario {
    pub(crate) const MIXED: Self = Self { name: "mixed", has_acl: false };

    /// Returns the workloads that the scenario can have.
    fn workloads(self) -> &'static [Workload] {
        match self.name {
            "kv" => &[Workload::Keys],
            "locks" => &[Workload::Keys, Workload::Locks],
            "steady" => &[Workload::Steady],
            _ => &Workload::ALL,
        }
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, has_acl) = text.strip_suffix("+acl").map_or((text, false), |name| (name, true));
        let known = ["kv", "locks", "mixed", "steady"].into_iter().find(|known| *known == name);
        let unknown = || {
            format!("lictor-madsim has no scenario {name:?}: use kv, locks, mixed or steady, with or without `+acl`")
        };
        Ok(Self { name: known.ok_or_else(unknown)?, has_acl })
    }
}

impl std::fmt::Display for Scenario {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.name, if self.has_acl { "+acl" } else { "" })
    }
}

impl Plan {
    pub(crate) const fn agents(&self) -> usize {
        self.servers + self.client_agents
    }

    /// Describes the plan's size in one line.
    pub(crate) fn size(&self) -> String {
        let amounts = [
            (self.servers, "server"),
            (self.client_agents, "client agent"),
            (self.workloads.len(), "workload"),
            (self.faults.len(), "fault"),
        ];
        let mut amounts = amounts.map(|(number, noun)| count(number as u64, noun)).to_vec();
        if !self.zones.is_empty() {
            amounts.insert(2, count(self.zones.names().len() as u64, "zone"));
        }
        let amounts = amounts.join(", ");
        format!("{amounts} in {}", lictor_core::duration::format(self.duration))
    }

    /// Describes the plan in two lines.
    pub(crate) fn summary(&self) -> String {
        let workloads: Vec<String> = self.workloads.iter().map(|workload| workload.name()).collect();
        format!("seed {}: {}\nworkloads   {}", self.seed, self.size(), workloads.join(", "))
    }
}
