//! Checks what an agent's disk remembers of its TTL checks.
//!
//! | rule | guarantee |
//! |---|---|
//! | `checks/status-survives-power-loss` | A power loss would not bring back a better status than the acknowledged one. |
//! | `checks/old-status-stays-away` | A restarted agent does not take a better status from its disk or from the catalog. |
//! | `checks/heartbeat-survives-restart` | After a restart of the process, an update would last its whole TTL. |
//! | `checks/stored-once-there-is-space` | After the faults, a restart would not bring back a status that a full disk kept. |
//!
//! All rules but the second restore copies of the agent's files, so the run continues undisturbed. The third rule is
//! checked again after each step of the wall clock.

use std::collections::BTreeMap;

use lictor_core::api::Request;
use lictor_core::api::agent::{CheckDefinition, Request as AgentRequest};
use lictor_core::api::catalog::Check;
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::id::CallId;
use lictor_core::registrations::Registrations;
use lictor_core::rng::Rng;
use lictor_core::state_file::{FOLDER, UNFINISHED};
use lictor_core::time::{Duration, Instant};

use super::REPORT;
use super::spec::{Source, Spec};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::disk::Disk;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The number of power losses that are tried for each acknowledged status.
const POWER_LOSSES: u64 = 4;

/// The precision with which a restart must keep a deadline.
const PRECISION: Duration = Duration::from_millis(1);

const SURVIVES: &str = "checks/status-survives-power-loss";

/// The checker of stored check states. It follows the checks that have a [`Spec`].
#[derive(Debug, Default)]
pub(crate) struct StoredStates {
    hosts: BTreeMap<usize, Host>,
}

#[derive(Debug, Default)]
struct Host {
    /// The acknowledged statuses other than `passing`, by check ID. An entry ends when its check improves.
    failures: BTreeMap<String, Check>,
    /// Whether the agent has restarted, and has received no request that can improve a status since.
    is_untouched: bool,
    /// The ID of the latest update's call, and the time on the agent's clock when the call arrived.
    arrival: Option<(CallId, Instant)>,
    /// The acknowledged updates that the agent may still be writing.
    heartbeats: Vec<Heartbeat>,
    /// The last update of each check that was found on the disk, by check ID.
    stored: BTreeMap<String, Heartbeat>,
    /// The time of the wall clock's last step.
    stepped_at: Instant,
    /// The number of file tasks that had found the host's disk full when the agent started.
    refused_tasks: u64,
}

#[derive(Debug)]
struct Heartbeat {
    /// The check after the update.
    check: Check,
    /// The time on the agent's clock until which the update must last.
    lasts_until: Instant,
}

fn is_better(status: &str, other: &str) -> bool {
    let rank = |status| [PASSING, WARNING, CRITICAL].iter().position(|known| *known == status);
    rank(status) < rank(other)
}

/// Returns the definition and the TTL of a check, or `None` unless it is a generated TTL check.
fn ttl_spec(check: &Check) -> Option<(Spec, Duration)> {
    let spec = Spec::of(Spec::number_in(&check.notes)?);
    let Source::Ttl(ttl) = spec.source else { return None };
    Some((spec, ttl))
}

/// Returns the agent's version of `check`, unless the check is gone or has another definition.
fn find<'a>(local: &'a Registrations, check: &Check) -> Option<&'a Check> {
    local.check(&check.id).filter(|found| found.notes == check.notes)
}

/// Returns the checks whose current status was set by `request`.
fn affected<'a>(local: &'a Registrations, request: &AgentRequest) -> Vec<&'a Check> {
    let definitions = match request {
        AgentRequest::UpdateCheck { id, output, .. } => {
            // The first three words identify a report, and the agent may truncate the rest.
            let is_same_report = |check: &&Check| check.output.split(' ').take(3).eq(output.split(' ').take(3));
            return local.check(id).filter(is_same_report).filter(|_| output.starts_with(REPORT)).into_iter().collect();
        }
        AgentRequest::RegisterCheck(check) => std::slice::from_ref(&**check),
        AgentRequest::RegisterService(service) | AgentRequest::ReplaceService(service) => service.checks.as_slice(),
        _ => return Vec::new(),
    };

    let has_initial_status = |check: &&Check| {
        check.output.is_empty() && ttl_spec(check).is_some_and(|(spec, _)| spec.initial_status() == check.status)
    };
    let registered = |wanted: &CheckDefinition| local.check(&wanted.id).filter(|it| it.notes == wanted.notes);
    definitions.iter().filter_map(registered).filter(has_initial_status).collect()
}

/// Returns the registrations that a running agent would have if it started now from `disk`.
pub(crate) fn restore(world: &World, host: usize, mut disk: Disk) -> Registrations {
    let target = &world.hosts[host];
    let now = target.clock.local(world.now());
    let mut config = target.config.clone();
    config.local.time_of_day = world.agent(host).and_then(|agent| agent.time_of_day(now));

    let names = disk.list().into_iter().filter(|file| !file.ends_with(UNFINISHED));
    let files = names.filter_map(|file| disk.contents(&file).map(|bytes| (file, bytes))).collect();
    Registrations::new(&config, &files, Rng::seeded(0), now)
}

/// Checks that no power loss would now improve the acknowledged status of `check`.
fn check_power_losses(world: &World, host: usize, call: CallId, check: &Check) -> CheckOutcome {
    for attempt in 0..POWER_LOSSES {
        let mut disk = world.hosts[host].disk.copy_folder(FOLDER);
        disk.lose_power(&mut Rng::seeded(call.0.wrapping_mul(POWER_LOSSES).wrapping_add(attempt)));
        let restored = restore(world, host, disk);
        let Some(found) = find(&restored, check) else { continue };
        require!(
            !is_better(&found.status, &check.status),
            SURVIVES,
            [Host(host), Subject::name(&check.id)],
            "{} has acknowledged that the check {} is {}, but after a power loss the check would be {}",
            name(host),
            check.id,
            check.status,
            found.status
        );
    }
    Ok(())
}

impl Checker for StoredStates {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let known = self.hosts.entry(host).or_default();
        let is_wiped = world.hosts[host].started_empty == Some(world.now());
        let failures = if is_wiped { BTreeMap::new() } else { std::mem::take(&mut known.failures) };
        let refused_tasks = world.hosts[host].refused_tasks;
        *known = Host { failures, is_untouched: true, refused_tasks, ..Host::default() };
        self.handle_step(world, host)
    }

    fn handle_call(&mut self, world: &mut World, id: CallId, open: &OpenCall) -> CheckOutcome {
        let Request::Agent(request) = &open.call.request else { return Ok(()) };
        let known = self.hosts.entry(open.host).or_default();
        match request {
            AgentRequest::UpdateCheck { output, .. } if output.starts_with(REPORT) => {
                known.arrival = Some((id, world.hosts[open.host].clock.local(world.now())));
            }
            AgentRequest::UpdateCheck { .. }
            | AgentRequest::RegisterCheck(_)
            | AgentRequest::RegisterService(_)
            | AgentRequest::ReplaceService(_)
            | AgentRequest::UpdateService(_)
            | AgentRequest::Redefine(_) => {}
            _ => return Ok(()),
        }
        known.is_untouched = false;
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, open: &OpenCall, answer: &Answer) -> CheckOutcome {
        let (Request::Agent(request), Answer::Reply(Ok(_))) = (&open.call.request, answer) else { return Ok(()) };
        let target = &world.hosts[open.host];
        let Some(agent) = target.agent.as_ref().filter(|_| target.generation == open.generation) else {
            exempts(SURVIVES, matches!(request, AgentRequest::UpdateCheck { .. }));
            return Ok(());
        };

        let known = self.hosts.entry(open.host).or_default();
        for check in affected(agent.local(), request) {
            let Some((_, ttl)) = ttl_spec(check) else { continue };
            if let Some((_, arrived)) = known.arrival.filter(|(call, _)| *call == id) {
                known
                    .heartbeats
                    .push(Heartbeat { check: check.clone(), lasts_until: arrived + ttl.saturating_sub(PRECISION) });
            }
            if check.status != PASSING && !exempts(SURVIVES, target.disk.is_lying()) {
                check_power_losses(world, open.host, id, check)?;
                known.failures.insert(check.id.clone(), check.clone());
            }
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let (Some(agent), Some(known)) = (world.agent(host), self.hosts.get_mut(&host)) else { return Ok(()) };
        let local = agent.local();
        for check in known.failures.values().filter(|_| known.is_untouched) {
            let Some(found) = find(local, check) else { continue };
            require!(
                !is_better(&found.status, &check.status),
                "checks/old-status-stays-away",
                [Host(host), Subject::name(&check.id)],
                "{} had acknowledged that the check {} is {}, but after a restart the check is {}",
                name(host),
                check.id,
                check.status,
                found.status
            );
        }

        known.failures.retain(|_, check| find(local, check).is_some_and(|it| !is_better(&it.status, &check.status)));
        let stepped_at = world.hosts[host].reading.stepped_at;
        if std::mem::replace(&mut known.stepped_at, stepped_at) != stepped_at {
            let is_current = |beat: &Heartbeat| find(local, &beat.check) == Some(&beat.check);
            known.heartbeats.extend(std::mem::take(&mut known.stored).into_values().filter(is_current));
        }
        known.heartbeats.retain(|beat| find(local, &beat.check).is_some_and(|it| it.output == beat.check.output));
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        for (host, agent) in world.agents() {
            let target = &world.hosts[host];
            let was_full = self.hosts.get(&host).is_some_and(|known| known.refused_tasks != target.refused_tasks);
            if !was_full || target.awaits_disk() {
                continue;
            }

            let restored = restore(world, host, target.disk.copy_folder(FOLDER));
            for check in agent.local().checks().filter(|check| ttl_spec(check).is_some()) {
                let Some(found) = find(&restored, check) else { continue };
                require!(
                    !is_better(&found.status, &check.status),
                    "checks/stored-once-there-is-space",
                    [Host(host), Subject::name(&check.id)],
                    "the disk of {} has space again, but a restart would change the check {} from {} to {}",
                    name(host),
                    check.id,
                    check.status,
                    found.status
                );
            }
        }
        Ok(())
    }

    /// Checks the acknowledged updates once the agent has finished its file tasks.
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let target = &world.hosts[host];
        let Some(known) = self.hosts.get_mut(&host).filter(|known| !known.heartbeats.is_empty()) else { return Ok(()) };
        if target.agent.is_none() || target.awaits_disk() {
            return Ok(());
        }

        let now = target.clock.local(world.now());
        let may_lack_space = target.refused_tasks != known.refused_tasks;
        for Heartbeat { check, lasts_until } in std::mem::take(&mut known.heartbeats) {
            if now >= lasts_until {
                continue;
            }
            let mut restored = restore(world, host, target.disk.copy_folder(FOLDER));
            restored.handle_timeout(lasts_until);
            let Some(found) = find(&restored, &check) else { continue };
            let is_kept = found.status == check.status && found.output == check.output;
            require!(
                is_kept || exempts("checks/heartbeat-survives-restart", may_lack_space),
                "checks/heartbeat-survives-restart",
                [Host(host), Subject::name(&check.id)],
                "{} has acknowledged the update {:?} of the check {}, but after a restart the check would be {} ({:?}) \
                 before its TTL has passed",
                name(host),
                check.output,
                check.id,
                found.status,
                found.output
            );
            known.stored.insert(check.id.clone(), Heartbeat { check, lasts_until });
        }
        Ok(())
    }
}
