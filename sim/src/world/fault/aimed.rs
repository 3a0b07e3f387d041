//! Faults that are triggered by an agent's actions. A fault often does the most harm within a window of a few
//! microseconds. Randomly timed faults rarely hit that window, so these faults wait for it.

use lictor_core::described::described_enum;
use lictor_core::rng::Rng;
use serde::{Deserialize, Serialize};

use super::ambushes::Ambush;
use super::{Common, Fault, Frame, ScheduledFault, fault, of_kind};
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::World;
pub use crate::world::kernel::aims::Moment;
use crate::world::kernel::aims::Trigger;
use crate::world::kernel::rng::RngExt as _;

/// All available triggers.
pub(super) const MOMENTS: [Moment; 7] = [
    Moment::Campaigns,
    Moment::Leads,
    Moment::Writes,
    Moment::Confirms,
    Moment::WritesFile,
    Moment::SendsSnapshot,
    Moment::InstalledSnapshot,
];

described_enum! {
    /// The fault to inject when the trigger fires.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Blow {
        /// The agent process crashes.
        Crash,
        /// The host loses power.
        PowerCut,
        /// The host is paused.
        Pause,
        /// The host is isolated from all other hosts.
        Isolation,
    }
}

fault! {
    /// The simulator waits until an agent performs a given action (the `moment` field), and then injects a fault (the
    /// `blow` field).
    Aimed("aimed", "aimed strike", Nothing, Schedule) {
        /// Action that triggers the fault.
        moment: Moment = Moment::Leads,
        /// Fault to inject.
        blow: Blow = Blow::Crash,
        /// Whether the fault hits the leader instead of the agent that performed the action.
        hits_leader: bool = false,
        /// Delay from the triggering action (`moment`) until the fault is injected.
        after_us: u64 = 0,
        /// Duration of the injected fault.
        ms: u64 = 1_000,
    }
}

impl Aimed {
    fn draw(rng: &mut Rng, _: Frame, Common { down_ms, .. }: Common) -> Self {
        Self {
            moment: *rng.pick(&MOMENTS),
            blow: *rng.pick(&[Blow::Crash, Blow::PowerCut, Blow::Pause, Blow::Isolation]),
            hits_leader: rng.one_in(4),
            after_us: *rng.pick(&[0, 10, 300, 5_000]),
            ms: down_ms,
        }
    }
}

/// Adds crashes that wait for the steps in which servers found a cluster from a snapshot.
pub(crate) fn add_founding_crashes(rng: &mut Rng, faults: &mut Vec<ScheduledFault>) {
    for moment in MOMENTS.into_iter().chain([Moment::WritesFile, Moment::Writes]) {
        if rng.one_in(2) {
            let blow = *rng.pick(&[Blow::Crash, Blow::PowerCut]);
            let after_us = *rng.pick(&[0, 0, 300, 5_000]);
            let aimed = Aimed { moment, blow, hits_leader: false, after_us, ms: rng.between(1, 800) };
            let latest_ms = *rng.pick(&[1, 30, 1_000]);
            faults.push(ScheduledFault::new(rng.below(latest_ms), aimed));
        }
    }
    faults.sort_by_key(|fault| fault.at_ms);
}

impl Fault for Aimed {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let Self { moment, blow, hits_leader, after_us, ms } = *self;
        let ambush = Ambush { moment: Trigger::Action(moment), blow: blow.into(), hits_leader, after_us, times: 1, ms };
        ambush.arm(world, None, Some(Self::KIND.key));
        Ok(())
    }
}
