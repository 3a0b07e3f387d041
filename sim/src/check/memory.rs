//! Checks that a recovered cluster enforces the default quota for the largest memory limit that a quorum has.

use lictor_core::api::storage::default_quota;
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::Command;
use lictor_core::time::Duration;

use super::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::World;
use crate::require;

/// The checker of the default quota. The stored data must be smaller than that quota.
#[derive(Debug)]
pub(crate) struct MemoryLimits;

impl Checker for MemoryLimits {
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        // Servers learn each other's limits from gossip.
        let Some(host) = world.leader().filter(|_| world.plan.pool.is_some()) else { return Ok(()) };
        let Some(leader) = world.agent(host) else { return Ok(()) };
        let host_of = |id| world.hosts.iter().find(|it| it.config.id == id && it.agent.is_some());
        let limits_of = |id| host_of(id).and_then(|it| Some((it.memory_limit?, it.soft_memory_limit)));
        let Some(limits) = leader.raft().members().voters().map(limits_of).collect::<Option<Vec<_>>>() else {
            return Ok(());
        };

        let hard = quota_of_quorum(limits.iter().map(|(hard, _)| *hard));
        let soft = quota_of_quorum(limits.iter().map(|(hard, soft)| soft.unwrap_or(*hard).min(*hard)));
        let expected = match is_founded_with_soft_limits(world) {
            Some(true) => vec![soft],
            Some(false) => vec![hard],
            None => vec![hard, soft],
        };
        // Before protocol 13, the suspension of the quota after an upgrade can stay undecided.
        let found = leader.quota().filter(|quota| quota.is_enforced || leader.store().protocol() < Protocol::V13);
        require!(
            expected.contains(&found.map(|quota| quota.bytes)),
            "quota/follows-memory",
            [Host(host)],
            "{} has the quota {:?}, but the voters' memory limits {limits:?} give {expected:?}",
            name(host),
            leader.quota()
        );
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + world.time_to_register().max(world.time_to_see_all() * 3)
    }
}

fn quota_of_quorum(limits: impl Iterator<Item = u64>) -> Option<u64> {
    let limits: Vec<u64> = limits.collect();
    let has_quorum = |limit: &u64| limits.iter().filter(|other| *other >= limit).count() * 2 > limits.len();
    limits.iter().copied().filter(has_quorum).max().map(default_quota)
}

/// Returns whether the cluster began with protocol 13, or `None` if the recorded log does not show the age of its data.
fn is_founded_with_soft_limits(world: &World) -> Option<bool> {
    let model = &world.record.model;
    let steps = model.steps(Index(0), model.applied());
    let early = || steps.iter().filter(|step| step.state.protocol < Protocol::V13);
    if model.latest().protocol < Protocol::V13 || early().any(|step| step.state.protocol > Protocol::V7) {
        return Some(false);
    }

    let was_empty = early().all(|step| matches!(step.command, None | Some(Command::Register(_))));
    let has_own_data = !model.latest().is_incomplete && !steps.iter().any(|step| step.effect.is_restore);
    (early().next().is_some() && was_empty && has_own_data).then_some(true)
}
