//! Faults that outlast the product's long timers, such as gossip's suspicion and a session's TTL. Most hit one machine, and
//! must not affect its neighbours. They follow a plan's other faults, because those would rarely leave any agent connected
//! for a suspicion timeout.

use lictor_core::rng::Rng;

use super::ambushes::Handover;
use super::comeback::Comeback;
use super::connections::{CutFromServers, Reset};
use super::disks::{FullDisk, SlowDisk, SlowFileTasks, Wipe};
use super::draw::draw_target;
use super::feasible::can_fire;
use super::fleet::{Blackout, BlockedPort, Successor};
use super::machines::{Crash, Pause, PowerCut, PowerLoss, Stall};
use super::members::{Leave, Move};
use super::messages::Intercept;
use super::network::{Cut, Lossy, NarrowLink, Partition, SlowLink};
use super::{Common, Frame, Kind, ScheduledFault, Target};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;

/// The time in which the cluster recovers from the earlier faults, and its agents become bystanders.
const RECOVERY_MS: u64 = 7_000;

/// The reconnect interval of gossip in production.
const RECONNECT_MS: u64 = 30_000;

/// The kinds of fault that can last. The most common ones in production are listed twice.
const LASTING: [&Kind; 26] = [
    &Crash::KIND,
    &Crash::KIND,
    &PowerCut::KIND,
    &PowerLoss::KIND,
    &Pause::KIND,
    &Pause::KIND,
    &Stall::KIND,
    &Partition::KIND,
    &Partition::KIND,
    &CutFromServers::KIND,
    &Reset::KIND,
    &Intercept::KIND,
    &Lossy::KIND,
    &SlowLink::KIND,
    &NarrowLink::KIND,
    &FullDisk::KIND,
    &FullDisk::KIND,
    &SlowDisk::KIND,
    &SlowFileTasks::KIND,
    &Leave::KIND,
    &Move::KIND,
    &Wipe::KIND,
    &Successor::KIND,
    &Comeback::KIND,
    &Blackout::KIND,
    &BlockedPort::KIND,
];

/// Extends the fault phase with a long fault, and makes the network reliable otherwise.
pub(crate) fn append(rng: &mut Rng, frame: Frame, plan: &mut Plan) {
    let at_ms = if plan.faults.is_empty() { 0 } else { plan.fault_ms } + RECOVERY_MS;
    let ms = match rng.below(8) {
        0 => add_quick_restarts(rng, frame, at_ms, plan),
        1 | 2 if plan.servers() >= 3 => add_returning_leader(rng, frame, at_ms, plan),
        _ => add_lasting_fault(rng, frame, at_ms, plan),
    };
    if plan.has("bystanders") && rng.one_in(2) {
        super::runaway::add_at(rng, frame, at_ms, &mut plan.faults);
    }
    plan.fault_ms = plan.fault_ms.max(at_ms + ms);
    plan.network.loss_ppm = 0;
    plan.network.damage_ppm = 0;
}

/// Restarts three agents quickly, and returns the duration.
fn add_quick_restarts(rng: &mut Rng, frame: Frame, at_ms: u64, plan: &mut Plan) -> u64 {
    for number in 0..3 {
        let target = Target::Host(rng.below(frame.hosts as u64) as usize);
        plan.faults.push(ScheduledFault::new(at_ms + number * 1_500, Crash { target, down_ms: 100 }));
    }
    4_500
}

/// Isolates a server for longer than gossip's suspicion, and lets it lead before gossip reconnects. Returns the duration.
fn add_returning_leader(rng: &mut Rng, frame: Frame, at_ms: u64, plan: &mut Plan) -> u64 {
    let server = Target::Host(rng.below(plan.servers() as u64) as usize);
    let ms = rng.between(25_000, 33_000);
    plan.pool.iter_mut().for_each(|pool| pool.reconnect_ms = RECONNECT_MS);
    plan.faults.push(ScheduledFault::new(at_ms, Partition { cut: Cut::Alone(server), ms }));
    plan.faults.push(ScheduledFault::new(at_ms + ms, Handover { target: server, ms: frame.election_ms * 3 }));
    ms + frame.election_ms * 3 + 1_000
}

/// Adds a fault of any lasting kind, and sometimes repeats it before the cluster has forgotten it. Returns the duration.
fn add_lasting_fault(rng: &mut Rng, frame: Frame, at_ms: u64, plan: &mut Plan) -> u64 {
    // These outlast the wait for a leader, a session's TTL, the longest suspicion, and the leader's reconciliation.
    let ms = *rng.pick(&[9_000, 12_000, 12_000, 12_000, 22_000, 22_000, 35_000, 65_000]);
    let fault = loop {
        let kind = *rng.pick(&LASTING);
        let common = Common { target: draw_target(rng, frame.hosts), ms, down_ms: ms };
        let fault = ScheduledFault::from_shared(at_ms, (kind.draw)(rng, frame, common));
        if kind.needs.are_met(&plan.available()) && can_fire(&fault, plan) {
            break fault;
        }
    };
    plan.faults.push(fault.clone());
    if ms > 12_000 || rng.one_in(2) {
        return ms;
    }

    let again_ms = ms + rng.between(500, RECOVERY_MS);
    plan.faults.push(ScheduledFault { at_ms: at_ms + again_ms, ..fault });
    again_ms + ms
}
