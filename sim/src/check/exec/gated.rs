//! Checks each step of a health-gated rollout against the model's catalog and keys:
//!
//! - A rollout starts a healthy node only within the bound on unhealthy nodes, whatever made those nodes unhealthy.
//! - Two rollouts of the service do not overlap.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::health::PASSING;
use lictor_core::api::kv::Key;
use lictor_core::api::{Reply, Request, Response, kv};
use lictor_core::exec::coordinator::CoordinatorEvent;
use lictor_core::time::Instant;
use lictor_model::State;

use crate::check::CheckOutcome;
use crate::check::model::Model;
use crate::check::window::Window;
use crate::require;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// The name of the service that rollouts restart. It starts with `many-` because the simulated ACLs require that prefix
/// for services defined in configuration files.
pub(crate) const SERVICE: &str = "many-app";

/// The record of one rollout.
#[derive(Debug, Default)]
struct Rollout {
    max_unhealthy: usize,
    job_key: Key,
    /// The nodes that were started and have not reported success.
    disrupted: BTreeSet<String>,
    /// The time of the latest exit code, or of the job's creation. The next step must not rely on an older catalog.
    progressed_at: Instant,
    /// The nodes of the service that the job's token could last read.
    visible: BTreeSet<String>,
    /// Whether a request was denied. The rollout may then lack the service's lock.
    was_denied: bool,
}

/// The health-gated rollouts, by job number.
#[derive(Debug, Default)]
pub(crate) struct GatedRollouts(BTreeMap<u64, Rollout>);

impl GatedRollouts {
    /// Registers a rollout. The other methods ignore unregistered jobs.
    pub(crate) fn begin(&mut self, job: u64, max_unhealthy: usize) {
        self.0.insert(job, Rollout { max_unhealthy, ..Rollout::default() });
    }

    pub(crate) fn handle_reply(&mut self, job: u64, request: &Request, reply: &Reply) {
        let Some(rollout) = self.0.get_mut(&job) else { return };
        match (request, reply) {
            (_, Err(error)) => rollout.was_denied |= error.is_permission_denied(),
            (Request::Kv(kv::Request::Put { key, .. }), _) if key.ends_with(b"/job") => rollout.job_key = key.clone(),
            (_, Ok(Response::HealthOf(read))) => {
                rollout.visible = read.value.iter().map(|instance| instance.node.name.clone()).collect();
            }
            _ => {}
        }
    }

    /// Records an event when the coordinator emits it, which can be long before the user reads it.
    pub(crate) fn handle_event(&mut self, now: Instant, job: u64, event: &CoordinatorEvent) {
        let Some(rollout) = self.0.get_mut(&job) else { return };
        if matches!(event, CoordinatorEvent::JobWritten | CoordinatorEvent::Ended { .. }) {
            rollout.progressed_at = now;
        }
        if let CoordinatorEvent::Ended { node, code: 0 } = event {
            rollout.disrupted.remove(node);
        }
    }

    /// Checks that a rollout may start the nodes in `batch`.
    pub(crate) fn check_batch(&mut self, world: &World, job: u64, batch: &BTreeSet<String>) -> CheckOutcome {
        let Some(rollout) = self.0.get_mut(&job) else { return Ok(()) };
        rollout.disrupted.extend(batch.iter().cloned());
        let model = &world.record.model;
        let latest = model.at(model.applied());
        let unhealthy = |state: &State| {
            let nodes = unhealthy_nodes(state);
            if world.plan.has_access_control() { &nodes & &rollout.visible } else { nodes }
        };
        let allows = |state: &State| {
            let unhealthy = unhealthy(state);
            batch.is_subset(&unhealthy) || unhealthy.union(&rollout.disrupted).count() <= rollout.max_unhealthy
        };
        let window = Window { is_stale: false, ..Window::local(world, rollout.progressed_at) };
        require!(
            allows(latest) || window.states().iter().any(|state| allows(state)),
            "exec/healthy-node-spared",
            [],
            "job {job} starts a healthy node among {batch:?}, although at most {} node(s) may be unavailable: the job \
             has disrupted {:?}, and the catalog shows {:?} as unhealthy",
            rollout.max_unhealthy,
            rollout.disrupted,
            unhealthy(latest)
        );
        self.check_exclusive(model)
    }

    /// Checks that the store holds the job of at most one rollout.
    fn check_exclusive(&self, model: &Model) -> CheckOutcome {
        let keys = &model.at(model.applied()).keys;
        let is_active = |it: &Rollout| !it.was_denied && keys.get(&it.job_key).is_some_and(|key| key.session.is_some());
        let active: Vec<u64> = self.0.iter().filter(|(_, rollout)| is_active(rollout)).map(|(job, _)| *job).collect();
        require!(
            active.len() <= 1 || exempts("exec/one-rollout-per-service", was_lock_broken(model)),
            "exec/one-rollout-per-service",
            [],
            "the jobs {active:?} restart the service {SERVICE} at the same time"
        );
        Ok(())
    }
}

fn unhealthy_nodes(state: &State) -> BTreeSet<String> {
    let instances = state.catalog.instances(SERVICE).map(|(rows, service)| rows.health_of(service));
    let unhealthy = instances.filter(|instance| instance.checks.iter().any(|check| check.status != PASSING));
    unhealthy.map(|instance| instance.node.name.clone()).collect()
}

/// Returns whether a restore, a rollback or a deletion may have taken the service's lock from a live session.
fn was_lock_broken(model: &Model) -> bool {
    let key = format!("_rexec/rollouts/{SERVICE}/lock");
    !model.restores().is_empty()
        || model.versions(key.as_bytes()).windows(2).any(|pair| {
            let holder = pair[0].row.as_ref().and_then(|row| row.holder);
            holder.is_some_and(|holder| model.at(pair[1].index).session(holder).is_some())
        })
}
