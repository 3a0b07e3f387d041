//! Plan of a run, as data: the cluster, its clients and its faults. A plan is drawn from a seed, can be printed as JSON
//! and edited, and can be run again.
//!
//! The seed stays in the plan. What the plan leaves open (the latency of each message, the next key of each client) is
//! drawn from streams of random numbers that follow from the seed, one for each purpose.

use std::collections::BTreeMap;
use std::fmt;

use lictor_core::config::Snapshots;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use super::fault::ScheduledFault;

/// Plan of a run.
///
/// A plan is [drawn](Self::draw) from a seed, or read from JSON with [`Plan::load`], [`str::parse`] or serde. In JSON, every
/// field has a default, and faults have a short form: see docs/guide/plans.md.
#[derive(Clone, Debug, PartialEq, Serialize)]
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
    pub snapshots: Option<SnapshotPlan>,
    /// How the agents find each other. Without it they do not.
    pub pool: Option<PoolPlan>,
    /// Limits of the agents that a seed has drawn, or the defaults.
    pub limits: Option<LimitsPlan>,
    /// Whether agents now and then do what is allowed at any time and hardly ever happens.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rare_choices: bool,
    /// Faults, by start time.
    #[serde(rename = "troubles")]
    pub faults: Vec<ScheduledFault>,
    /// The place among other datacenters, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<DatacenterPlan>,
    /// The other datacenters, in the plan of the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wan: Option<Box<WanPlan>>,
    /// Settings of all other workloads, by their keys in [`workload::KINDS`](crate::workload::KINDS).
    #[serde(flatten)]
    pub workloads: BTreeMap<String, Value>,
}

/// Ending of a scenario's name that gives all of its plans access control.
pub(crate) const WITH_ACCESS_CONTROL: &str = "+acl";

/// Key of the settings of access control in [`Plan::workloads`].
pub(crate) const ACCESS_KEY: &str = "access";

/// Name of a scenario. With the ending `+acl`, as in `cluster+acl`, all of its plans have access control.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScenarioName {
    pub(crate) name: &'static str,
    pub(crate) forces_access_control: bool,
}

impl fmt::Display for ScenarioName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.name, if self.forces_access_control { WITH_ACCESS_CONTROL } else { "" })
    }
}

impl Serialize for ScenarioName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The other datacenters of a plan, and the network to them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WanPlan {
    /// The other datacenters.
    pub others: Vec<Plan>,
    /// Range of the time that anything takes from one datacenter to another.
    pub latency_ms: (u64, u64),
    /// Lost packets and messages per million.
    pub loss_ppm: u32,
    /// Times during which nothing gets from one datacenter to another.
    pub cuts: Vec<Cut>,
}

/// A time during which nothing gets from one datacenter to another. The way back may be open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// When it begins.
    pub at_ms: u64,
    /// How long it lasts.
    pub ms: u64,
    /// The datacenter that is not heard.
    pub from: usize,
    /// The datacenter that does not hear it.
    pub to: usize,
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

/// Key of the guests' settings among the workloads of a plan.
pub(crate) const GUESTS: &str = "guests";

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
        format!(
            "seed {}, scenario {}: {}, raft multiplier {}",
            self.seed,
            self.scenario,
            self.size(),
            self.raft_multiplier
        )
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
        let faults = count("fault", |plan| plan.faults.len() + plan.guest_count("faults"));
        let faults = faults.map(|faults| format!("{faults} in {seconds} s"));
        let parts = [
            faults.or_else(|| Some("no faults".to_owned())),
            count("server", Self::servers),
            count("client agent", |plan| plan.hosts.len() - plan.servers()),
            count("client", |plan| plan.clients.len()),
            count("key", |plan| if plan.clients.is_empty() { 0 } else { plan.keys }),
            count("guest", |plan| plan.guest_count("clients")),
            count("other workload", |plan| plan.workloads.keys().filter(|key| plan.has(key) && *key != GUESTS).count()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    /// Returns the length of a list in the guests' settings.
    fn guest_count(&self, list: &str) -> usize {
        self.workloads.get(GUESTS).and_then(|settings| settings[list].as_array()).map_or(0, Vec::len)
    }

    /// Returns whether nothing goes wrong: there are no faults, and the network loses and damages nothing.
    #[must_use]
    pub fn is_flawless(&self) -> bool {
        self.faults.is_empty() && self.network.loss_ppm + self.network.damage_ppm == 0
    }

    /// Returns whether the option of [access control](crate::workload::access) is on.
    #[must_use]
    pub fn has_access_control(&self) -> bool {
        self.has(ACCESS_KEY)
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
