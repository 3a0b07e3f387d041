//! Simulates an administrator who maintains the agents. The administrator registers node checks, reloads configuration
//! files, updates their services, joins agents, restarts them gracefully and queries the cluster. After an agent
//! acknowledges a change, the workload reads the change back from that agent. The catalog checkers verify that the change
//! reaches the catalog.

use std::net::SocketAddr;

use lictor_core::api::agent::{self, CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::{self, Filter, Meta};
use lictor_core::api::{ReadOptions, Request, Response, ServiceUpdate, coordinate, health, snapshot, status};
use lictor_core::rng::Rng;
use lictor_core::snapshot::Decoder;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::{Kind, Workload, access, json, read};
use crate::check::file_updates::{FileUpdates, UPDATED};
use crate::check::snapshot::saved_equals_model;
use crate::check::{CheckOutcome, Checker};
use crate::world::event_log::name;
use crate::world::fault::Severity;
use crate::world::kernel::host::host_at;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, OpenCall, Phase, World};
use crate::world::stats::{Counts, counts};
use crate::{require, violation};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "administrator",
    draw: |_, _| json(&AdministratorPlan { pause_ms: (100, 1_500) }),
    build: |_, settings| {
        let plan: AdministratorPlan = read(settings)?;
        Ok(Clients::boxed(Administrator { done: None, counts: Tasks::default() }, 1, plan.pause_ms))
    },
};

/// The name of the services that the administrator defines in configuration files.
const SERVICE: &str = "reloaded";

/// The ID of the check that the administrator registers and deregisters.
const CHECK: &str = "disk";

/// The settings of the administrator workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AdministratorPlan {
    /// The range of the pause between two tasks.
    pub pause_ms: (u64, u64),
}

counts! {
    /// Counts of the administrator's completed tasks.
    Tasks {
        /// Changes that were read back from an agent.
        changes: "changes read back",
        /// Snapshots that were saved in a single response.
        saved: "snapshots saved",
        /// Agents that were asked to step down and then restarted.
        restarts: "graceful restarts",
    }
}

/// The administrator workload, which runs one task at a time.
#[derive(Debug)]
pub struct Administrator {
    /// The change that is being read back.
    done: Option<agent::Request>,
    counts: Tasks,
}

impl Administrator {
    fn draw(rng: &mut Rng, world: &mut World, host: usize) -> Request {
        let read = ReadOptions::default();
        let may_restart = world.phase() == Phase::Faults && Severity::of(&world.plan.faults) == Severity::Full;
        let updatable = world.hosts[host].config.local.definitions.services.iter().find(|it| it.name == SERVICE);
        match rng.below(17) {
            0 | 1 => {
                let (name, ttl) = (CHECK.to_owned(), Duration::from_secs(3_600));
                agent::Request::RegisterCheck(Box::new(CheckDefinition { name, ttl, ..CheckDefinition::default() }))
                    .into()
            }
            3 if let Some(service) = updatable => {
                let set_meta = Meta::from([(UPDATED.to_owned(), "yes".to_owned())]);
                let update = ServiceUpdate { id: service.id.clone(), set_meta, ..ServiceUpdate::default() };
                agent::Request::UpdateService(Box::new(update)).into()
            }
            2 | 3 => agent::Request::DeregisterCheck { id: CHECK.to_owned() }.into(),
            4 | 5 => {
                let service = |number| ServiceDefinition {
                    id: format!("{SERVICE}-{number}"),
                    name: SERVICE.to_owned(),
                    token: if world.plan.has_access_control() { access::service_token(SERVICE) } else { String::new() },
                    ..ServiceDefinition::default()
                };
                let services: Vec<_> = (0..3).filter(|_| rng.one_in(2)).map(service).collect();
                let files = &mut world.hosts[host].config.local.definitions;
                files.services.retain(|service| service.name != SERVICE);
                files.services.extend(services);
                agent::Request::Redefine(Box::new(files.clone())).into()
            }
            6 => {
                let addresses = vec![rng.pick(&world.hosts).gossip_address().to_string()];
                agent::Request::Join { addresses, wan: false }.into()
            }
            7 if may_restart => {
                world.begin_draining(host);
                agent::Request::StepDown.into()
            }
            8 => status::Request::Leader.into(),
            9 => status::Request::Peers.into(),
            10 => catalog::Request::Datacenters.into(),
            11 => catalog::Request::Services { node_meta: Meta::default(), read }.into(),
            12 => health::Request::State { state: health::CRITICAL.to_owned(), filter: Filter::default(), read }.into(),
            13 => coordinate::Request::Datacenters.into(),
            14 => coordinate::Request::Nodes { read }.into(),
            15 => {
                let mut settings = agent::Reloadable::of(&world.hosts[host].config);
                settings.node_meta.insert("rack".to_owned(), rng.below(3).to_string());
                settings.next_definitions = Some(world.hosts[host].config.local.definitions.clone());
                agent::Request::Reconfigure(Box::new(settings)).into()
            }
            _ => snapshot::Request::Save { read }.into(),
        }
    }

    fn check_response(&mut self, world: &World, call: &OpenCall, response: &Response) -> CheckOutcome {
        let is_server = |address: &SocketAddr| {
            host_at(*address).is_some_and(|host| host < world.plan.servers())
                || world.mistakes.server_addresses.contains(address)
        };
        let own = &world.hosts[call.host].config.datacenter;
        self.counts.changes += u64::from(self.done.is_some());
        let is_right = match (response, &self.done) {
            (Response::LocalChecks(checks), Some(done)) => {
                checks.iter().any(|check| check.id == CHECK) == matches!(done, agent::Request::RegisterCheck(_))
            }
            (Response::LocalServices(services), Some(agent::Request::Redefine(files))) => {
                let from_files = services.iter().map(|service| &service.id).filter(|id| id.starts_with(SERVICE));
                from_files.eq(files.services.iter().map(|service| &service.id).filter(|id| id.starts_with(SERVICE)))
            }
            (Response::AgentInfo(info), Some(agent::Request::Reconfigure(reloaded))) => {
                info.config.node_meta == reloaded.node_meta
            }
            (Response::Leader(leader), _) => leader.iter().all(is_server),
            (Response::Datacenters(names), _) => names.first() == Some(own),
            (Response::Snapshot(read), _) => {
                let mut decoder = Decoder::new();
                let fed = read.value.pieces().try_for_each(|piece| decoder.feed(&piece));
                let saved = fed.and_then(|()| decoder.finish()).map_err(|why| {
                    violation!("admin/snapshot-readable", [], "a saved snapshot is unreadable: {why}")
                })?;
                saved_equals_model(&saved.store, world).map_err(|why| {
                    violation!(
                        "admin/snapshot-readable",
                        [],
                        "a saved snapshot does not match the expected state: {why}"
                    )
                })?;
                self.counts.saved += 1;
                read.value.index >= call.low()
            }
            _ => true,
        };
        require!(
            is_right,
            "admin/reads-own-writes",
            [Host(call.host)],
            "{} answered {:?} with {response:?}, although these changes had already completed: {:?}",
            name(call.host),
            call.call.request,
            self.done
        );
        Ok(())
    }

    /// Restarts an agent, unless something else has already stopped it.
    fn restart(&mut self, world: &mut World, &OpenCall { host, generation, .. }: &OpenCall) {
        self.counts.restarts += 1;
        world.finish_shutdown(host, generation, Duration::ZERO);
    }
}

impl Traffic for Administrator {
    fn next(&mut self, world: &mut World, turn: Turn<'_>) -> Option<Step> {
        self.done = None;
        Some(Step::new(Self::draw(turn.rng, world, turn.host)).at(turn.host))
    }

    fn answered(
        &mut self,
        world: &mut World,
        _: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        use agent::Request::{
            AgentInfo, Checks, DeregisterCheck, Reconfigure, Redefine, RegisterCheck, Services, StepDown,
        };
        match (&call.call.request, &answer) {
            (Request::Agent(StepDown), _) => self.restart(world, &call),
            (
                Request::Agent(done @ (RegisterCheck(_) | DeregisterCheck { .. } | Redefine(_) | Reconfigure(_))),
                Answer::Reply(Ok(_)),
            ) => {
                self.done = Some(done.clone());
                let list = match done {
                    Redefine(_) => Services,
                    Reconfigure(_) => AgentInfo,
                    _ => Checks,
                };
                return Ok(Some(Step::new(list).at(call.host)));
            }
            (_, Answer::Reply(Ok(response))) => self.check_response(world, &call, response)?,
            _ => {}
        }
        Ok(None)
    }
}

impl Workload for Administrator {
    fn name(&self) -> &'static str {
        "administrator"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(FileUpdates::default())]
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("administrator", self.counts.named())]
    }
}
