//! Checks that a service returns from a crash with all checks of its old or of its new registration.
//!
//! The rule applies to every real restart. Few crashes fall between two file writes, so the checker also restores a copy
//! of the disk after each file of each change.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::{Request, agent};
use lictor_core::id::{CallId, JobId};
use lictor_core::io::FileOp;
use lictor_core::registrations::Registrations;
use lictor_core::state_file::{FOLDER, UNFINISHED};
use lictor_core::time::Instant;

use super::SERVICE_NAMES;
use super::contents::Contents;
use crate::check::health_checks::stored::restore;
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::{Answer, OpenCall, World};

/// The checker of interrupted changes. It covers the services of the workload `registrar`.
#[derive(Debug, Default)]
pub(crate) struct Interruptions {
    hosts: BTreeMap<usize, Host>,
    /// The open changes that were sent together. The agent may hold the other change when it acknowledges one.
    overlapping: BTreeSet<CallId>,
}

type CheckIds = BTreeSet<String>;

#[derive(Debug, Default)]
struct Host {
    /// The sets of checks that each service has had since its last acknowledged registration.
    versions: BTreeMap<String, BTreeSet<CheckIds>>,
    /// The last file task that was examined.
    examined: Option<JobId>,
    /// The last change of a definition that has reached the agent, with the time of its arrival.
    last_change: Option<(Instant, agent::Request)>,
}

/// Returns the ID of each covered service, with the IDs of its checks.
fn services(local: &Registrations) -> impl Iterator<Item = (&String, CheckIds)> {
    local.services().filter(|service| SERVICE_NAMES.contains(&service.name.as_str())).map(|service| {
        let checks = local.checks().filter(|check| check.service_id == service.id);
        (&service.id, checks.map(|check| check.id.clone()).collect())
    })
}

/// Returns whether an operation changes the definitions that a restart reads.
fn changes_definition(op: &FileOp) -> bool {
    let (FileOp::Rename { to: file, .. } | FileOp::Remove { file }) = op else { return false };
    !file.ends_with(UNFINISHED) && (file.starts_with("agent/services/") || file.starts_with("agent/checks/"))
}

impl Host {
    fn record(&mut self, local: &Registrations) {
        for (id, checks) in services(local) {
            self.versions.entry(id.clone()).or_default().insert(checks);
        }
    }

    /// Records the state after the first of two changes, which the agent may leave within one step.
    fn record_after(&mut self, local: &Registrations, request: &agent::Request) {
        let Some(effect) = Contents::new(local.services(), local.checks()).after(request) else { return };
        for id in effect.contents.services.keys() {
            let checks = effect.contents.checks.values().filter(|check| check.service_id == *id);
            self.versions.entry(id.clone()).or_default().insert(checks.map(|check| check.id.clone()).collect());
        }
    }

    fn check(&self, host: usize, restored: &Registrations) -> CheckOutcome {
        for (id, checks) in services(restored) {
            // `registration/persists` judges whether the service itself may exist.
            let Some(versions) = self.versions.get(id) else { continue };
            require!(
                versions.iter().any(|version| version.is_subset(&checks)),
                "registration/keeps-checks",
                [Host(host), Subject::name(id)],
                "a crash between two file writes leaves the service {id} of {} with the checks {checks:?}, but the \
                 service was registered with one of {versions:?}",
                name(host)
            );
        }
        Ok(())
    }
}

impl Checker for Interruptions {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let known = self.hosts.entry(host).or_default();
        known.examined = None;
        world.agent(host).map_or(Ok(()), |agent| known.check(host, agent.local()))
    }

    /// Covers the changes that reach an agent together after a stall, even if their clients have given up.
    fn handle_request(&mut self, world: &mut World, host: usize, request: &Request) -> CheckOutcome {
        use agent::Request::{
            DeregisterCheck, DeregisterService, RegisterCheck, RegisterService, ReplaceService, UpdateService,
        };
        let (Request::Agent(request), Some(agent)) = (request, world.agent(host)) else { return Ok(()) };
        let known = self.hosts.entry(host).or_default();
        known.record(agent.local());

        if let RegisterService(_)
        | ReplaceService(_)
        | UpdateService(_)
        | DeregisterService { .. }
        | RegisterCheck(_)
        | DeregisterCheck { .. } = request
            && let Some((arrived, earlier)) = known.last_change.replace((world.now(), request.clone()))
            && arrived == world.now()
        {
            known.record_after(agent.local(), &earlier);
            known.record_after(agent.local(), request);
        }
        Ok(())
    }

    fn handle_call(&mut self, world: &mut World, id: CallId, open: &OpenCall) -> CheckOutcome {
        let (Request::Agent(request), Some(agent)) = (&open.call.request, world.agent(open.host)) else {
            return Ok(());
        };
        let known = self.hosts.entry(open.host).or_default();
        let is_companion = |call: &OpenCall| (call.host, call.invoked) == (open.host, open.invoked);
        for (other_id, call) in world.open_calls().filter(|(other, call)| *other != id && is_companion(call)) {
            if let Request::Agent(other) = &call.call.request {
                known.record_after(agent.local(), request);
                known.record_after(agent.local(), other);
                self.overlapping.extend([id, other_id]);
            }
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, open: &OpenCall, answer: &Answer) -> CheckOutcome {
        if self.overlapping.remove(&id) {
            return Ok(());
        }
        let (Request::Agent(request), Answer::Reply(Ok(_))) = (&open.call.request, answer) else { return Ok(()) };
        let service_id = match request {
            agent::Request::RegisterService(service) | agent::Request::ReplaceService(service) => &service.id,
            agent::Request::UpdateService(update) => &update.id,
            _ => return Ok(()),
        };

        if let (Some(agent), Some(known)) = (world.agent(open.host), self.hosts.get_mut(&open.host)) {
            known.versions.remove(service_id);
            known.record(agent.local());
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let disk = &world.hosts[host].disk;
        let (Some(agent), Some(job)) = (world.agent(host), disk.current_job()) else { return Ok(()) };
        let known = self.hosts.entry(host).or_default();
        // A queued task can run while the agent takes no step.
        known.record(agent.local());
        if known.examined.replace(job.id) == Some(job.id) || !job.ops.iter().any(changes_definition) {
            return Ok(());
        }

        let mut copy = disk.copy_folder(FOLDER);
        for ops in job.ops.split_inclusive(changes_definition) {
            copy.apply_in_order(ops, true);
            known.check(host, &restore(world, host, copy.clone()))?;
        }
        Ok(())
    }
}
