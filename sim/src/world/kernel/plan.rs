//! The plan of a run: data that describes the cluster, its clients and its faults. A plan is generated from a seed. It
//! can be printed as JSON, edited and run again.
//!
//! The plan includes its seed. The simulator derives one random number stream per purpose from that seed. The streams
//! decide everything that the plan does not specify, such as the latency of each message or the key that a client uses
//! next.

use std::collections::BTreeMap;
use std::fmt;

use lictor_core::config::Snapshots;
use lictor_core::duration;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use super::fault::ScheduledFault;
pub use super::zones::{Zone, ZoneName, Zones};

/// The plan of a run.
///
/// A plan is [generated](Self::draw) from a seed, or read from JSON with [`Plan::load`], [`str::parse`] or serde. In
/// JSON, every field has a default, and faults have a short form. See docs/reference/plans.md.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Plan {
    /// The seed from which all random numbers are derived.
    pub seed: u64,
    /// The scenario from which the plan was generated.
    pub scenario: ScenarioName,
    /// The scale factor for raft's timeouts, as in `performance.raft_multiplier`.
    pub raft_multiplier: u32,
    /// The hosts, with the servers listed first.
    pub hosts: Vec<HostPlan>,
    /// The network between the hosts.
    pub network: NetworkPlan,
    /// The zones of the hosts, and the latency between them.
    #[serde(flatten)]
    pub zones: Zones,
    /// The clients of the key-value store.
    pub clients: Vec<ClientPlan>,
    /// The number of distinct keys. It must not exceed the length of [`crate::plan::KEYS`].
    pub keys: usize,
    /// The duration of the fault phase. All faults end when this phase ends.
    #[serde(rename = "trouble_ms")]
    pub fault_ms: u64,
    /// How long clients keep running after the faults end.
    #[serde(rename = "calm_ms")]
    pub liveness_ms: u64,
    /// The settings for log compaction, or `None` to use the agent's defaults.
    pub snapshots: Option<SnapshotPlan>,
    /// The gossip settings, or `None` if agents do not discover each other.
    pub pool: Option<PoolPlan>,
    /// Randomly chosen limits for the agents, or `None` to use the defaults.
    pub limits: Option<LimitsPlan>,
    /// Whether agents occasionally take actions that are always legal but rare in practice.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rare_choices: bool,
    /// The faults, sorted by start time.
    #[serde(rename = "troubles")]
    pub faults: Vec<ScheduledFault>,
    /// Whether each fault does what the plan says, or is reported as skipped. Hand-written plans set this field. Drawn
    /// plans and older complete plans do not, and keep their traces.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub exact_faults: bool,
    /// The longest allowed time without a successful write.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_duration")]
    pub max_outage: Option<Duration>,
    /// This datacenter's settings in a run with several datacenters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<DatacenterPlan>,
    /// The other datacenters. Only the plan of the first datacenter sets this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wan: Option<Box<WanPlan>>,
    /// The settings of all other workloads, indexed by their keys in [`workload::kinds`](crate::workload::kinds).
    #[serde(flatten)]
    pub workloads: BTreeMap<String, Value>,
}

#[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
fn serialize_duration<S: Serializer>(value: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    value.map(duration::format).serialize(serializer)
}

/// The suffix of a scenario name that enables access control in all of the scenario's plans.
pub(crate) const WITH_ACCESS_CONTROL: &str = "+acl";

/// The name of the scenario whose seeds choose the features.
pub(crate) const MIXED: &str = "mixed";

/// The key of the access control settings in [`Plan::workloads`].
pub(crate) const ACCESS_KEY: &str = "access";

/// The name of a scenario. The suffix `+acl`, as in `cluster+acl`, enables access control in all of the scenario's
/// plans.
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

/// The other datacenters of a plan, and the network that connects the datacenters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WanPlan {
    /// The plans of the other datacenters.
    pub others: Vec<Plan>,
    /// The minimum and maximum one-way latency between two datacenters.
    pub latency_ms: (u64, u64),
    /// The loss rate of packets and messages, in parts per million.
    pub loss_ppm: u32,
    /// The network outages between datacenters.
    pub cuts: Vec<Cut>,
}

/// A period during which all traffic from one datacenter to another is dropped. The reverse direction may still work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The start time of the outage.
    pub at_ms: u64,
    /// The duration of the outage.
    pub ms: u64,
    /// The datacenter whose outgoing traffic is dropped.
    pub from: usize,
    /// The destination datacenter of the dropped traffic.
    pub to: usize,
}

/// The settings of one datacenter in a run with several datacenters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatacenterPlan {
    /// The zero-based index of this datacenter.
    pub number: usize,
    /// The total number of datacenters.
    pub datacenters: usize,
    /// The number of servers in the first datacenter. The other datacenters join these servers.
    pub first_servers: usize,
    /// The percentage of key-value operations that clients send through agents in other datacenters.
    pub abroad_percent: u64,
    /// The seed of the gossip key that all datacenters share.
    pub key: u64,
}

/// The settings of the gossip pool, through which agents discover each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PoolPlan {
    /// Whether the servers use `bootstrap_expect`, forming the cluster once they have discovered each other. If false,
    /// each server starts with a list of its peers.
    pub expects: bool,
    /// The retry delay for a join that received no response.
    pub retry_ms: u64,
    /// The interval between push/pull exchanges.
    pub push_pull_ms: u64,
    /// The interval between attempts to reconnect to failed members.
    pub reconnect_ms: u64,
    /// The interval at which each agent syncs its registrations with the catalog, or 0 to disable syncing.
    #[serde(default)]
    pub sync_ms: u64,
    /// The number of services that each agent defines in its configuration files.
    #[serde(default)]
    pub services: usize,
    /// Whether gossip is encrypted.
    #[serde(default)]
    pub encrypted: bool,
}

/// The limits that apply to all agents. Values can be as low as the smallest valid setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LimitsPlan {
    /// The maximum total size of the entries in one append message.
    pub append_bytes: usize,
    /// The maximum number of append messages in flight to one follower.
    pub inflight_messages: usize,
    /// The maximum total size of the entries in flight to one follower.
    pub inflight_bytes: usize,
    /// How long tombstones are kept.
    pub tombstone_ttl_ms: u64,
    /// The threshold for a large change, as a number of affected keys. The store writes a large change incrementally
    /// instead of in one step. `None` selects the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub large_change: Option<usize>,
    /// The number of rows at which a read counts as large and runs as a background task. `None` selects the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offload_rows: Option<usize>,
}

/// The settings of an agent and its machine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostPlan {
    /// Whether the host runs a client agent rather than a server. Servers must be listed first.
    #[serde(default)]
    pub client: bool,
    /// The reading of the host's clock at the start of the run.
    pub clock_ms: u64,
    /// The drift of the host's clock, in parts per million. A positive value makes the clock run fast.
    pub drift_ppm: i32,
    /// The minimum and maximum delay before the agent processes an input.
    pub step_us: (u64, u64),
    /// The minimum and maximum duration of a disk sync.
    pub sync_us: (u64, u64),
    /// Whether this server is added later. Such a server does not take part in bootstrapping.
    #[serde(default)]
    pub joins: bool,
    /// Whether the operator eventually removes this server from the cluster. The process keeps running afterwards.
    #[serde(default)]
    pub retires: bool,
}

/// The settings for snapshots and log compaction, as in [`lictor_core::config::Snapshots`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotPlan {
    /// The number of new log entries that triggers a snapshot.
    pub entries: u64,
    /// The number of new log bytes that triggers a snapshot.
    pub bytes: u64,
    /// The number of entries that stay in the log after a snapshot.
    pub trailing_entries: u64,
    /// The maximum number of extra log bytes to retain so that a lagging server can catch up.
    pub kept_bytes: usize,
    /// The size of a snapshot chunk.
    pub piece_bytes: usize,
    /// The maximum number of snapshot chunks in flight.
    pub inflight_pieces: u32,
    /// The size of a log segment.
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

/// The behavior of the network when no fault is active.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NetworkPlan {
    /// The range of link latencies. Each link's latency is picked at random once per run.
    pub latency_us: (u64, u64),
    /// The maximum random delay that is added to a message.
    pub jitter_us: u64,
    /// Whether each link delivers messages in order, like a TCP connection.
    pub in_order: bool,
    /// The message loss rate, in parts per million.
    pub loss_ppm: u32,
    /// The message duplication rate, in parts per million.
    pub duplicate_ppm: u32,
    /// The message corruption rate, in parts per million.
    pub damage_ppm: u32,
}

/// A client of the key-value store that runs one operation at a time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClientPlan {
    /// The host that the client initially connects to.
    pub host: usize,
    /// The probability that the client switches to another host after an operation, in percent.
    #[serde(rename = "roams_percent")]
    pub switches_host_percent: u64,
    /// The minimum and maximum pause between two operations.
    pub think_us: (u64, u64),
    /// The minimum and maximum request timeout. A blocking read gets its wait time on top of this timeout.
    #[serde(rename = "patience_ms")]
    pub timeout_ms: (u64, u64),
    /// The relative frequency of each kind of operation.
    pub mix: Mix,
}

/// The relative frequency of each kind of operation, expressed as weights.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Mix {
    /// The weight of unconditional puts.
    pub put: u32,
    /// The weight of puts with `?cas`.
    pub cas: u32,
    /// The relative frequency of deletes. Half of the deletes use `?cas`.
    pub delete: u32,
    /// The weight of prefix deletes.
    pub delete_tree: u32,
    /// The weight of single-key reads.
    pub get: u32,
    /// The weight of prefix reads.
    pub list: u32,
    /// The weight of blocking reads of a key or a prefix.
    pub watch: u32,
    /// The percentage of reads that use `?stale`.
    pub stale_percent: u64,
    /// The percentage of reads that use `?consistent`.
    pub consistent_percent: u64,
}

impl Mix {
    /// Returns whether a client with this mix ever writes.
    pub(crate) fn writes(&self) -> bool {
        [self.put, self.cas, self.delete, self.delete_tree] != [0; 4]
    }
}

/// The keys that clients operate on. A plan uses the first few. The set is small so that clients conflict, and some
/// keys share a prefix.
pub const KEYS: [&str; 6] = ["a/1", "b", "a/2", "a", "c/1/x", "c/1"];

/// The prefixes that clients list, watch and delete.
pub const PREFIXES: [&str; 5] = ["", "a", "a/", "c/", "b"];

/// The key under which a plan's `workloads` map stores the settings of the guest programs.
pub(crate) const GUESTS: &str = "guests";

/// The key of the workload that measures every figure.
pub(crate) const STEADY: &str = "steady";

/// The key of [`Plan::max_outage`] in a plan file.
pub(crate) const MAX_OUTAGE: &str = "max_outage";

/// The key of [`Plan::exact_faults`] in a plan file.
pub(crate) const EXACT_FAULTS: &str = "exact_faults";

/// The rule that an outage beyond [`Plan::max_outage`] breaks.
pub(crate) const OUTAGE_RULE: &str = "plan/max-outage";

/// The `performance.raft_multiplier` of an agent that does not set it.
pub const DEFAULT_RAFT_MULTIPLIER: u32 = 5;

/// The maximum number of hosts in a plan.
pub const MAX_HOSTS: usize = 4096;

impl Plan {
    /// Returns the number of servers.
    #[must_use]
    pub fn servers(&self) -> usize {
        self.hosts.iter().filter(|host| !host.client).count()
    }

    /// Returns the longest time that a message takes on an undisturbed link.
    pub(crate) fn longest_latency(&self) -> Duration {
        Duration::from_micros(self.network.latency_us.1 + self.network.jitter_us) + self.zones.longest_rtt() / 2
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

    /// Describes the size of the plan. The description counts every part that can be [shrunk](crate::shrink), in all
    /// datacenters together.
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
        let cuts = count("WAN cut", |plan| plan.wan.as_ref().map_or(0, |wan| wan.cuts.len()));
        let parts = [
            faults.or_else(|| cuts.is_none().then(|| "no faults".to_owned())),
            cuts,
            count("server", Self::servers),
            count("client agent", |plan| plan.hosts.len() - plan.servers()),
            count("zone", |plan| plan.zones.names().len()),
            count("client", |plan| plan.clients.len()),
            count("key", |plan| if plan.clients.is_empty() { 0 } else { plan.keys }),
            count("guest", |plan| plan.guest_count("clients")),
            count("other workload", |plan| plan.workload_keys().filter(|key| *key != GUESTS).count()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    /// Returns the number of elements in the JSON array `list` in the guest workload's settings, or 0 if there is no
    /// such array.
    fn guest_count(&self, list: &str) -> usize {
        self.workloads.get(GUESTS).and_then(|settings| settings[list].as_array()).map_or(0, Vec::len)
    }

    /// Returns whether the plan has no faults and its network neither loses nor corrupts messages.
    #[must_use]
    pub fn is_flawless(&self) -> bool {
        self.faults.is_empty() && !self.restarts_agents() && self.network.loss_ppm + self.network.damage_ppm == 0
    }

    /// Returns whether agents restart even without a fault.
    pub(crate) fn restarts_agents(&self) -> bool {
        self.has("upgrade") || self.has("bootstrap")
    }

    /// Returns whether [access control](crate::workload::access) is enabled.
    #[must_use]
    pub fn has_access_control(&self) -> bool {
        self.has(ACCESS_KEY)
    }

    /// Returns whether this is a secondary datacenter, which gets its ACL tokens from the primary.
    pub(crate) fn is_secondary(&self) -> bool {
        self.has_access_control() && self.datacenter.as_ref().is_some_and(|place| place.number > 0)
    }

    /// Returns the keys of the plan's workloads.
    pub(crate) fn workload_keys(&self) -> impl Iterator<Item = &String> {
        self.workloads.keys().filter(|key| self.has(key))
    }

    /// Returns whether the plan has a workload with the given key.
    #[must_use]
    pub fn has(&self, workload: &str) -> bool {
        self.workloads.get(workload).is_some_and(|settings| !settings.is_null())
    }
}
