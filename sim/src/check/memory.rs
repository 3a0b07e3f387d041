//! Checks that a recovered cluster enforces the default quota for the largest memory limit that a quorum has.

use lictor_core::api::storage::default_quota;
use lictor_core::protocol::Protocol;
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
        let limit_of = |id| world.hosts.iter().find(|it| it.config.id == id && it.agent.is_some())?.memory_limit;
        let Some(limits) = leader.raft().members().voters().map(limit_of).collect::<Option<Vec<u64>>>() else {
            return Ok(());
        };

        let has_quorum = |limit: &u64| limits.iter().filter(|other| *other >= limit).count() * 2 > limits.len();
        let expected = limits.iter().copied().filter(has_quorum).max().map(default_quota);
        // Before protocol 13, the suspension of the quota after an upgrade can stay undecided.
        let found = leader.quota().filter(|quota| quota.is_enforced || leader.store().protocol() < Protocol::V13);
        require!(
            found.map(|quota| quota.bytes) == expected,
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
