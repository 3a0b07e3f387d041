//! Long faults of one machine, which must not affect its neighbours. They follow a plan's other faults, because those
//! would rarely leave any agent connected for a suspicion timeout.

use lictor_core::rng::Rng;

use super::ambushes::Handover;
use super::disks::FullDisk;
use super::machines::Crash;
use super::network::{Cut, Partition};
use super::{Frame, ScheduledFault, Target};
use crate::kernel::rng::RngExt as _;
use crate::plan::Plan;

/// The time in which the cluster recovers from the earlier faults, and its agents become bystanders.
const RECOVERY_MS: u64 = 7_000;

/// The reconnect interval of gossip in production.
const RECONNECT_MS: u64 = 30_000;

/// Extends the fault phase with a long fault of one machine, and makes the network reliable.
pub(crate) fn append(rng: &mut Rng, frame: Frame, plan: &mut Plan) {
    let at_ms = plan.fault_ms + RECOVERY_MS;
    let server = Target::Host(rng.below(plan.servers() as u64) as usize);
    let any_host = |rng: &mut Rng| Target::Host(rng.below(frame.hosts as u64) as usize);
    let ms = match rng.below(if plan.servers() < 3 { 2 } else { 5 }) {
        0 => {
            let restart =
                |n: u64| ScheduledFault::new(at_ms + n * 1_500, Crash { target: any_host(rng), down_ms: 100 });
            plan.faults.extend((0..3).map(restart));
            4_500
        }
        1 => {
            plan.faults.push(ScheduledFault::new(at_ms, Crash { target: any_host(rng), down_ms: 12_000 }));
            12_000
        }
        2 => {
            plan.faults.push(ScheduledFault::new(at_ms, FullDisk { target: server, spare: 0, ms: 12_000 }));
            12_000
        }
        _ => {
            // The partition outlasts gossip's suspicion, and the server leads before gossip reconnects.
            let ms = rng.between(25_000, 33_000);
            plan.pool.iter_mut().for_each(|pool| pool.reconnect_ms = RECONNECT_MS);
            plan.faults.push(ScheduledFault::new(at_ms, Partition { cut: Cut::Alone(server), ms }));
            plan.faults.push(ScheduledFault::new(at_ms + ms, Handover { target: server, ms: frame.election_ms * 3 }));
            ms + frame.election_ms * 3 + 1_000
        }
    };
    if rng.one_in(2) {
        super::runaway::add_at(rng, frame, at_ms, &mut plan.faults);
    }
    plan.fault_ms = at_ms + ms;
    plan.network.loss_ppm = 0;
    plan.network.damage_ppm = 0;
}
