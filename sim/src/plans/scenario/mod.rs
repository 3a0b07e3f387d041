//! Scenarios are templates for plans. Each scenario describes a cluster, workloads and faults, from which a seed
//! generates a concrete plan. In `mixed`, the seed also chooses the features. The other scenarios are presets with
//! fixed features.

use std::str::FromStr;

mod defaults;
mod for_guests;
mod mixed;
mod pairs;
mod preset;
mod table;

use lictor_core::rng::Rng;
use serde::{Deserialize, Deserializer};

use crate::traffic::workload::{
    Cluster, access, bootstrap, cleanup, enrollment, kinds, login, pools, recipes, resolvers, wan_keys,
};
use crate::world::fault::{self, Frame, Needs, Severity};
pub use crate::world::kernel::plan::ScenarioName;
use crate::world::kernel::plan::{
    ClientPlan, DatacenterPlan, HostPlan, KEYS, LimitsPlan, Mix, NetworkPlan, Plan, PoolPlan, SnapshotPlan,
    WITH_ACCESS_CONTROL, WanPlan,
};
use crate::world::kernel::rng::{RngExt as _, Stream, stream};
use crate::world::kernel::zones::Zones;
pub(crate) use defaults::Outline;
pub(crate) use for_guests::Shape;
use preset::{ClientAgents, Preset, Scale};
pub use table::all;

/// A template from which plans are generated.
#[derive(Debug)]
pub struct Scenario {
    /// The name used on the command line and in plans.
    pub name: &'static str,
    /// A short description of what the scenario exercises.
    pub about: &'static str,
    preset: Preset<'static>,
}

impl Scenario {
    /// Returns whether [access control](access) can be added to this scenario's plans.
    ///
    /// The exceptions are:
    /// - `acl`, `acl-admin`, `enrollment` and `text`, which set up access control themselves.
    /// - `imports`, which replaces all tokens.
    /// - `members`, in which an operator replaces the agents' peer discovery.
    /// - `bench`, whose results must stay comparable.
    #[must_use]
    pub fn can_have_access_control(&self) -> bool {
        !matches!(self.name, "acl" | "acl-admin" | "enrollment" | "imports" | "text" | "members" | "bench")
    }

    pub(crate) fn has_client_agents(&self) -> bool {
        self.preset.client_agents != ClientAgents::None
    }
}

/// How often access control is enabled: for one in this many seeds. If the scenario name has the `+acl` suffix, access
/// control is enabled for every seed.
const ACCESS_CONTROL_IN: u64 = 4;

fn draws_access_control(seed: u64) -> bool {
    stream(seed, Stream::Workload(WITH_ACCESS_CONTROL, 0)).one_in(ACCESS_CONTROL_IN)
}

/// The name of the default scenario.
pub const DEFAULT: &str = "kv";

impl ScenarioName {
    /// Returns the scenario.
    #[must_use]
    pub fn scenario(self) -> &'static Scenario {
        all()
            .find(|scenario| scenario.name == self.name)
            .expect("a parsed scenario name should be in the scenario table")
    }

    /// Returns this scenario with access control enabled in every plan.
    ///
    /// # Errors
    /// Fails if access control cannot be added to the scenario.
    pub fn with_access_control(self) -> Result<Self, String> {
        if !self.scenario().can_have_access_control() {
            let able = all().filter(|scenario| scenario.can_have_access_control());
            let names: Vec<&str> = able.map(|scenario| scenario.name).collect();
            return Err(format!(
                "ACLs cannot be turned on for scenario `{self}`: use one of the scenarios {}",
                names.join(", ")
            ));
        }
        Ok(Self { forces_access_control: true, ..self })
    }

    /// Returns the variant of the scenario to run for `seed`. One seed in four enables access control, except among
    /// the bare storms of `mixed`.
    #[must_use]
    pub fn for_seed(self, seed: u64) -> Self {
        let draws = if self.name == mixed::NAME { mixed::draws_access_control } else { draws_access_control };
        self.with_access_control().ok().filter(|_| draws(seed)).unwrap_or(self)
    }

    pub(crate) const fn forces_access_control(self) -> bool {
        self.forces_access_control
    }
}

impl FromStr for ScenarioName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(name) = text.strip_suffix(WITH_ACCESS_CONTROL) {
            return name.parse::<Self>()?.with_access_control();
        }
        let found = all().find(|scenario| scenario.name == text);
        found.map(|scenario| Self { name: scenario.name, forces_access_control: false }).ok_or_else(|| {
            let names: Vec<&str> = all().map(|scenario| scenario.name).collect();
            let suffix = if text.contains('+') { ". The only suffix is `+acl`" } else { "" };
            format!("unknown scenario `{text}`: use one of {}{suffix}", names.join(", "))
        })
    }
}

impl<'de> Deserialize<'de> for ScenarioName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        name.parse().map_err(serde::de::Error::custom)
    }
}

/// Overrides for the cluster size that the seed would generate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Number of client agents.
    pub agents: Option<usize>,
    /// Number of services that each agent defines in its configuration files.
    pub services: usize,
}

impl Plan {
    /// Generates the plan for a seed. Access control is added only if the scenario name requests it, as in `kv+acl`, or
    /// if the scenario tests logins.
    ///
    /// # Panics
    /// Panics if the scenario does not exist.
    #[must_use]
    pub fn draw(seed: u64, scenario: &str) -> Self {
        let scenario = scenario.parse().unwrap_or_else(|why| panic!("{why}"));
        Self::draw_sized(seed, scenario, Size::default())
    }

    /// Generates the plan for a seed with the given cluster size. `size` applies only to scenarios with many client
    /// agents.
    #[must_use]
    pub fn draw_sized(seed: u64, name: ScenarioName, size: Size) -> Self {
        let mut plan = Self::draw_datacenters(seed, name, size);
        if name.forces_access_control || plan.has(login::KEY) {
            access::add(&mut stream(seed, Stream::Workload(access::KEY, 0)), &mut plan);
        }
        plan
    }

    /// Generates the plan of the first datacenter. That plan contains the plans of any other datacenters.
    fn draw_datacenters(seed: u64, name: ScenarioName, size: Size) -> Self {
        let features = (name.name == mixed::NAME).then(|| mixed::Features::draw(seed, name.forces_access_control));
        let preset = &features.as_ref().map_or(name.scenario().preset, mixed::Features::preset);
        let mut plan = Self::draw_one(seed, name, preset, size);
        if name.name == mixed::NAME {
            fault::outsiders::add(&mut stream(seed, Stream::Workload("outsider", 0)), plan.fault_ms, &mut plan.faults);
        }
        let mut rng = stream(seed, Stream::Workload("datacenters", 0));
        let datacenters = *rng.pick(preset.datacenters) as usize;
        if datacenters < 2 {
            return plan;
        }
        let mut others: Vec<Self> = (1..datacenters).map(|_| Self::draw_one(rng.u64(), name, preset, size)).collect();
        let (first_servers, abroad_percent) = (plan.servers(), *rng.pick(&[5, 30, 80]));
        let encrypted = plan.pool.as_ref().is_some_and(|pool| pool.encrypted);
        for (number, plan) in [&mut plan].into_iter().chain(&mut others).enumerate() {
            plan.datacenter = Some(DatacenterPlan { number, datacenters, first_servers, abroad_percent, key: seed });
            plan.pool.iter_mut().for_each(|pool| pool.encrypted = encrypted);
            if !encrypted {
                plan.faults.retain(|fault| !matches!(fault.needs(), Needs::Encryption));
            }
            fault::add_early_crashes(&mut rng, &mut plan.faults);
        }
        // A newcomer would lack the rotated keys, and could legitimately claim the name of a datacenter that has left.
        if !plan.has(wan_keys::KIND.key) && !plan.has(pools::KIND.key) {
            fault::add_taken_name(&mut rng, plan.fault_ms, &mut plan.faults);
        }
        plan.wan = Some(Box::new(WanPlan::draw(&mut rng, plan.fault_ms, others)));
        if plan.has(resolvers::KIND.key) && rng.one_in(2) {
            resolvers::pause_a_datacenter(&mut rng, &mut plan);
        }
        plan
    }

    /// Generates the plan of one datacenter.
    fn draw_one(seed: u64, name: ScenarioName, preset: &Preset<'_>, size: Size) -> Self {
        let mut rng = stream(seed, Stream::Plan);
        let rng = &mut rng;
        let is_pooled = preset.is_pooled;
        let is_operated = preset.workloads.contains(&"operator");
        let servers = *rng.pick(preset.servers);
        let mut hosts: Vec<HostPlan> = (0..servers).map(|_| draw_host(rng)).collect();
        let client_agents = match preset.client_agents {
            ClientAgents::None => 0,
            ClientAgents::Few => size.agents.filter(|_| is_pooled).map_or(rng.below(3), |count| count as u64),
            ClientAgents::AtLeastOne => size.agents.map_or(rng.between(1, 2), |count| count as u64),
            ClientAgents::Many => {
                let drawn = if rng.one_in(30) { rng.between(7, 30) } else { rng.below(7) };
                size.agents.map_or(drawn, |count| count as u64)
            }
        };
        hosts.extend((0..client_agents).map(|_| HostPlan { client: true, ..draw_host(rng) }));
        if is_operated {
            draw_roles(rng, &mut hosts);
        }
        let agents = hosts.len();
        let raft_multiplier = *rng.pick(preset.multipliers);
        let election_ms = 200 * u64::from(raft_multiplier);
        let fault_ms = rng.between(preset.fault_ms.0, preset.fault_ms.1);
        let clients = rng.between(preset.clients.0, preset.clients.1);
        let is_small = preset.small_in.is_some_and(|share| rng.one_in(share));
        let frame = Frame {
            hosts: agents,
            fault_ms,
            election_ms,
            operated: is_operated,
            pooled: is_pooled,
            long_ms: preset.long_ms,
        };
        let cluster = Cluster { agents, election_ms, fault_ms };
        let kinds = kinds().filter(|kind| preset.workloads.contains(&kind.key));
        let mut plan = Self {
            seed,
            scenario: name,
            raft_multiplier,
            hosts,
            network: draw_network(rng),
            clients: (0..clients).map(|_| draw_client(rng, agents, preset.deletes_trees)).collect(),
            keys: rng.between(1, KEYS.len() as u64) as usize,
            fault_ms,
            liveness_ms: draw_liveness_ms(rng, preset, election_ms),
            snapshots: is_small.then(|| draw_snapshots(rng, preset.piece_bytes)),
            // With an operator, the agents do not discover each other, so there is no gossip pool.
            pool: (!is_operated).then(|| draw_pool(rng, preset, size.services)),
            limits: is_small.then(|| draw_limits(rng, seed, preset.piece_bytes)),
            workloads: kinds.map(|kind| (kind.key.to_owned(), (kind.draw)(rng, cluster))).collect(),
            rare_choices: false,
            faults: if preset.is_storm { fault::storm::draw(rng, frame, None) } else { fault::draw(rng, frame) },
            zones: Zones::default(),
            exact_faults: false,
            max_outage: None,
            datacenter: None,
            wan: None,
        };
        let is_large = preset.scale == Scale::Large;
        if preset.has_long_fault && !is_large {
            plan.faults.clear();
        } else if name.name == mixed::NAME {
            fault::feasible::adjust(frame, &mut plan);
        }
        let mut rng = stream(seed, Stream::UnknownPeers);
        if let Some(pool) = &mut plan.pool {
            pool.encrypted =
                rng.one_in(2) || preset.workloads.iter().any(|key| ["keyring", wan_keys::KIND.key].contains(key));
            if pool.encrypted {
                fault::add_unknown_peers(&mut rng, frame, &mut plan.faults);
            }
        } else if is_operated {
            fault::add_recovery(&mut rng, frame, &mut plan.faults);
        }
        // Rare choices cause delays, which would distort runs with few faults and benchmark runs.
        plan.rare_choices = Severity::of(&plan.faults) == Severity::Full && name.name != "bench" && rng.one_in(2);
        if is_pooled && client_agents > 0 {
            fault::add_replacement(&mut rng, frame, &mut plan.faults);
        }
        match (preset.has_mistakes, preset.is_storm) {
            (true, true) => fault::storm::begin_with_mistake(&mut rng, frame, &mut plan),
            (true, false) => fault::mistakes::add(&mut rng, frame, &mut plan),
            (false, true) if is_large && preset.datacenters == [1] => {
                fault::storm::add_outage(&mut rng, frame, &mut plan);
            }
            (false, false) if name.name == mixed::NAME => fault::connections::add(&mut rng, frame, &mut plan),
            (false, _) => {}
        }
        if name.name == mixed::NAME && is_large {
            fault::runaway::add(&mut rng, frame, &mut plan.faults);
            crate::traffic::workload::machines::add(&mut plan);
        }
        if ["kv", "members"].contains(&name.name) {
            fault::deletions::add(&mut stream(seed, Stream::Workload("deletions", 0)), frame, &mut plan.faults);
        }
        if ["cluster", "enrollment"].contains(&name.name) {
            let mut rng = stream(seed, Stream::Workload("call outage", 0));
            fault::messages::add_call_outage(&mut rng, frame, &mut plan.faults);
        }
        if preset.scale == Scale::Small && rng.one_in(3) {
            fault::upkeep::add(&mut rng, &mut plan);
        }
        if preset.scale == Scale::Bare {
            keep_log_busy(&mut plan.clients[0], election_ms);
        }
        // Half of the large worlds leave this work to the leader.
        if name.name == mixed::NAME && is_pooled && (!is_large || rng.one_in(2)) {
            plan.workloads.insert(cleanup::KIND.key.to_owned(), (cleanup::KIND.draw)(&mut rng, cluster));
        }
        if name.name == mixed::NAME && is_pooled {
            crate::traffic::workload::scaling::add(
                &mut plan,
                preset.incident == Some(fault::incidents::Incident::Expiry),
            );
            crate::traffic::workload::server_names::add(&mut plan);
        }
        if let Some(incident) = preset.incident {
            incident.schedule(&mut rng, &mut plan);
        }
        if preset.has_long_fault {
            fault::neighbours::append(&mut rng, frame, &mut plan);
        }
        if name.name == mixed::NAME && preset.incident.is_none() {
            fault::rare_choices::add(&mut rng, &mut plan.faults);
        }
        if name.name == mixed::NAME && preset.scale == Scale::Small {
            crate::traffic::workload::crowd::add(&mut plan);
            if let Some(pool) = plan.pool.as_mut().filter(|_| rng.one_in(5)) {
                slow_down_repairs(pool);
            }
        }
        if name.name == mixed::NAME {
            crate::traffic::workload::registrations::add_overlaps(&mut plan);
        }
        if plan.has(bootstrap::KIND.key) || plan.has(enrollment::KIND.key) {
            fault::add_founding_crashes(&mut rng, &mut plan.faults);
            if !plan.pool.as_ref().is_some_and(|pool| pool.expects) {
                plan.hosts[1..].iter_mut().for_each(|host| host.joins = !host.client);
            }
        }
        if plan.has(recipes::KIND.key) {
            plan.liveness_ms += recipes::RECOVERY.as_millis() as u64;
        }
        if preset.workloads.contains(&"load") {
            // Inject only routine faults. Any other fault would justify failed requests, and this scenario is meant to
            // detect such failures.
            plan.faults = fault::routine::draw(&mut rng, frame);
            (plan.rare_choices, plan.network.loss_ppm, plan.network.damage_ppm) = (false, 0, 0);
        }
        plan
    }
}

/// Draws how long the clients continue after the faults.
fn draw_liveness_ms(rng: &mut Rng, preset: &Preset<'_>, election_ms: u64) -> u64 {
    // The cluster needs this time to recover before progress can be required.
    let settling_ms = 2_000 + 15 * election_ms;
    match preset.scale {
        Scale::Bare => 1_500,
        Scale::Small => 2_000 + 5 * election_ms,
        Scale::Large if preset.is_storm => settling_ms,
        Scale::Large => settling_ms + rng.between(2_000, 6_000),
    }
}

/// Randomly picks the hosts that join later, and at most one host to remove at the end.
fn draw_roles(rng: &mut Rng, hosts: &mut [HostPlan]) {
    for host in &mut hosts[1..] {
        host.joins = rng.one_in(3);
    }
    if hosts.len() > 2 && rng.one_in(3) {
        let retired = rng.below(hosts.len() as u64) as usize;
        hosts[retired].retires = true;
    }
}

fn draw_host(rng: &mut Rng) -> HostPlan {
    let step = *rng.pick(&[0, 10, 50, 200, 2_000]);
    let sync = *rng.pick(&[50, 200, 1_000, 5_000, 20_000]);
    HostPlan {
        client: false,
        clock_ms: rng.below(100_000),
        drift_ppm: i32::try_from(rng.below(40_001)).expect("a number below 40001 should fit in an i32") - 20_000,
        step_us: (step / 4, step),
        sync_us: (sync / 4, sync),
        joins: false,
        retires: false,
    }
}

fn draw_pool(rng: &mut Rng, preset: &Preset<'_>, services: usize) -> PoolPlan {
    let forms = preset.is_pooled;
    PoolPlan {
        expects: forms && !rng.one_in(4),
        retry_ms: *rng.pick(&[200, 1_000, 5_000]),
        push_pull_ms: *rng.pick(&[2_000, 5_000, 15_000]),
        reconnect_ms: *rng.pick(&[1_000, 3_000, 10_000]),
        sync_ms: if forms { *rng.pick(preset.sync_ms) } else { 0 },
        services: if forms { services } else { 0 },
        encrypted: false,
    }
}

/// Gives the periodic repairs their intervals of production. A fast repair hides a missing prompt reaction.
const fn slow_down_repairs(pool: &mut PoolPlan) {
    pool.push_pull_ms = 30_000;
    pool.reconnect_ms = 30_000;
    pool.sync_ms = 60_000;
}

fn draw_network(rng: &mut Rng) -> NetworkPlan {
    let latency = *rng.pick(&[50, 100, 300, 1_000, 5_000, 15_000]);
    NetworkPlan {
        latency_us: (latency / 2, latency),
        jitter_us: rng.below(latency * 2),
        in_order: rng.one_in(2),
        loss_ppm: *rng.pick(&[0, 0, 0, 1_000, 10_000]),
        duplicate_ppm: *rng.pick(&[0, 0, 1_000, 10_000]),
        damage_ppm: *rng.pick(&[0, 0, 0, 500]),
    }
}

fn draw_client(rng: &mut Rng, servers: usize, deletes_trees: bool) -> ClientPlan {
    let think = *rng.pick(&[20_000, 50_000, 100_000, 300_000]);
    let timeout = *rng.pick(&[100, 1_000, 4_000, 20_000]);
    // Some clients only watch, some only read without blocking, and the rest use every operation.
    let mut mix = Mix {
        put: 30,
        cas: rng.below(20) as u32,
        delete: rng.below(10) as u32,
        delete_tree: 5 * u32::from(rng.one_in(3) && deletes_trees),
        get: 30,
        list: rng.below(15) as u32,
        watch: rng.below(10) as u32,
        stale_percent: rng.below(40),
        consistent_percent: rng.below(40),
    };
    match rng.below(4) {
        0 => mix = Mix { watch: 1, ..mix.reads_only() },
        1 => mix = mix.reads_only(),
        _ => {}
    }
    ClientPlan {
        host: rng.below(servers as u64) as usize,
        switches_host_percent: *rng.pick(&[0, 1, 5, 20]),
        think_us: (think / 10, think),
        timeout_ms: (timeout / 2, timeout),
        mix,
    }
}

/// Turns a client into a writer that does not wait long for an agent. Without one, a storm may have almost no entries.
fn keep_log_busy(client: &mut ClientPlan, election_ms: u64) {
    client.mix = Mix { put: 60, watch: 0, ..client.mix };
    client.think_us = (5_000, 50_000);
    client.timeout_ms = (election_ms / 2, election_ms * 2);
    client.switches_host_percent = 20;
}

/// Generates small snapshot limits. With these limits, logs are compacted frequently, and even a small store needs
/// several chunks.
fn draw_snapshots(rng: &mut Rng, piece_bytes: usize) -> SnapshotPlan {
    SnapshotPlan {
        entries: *rng.pick(&[1, 5, 20, 60, 300]),
        bytes: *rng.pick(&[1, 300, 2_000, 50_000]),
        trailing_entries: *rng.pick(&[0, 1, 3, 20, 100]),
        kept_bytes: *rng.pick(&[0, 1, 2_000, 50_000]),
        piece_bytes: (*rng.pick(&[1, 64, 300, 2_000, 20_000])).max(piece_bytes),
        inflight_pieces: *rng.pick(&[1, 2, 8]),
        segment_bytes: *rng.pick(&[8 << 10, 16 << 10, 64 << 10]),
    }
}

/// Generates random limits. With the smallest values, each append message holds a single entry.
fn draw_limits(rng: &mut Rng, seed: u64, least_bytes: usize) -> LimitsPlan {
    LimitsPlan {
        append_bytes: (*rng.pick(&[1, 100, 4_000, 1 << 20])).max(least_bytes),
        inflight_messages: *rng.pick(&[1, 2, 64]),
        inflight_bytes: (*rng.pick(&[1, 1_000, 16 << 20])).max(least_bytes),
        tombstone_ttl_ms: *rng.pick(&[1, 1_000, 60_000, 900_000]),
        large_change: *rng.pick(&[None, Some(1), Some(2)]),
        // A separate generator leaves the rest of the plan as it is.
        offload_rows: *Rng::seeded(!seed).pick(&[None, None, Some(1), Some(2)]),
    }
}

impl Mix {
    fn reads_only(self) -> Self {
        Self { put: 0, cas: 0, delete: 0, delete_tree: 0, get: 1, list: u32::from(self.list > 7), watch: 0, ..self }
    }
}
