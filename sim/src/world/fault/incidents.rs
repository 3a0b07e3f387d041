//! Draws the schedule of a world with one [incident of a fleet](super::fleet). Each schedule kills a service or a machine,
//! and lasts until the cluster must have noticed.

use lictor_core::rng::Rng;

use super::ambushes::Handover;
use super::comeback::Comeback;
use super::fleet::{Blackout, BlockedPort, DeadService, Port, RotatedToken, Successor};
use super::last_voter::LastVoter;
use super::machines::{Crash, Pause, PowerCut};
use super::network::{Cut, Partition};
use super::{ScheduledFault, Target};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;

/// The time by which the cluster has formed, and its agents have services and sessions.
const START_MS: u64 = 12_000;

/// The same time for a rotation. Agents start before their tokens exist, so their first sync waits for a retry.
const ROTATION_START_MS: u64 = 46_000;

/// A duration that outlasts an election and the time limit for a dead agent.
const OVERDUE_MS: u64 = 53_000;

/// The subject of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Incident {
    /// A machine is replaced under its name before gossip misses it.
    QuickSuccessor,
    /// A machine is replaced around or after gossip's verdict.
    LateSuccessor,
    /// One machine stays down after a blackout.
    LostMachine,
    /// One machine boots up to 30 seconds late after a blackout.
    LateBoot,
    /// A machine dies while the leader's gossip port is blocked.
    DeafLeader,
    /// A service dies behind any blocked port.
    AnyPort,
    /// A client agent is dead, paused or cut off for longer than the reconnect timeout that it advertises.
    Expiry,
    /// The last voter leaves before the other servers are promoted.
    LastVoter,
    /// A service dies and recovers while its token is deleted.
    Rotation,
}

impl Incident {
    /// The incidents of successive worlds.
    pub(crate) const ALL: [Self; 9] = [
        Self::QuickSuccessor,
        Self::LostMachine,
        Self::DeafLeader,
        Self::Rotation,
        Self::LateBoot,
        Self::Expiry,
        Self::LastVoter,
        Self::AnyPort,
        Self::LateSuccessor,
    ];

    /// Replaces the faults of a plan with this incident, and makes the network reliable otherwise.
    pub(crate) fn schedule(self, rng: &mut Rng, plan: &mut Plan) {
        let last = Target::Host(plan.hosts.len() - 1);
        let any = Target::Host(rng.below(plan.hosts.len() as u64) as usize);
        // Most machines of a fleet run client agents.
        let target = *rng.pick(&[last, any]);
        let start_ms = if self == Self::Rotation { ROTATION_START_MS } else { START_MS };
        let soon = start_ms + rng.between(1_000, 3_000);

        let mut faults = Vec::new();
        let ms = match self {
            Self::QuickSuccessor | Self::LateSuccessor => {
                let down_ms = if self == Self::QuickSuccessor { rng.below(2_000) } else { rng.between(2_000, 12_000) };
                let returns = rng.one_in(2);
                faults.push(if returns {
                    ScheduledFault::new(start_ms, Comeback::draw_with(rng, plan.hosts.len(), down_ms))
                } else {
                    ScheduledFault::new(start_ms, Successor { target, down_ms, moves: rng.one_in(2) })
                });
                if rng.one_in(3) {
                    let server = Target::Host(rng.below(plan.servers() as u64) as usize);
                    let at_ms = start_ms + down_ms + rng.below(300);
                    faults.push(ScheduledFault::new(at_ms, Handover { target: server, ms: 1_000 }));
                }
                down_ms + if returns { 35_000 } else { 15_000 }
            }
            Self::LostMachine => {
                faults.push(ScheduledFault::new(start_ms, Blackout { target, down_ms: OVERDUE_MS }));
                OVERDUE_MS
            }
            Self::LateBoot => {
                let down_ms = *rng.pick(&[10_000, 30_000, 30_000]);
                faults.push(ScheduledFault::new(start_ms, Blackout { target, down_ms }));
                down_ms + 5_000
            }
            Self::DeafLeader => {
                let blocked = BlockedPort { target: Target::Leader, port: Port::Gossip, ms: OVERDUE_MS };
                faults.push(ScheduledFault::new(start_ms, blocked));
                faults.push(ScheduledFault::new(soon, PowerCut { target: last, down_ms: OVERDUE_MS - 3_000 }));
                OVERDUE_MS
            }
            Self::AnyPort => {
                let port = *rng.pick(&[Port::Gossip, Port::Server, Port::Server]);
                let ms = if port == Port::Server && target == last { 70_000 } else { 25_000 };
                faults.push(ScheduledFault::new(start_ms, BlockedPort { target, port, ms }));
                faults.push(ScheduledFault::new(soon, DeadService { target, ms }));
                ms
            }
            Self::Expiry => {
                faults.push(ScheduledFault::new(start_ms, DeadService { target, ms: 3_000 }));
                faults.push(match rng.below(4) {
                    0 => ScheduledFault::new(soon, PowerCut { target: last, down_ms: OVERDUE_MS - 3_000 }),
                    1 => ScheduledFault::new(soon, Blackout { target: last, down_ms: OVERDUE_MS - 3_000 }),
                    2 => ScheduledFault::new(soon, Pause { target: last, ms: 30_000 }),
                    _ => ScheduledFault::new(soon, Partition { cut: Cut::Alone(last), ms: 30_000 }),
                });
                if rng.one_in(3) {
                    let handover = Handover { target: Target::Host(0), ms: 1_000 };
                    faults.push(ScheduledFault::new(soon + rng.between(5_000, 15_000), handover));
                }
                OVERDUE_MS
            }
            Self::LastVoter => {
                let fault = LastVoter { down_ms: 5_000, wipes: rng.one_in(2), blocks: rng.one_in(3) };
                faults.push(ScheduledFault::new(start_ms, fault));
                25_000
            }
            Self::Rotation => {
                faults.push(ScheduledFault::new(start_ms, RotatedToken { ms: 17_000 }));
                faults.push(ScheduledFault::new(soon, DeadService { target, ms: 7_000 }));
                if rng.one_in(3) {
                    faults.push(ScheduledFault::new(soon + 6_500, Crash { target, down_ms: 100 }));
                }
                17_000
            }
        };

        plan.faults = faults;
        plan.fault_ms = start_ms + ms;
        plan.rare_choices = false;
        plan.network.loss_ppm = 0;
        plan.network.damage_ppm = 0;
    }
}
