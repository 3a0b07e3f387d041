//! Plan of a run, as data: the cluster, its clients and its faults. A plan is drawn from a seed, can be printed as JSON
//! and edited, and can be run again.
//!
//! The seed stays in the plan. What the plan leaves open (the latency of each message, the next key of each client) is
//! drawn from streams of random numbers that follow from the seed, one for each purpose.

use std::collections::BTreeMap;

use lictor_core::config::Snapshots;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::fault::{Needs, ScheduledFault};
use crate::scenario::ScenarioName;
use crate::wan::WanPlan;
use crate::workload;

/// Plan of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Seed of all random numbers.
    pub seed: u64,
    /// Scenario that the plan is drawn from.
    pub scenario: ScenarioName,
    /// Raft's timing, as in `performance.raft_multiplier`.
    pub raft_multiplier: u32,
    /// Hosts, servers first.
    pub hosts: Vec<HostPlan>,
    /// Network between the hosts.
    pub network: NetworkPlan,
    /// Clients of the key-value store.
    pub clients: Vec<ClientPlan>,
    /// Number of different keys, at most the length of [`crate::plan::KEYS`].
    pub keys: usize,
    /// Duration of the faults. After it, everything heals.
    #[serde(rename = "trouble_ms")]
    pub fault_ms: u64,
    /// For how long clients go on after that.
    #[serde(rename = "calm_ms")]
    pub liveness_ms: u64,
    /// When the servers' logs are compacted, or as in an agent by default.
    #[serde(default)]
    pub snapshots: Option<SnapshotPlan>,
    /// How the agents find each other. Without it they do not.
    #[serde(default)]
    pub pool: Option<PoolPlan>,
    /// Limits of the agents that a seed has drawn, or the defaults.
    #[serde(default)]
    pub limits: Option<LimitsPlan>,
    /// Whether agents now and then do what is allowed at any time and hardly ever happens.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rare_choices: bool,
    /// Faults, by start time.
    #[serde(rename = "troubles")]
    pub faults: Vec<ScheduledFault>,
    /// The place among other datacenters, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<DatacenterPlan>,
    /// The other datacenters, in the plan of the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wan: Option<Box<WanPlan>>,
    /// Settings of all other workloads, by their keys in [`workload::KINDS`].
    #[serde(flatten)]
    pub workloads: BTreeMap<String, Value>,
}

/// A datacenter among others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatacenterPlan {
    /// Its number, from 0.
    pub number: usize,
    /// Number of datacenters.
    pub datacenters: usize,
    /// Number of servers of the first one, which the others join.
    pub first_servers: usize,
    /// Percentage of operations on keys that clients send through agents of other datacenters.
    pub abroad_percent: u64,
    /// Seed of the gossip key that all datacenters have.
    pub key: u64,
}

/// How agents find each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PoolPlan {
    /// Whether the servers bootstrap the cluster once they have found each other. Otherwise each server knows the
    /// others at its start.
    pub expects: bool,
    /// Pause before an agent that nobody answered tries to join again.
    pub retry_ms: u64,
    /// Interval of push/pull.
    pub push_pull_ms: u64,
    /// Interval of attempts to reach failed members.
    pub reconnect_ms: u64,
    /// Interval at which each agent compares its registrations with the catalog, or 0 for never.
    #[serde(default)]
    pub sync_ms: u64,
    /// Number of services that each agent defines in its files.
    #[serde(default)]
    pub services: usize,
    /// Whether all agents have a gossip key.
    #[serde(default)]
    pub encrypted: bool,
}

/// Size of a cluster, in place of what the seed says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Number of client agents.
    pub agents: Option<usize>,
    /// Number of services that each agent defines in its files.
    pub services: usize,
}

/// Limits of all agents, down to the smallest that are allowed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LimitsPlan {
    /// Most bytes of entries in one append message.
    pub append_bytes: usize,
    /// Most append messages in flight to one follower.
    pub inflight_messages: usize,
    /// Most bytes of entries in flight to one follower.
    pub inflight_bytes: usize,
    /// Time for which tombstones are kept.
    pub tombstone_ttl_ms: u64,
    /// Number of keys from which on a change is written step by step, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub large_change: Option<usize>,
}

/// An agent and its machine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostPlan {
    /// Whether it is a client agent. Servers come first.
    #[serde(default)]
    pub client: bool,
    /// Time that its clock shows when the world begins.
    pub clock_ms: u64,
    /// Gain of its clock, in parts per million.
    pub drift_ppm: i32,
    /// Range of the time from an input's arrival to its processing.
    pub step_us: (u64, u64),
    /// Range of the duration of a disk sync.
    pub sync_us: (u64, u64),
    /// Whether the operator adds it later, so that it does not bootstrap the cluster.
    #[serde(default)]
    pub joins: bool,
    /// Whether the operator removes it in the end. It goes on running then.
    #[serde(default)]
    pub retires: bool,
}

/// When a server's log is compacted, as in [`lictor_core::config::Snapshots`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotPlan {
    /// Number of entries after which a snapshot is due, …
    pub entries: u64,
    /// … or number of bytes.
    pub bytes: u64,
    /// Entries that stay in the log after a snapshot.
    pub trailing_entries: u64,
    /// Bytes that stay in the log for a server that catches up.
    pub kept_bytes: usize,
    /// Size of a piece.
    pub piece_bytes: usize,
    /// Most pieces in flight.
    pub inflight_pieces: u32,
    /// Size of a log segment.
    pub segment_bytes: u64,
}

impl SnapshotPlan {
    pub(crate) fn config(&self) -> Snapshots {
        Snapshots {
            entries: self.entries,
            bytes: self.bytes,
            trailing_entries: self.trailing_entries,
            kept_bytes: self.kept_bytes,
            piece_bytes: self.piece_bytes,
            inflight_pieces: self.inflight_pieces,
        }
    }
}

/// The network without faults.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NetworkPlan {
    /// Range from which the latency of each link is drawn once.
    pub latency_us: (u64, u64),
    /// Greatest random delay of a message.
    pub jitter_us: u64,
    /// Whether messages of one link stay in order, as in one TCP connection.
    pub in_order: bool,
    /// Lost messages per million.
    pub loss_ppm: u32,
    /// Duplicated messages per million.
    pub duplicate_ppm: u32,
    /// Damaged messages per million.
    pub damage_ppm: u32,
}

/// Client of the key-value store. It does one thing after the other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClientPlan {
    /// Host that it uses first.
    pub host: usize,
    /// Percentage of operations after which it switches to another host.
    #[serde(rename = "roams_percent")]
    pub switches_host_percent: u64,
    /// Range of the pause between two operations.
    pub think_us: (u64, u64),
    /// Range of the timeout, in addition to the time for which a read may block.
    #[serde(rename = "patience_ms")]
    pub timeout_ms: (u64, u64),
    /// Frequency of each kind of operation.
    pub mix: Mix,
}

/// Frequency of each kind of operation, as weights.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Mix {
    /// Unconditional puts.
    pub put: u32,
    /// Puts with `?cas`.
    pub cas: u32,
    /// Deletes, half of them with `?cas`.
    pub delete: u32,
    /// Deletes of a prefix.
    pub delete_tree: u32,
    /// Reads of one key.
    pub get: u32,
    /// Reads of a prefix.
    pub list: u32,
    /// Blocking reads of a key or a prefix.
    pub watch: u32,
    /// Percentage of reads that are `?stale`.
    pub stale_percent: u64,
    /// Percentage of reads that are `?consistent`.
    pub consistent_percent: u64,
}

/// Keys of the clients. A plan uses the first few. There are few, so that clients conflict, and some have a common
/// prefix.
pub const KEYS: [&str; 6] = ["a/1", "b", "a/2", "a", "c/1/x", "c/1"];

/// Prefixes that clients list, watch and delete.
pub const PREFIXES: [&str; 5] = ["", "a", "a/", "c/", "b"];

/// Most hosts in a plan.
pub const MAX_HOSTS: usize = 4096;

impl Plan {
    /// Returns the number of servers.
    #[must_use]
    pub fn servers(&self) -> usize {
        self.hosts.iter().filter(|host| !host.client).count()
    }

    /// Describes the plan in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("seed {} of {}: {}, raft multiplier {}", self.seed, self.scenario, self.size(), self.raft_multiplier)
    }

    /// Says how much there is of all that can be [shrunk](crate::shrink), in all datacenters together.
    #[must_use]
    pub fn size(&self) -> String {
        let all = || [self].into_iter().chain(self.wan.iter().flat_map(|wan| &wan.others));
        let count = |thing: &str, of: fn(&Self) -> usize| match all().map(of).sum::<usize>() {
            0 => None,
            1 => Some(format!("1 {thing}")),
            count => Some(format!("{count} {thing}s")),
        };
        let seconds = self.fault_ms.div_ceil(1_000);
        let faults = count("fault", |plan| plan.faults.len()).map(|faults| format!("{faults} in {seconds} s"));
        let parts = [
            faults.or_else(|| Some("no faults".to_owned())),
            count("server", Self::servers),
            count("client agent", |plan| plan.hosts.len() - plan.servers()),
            count("client", |plan| plan.clients.len()),
            count("key", |plan| if plan.clients.is_empty() { 0 } else { plan.keys }),
            count("other workload", |plan| plan.workloads.keys().filter(|key| plan.has(key)).count()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    /// Returns whether nothing goes wrong: there are no faults, and the network loses and damages nothing.
    #[must_use]
    pub fn is_flawless(&self) -> bool {
        self.faults.is_empty() && self.network.loss_ppm + self.network.damage_ppm == 0
    }

    /// Checks a plan that was written by hand.
    ///
    /// # Errors
    /// If the plan is invalid. The sentence names the first mistake.
    pub fn check(&self) -> Result<(), String> {
        let servers = self.servers();
        if servers == 0 || servers > 7 {
            return Err(format!("a plan has 1 to 7 servers, this one has {servers}"));
        }
        if self.hosts.len() > MAX_HOSTS {
            return Err(format!("a plan has at most {MAX_HOSTS} hosts, this one has {}", self.hosts.len()));
        }
        if self.hosts[..servers].iter().any(|host| host.client) {
            return Err("a client agent is listed before a server: servers come first".to_owned());
        }
        if self.pool.is_none() && servers < self.hosts.len() {
            return Err("there are client agents, which need a pool to find servers in".to_owned());
        }
        if self.keys == 0 || self.keys > KEYS.len() {
            return Err(format!("`keys` must be from 1 to {}, it is {}", KEYS.len(), self.keys));
        }
        if let Some(client) = self.clients.iter().find(|client| client.host >= self.hosts.len()) {
            return Err(format!("a client begins at host {}, but there are {} hosts", client.host, self.hosts.len()));
        }
        if let Some(client) = self.clients.iter().find(|client| client.mix.total() == 0) {
            return Err(format!("the mix of a client at host {} has no weight above 0", client.host));
        }
        if self.hosts.iter().all(|host| host.joins) {
            return Err("every host joins, and there is no cluster to join: let one host bootstrap it".to_owned());
        }
        if self.hosts.iter().all(|host| host.retires) {
            return Err("every host retires: keep one".to_owned());
        }
        if !self.has("operator") && self.hosts.iter().any(|host| host.joins || host.retires) {
            return Err("a host joins or retires, which needs an operator".to_owned());
        }
        workload::of(self)?;
        let access = workload::access::AccessPlan::of(self)?;
        if access.is_some() && (self.has("tokens") || self.has("operator")) {
            return Err("`access` cannot be combined with the workloads `tokens` and `operator`".to_owned());
        }
        for other in self.wan.iter().flat_map(|wan| &wan.others) {
            if workload::access::AccessPlan::of(other)? != access {
                return Err("the datacenters differ in `access`: give all of them the same settings".to_owned());
            }
        }
        let fast = |ppm: i32| !(-900_000..=900_000).contains(&ppm);
        if let Some(host) = self.hosts.iter().find(|host| fast(host.drift_ppm)) {
            return Err(format!("a drift of {} ppm is beyond ±900000", host.drift_ppm));
        }
        let mut available = Vec::new();
        available.extend(self.has("operator").then_some(Needs::Operator));
        available.extend(self.has("registrar").then_some(Needs::Pool));
        available.extend(self.pool.as_ref().is_some_and(|pool| pool.encrypted).then_some(Needs::Encryption));
        available.extend(self.datacenter.as_ref().map(|_| Needs::Datacenters));
        self.faults.iter().try_for_each(|fault| fault.check(self.hosts.len(), &available))
    }

    /// Returns whether the option of [access control](workload::access) is on.
    #[must_use]
    pub fn has_access_control(&self) -> bool {
        self.has(workload::access::KEY)
    }

    /// Returns whether this datacenter depends on another one for its tokens.
    pub(crate) fn is_secondary(&self) -> bool {
        self.has_access_control() && self.datacenter.as_ref().is_some_and(|place| place.number > 0)
    }

    /// Returns whether there is a workload with this key.
    #[must_use]
    pub fn has(&self, workload: &str) -> bool {
        self.workloads.get(workload).is_some_and(|settings| !settings.is_null())
    }
}

impl Mix {
    fn total(&self) -> u32 {
        [self.put, self.cas, self.delete, self.delete_tree, self.get, self.list, self.watch].iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::fault::{KINDS, Kind, Needs, Target, members};
    use crate::scenario::SCENARIOS;

    #[test]
    fn plan_is_deterministic_and_round_trips() {
        for seed in 0..50 {
            let scenario = SCENARIOS[seed as usize % SCENARIOS.len()].name;
            let plan = Plan::draw(seed, scenario);
            assert_eq!(plan, Plan::draw(seed, scenario));
            assert_eq!(plan.check(), Ok(()));
            let text = serde_json::to_string_pretty(&plan).unwrap();
            assert_eq!(plan, serde_json::from_str(&text).unwrap());
        }
    }

    #[test]
    fn every_fault_and_cluster_size_is_drawn() {
        let drawn = |scenario| (0..300).map(move |seed| Plan::draw(seed, scenario));
        let faults = |plan: Plan| plan.faults.into_iter().map(|fault| fault.fault.name()).collect::<Vec<_>>();
        let sizes: BTreeSet<usize> = drawn("kv").map(|plan| plan.hosts.len()).collect();
        assert!(sizes.into_iter().eq(1..=7));
        let of_machines: BTreeSet<&str> = drawn("kv").chain(drawn("operations")).flat_map(faults).collect();
        let needs_no_others = |kind: &&&Kind| matches!(kind.needs, Needs::Nothing | Needs::Encryption);
        let expected = KINDS.iter().filter(needs_no_others).map(|kind| kind.name);
        assert_eq!(of_machines, expected.collect());
        let all: BTreeSet<&str> = ["kv", "members", "cluster", "outages", "wan", "operations"]
            .into_iter()
            .flat_map(drawn)
            .flat_map(faults)
            .collect();
        assert_eq!(all, KINDS.iter().map(|kind| kind.name).collect());
    }

    #[test]
    fn invalid_plan_is_refused_with_reason() {
        let mut plan = Plan::draw(1, "bench");
        plan.clients[0].host = 9;
        assert!(plan.check().unwrap_err().contains("host 9"));
        plan.hosts.clear();
        assert!(plan.check().unwrap_err().contains("1 to 7 servers"));
        let mut plan = Plan::draw(1, "members");
        plan.hosts.iter_mut().for_each(|host| host.joins = true);
        assert!(plan.check().unwrap_err().contains("let one host bootstrap it"));
        let mut plan = Plan::draw(1, "bench");
        plan.faults = vec![ScheduledFault::new(5, members::Move { target: Target::Leader, down_ms: 1 })];
        assert!(plan.check().unwrap_err().contains("needs an operator"));
        plan.faults.clear();
        plan.workloads.insert("juggling".to_owned(), serde_json::json!({}));
        assert!(plan.check().unwrap_err().contains("there is no workload `juggling`"));
    }
}
