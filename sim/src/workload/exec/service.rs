//! Simulates a service and its health check. A rollout restarts the service on each node, and waits for the check to
//! pass again.

use lictor_core::io::{CheckResult, CheckRun};
use lictor_core::time::Duration;

use super::{Executors, Step};
use crate::check::exec::Run;
use crate::kernel::World;
use crate::kernel::rng::RngExt as _;

impl Executors {
    /// Runs the health check. The result reflects the state at the start of the run, but may reach the agent much
    /// later.
    pub(super) fn probe(&mut self, world: &mut World, host: usize, run: &CheckRun) {
        let is_down = self.outages.is_down(world.now(), host)
            || self.crashes.get(&host).is_some_and(|until| world.now() < *until);
        let result = if is_down { CheckResult::TimedOut } else { CheckResult::Connected };
        let longest = Duration::from_millis(if self.rng.one_in(3) { 1_500 } else { 10 });
        let delay = self.rng.duration(Duration::from_millis(1), longest);
        self.timers.set(world, delay, Step::Probed(host, world.hosts[host].generation, run.id, result));
    }

    /// Sometimes takes a random instance down, whether or not a rollout has finished with its node.
    pub(super) fn maybe_crash(&mut self, world: &World) {
        if self.rng.one_in(6) {
            let host = self.rng.below(world.host_count() as u64) as usize;
            let length = self.rng.duration(Duration::from_secs(1), Duration::from_secs(12));
            self.crashes.insert(host, world.now() + length);
        }
    }

    /// Schedules an instance's recovery after its command has ended. Some instances recover so slowly that every
    /// rollout times out.
    pub(super) fn recover(&mut self, world: &World, run: &Run) {
        let millis = if self.rng.one_in(5) { 15_000 } else { self.rng.between(0, 2_500) };
        self.outages.end_at(run, world.now() + Duration::from_millis(millis));
    }
}
