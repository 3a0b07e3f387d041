//! Simulates clients that register and update services and checks, set maintenance mode, fire user events, and
//! list the received events. `Registry` checks the services and checks. No agent may receive an event twice,
//! or against the event's filters.

mod events;
mod requests;

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::api::agent;
use lictor_core::api::catalog::Service;
use lictor_core::api::event::{self, Event as UserEvent, EventList};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record};
use lictor_core::api::{ReadOptions, Request, Response};
use lictor_core::id::CallId;
use lictor_core::registrations::Registrations;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, TIMEOUT, Traffic, Turn};
use super::{HostChange, Kind, Workload, access, json, read};
use crate::check::catalog::Indexes;
use crate::check::events::ReceivedEvents;
use crate::check::events::filters::{Firing, check_listing};
use crate::check::registry::Registry;
pub(super) use crate::check::registry::SERVICE_NAMES;
use crate::check::registry::interruptions::Interruptions;
use crate::check::{CheckOutcome, Checker};
use crate::world::event_log::name;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::{RngExt as _, Stream, stream};
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use crate::world::tally::exempts;
use crate::{require, violation};
use requests::Draw;

/// The name of the final events, which must reach all agents at the end of a run.
const LAST: &str = "last";
const LAST_EVENTS: usize = 3;

/// The time limit for an event to reach nearly all agents if there are no faults. Gossip occasionally misses an agent,
/// which then receives the event through push/pull.
const LONGEST_EVENT: Duration = Duration::from_secs(3);

/// A service tag. At the end of a run, the workload sets this tag directly in the catalog, bypassing the agent.
const OUTSIDE: &str = "outside";

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "registrar",
    draw: |rng, _| json(&RegistrationClientsPlan::draw(rng)),
    build: |plan, settings| {
        let Settings { plan: RegistrationClientsPlan { pause_ms: (low, high) }, overlap_percent } = read(settings)?;
        // Each agent has one client, so the order of its changes is known.
        let hosts = plan.hosts.len();
        Ok(Clients::boxed(RegistrationClients::new(hosts, overlap_percent), hosts, (low, high * hosts as u64)))
    },
};

/// The workload's complete settings.
#[derive(Debug, Deserialize)]
struct Settings {
    #[serde(flatten)]
    plan: RegistrationClientsPlan,
    /// The percentage of its turns in which a client sends two changes at once.
    #[serde(default)]
    overlap_percent: u64,
}

/// Lets the clients overlap their changes in two of three generated plans that have this workload.
pub(crate) fn add_overlaps(plan: &mut Plan) {
    let percent = *stream(plan.seed, Stream::Workload(KIND.key, 1)).pick(&[0, 20, 50]);
    if let Some(settings) = plan.workloads.get_mut(KIND.key) {
        settings["overlap_percent"] = json(&percent);
    }
}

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
    overlap_percent: u64,
    /// The last call that listed each agent's events.
    listings: Vec<Option<CallId>>,
    /// The model of each agent's services and checks.
    registries: Vec<Registry>,
    /// For each agent, whether its last request got no reply and may therefore still take effect.
    is_unanswered: Vec<bool>,
    /// The last event that each agent's client has fired.
    firings: Vec<Option<Firing>>,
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
    fn new(hosts: usize, overlap_percent: u64) -> Self {
        Self {
            overlap_percent,
            listings: vec![None; hosts],
            registries: (0..hosts).map(|_| Registry::default()).collect(),
            is_unanswered: vec![false; hosts],
            firings: (0..hosts).map(|_| None).collect(),
            received: vec![ReceivedEvents::default(); hosts],
            last_fired: None,
            late: 0,
            indexes: Indexes::default(),
            retagged: None,
            calls: Calls::default(),
        }
    }
}

impl Traffic for RegistrationClients {
    fn next(&mut self, world: &mut World, Turn { rng, client: host, .. }: Turn<'_>) -> Option<Step> {
        if self.registries[host].has_open_pair() {
            return None;
        }
        self.calls.asked += 1;
        if rng.one_in(6) {
            let event = events::event(rng, world, host);
            let firing = self.firings[host].insert(Firing::new(world, host, event.clone(), self.is_unanswered[host]));
            let step = Step::new(event::Request::Fire(event)).at(host);
            return Some(if firing.is_valid() { step } else { step.direct() });
        }
        if self.is_unanswered[host] {
            // The reply to this read shows that the earlier request is no longer queued.
            return Some(Step::new(agent::Request::Services).at(host));
        }
        let local = world.agent(host)?.local();
        let overlaps = self.overlap_percent > 0 && rng.percent(self.overlap_percent);
        let mut draw = Draw { rng, local, may_rename: !world.plan.has_access_control() };
        if overlaps {
            let requests = draw.two_changes();
            self.registries[host].send_pair(local, requests.clone());
            self.calls.asked += 1;
            for (position, request) in requests.into_iter().enumerate() {
                // No client has these numbers, so the answers arrive at `handle_answer`.
                let ask = ask_for(world, request).by(world.host_count() + position).within(TIMEOUT);
                if world.ask(host, ask).is_none() {
                    self.registries[host].abandon_change();
                }
            }
            return None;
        }

        let request = draw.request();
        self.registries[host].send(local, &request);
        Some(Step::from(ask_for(world, request)).at(host))
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let is_done = matches!(answer, Answer::Reply(Ok(_)));
        let host = call.host;
        let mut next = None;
        match (&call.call.request, &answer) {
            (Request::Agent(_), Answer::Reply(_)) if self.is_unanswered[host] => self.is_unanswered[host] = false,
            (Request::Agent(request), Answer::Reply(reply)) => {
                let agent = world.agent(host).filter(|_| world.hosts[host].generation == call.generation);
                self.registries[host]
                    .check_reply(agent.map(Agent::local), request, reply)
                    .map_err(|why| blame(host, &why))?;
            }
            (Request::Agent(_), _) => self.is_unanswered[host] = true,
            (Request::Event(event::Request::Fire(event)), Answer::Reply(reply)) => {
                self.firings[host].iter_mut().try_for_each(|firing| firing.check_reply(reply))?;
                self.calls.events_fired += u64::from(is_done);
                next = is_done.then(|| Step::new(events::listing(turn.rng, event)).at(host));
                self.calls.asked += u64::from(is_done);
            }
            (Request::Event(request), Answer::Reply(Ok(Response::Events(listed)))) => {
                check_listing(world, &call, request, listed)?;
                self.firings[host].iter().try_for_each(|firing| firing.check_delivery(world, host, listed))?;
            }
            _ => {}
        }
        *(if is_done { &mut self.calls.done } else { &mut self.calls.refused }) += 1;
        // A founder serves no read until its founding is durable.
        if let Some(agent) = world.agent(call.host).filter(|_| turn.rng.one_in(4))
            && !exempts("catalog/monotonic-index", agent.raft().is_founding())
        {
            self.indexes.never_go_back(agent.store(), &world.hosts[0].config.name, &SERVICE_NAMES)?;
        }
        Ok(next)
    }
}

/// Returns the call for a request. With access control, a service registers with its own token.
fn ask_for(world: &World, request: agent::Request) -> Ask {
    use agent::Request::{RegisterService, ReplaceService};
    match &request {
        RegisterService(service) | ReplaceService(service) if world.plan.has_access_control() => {
            let token = access::service_token(&service.name);
            Ask::new(request).with_token(Some(token))
        }
        _ => Ask::new(request),
    }
}

/// Adds the agent to a violation of its registry's rules.
fn blame(host: usize, why: &str) -> String {
    violation!("", [Host(host)], "{} {why}", name(host))
}

impl Workload for RegistrationClients {
    fn name(&self) -> &'static str {
        "registration"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Interruptions::default())]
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
            (Request::Event(request), Answer::Reply(Ok(Response::Events(listed)))) => {
                check_listing(world, &call, request, &listed)?;
                return self.receive_events(world, &call, &listed);
            }
            (Request::Event(event::Request::List { .. }), _) => {
                world.set_timer(Duration::from_secs(1), call.host as u64);
            }
            (Request::Agent(_), answer) => return self.handle_pair_answer(world, &call, answer),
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
            HostChange::Started => {
                if let Some(agent) = world.agent(host) {
                    self.registries[host].check_start(agent.local()).map_err(|why| blame(host, &why))?;
                }
                self.list_events(world, host, 0);
            }
            HostChange::Stopped => {}
            HostChange::Wiped => {
                self.registries[host] = Registry::default();
                self.received[host] = ReceivedEvents::default();
            }
        }
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        self.last_events_reach_all(world)?;
        if world.runs_final_scripts() {
            self.changed_tags_persist(world)?;
        }
        for (host, agent) in world.agents() {
            self.registries[host].check_definitions(agent.local()).map_err(|why| blame(host, &why))?;
        }
        Ok(())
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
    /// Handles the answer to one of two overlapping changes.
    fn handle_pair_answer(&mut self, world: &World, call: &OpenCall, answer: Answer) -> CheckOutcome {
        let host = call.host;
        let position = call.client - world.host_count();
        *(if matches!(answer, Answer::Reply(Ok(_))) { &mut self.calls.done } else { &mut self.calls.refused }) += 1;
        let Answer::Reply(reply) = answer else {
            self.is_unanswered[host] = true;
            self.registries[host].abandon_change();
            return Ok(());
        };

        let agent = world.agent(host).filter(|_| world.hosts[host].generation == call.generation);
        self.registries[host]
            .check_pair_reply(agent.map(Agent::local), position, reply)
            .map_err(|why| blame(host, &why))
    }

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
        let Some(local) = world.agent(*host).map(Agent::local) else { return Ok(()) };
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
