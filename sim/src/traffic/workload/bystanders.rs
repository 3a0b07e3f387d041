//! Gives each agent a service that is always healthy. A [checker](crate::check::bystanders) verifies that the faults of other
//! machines do not take it out of discovery.

use std::collections::VecDeque;

use lictor_core::api::agent::{CheckDefinition, Request, ServiceDefinition};
use lictor_core::api::health::PASSING;
use lictor_core::check_run::CheckKind;
use lictor_core::config::Config;
use lictor_core::id::CheckRunId;
use lictor_core::io::{CheckResult, CheckRun, Input};
use lictor_core::time::Duration;

use super::client::{Clients, Step, Traffic, Turn};
use super::{CheckRunEvent, Kind, Workload};
use crate::check::CheckOutcome;
use crate::check::bystanders::{CHECK, SERVICE};
use crate::world::kernel::World;

const KEY: &str = "bystanders";

/// The address that the service's check connects to.
const ADDRESS: &str = "bystander.app:80";

pub(crate) const KIND: Kind = Kind {
    key: KEY,
    draw: |_, _| serde_json::json!({}),
    build: |plan, _| Ok(Clients::boxed(HealthyServices::default(), plan.hosts.len(), (100, 1_000))),
};

/// The duration of a run of the check.
const RUN_TIME: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
struct HealthyServices {
    /// The runs in progress, oldest first, each with its host and the generation of that host's agent.
    runs: VecDeque<(usize, u64, CheckRunId)>,
}

/// Returns whether this workload answers a check run.
pub(super) fn owns(run: &CheckRun) -> bool {
    matches!(run.question.plain(), CheckKind::Tcp { address } if address == ADDRESS)
}

impl Traffic for HealthyServices {
    fn next(&mut self, world: &mut World, Turn { client: host, .. }: Turn<'_>) -> Option<Step> {
        if world.agent(host)?.local().check(CHECK).is_some() {
            return None;
        }
        let check = CheckDefinition {
            id: CHECK.to_owned(),
            status: PASSING.to_owned(),
            tcp: ADDRESS.to_owned(),
            interval: Duration::from_secs(5),
            ..CheckDefinition::default()
        };
        let service = ServiceDefinition {
            id: SERVICE.to_owned(),
            name: SERVICE.to_owned(),
            checks: vec![check],
            ..ServiceDefinition::default()
        };
        Some(Step::new(Request::RegisterService(Box::new(service))).at(host))
    }
}

impl Workload for HealthyServices {
    fn name(&self) -> &'static str {
        KEY
    }

    /// Shortens the time for which members gossip to a failed one, so that a partition of affordable length outlasts it.
    fn configure(&self, _host: usize, config: &mut Config) {
        config.gossip.options.gossip_to_dead = Duration::from_secs(3);
    }

    fn handle_check_run(&mut self, world: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        if let CheckRunEvent::Started(run) = event
            && owns(run)
        {
            self.runs.push_back((host, world.hosts[host].generation, run.id));
            world.set_timer(RUN_TIME, 0);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if let Some((host, generation, id)) = self.runs.pop_front()
            && world.agent(host).is_some()
            && world.hosts[host].generation == generation
        {
            world.feed(host, Input::CheckDone { id, finding: CheckResult::Connected });
        }
        Ok(())
    }
}
