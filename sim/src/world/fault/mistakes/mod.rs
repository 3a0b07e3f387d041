//! The mistakes of an operator: emptied disks, exchanged addresses, and a second cluster of the same name.
//!
//! No cluster survives several of these at once, so each mistake waits until the cluster has recovered from the previous
//! one. Other faults overlap with the mistakes freely.

mod clusters;
mod servers;

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::draw::draw_common;
use super::{Fault, Frame, Kind, Needs, ScheduledFault, Target};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::targets::Reach;
use crate::world::kernel::{CheckOutcome, Phase, World};
pub(super) use clusters::{SecondCluster, SecondFounding};
pub(super) use servers::{Emptied, Exchange, RollingReplacement};

/// The kinds of mistake.
pub(crate) const KINDS: [&Kind; 5] =
    [&Emptied::KIND, &Exchange::KIND, &RollingReplacement::KIND, &SecondCluster::KIND, &SecondFounding::KIND];

/// The interval at which the operator checks the cluster.
const INTERVAL: Duration = Duration::from_millis(500);

/// Adds mistakes to a plan. Removes most other faults, because the operator waits for a healthy cluster.
pub(crate) fn add(rng: &mut Rng, frame: Frame, plan: &mut Plan) {
    let kept = *rng.pick(&[0, 20, 50]);
    plan.faults.retain(|fault| fault.needs() == Needs::Nothing && rng.percent(kept));
    let mut kinds = vec![&Emptied::KIND, &SecondCluster::KIND];
    kinds.extend(KINDS);
    if plan.pool.as_ref().is_some_and(|pool| pool.expects) {
        kinds.retain(|kind| kind.key != SecondFounding::KIND.key);
    } else {
        // Only the first server starts with `-bootstrap`.
        plan.hosts[1..].iter_mut().for_each(|host| host.joins = !host.client);
        kinds.extend([&SecondFounding::KIND; 3]);
    }
    let mut at_ms = rng.between(2_000, 8_000);
    while at_ms < frame.fault_ms {
        let (kind, common) = (*rng.pick(&kinds), draw_common(rng, frame));
        let fault = (kind.draw)(rng, frame, common);
        // A client agent that loses its servers follows any others with their datacenter ID, as after a rebuild.
        if fault.to_json()[kind.key]["same_datacenter_id"] == true && plan.servers() < frame.hosts {
            plan.faults.retain(|fault| fault.needs() != Needs::Nothing);
        }
        plan.faults.push(ScheduledFault::from_shared(at_ms, fault));
        at_ms += rng.between(5_000, 20_000);
    }
    plan.faults.sort_by_key(|fault| fault.at_ms);
}

/// Makes a mistake as soon as the cluster can survive it.
pub(super) fn when_healthy<M: Fault + 'static>(
    world: &mut World,
    mistake: M,
    make: fn(M, &mut World) -> CheckOutcome,
) -> CheckOutcome {
    if world.can_survive_mistake() {
        world.mistakes.has_begun = true;
        return make(mistake, world);
    }
    world.schedule(INTERVAL, "the operator checks the cluster", move |world| {
        if world.phase() == Phase::Faults {
            return when_healthy(world, mistake, make);
        }
        world.skip_fault(
            mistake.plan_key(),
            "the fault phase ended before the cluster could survive the operator's mistake",
        );
        Ok(())
    });
    Ok(())
}

/// Schedules the operator's next step. The step is skipped if all faults have ended by then.
pub(super) fn later(
    world: &mut World,
    after: Duration,
    name: &str,
    step: impl FnOnce(&mut World) -> CheckOutcome + Send + 'static,
) {
    world.schedule(after, name, |world| if world.phase() == Phase::Faults { step(world) } else { Ok(()) });
}

/// Returns the server that `fault` affects, or `None` if the fault is skipped.
pub(super) fn select_server(world: &mut World, fault: &dyn Fault, target: Target, reach: Reach) -> Option<usize> {
    let servers = world.plan.servers();
    let host = world.draw_host(target) % servers;
    let drawn = if target == Target::Follower && world.leader() == Some(host) { (host + 1) % servers } else { host };
    if world.has_exact_faults && target.host().is_some_and(|named| named != drawn) {
        world.skip_fault(fault.plan_key(), "its target is a client agent");
        return None;
    }
    world.confirm(fault, target, drawn, reach.of_server())
}
