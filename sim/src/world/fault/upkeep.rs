//! The routine upkeep of machines: graceful restarts, and corrections of their clocks.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::machines::ClockJump;
use super::{Common, DrawnBy, Fault, Frame, ScheduledFault, Severity, Target, fault, kinds, mistakes, of_kind};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{CheckOutcome, World, log_fault};

fault! {
    /// An agent restarts gracefully. It answers its blocking queries, hands over its leadership and stops.
    GracefulRestart("graceful_restart", "graceful restart", Nothing, Scenario) {
        /// Affected host.
        target: Target = Target::Leader,
        /// Time for the requests in progress.
        drain_ms: u64 = 100,
        /// Time until the agent restarts.
        down_ms: u64 = 100,
    }
}

impl GracefulRestart {
    fn draw(rng: &mut Rng, _: Frame, Common { target, .. }: Common) -> Self {
        Self::draw_for(rng, target)
    }

    fn draw_for(rng: &mut Rng, target: Target) -> Self {
        Self { target, drain_ms: *rng.pick(&[5, 100, 300]), down_ms: rng.below(300) }
    }
}

impl Fault for GracefulRestart {
    of_kind!(target);

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let mut hosts = world.select_all(self, self.target, Reach::PROCESS);
        if hosts.is_empty() {
            return Ok(());
        }
        hosts.retain(|host| {
            let target = &world.hosts[*host];
            target.agent.is_some() && !target.is_stopping() && target.drain.is_none()
        });
        if hosts.is_empty() {
            world.skip_fault(Self::KIND.key, "the agent is down or already stopping");
        }

        for host in hosts {
            log_fault!(world, [host], 0, "{} restarts gracefully", world.title(host));
            world.restart_gracefully(host, Duration::from_millis(self.drain_ms), Duration::from_millis(self.down_ms));
        }
        Ok(())
    }
}

/// Adds graceful restarts and clock steps. Leaves out the schedules to which checkers apply stricter time limits, and
/// those with operator mistakes, some of which must be the only fault.
pub(crate) fn add(rng: &mut Rng, plan: &mut Plan) {
    let faults = &mut plan.faults;
    let has_mistake = faults.iter().any(|it| mistakes::KINDS.iter().any(|kind| kind.name == it.fault.name()));
    if Severity::of(faults) < Severity::Full || Severity::has_departures_only(faults) || has_mistake {
        return;
    }

    // The end of a schedule may be a long fault that needs an otherwise quiet cluster.
    let is_ordinary =
        |it: &&ScheduledFault| kinds().any(|kind| kind.name == it.fault.name() && kind.drawn_by == DrawnBy::Schedule);
    let times: Vec<u64> = faults[..faults.len() * 2 / 3].iter().filter(is_ordinary).map(|it| it.at_ms).collect();
    let (Some(&first), Some(&last)) = (times.first(), times.last()) else { return };

    for _ in 0..2 {
        let host = Target::Host(rng.below(plan.hosts.len() as u64) as usize);
        let target = *rng.pick(&[host, host, Target::Leader]);
        faults.push(ScheduledFault::new(rng.between(first, last), GracefulRestart::draw_for(rng, target)));

        let by_s = *rng.pick(&[-300, -30, -3, 3, 30, 300]);
        faults.push(ScheduledFault::new(first, ClockJump { target: host, by_s }));
        faults.push(ScheduledFault::new(last, ClockJump { target: host, by_s: -by_s }));
    }
    faults.sort_by_key(|it| it.at_ms);
}
