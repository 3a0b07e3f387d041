//! Gives each machine something to lose in the [incidents of a fleet](crate::fault::fleet): a service with a narrow token,
//! and a session that depends only on the agent's health.

use std::collections::BTreeSet;

use lictor_core::api::agent::{self, CheckDefinition, ServiceDefinition};
use lictor_core::api::health::{PASSING, SERF_CHECK_ID};
use lictor_core::api::session::{self, NewSession};
use lictor_core::check_run::CheckKind;
use lictor_core::id::CallId;
use lictor_core::io::{CheckResult, CheckRun, Input};
use lictor_core::status::Inspection;
use lictor_core::time::Duration;

use super::{CheckRunEvent, Workload, access};
use crate::check::casualties::{CHECK, CHECK_INTERVAL, SERVICE};
use crate::world::fault::fleet::is_planned;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::{Answer, Ask, CheckOutcome, OpenCall, World};

/// The address that the service's check connects to.
const ADDRESS: &str = "fleet.app:80";

/// The interval between two calls at one agent.
const TICK: Duration = Duration::from_millis(250);

/// The number of ticks between inspections, which the production driver sends once a second.
const TICKS_PER_INSPECTION: u64 = 4;

/// Returns the workload if the plan's faults need it.
pub(super) fn of(plan: &Plan) -> Option<Box<dyn Workload>> {
    let fleet = Fleet { registered_with: vec![None; plan.hosts.len()], ..Fleet::default() };
    is_planned(plan).then(|| Box::new(fleet) as Box<dyn Workload>)
}

/// Returns whether this workload answers a check run.
pub(super) fn owns(run: &CheckRun) -> bool {
    matches!(run.question.plain(), CheckKind::Tcp { address } if address == ADDRESS)
}

#[derive(Debug, Default)]
struct Fleet {
    /// The secret of the services' current token, with access control.
    token: Option<String>,
    /// The token of each host's last acknowledged registration.
    registered_with: Vec<Option<String>>,
    /// The hosts with an open call. Calls have no timeout, so that an old registration cannot overtake a newer one.
    busy: BTreeSet<usize>,
}

impl Fleet {
    /// Returns the registration of a host's service, if the service is missing or due for the new token.
    fn registration(&self, world: &World, host: usize) -> Option<Ask> {
        let is_due = match world.agent(host)?.local().service(SERVICE) {
            None => world.has_clients(),
            Some(_) => self.registered_with[host] != self.token && world.now() >= world.fleet.old_token_until,
        };
        let is_issued = |token: &String| !world.is_primary() || world.record.model.latest().acl.token(token).is_some();
        if !is_due || !self.token.as_ref().is_none_or(is_issued) {
            return None;
        }

        let check = CheckDefinition {
            id: CHECK.to_owned(),
            tcp: ADDRESS.to_owned(),
            interval: CHECK_INTERVAL,
            ..CheckDefinition::default()
        };
        let service = ServiceDefinition {
            id: SERVICE.to_owned(),
            name: SERVICE.to_owned(),
            checks: vec![check],
            ..ServiceDefinition::default()
        };
        let ask = Ask::new(agent::Request::RegisterService(Box::new(service)));
        Some(if self.token.is_some() { ask.with_token(self.token.clone()) } else { ask })
    }
}

/// Returns the request for a session, if the host's current machine has none and its node can have one.
fn new_session(world: &World, host: usize) -> Option<Ask> {
    // A session makes the leader ping the node's agent before any takeover, which would hide a former owner's writes.
    if !world.former_owners.is_empty() && !world.plan.seed.is_multiple_of(4) {
        return None;
    }

    let config = &world.hosts[host].config;
    let state = world.record.model.latest();
    let name = format!("{SERVICE} {}", config.id);
    let is_possible = world.has_clients() && state.check(&config.name, SERF_CHECK_ID)?.status == PASSING;
    let is_missing = state.sessions().all(|session| session.name != name);

    // Other workloads borrow sessions, and do not expect long lock delays.
    let session = NewSession { name, lock_delay: Duration::from_secs(1), ..NewSession::default() };
    (is_possible && is_missing).then(|| Ask::new(session::Request::Create(session)))
}

/// Sends an inspection without findings, which makes the agent advertise its own problems.
fn inspect(world: &mut World, host: usize) {
    let target = &world.hosts[host];
    if target.runs_at(world.now()) == world.now() {
        let mut inspection = Inspection::default();
        inspection.time_of_day = target.time_of_day(world.now());
        world.feed(host, Input::Inspection(Box::new(inspection)));
    }
}

impl Workload for Fleet {
    fn name(&self) -> &'static str {
        SERVICE
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.set_timer(TICK, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, tick: u64) -> CheckOutcome {
        world.set_timer(TICK, tick + 1);
        if world.plan.has_access_control() {
            self.token = Some(access::rotate_service_token(world, SERVICE, world.fleet.rotations));
        }

        for host in 0..world.host_count() {
            if world.agent(host).is_none() {
                continue;
            }
            if tick.is_multiple_of(TICKS_PER_INSPECTION) && !world.plan.has("machines") {
                inspect(world, host);
            }
            if !self.busy.contains(&host)
                && let Some(ask) = self.registration(world, host).or_else(|| new_session(world, host))
            {
                self.busy.extend(world.ask(host, ask.by(host)).map(|_| host));
            }
        }
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.busy.remove(&call.host);
        let is_registration = matches!(call.call.request, lictor_core::api::Request::Agent(_));
        if is_registration && self.token.is_some() && matches!(answer, Answer::Reply(Ok(_))) {
            self.registered_with[call.host] = call.call.token;
        }
        Ok(())
    }

    fn handle_check_run(&mut self, world: &mut World, host: usize, event: CheckRunEvent<'_>) -> CheckOutcome {
        if let CheckRunEvent::Started(run) = event
            && owns(run)
        {
            let finding = match world.is_service_down(host) {
                true => CheckResult::Failed { reason: "connection refused".to_owned() },
                false => CheckResult::Connected,
            };
            world.feed(host, Input::CheckDone { id: run.id, finding });
        }
        Ok(())
    }
}
