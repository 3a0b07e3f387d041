//! Checks how long a call that changes an agent's services or checks waits for the catalog.
//!
//! | rule | guarantee |
//! |---|---|
//! | `registration/visible` | A change is committed before an early reply, unless a write has been slow or has failed. |
//! | `registration/answered-in-time` | Apart from the disk, a change waits at most half a second, and any other call not at all. |
//!
//! The checker follows a call if it is the only event of its step. Every difference in that step is then due to the call.

use std::collections::BTreeMap;

use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::{Request, agent};
use lictor_core::id::{CallId, Index};
use lictor_core::io::{Input, Notice};
use lictor_core::registrations::{RegistrationEvent, Registrations};
use lictor_core::time::{Duration, Instant};
use lictor_model::State;

use super::propagation::{AFTER_RESTORE, has_twins};
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

const VISIBLE: &str = "registration/visible";

const MAX_WAIT: Duration = Duration::from_millis(500);

/// The checker of acknowledged changes.
#[derive(Debug, Default)]
pub(crate) struct Visibility {
    hosts: BTreeMap<usize, Host>,
}

/// The observations since an agent's start. All times are on the agent's clock.
#[derive(Debug, Default)]
struct Host {
    /// The call of the current step, and the agent's rows before it.
    arrival: Option<(CallId, BTreeMap<Key, Row>)>,
    /// Whether two of those rows shared a catalog row, which outlives the removal of one of them.
    had_twins: bool,
    calls: BTreeMap<CallId, Followed>,
    /// The period for which the agent has been out of sync, or `None` while it is in sync.
    backlog: Option<Backlog>,
    /// Whether the agent's last writes were all quick and successful, so that a call must wait.
    is_undisturbed: bool,
}

#[derive(Debug)]
struct Backlog {
    since: Instant,
    has_written: bool,
    has_failed: bool,
}

#[derive(Debug)]
struct Followed {
    deadline: Instant,
    /// The last committed index when the call arrived.
    committed: Index,
    /// The rows that must be visible at the reply. `None` stands for a removed row.
    expected: BTreeMap<Key, Option<Row>>,
    /// The result of [`reassigned_checks`] when the call arrived.
    reassigned: BTreeMap<Key, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Service(String),
    Check(String),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Row {
    Service(Service),
    /// A check without its output.
    Check(Check),
}

fn local_row(local: &Registrations, key: &Key) -> Option<Row> {
    match key {
        Key::Service(id) => local.service(id).cloned().map(Row::Service),
        Key::Check(id) => local.check(id).map(|check| Row::Check(Check { output: String::new(), ..check.clone() })),
    }
}

pub(super) fn local_rows(local: &Registrations) -> BTreeMap<Key, Row> {
    let services = local.services().map(|service| Key::Service(service.id.clone()));
    let checks = local.checks().map(|check| Key::Check(check.id.clone()));
    services.chain(checks).filter_map(|key| local_row(local, &key).map(|row| (key, row))).collect()
}

/// Returns whether the catalog has a row, as far as all protocol versions store it.
pub(super) fn shows(state: &State, node: &str, key: &Key, row: Option<&Row>) -> bool {
    match (key, row) {
        (Key::Service(id), None) => state.service(node, id).is_none(),
        (Key::Check(id), None) => state.check(node, id).is_none(),
        (_, Some(Row::Service(own))) => {
            state.service(node, &own.id).is_some_and(|it| it.name == own.name && it.port == own.port)
        }
        (_, Some(Row::Check(own))) => {
            state.check(node, &own.id).is_some_and(|it| it.status == own.status && it.notes == own.notes)
        }
    }
}

/// Returns the checks among an agent's `rows` that a recent restore has given to another service, each with the ID of the
/// service that the agent knows.
fn reassigned_checks(world: &World, host: usize, rows: &BTreeMap<Key, Row>) -> BTreeMap<Key, String> {
    let model = &world.record.model;
    if world.record.restored_at().is_none_or(|restored| restored + AFTER_RESTORE < world.now()) {
        return BTreeMap::new();
    }

    let node = &world.hosts[host].config.name;
    let mut reassigned = BTreeMap::new();
    for (key, row) in rows {
        if let Row::Check(own) = row
            && !own.service_id.is_empty()
            && model.latest().check(node, &own.id).is_some_and(|it| it.service_id != own.service_id)
        {
            reassigned.insert(key.clone(), own.service_id.clone());
        }
    }
    reassigned
}

const fn is_change(request: &Request) -> bool {
    matches!(
        request,
        Request::Agent(
            agent::Request::RegisterService(_)
                | agent::Request::ReplaceService(_)
                | agent::Request::UpdateService(_)
                | agent::Request::DeregisterService { .. }
                | agent::Request::RegisterCheck(_)
                | agent::Request::DeregisterCheck { .. }
                | agent::Request::UpdateCheck { .. }
                | agent::Request::ServiceMaintenance { .. }
                | agent::Request::NodeMaintenance { .. }
        )
    )
}

impl Host {
    /// Starts to follow the call of the current step.
    fn follow_arrival(&mut self, world: &World, host: usize, local: &Registrations, now: Instant) {
        let Some((id, before)) = self.arrival.take() else { return };
        let after = local_rows(local);
        // With access control, the call may be waiting for its token.
        if before == after && world.hosts[host].config.acl.is_on() {
            return;
        }

        // An alias follows its target in a write of its own, and a check is removed with its service.
        let is_side_effect = |key: &Key| match after.get(key).or_else(|| before.get(key)) {
            Some(Row::Check(check)) => {
                check.kind == "alias" || !check.service_id.is_empty() && local.service(&check.service_id).is_none()
            }
            // A comparison in the same step can adopt the catalog's tags.
            Some(Row::Service(service)) => {
                let with_own_tags = |old: &Service| Service { tags: service.tags.clone(), ..old.clone() };
                let has_only_new_tags =
                    matches!(before.get(key), Some(Row::Service(old)) if with_own_tags(old) == *service);
                exempts(VISIBLE, service.enable_tag_override && after.contains_key(key) && has_only_new_tags)
            }
            None => false,
        };
        let mut expected = BTreeMap::new();
        for key in before.keys().chain(after.keys()) {
            let is_changed = before.get(key) != after.get(key) && !is_side_effect(key);
            if is_changed && !exempts(VISIBLE, self.backlog.is_some() || self.had_twins) {
                expected.insert(key.clone(), after.get(key).cloned());
            }
        }

        let deadline = if before == after { now } else { now + MAX_WAIT };
        let reassigned = reassigned_checks(world, host, &before);
        self.calls.insert(id, Followed { deadline, committed: world.record.model.applied(), expected, reassigned });
    }

    fn backlog(&mut self, now: Instant) -> &mut Backlog {
        self.backlog.get_or_insert(Backlog { since: now, has_written: false, has_failed: false })
    }

    /// Determines whether any call's wait may have expired or failed since the last quick write.
    fn follow_backlog(&mut self, local: &Registrations, now: Instant) {
        let Backlog { since, has_written, has_failed } = *self.backlog(now);
        if has_failed || now.since(since) >= MAX_WAIT {
            self.is_undisturbed = false;
        } else if has_written && local.is_in_sync() {
            self.is_undisturbed = true;
        }
        self.backlog.take_if(|_| local.is_in_sync());
    }
}

impl Checker for Visibility {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        // A directed test holds file tasks outside the host's disk.
        if world.directed.is_none() {
            self.hosts.insert(host, Host::default());
        }
        Ok(())
    }

    fn handle_inputs(&mut self, world: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        if let [Input::Call { id, .. }] = inputs
            && world.open_call(*id).is_some_and(|open| !open.is_hostile && is_change(&open.call.request))
            && let (Some(agent), Some(known)) = (world.agent(host), self.hosts.get_mut(&host))
            && agent.poll_timeout().is_none_or(|due| due > world.hosts[host].clock.local(world.now()))
        {
            known.arrival = Some((*id, local_rows(agent.local())));
            known.had_twins = has_twins(agent);
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let (Notice::Local(event), Some(known)) = (notice, self.hosts.get_mut(&host)) else { return Ok(()) };
        let now = world.hosts[host].clock.local(world.now());
        match event {
            RegistrationEvent::Synced { .. } => known.backlog(now).has_written = true,
            RegistrationEvent::Refused { .. } | RegistrationEvent::ServersUnreachable { .. } => {
                known.backlog(now).has_failed = true;
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let (Some(agent), Some(known)) = (world.agent(host), self.hosts.get_mut(&host)) else { return Ok(()) };
        let target = &world.hosts[host];
        let now = target.clock.local(world.now());
        known.follow_arrival(world, host, agent.local(), now);
        known.follow_backlog(agent.local(), now);

        for (id, call) in &mut known.calls {
            // An agent stops writing while it leaves, or while it may be a clone.
            let is_silent = target.leaving.is_some() || agent.gossip().is_contested();
            if !known.is_undisturbed || is_silent || has_twins(agent) {
                exempts(VISIBLE, !call.expected.is_empty());
                call.expected.clear();
            }
            // A later change can replace a row before it is written.
            call.expected.retain(|key, row| local_row(agent.local(), key) == *row);
            // Until it hears of a restore, the agent expects a check's row to go with the service that it knows.
            let has_lost_service =
                |key: &Key| call.reassigned.get(key).is_some_and(|id| agent.local().service(id).is_none());
            call.expected.retain(|key, _| !exempts(VISIBLE, has_lost_service(key)));

            let wakes_in_time = now < call.deadline && agent.poll_timeout().is_some_and(|due| due <= call.deadline);
            require!(
                world.open_call(*id).is_none() || target.awaits_disk() || wakes_in_time,
                "registration/answered-in-time",
                [Host(host), Call(*id)],
                "{} lets call {id} wait for the catalog beyond {}, at {now} on its clock",
                name(host),
                call.deadline
            );
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, open: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Some(call) = self.hosts.get_mut(&open.host).and_then(|known| known.calls.remove(&id)) else {
            return Ok(());
        };
        let has_changed_rows = matches!(answer, Answer::Reply(Ok(_))) && !call.expected.is_empty();
        if !has_changed_rows || exempts(VISIBLE, world.agent(open.host).is_none()) {
            return Ok(());
        }

        let model = &world.record.model;
        let node = &world.hosts[open.host].config.name;
        for (key, row) in &call.expected {
            // Another client or a restore may have overwritten the row since.
            require!(
                model.states(call.committed, model.applied()).any(|state| shows(state, node, key, row.as_ref())),
                VISIBLE,
                [Host(open.host), Call(id)],
                "{} has acknowledged a change of {key:?} that the catalog lacks, although no write was slow or has failed",
                name(open.host)
            );
        }
        Ok(())
    }
}
