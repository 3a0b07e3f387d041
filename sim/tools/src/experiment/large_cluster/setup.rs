//! The hosts of the experiment, and the service that runs on each of them.

use std::collections::BTreeMap;

use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::config::Config;
use lictor_core::io::{CheckResult, Input};
use lictor_core::time::Duration;
use lictor_sim::plan::{HostPlan, NetworkPlan, Plan};
use lictor_sim::shared::address;
use lictor_sim::workload::{CheckRunEvent, Workload};
use lictor_sim::{CheckOutcome, World};

use super::Args;

/// ID of the service on each agent.
pub(super) const SERVICE_ID: &str = "app";

/// ID of that service's check.
pub(super) const CHECK_ID: &str = "service:app";

/// Number of different service names.
const SERVICE_NAMES: usize = 50;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Returns a world in which all hosts are down. The world has only the kernel's built-in checks, because the cost of
/// several checkers is quadratic in the number of agents.
pub(super) fn world(args: &Args) -> World {
    let host = |number: u16| HostPlan {
        client: number >= args.servers,
        clock_ms: 0,
        drift_ppm: 0,
        step_us: (10, 50),
        sync_us: (1_000, 3_000),
        joins: false,
        retires: false,
    };
    let network = NetworkPlan {
        latency_us: (500, 1_000),
        jitter_us: 500,
        in_order: true,
        loss_ppm: 0,
        duplicate_ppm: 0,
        damage_ppm: 0,
    };
    let plan = Plan {
        hosts: (0..args.agents).map(host).collect(),
        network,
        clients: Vec::new(),
        faults: Vec::new(),
        pool: None,
        rare_choices: false,
        workloads: BTreeMap::new(),
        ..Plan::draw(args.seed, "bench")
    };
    World::without_checkers(&plan, Box::new(HealthyServices { servers: args.servers }))
}

/// The workload: one service for each agent, with a TCP check that always passes.
#[derive(Debug)]
struct HealthyServices {
    servers: u16,
}

impl Workload for HealthyServices {
    fn name(&self) -> &'static str {
        "healthy services"
    }

    fn configure(&self, host: usize, config: &mut Config) {
        // The kernel's configuration has shortened intervals and small log segments.
        *config = Config { server: config.server, ..Config::new(config.id, config.name.clone(), config.address) };
        config.gossip.bootstrap_expect = if config.server { self.servers.into() } else { 0 };
        config.gossip.retry_join = (0..self.servers).map(|server| address(server.into(), 0).ip().to_string()).collect();
        let check = CheckDefinition {
            tcp: "localhost:8080".to_owned(),
            interval: CHECK_INTERVAL,
            ..CheckDefinition::default()
        };
        config.local.definitions.services.push(ServiceDefinition {
            id: SERVICE_ID.to_owned(),
            name: format!("app-{}", host % SERVICE_NAMES),
            port: 8080,
            checks: vec![check],
            ..ServiceDefinition::default()
        });
    }

    fn handle_check_run(&mut self, world: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        if let CheckRunEvent::Started(run) = event {
            world.feed(host, Input::CheckDone { id: run.id, finding: CheckResult::Connected });
        }
        Ok(())
    }
}
