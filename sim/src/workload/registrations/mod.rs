//! Simulates clients that register services with checks, update the checks, set maintenance mode, fire user events, and
//! list the received events. After a restart and at the end of a run, each agent must have every registration that it
//! acknowledged. No agent may receive an event twice.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::agent::{self, CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::Service;
use lictor_core::api::event::{self, Event as UserEvent, EventList};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record};
use lictor_core::api::{ReadOptions, Request, Response, health};
use lictor_core::id::CallId;
use lictor_core::registrations::Registrations;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::{HostChange, Kind, Workload, access, json, read};
use crate::check::CheckOutcome;
use crate::check::catalog::Indexes;
use crate::check::events::ReceivedEvents;
use crate::event_log::name;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::{Counts, counts};
use crate::{require, violation};

/// The name of the final events, which must reach all agents at the end of a run.
const LAST: &str = "last";
const LAST_EVENTS: usize = 3;

/// The time limit for an event to reach nearly all agents if there are no faults. Gossip occasionally misses an agent,
/// which then receives the event through push/pull.
const LONGEST_EVENT: Duration = Duration::from_secs(3);

/// The maximum number of services per agent.
const SERVICES: u64 = 4;

/// The ID of the check that an agent has while its node is in maintenance mode.
const NODE_MAINTENANCE: &str = "_node_maintenance";

/// The names of all services.
pub(super) const SERVICE_NAMES: [&str; 2] = ["service-0", "service-1"];

/// A service tag. At the end of a run, the workload sets this tag directly in the catalog, bypassing the agent.
const OUTSIDE: &str = "outside";

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "registrar",
    draw: |rng, _| json(&RegistrationClientsPlan::draw(rng)),
    build: |plan, settings| {
        let (low, high) = read::<RegistrationClientsPlan>(settings)?.pause_ms;
        // Each agent has one client, so the order of its changes is known.
        let hosts = plan.hosts.len();
        Ok(Clients::boxed(RegistrationClients::new(hosts), hosts, (low, high * hosts as u64)))
    },
};

/// The settings of the clients that register services, update checks, set maintenance mode and fire events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RegistrationClientsPlan {
    /// The range of the pause between two calls.
    pub pause_ms: (u64, u64),
}

impl RegistrationClientsPlan {
    fn draw(rng: &mut Rng) -> Self {
        let pause = *rng.pick(&[100, 500, 2_000]);
        Self { pause_ms: (pause / 4, pause) }
    }
}

counts! {
    /// Counts of the registration clients' calls.
    Calls {
        /// Calls that were sent.
        asked: "calls",
        /// Successful calls.
        done: "succeeded",
        /// Calls that failed.
        refused: "refused",
        /// User events fired.
        events_fired: "events fired",
        /// User events that agents received.
        events_received: "events received",
    }
}

/// The registration workload.
#[derive(Debug)]
pub struct RegistrationClients {
    /// The last call that listed each agent's events.
    listings: Vec<Option<CallId>>,
    /// For each agent, the ports that each of its services could currently have. If a set contains `None`, the service
    /// could also be unregistered.
    known: Vec<BTreeMap<String, BTreeSet<Option<i64>>>>,
    /// For each agent, the possible values of its maintenance mode.
    maintained: Vec<BTreeSet<bool>>,
    /// The agents whose registrations have not been checked since they started.
    restarted: BTreeSet<usize>,
    /// The events that each agent has received.
    received: Vec<ReceivedEvents>,
    /// The time at which the final events were fired.
    last_fired: Option<Instant>,
    /// How often a user event fired at the end of the run took longer than `LONGEST_EVENT` to reach an agent.
    late: usize,
    /// The indexes of earlier catalog responses. Later responses must not have lower indexes.
    indexes: Indexes,
    /// The service whose tags the workload changed directly in the catalog at the end of the run.
    retagged: Option<Retagged>,
    calls: Calls,
}

/// A service that was retagged in the catalog. The service has `EnableTagOverride` set.
#[derive(Debug)]
struct Retagged {
    host: usize,
    id: String,
    /// The time at which the change was acknowledged.
    done: Option<Instant>,
}

impl RegistrationClients {
    fn new(hosts: usize) -> Self {
        Self {
            listings: vec![None; hosts],
            known: vec![BTreeMap::new(); hosts],
            maintained: vec![BTreeSet::from([false]); hosts],
            received: vec![ReceivedEvents::default(); hosts],
            last_fired: None,
            restarted: BTreeSet::new(),
            late: 0,
            indexes: Indexes::default(),
            retagged: None,
            calls: Calls::default(),
        }
    }
}

impl Traffic for RegistrationClients {
    fn next(&mut self, world: &mut World, Turn { rng, client: host, .. }: Turn<'_>) -> Option<Step> {
        let number = rng.below(SERVICES);
        let id = format!("s{number}");
        self.calls.asked += 1;
        let ask = match rng.below(16) {
            0..5 => {
                let service = Box::new(definition(rng, &id, number));
                let own = world.plan.has_access_control().then(|| access::service_token(&service.name));
                let token = own.or_else(|| world.hosts[host].config.acl.master_token.clone());
                Ask::new(agent::Request::RegisterService(service)).with_token(token)
            }
            5..7 => Ask::new(agent::Request::DeregisterService { id }),
            7..11 => {
                let status =
                    (*rng.pick(&[health::PASSING, health::PASSING, health::WARNING, health::CRITICAL])).to_owned();
                let output = format!("told {}", self.calls.asked);
                Ask::new(agent::Request::UpdateCheck { id: format!("service:{id}"), status, output })
            }
            11 => Ask::new(agent::Request::ServiceMaintenance { id, enable: rng.one_in(2), reason: String::new() }),
            12 => Ask::new(agent::Request::NodeMaintenance { enable: rng.one_in(3), reason: "work".to_owned() }),
            _ => {
                Ask::new(event::Request::Fire(UserEvent { name: format!("e{}", rng.below(3)), ..UserEvent::default() }))
            }
        };
        Some(Step::from(ask).at(host))
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let is_done = matches!(answer, Answer::Reply(Ok(_)));
        let known = &mut self.known[call.host];
        let mut note_port = |id, port| note(known.entry(id).or_insert_with(|| [None].into()), port, is_done);
        match call.call.request {
            Request::Agent(agent::Request::RegisterService(service)) => note_port(service.id, Some(service.port)),
            Request::Agent(agent::Request::DeregisterService { id }) => note_port(id, None),
            Request::Agent(agent::Request::NodeMaintenance { enable, .. }) => {
                note(&mut self.maintained[call.host], enable, is_done);
            }
            Request::Event(_) => self.calls.events_fired += u64::from(is_done),
            _ => {}
        }
        *(if is_done { &mut self.calls.done } else { &mut self.calls.refused }) += 1;
        if is_done && self.restarted.remove(&call.host) {
            self.registrations_persist(world, call.host)?;
        }
        if let Some(agent) = world.agent(call.host).filter(|_| turn.rng.one_in(4)) {
            self.indexes.never_go_back(agent.store(), &world.hosts[0].config.name, &SERVICE_NAMES)?;
        }
        Ok(None)
    }
}

/// Records the value of a write. A write that was not acknowledged may or may not have taken effect.
fn note<T: Ord>(possible: &mut BTreeSet<T>, value: T, is_acknowledged: bool) {
    if is_acknowledged {
        possible.clear();
    }
    possible.insert(value);
}

fn definition(rng: &mut Rng, id: &str, number: u64) -> ServiceDefinition {
    // The short TTL expires during the run, and the long one never does.
    let ttl = *rng.pick(&[Duration::from_secs(2), Duration::from_secs(3_600), Duration::from_secs(3_600)]);
    let check = CheckDefinition { ttl, ..CheckDefinition::default() };
    ServiceDefinition {
        id: id.to_owned(),
        name: SERVICE_NAMES[number as usize / 2].to_owned(),
        tags: rng.one_in(2).then(|| vec![format!("t{}", rng.below(3))]),
        port: rng.between(1, 60_000) as i64,
        enable_tag_override: rng.one_in(3),
        checks: if rng.one_in(3) { Vec::new() } else { vec![check] },
        ..ServiceDefinition::default()
    }
}

impl Workload for RegistrationClients {
    fn name(&self) -> &'static str {
        "registration"
    }

    /// Lists an agent's events again after a failure, unless a restart has already triggered a new call.
    fn handle_timer(&mut self, world: &mut World, host: u64) -> CheckOutcome {
        if self.listings[host as usize].and_then(|id| world.open_call(id)).is_none() {
            self.list_events(world, host as usize, 0);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        match (&call.call.request, answer) {
            (_, Answer::Reply(Ok(Response::Events(listed)))) => return self.receive_events(world, &call, &listed),
            (Request::Event(event::Request::List { .. }), _) => {
                world.set_timer(Duration::from_secs(1), call.host as u64);
            }
            (Request::Txn(_), answer) => {
                let is_done = matches!(answer, Answer::Reply(Ok(Response::Txn(outcome))) if outcome.faults.is_empty());
                self.retagged =
                    self.retagged.take().filter(|_| is_done).map(|it| Retagged { done: Some(world.now()), ..it });
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        match change {
            HostChange::Started => self.list_events(world, host, 0),
            HostChange::Stopped => drop(self.restarted.insert(host)),
            HostChange::Wiped => {
                self.known[host].clear();
                self.maintained[host] = BTreeSet::from([false]);
                self.received[host] = ReceivedEvents::default();
            }
        }
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        self.last_events_reach_all(world)?;
        self.changed_tags_persist(world)?;
        (0..world.host_count()).try_for_each(|host| self.registrations_persist(world, host))
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        let sync = Duration::from_millis(world.plan.pool.as_ref().map_or(0, |pool| pool.sync_ms));
        world.time_to_register() + world.time_to_see_all() + sync * 8
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("agents", self.calls.named())]
    }
}

impl RegistrationClients {
    /// Checks `EnableTagOverride` after the last fault. Changes a service's tags directly in the catalog. The new tags
    /// must persist, and the service's agent must adopt them.
    fn changed_tags_persist(&mut self, world: &mut World) -> CheckOutcome {
        let Some(sync_ms) = world.plan.pool.as_ref().map(|pool| pool.sync_ms).filter(|ms| *ms > 0) else {
            return Ok(());
        };
        let Some(Retagged { host, id, done }) = &self.retagged else {
            self.retag(world);
            require!(
                self.retagged.is_none(),
                "registration/tags-changed",
                [],
                "the workload has not yet changed a service's tags in the catalog"
            );
            return Ok(());
        };
        let Some(local) = world.agent(*host).map(lictor_core::agent::Agent::local) else { return Ok(()) };
        // The agent picks up the change in its next catalog sync.
        let has_synced = done.is_some_and(|done| world.now().since(done) >= Duration::from_millis(sync_ms * 3));
        let known = local.services().find(|service| service.id == *id).and_then(|service| service.tags.clone());
        require!(
            has_synced && known.is_some_and(|tags| tags == [OUTSIDE]),
            "registration/tag-override-kept",
            [Host(*host)],
            "the tag of service {id} was changed in the catalog, but agent {} has not adopted the new tag",
            world.hosts[*host].config.name
        );
        Ok(())
    }

    fn retag(&mut self, world: &mut World) {
        let open = |local: &Registrations| local.services().find(|service| service.enable_tag_override).cloned();
        let Some((host, service)) = world.agents().find_map(|(host, agent)| Some((host, open(agent.local())?))) else {
            return;
        };
        let node = world.hosts[host].config.name.clone();
        self.retagged = Some(Retagged { host, id: service.id.clone(), done: None });
        let record = Record::Service(Service { node, tags: Some(vec![OUTSIDE.to_owned()]), ..service }.into());
        let ops = vec![CatalogOp { verb: CatalogVerb::Set, record }.into()];
        world.ask(host, Ask::new(txn::Request { ops, read: ReadOptions::default() }));
    }

    /// Lists the events that an agent has received. A nonzero `index` makes the call block until the list changes.
    fn list_events(&mut self, world: &mut World, host: usize, index: u64) {
        let none = String::new();
        let (name, node_filter, service_filter, tag_filter) = (none.clone(), none.clone(), none.clone(), none);
        let wait = Some(Duration::from_secs(600));
        let list = event::Request::List { name, node_filter, service_filter, tag_filter, index, wait };
        self.listings[host] = world.ask(host, Ask::new(list));
    }

    fn receive_events(&mut self, world: &mut World, call: &OpenCall, listed: &EventList) -> CheckOutcome {
        let host = call.host;
        let before = self.received[host].count(LAST);
        let fresh = self.received[host]
            .listed(call.generation, listed)
            .map_err(|why| violation!("registration/events-valid", [Host(host)], "{} {why}", name(host)))?;
        if let Some(fired) = self.last_fired.filter(|_| self.received[host].count(LAST) > before) {
            if world.plan.is_flawless() && world.now().since(fired) > LONGEST_EVENT {
                self.late += self.received[host].count(LAST) - before;
            }
            let all = LAST_EVENTS * world.host_count();
            require!(
                self.late * 4 <= all,
                "registration/events-in-time",
                [],
                "{} of {all} events arrived late, although there are no faults",
                self.late
            );
        }
        self.calls.events_received += fresh;
        self.list_events(world, host, listed.index);
        Ok(())
    }

    /// Checks that an agent has lost no acknowledged change to its services or its maintenance mode.
    fn registrations_persist(&self, world: &World, host: usize) -> CheckOutcome {
        if let Some(agent) = world.agent(host) {
            check_acknowledged(agent.local(), &self.known[host])
                .map_err(|why| violation!("registration/persists", [Host(host)], "{} {why}", name(host)))?;
            let is_maintained = agent.local().checks().any(|check| check.id == NODE_MAINTENANCE);
            require!(
                self.maintained[host].contains(&is_maintained),
                "registration/maintenance-persists",
                [Host(host)],
                "the maintenance mode flag of {} is {is_maintained}, which contradicts the last acknowledged request",
                name(host)
            );
        }
        Ok(())
    }

    /// Fires several events with the same name simultaneously after the last fault, and checks that they reach all
    /// agents.
    fn last_events_reach_all(&mut self, world: &mut World) -> CheckOutcome {
        if self.last_fired.is_none() {
            self.last_fired = Some(world.now());
            // Fire events only from servers if access control is enabled. A client agent would forward the event only
            // once, possibly to a dead server.
            let fires = |host: &usize| world.hosts[*host].config.server || !world.plan.has_access_control();
            let living: Vec<usize> = world.agents().map(|(host, _)| host).filter(fires).collect();
            for number in 0..LAST_EVENTS {
                let host = *world.rng("last events", number).pick(&living);
                let payload = Bytes::from(vec![number as u8]);
                let event = UserEvent { name: LAST.to_owned(), payload, ..UserEvent::default() };
                world.ask(host, Ask::new(event::Request::Fire(event)));
            }
        }
        for (host, _) in world.agents() {
            let count = self.received[host].count(LAST);
            require!(
                count == LAST_EVENTS,
                "registration/events-reach-all",
                [Host(host)],
                "{} recorded {count} deliveries of the last {LAST_EVENTS} events, but each event must be delivered \
                 exactly once",
                name(host)
            );
        }
        Ok(())
    }
}

/// Checks that an agent's services are consistent with its acknowledged registrations.
fn check_acknowledged(local: &Registrations, known: &BTreeMap<String, BTreeSet<Option<i64>>>) -> CheckOutcome {
    let actual_ports: BTreeMap<&str, i64> = local
        .services()
        .filter(|service| SERVICE_NAMES.contains(&service.name.as_str()))
        .map(|service| (service.id.as_str(), service.port))
        .collect();
    for (id, possible_ports) in known {
        let is = actual_ports.get(id.as_str()).copied();
        require!(
            possible_ports.contains(&is),
            "registration/confirmed-port",
            [Subject::name(id)],
            "has the port {is:?} for its service {id}, but its acknowledged registrations allow only {possible_ports:?}"
        );
    }
    let unexpected = actual_ports.keys().find(|id| !known.contains_key(**id));
    require!(
        unexpected.is_none(),
        "registration/no-unknown-service",
        [],
        "has a service {unexpected:?} that was never registered"
    );
    Ok(())
}
