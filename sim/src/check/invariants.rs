//! Runs the internal invariant checks of an agent, its open calls, its gossip pool and its registrations.

use super::{CheckOutcome, Checker};
use crate::world::kernel::World;

/// The number of agent steps between two checks. Checking every step would be slow, because each check scans all
/// members and registrations. Most broken invariants stay broken. Those of pending writes and waits are only sampled.
const INTERVAL: u64 = 16;

/// The number of open calls up to which the agent itself is checked after every step.
const FEW_CALLS: usize = 8;

/// A checker that calls `assert_invariants` on the agents and their state machines.
#[derive(Debug, Default)]
pub(crate) struct Invariants {
    steps: u64,
    is_exhaustive: bool,
}

impl Invariants {
    /// Returns a checker that examines the gossip pool after every step.
    pub(crate) fn at_every_step() -> Self {
        Self { steps: 0, is_exhaustive: true }
    }
}

impl Checker for Invariants {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.steps += 1;
        let Some(agent) = world.agent(host) else { return Ok(()) };
        let is_due = self.steps.is_multiple_of(INTERVAL);
        if is_due {
            agent.local().assert_invariants();
        }
        if is_due || self.is_exhaustive {
            agent.gossip().assert_invariants();
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host) else { return Ok(()) };
        let (blocked, busy) = agent.open_calls();
        if blocked + busy <= FEW_CALLS || self.steps.is_multiple_of(INTERVAL) {
            agent.assert_invariants();
        }
        Ok(())
    }
}
