//! Simulates a service and its health check. A rollout restarts the service on each node, and waits for the check to
//! pass again.

use lictor_core::id::CheckRunId;
use lictor_core::io::CheckResult;
use lictor_core::time::{Duration, Instant};

use super::controls::{CHECK_ADDRESS, STEADY_ADDRESS};
use super::{Executors, Step};
use crate::check::CheckOutcome;
use crate::check::exec::reachability::is_served;
use crate::check::exec::{Jobs, Run};
use crate::require;
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;
use crate::world::tally::exempts;

/// The time within which an agent sees that its service has recovered, beyond one interval of the check. It covers
/// two slow runs of the check, and the update of the catalog.
const DETECTION_TIME: Duration = Duration::from_secs(4);

/// The number of parallel check runs up to which another workload's hanging checks can keep the service's from running.
const FEW_SLOTS: usize = 2;

/// The time by which a check's run must be overdue to count as having waited for a slot.
const SLOT_WAIT: Duration = Duration::from_secs(2);

/// The starts of a check's runs on one host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Starts {
    last: Instant,
    /// The start of the last run that was overdue.
    last_overdue: Option<Instant>,
}

impl Executors {
    /// Runs the health check. The result reflects the state at the start of the run, but may reach the agent much
    /// later.
    pub(super) fn probe(&mut self, world: &mut World, host: usize, id: CheckRunId, address: &str) {
        let generation = world.hosts[host].generation;
        self.note_start(world.now(), host, address);
        if address == STEADY_ADDRESS {
            self.timers.set(
                world,
                Duration::from_millis(1),
                Step::Probed(host, generation, id, CheckResult::Connected),
            );
        }
        if address != CHECK_ADDRESS {
            return;
        }

        let is_down = self.outages.is_down(world.now(), host)
            || self.crashes.get(&host).is_some_and(|until| world.now() < *until);
        if is_down {
            self.passing_since.remove(&host);
        } else {
            self.passing_since.entry(host).or_insert(world.now());
        }

        let result = if is_down { CheckResult::TimedOut } else { CheckResult::Connected };
        let longest = Duration::from_millis(if self.rng.one_in(3) { 1_500 } else { 10 });
        let delay = self.rng.duration(Duration::from_millis(1), longest);
        self.timers.set(world, delay, Step::Probed(host, generation, id, result));
    }

    /// Records that a run of one of the service's checks has started.
    fn note_start(&mut self, now: Instant, host: usize, address: &str) {
        let Some(address) = [CHECK_ADDRESS, STEADY_ADDRESS].into_iter().find(|known| *known == address) else { return };
        let earlier = self.check_starts.get(&(host, address));
        let last_overdue = earlier.and_then(|it| if self.is_overdue(it, now) { Some(now) } else { it.last_overdue });
        self.check_starts.insert((host, address), Starts { last: now, last_overdue });
    }

    fn is_overdue(&self, starts: &Starts, now: Instant) -> bool {
        self.controls.as_ref().is_some_and(|controls| now.since(starts.last) >= controls.check_interval() + SLOT_WAIT)
    }

    /// Returns whether a check of the service has waited for one of few slots since `since`. Such a check keeps its
    /// status, as docs/reference/limits.md specifies.
    fn has_waited_for_slot(&self, world: &World, host: usize, since: Instant) -> bool {
        let mut checks = self.check_starts.iter().filter(|((of, _), _)| *of == host);
        world.hosts[host].config.local.probes <= FEW_SLOTS
            && checks.any(|(_, starts)| self.is_overdue(starts, world.now()) || starts.last_overdue >= Some(since))
    }

    /// Checks that an agent gives up on its service only after the health timeout, and only if the service was down.
    pub(super) fn check_gate(&self, world: &World, host: usize, run: &Run) -> CheckOutcome {
        let (Some(exited_at), Some(controls)) = (self.gates.get(run), &self.controls) else { return Ok(()) };
        if self.may_be_stopping(world, host)
            || self.was_restricted(host, *exited_at)
            || Jobs::lock(world).has_expired(run)
        {
            return Ok(());
        }

        let waited = world.now().since(*exited_at);
        let limit = Jobs::lock(world).intent(run.job).health_timeout;
        // The margin covers the drift of the host's clock.
        require!(waited >= limit * 9 / 10, "exec/gate-waits", [Host(host)], "{run:?} waited {waited:?} of {limit:?}");

        let healthy_for = self.passing_since.get(&host).map(|since| world.now().since(*since).min(waited));
        // The catalog refuses the check's status while the service's token is missing.
        let may_lag = || {
            world.hosts[host].config.acl.is_on()
                || self.has_waited_for_slot(world, host, *exited_at)
                || !is_served(world, host, *exited_at)
        };
        require!(
            healthy_for < Some(controls.check_interval() + DETECTION_TIME) || exempts("exec/gate-waits", may_lag()),
            "exec/gate-waits",
            [Host(host)],
            "{run:?} is reported as unhealthy, although its checks have passed for {healthy_for:?}"
        );
        Ok(())
    }

    /// Sometimes takes a random instance down, whether or not a rollout has finished with its node.
    pub(super) fn maybe_crash(&mut self, world: &World) {
        if self.rng.one_in(16) {
            let host = self.rng.below(world.host_count() as u64) as usize;
            let length = self.rng.duration(Duration::from_secs(1), Duration::from_secs(6));
            self.crashes.insert(host, world.now() + length);
        }
    }

    /// Schedules an instance's recovery after its command has ended. Some instances recover so slowly that every
    /// rollout times out.
    pub(super) fn recover(&mut self, world: &World, run: &Run) {
        let millis = if self.rng.one_in(10) { 9_000 } else { self.rng.between(0, 1_200) };
        self.outages.end_at(run, world.now() + Duration::from_millis(millis));
    }
}
