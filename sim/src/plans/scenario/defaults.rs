//! The defaults of a hand-written plan. The default plan runs a scenario's workloads on a cluster without faults,
//! with the timings of an agent that has no configuration.

use lictor_core::config;
use lictor_core::time::Duration;
use serde_json::json;

use super::draw_snapshots;
use crate::traffic::workload::{Cluster, access, kinds, login, recipes, wan_keys};
use crate::world::kernel::host::address;
use crate::world::kernel::plan::{
    ClientPlan, DEFAULT_RAFT_MULTIPLIER, DatacenterPlan, GUESTS, HostPlan, Mix, NetworkPlan, Plan, PoolPlan,
    ScenarioName, WanPlan,
};
use crate::world::kernel::rng::{Stream, stream};
use crate::world::kernel::zones::Zones;

/// The main settings of a hand-written plan. The defaults for all other settings are derived from these.
#[derive(Clone, Debug)]
pub(crate) struct Outline {
    pub(crate) seed: u64,
    pub(crate) scenario: ScenarioName,
    pub(crate) datacenters: usize,
    /// The number of servers in each datacenter.
    pub(crate) servers: usize,
    /// The number of client agents in each datacenter.
    pub(crate) client_agents: usize,
    /// The number of key-value clients in each datacenter.
    pub(crate) clients: usize,
    pub(crate) raft_multiplier: u32,
    pub(crate) fault_ms: u64,
    /// The names of the workloads that have settings in the plan. These may include workloads that are not part of the
    /// plan's scenario.
    pub(crate) workloads: Vec<&'static str>,
}

impl Outline {
    /// Returns the defaults for a scenario.
    pub(crate) fn of(name: ScenarioName) -> Self {
        let scenario = name.scenario();
        Self {
            seed: 1,
            scenario: name,
            datacenters: scenario.preset.datacenters[0] as usize,
            servers: 3,
            client_agents: if scenario.has_client_agents() { 2 } else { 0 },
            clients: 3.clamp(scenario.preset.clients.0, scenario.preset.clients.1) as usize,
            raft_multiplier: DEFAULT_RAFT_MULTIPLIER,
            fault_ms: 10_000,
            workloads: Vec::new(),
        }
    }

    /// Returns the datacenter counts that the scenario's workloads support, in ascending order.
    pub(crate) fn supported_datacenters(&self) -> Vec<usize> {
        let mut counts: Vec<usize> =
            self.scenario.scenario().preset.datacenters.iter().map(|count| *count as usize).collect();
        counts.dedup();
        counts
    }

    /// Builds the default plan, which has no faults.
    pub(crate) fn plan(&self) -> Plan {
        let mut plan = self.datacenter(0, self.seed);
        if self.datacenters > 1 {
            let mut rng = stream(self.seed, Stream::Workload("datacenters", 0));
            let others = (1..self.datacenters).map(|number| self.datacenter(number, rng.u64())).collect();
            plan.wan = Some(Box::new(WanPlan { others, latency_ms: (25, 50), loss_ppm: 0, cuts: Vec::new() }));
        }
        if self.scenario.forces_access_control || self.workloads.contains(&access::KEY) || plan.has(login::KEY) {
            access::add(&mut stream(self.seed, Stream::Workload(access::KEY, 0)), &mut plan);
        }
        plan
    }

    /// Returns the default plan for the key-value client with the given number. The clients are spread evenly over the
    /// hosts.
    pub(crate) fn client(&self, number: usize) -> ClientPlan {
        ClientPlan {
            host: number % (self.servers + self.client_agents),
            switches_host_percent: 5,
            think_us: (10_000, 100_000),
            timeout_ms: (2_000, 4_000),
            mix: Mix {
                put: 30,
                cas: 10,
                delete: 5,
                delete_tree: 0,
                get: 30,
                list: 10,
                watch: 5,
                stale_percent: 20,
                consistent_percent: 20,
            },
        }
    }

    fn datacenter(&self, number: usize, seed: u64) -> Plan {
        let (scenario, rng) = (self.scenario.scenario(), &mut stream(seed, Stream::Plan));
        let has = |key: &str| scenario.preset.workloads.contains(&key) || self.workloads.contains(&key);
        let (agents, election_ms) = (self.servers + self.client_agents, 200 * u64::from(self.raft_multiplier));
        let cluster = Cluster { agents, election_ms, fault_ms: self.fault_ms };
        let registers = scenario.preset.is_pooled || has("registrar") || has("checks") || has("bystanders");
        let gossip = config::Gossip::new(address(0, 0), "dc1");
        let millis = |interval: Duration| interval.as_millis() as u64;
        let mut plan = Plan {
            seed,
            scenario: self.scenario,
            raft_multiplier: self.raft_multiplier,
            hosts: (0..agents).map(|host| default_host(host >= self.servers)).collect(),
            network: NetworkPlan {
                latency_us: (250, 500),
                jitter_us: 200,
                in_order: true,
                loss_ppm: 0,
                duplicate_ppm: 0,
                damage_ppm: 0,
            },
            clients: (0..self.clients).map(|client| self.client(client)).collect(),
            keys: 3,
            fault_ms: self.fault_ms,
            liveness_ms: 6_000 + 15 * election_ms,
            workloads: kinds()
                .filter(|kind| has(kind.key))
                .map(|kind| (kind.key.to_owned(), (kind.draw)(rng, cluster)))
                .collect(),
            snapshots: (scenario.preset.small_in == Some(1)).then(|| draw_snapshots(rng, scenario.preset.piece_bytes)),
            // With the `operator` workload, the operator adds the servers and gossip is not used.
            pool: (!has("operator")).then(|| PoolPlan {
                expects: has("bootstrap") || has("enrollment"),
                retry_ms: millis(gossip.retry_interval),
                push_pull_ms: millis(gossip.options.push_pull_interval),
                reconnect_ms: millis(gossip.options.reconnect_interval),
                sync_ms: if registers { millis(config::Local::default().sync_interval) } else { 0 },
                services: 0,
                encrypted: has("keyring") || has(wan_keys::KIND.key),
            }),
            limits: None,
            rare_choices: false,
            faults: Vec::new(),
            zones: Zones::default(),
            exact_faults: false,
            max_outage: None,
            datacenter: (self.datacenters > 1).then_some(DatacenterPlan {
                number,
                datacenters: self.datacenters,
                first_servers: self.servers,
                abroad_percent: 30,
                key: self.seed,
            }),
            wan: None,
        };
        if let Some(guests) = plan.workloads.get_mut(GUESTS) {
            // In a scenario without guests, a `Test` supplies the guest programs.
            if !scenario.preset.workloads.contains(&GUESTS) {
                guests["clients"] = json!([]);
            }
            guests["faults"] = json!([]);
            plan.liveness_ms += recipes::RECOVERY.as_millis() as u64;
        }
        plan
    }
}

const fn default_host(client: bool) -> HostPlan {
    HostPlan {
        client,
        clock_ms: 0,
        drift_ppm: 0,
        step_us: (10, 50),
        sync_us: (250, 1_000),
        joins: false,
        retires: false,
    }
}
