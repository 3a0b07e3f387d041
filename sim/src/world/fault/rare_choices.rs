//! A fault that makes agents take one of their [rare choices](lictor_core::rare) often.
#![expect(unreachable_pub, reason = "`fault!` defines public types")]

use lictor_core::rare::Choice;
use lictor_core::rng::Rng;

use super::{Common, Fault, Frame, ScheduledFault, Severity, fault, of_kind};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{CheckOutcome, PERMANENT, World, log_fault};

fault! {
    /// All agents often take one unusual but valid action, until the faults end.
    RareChoice("rare_choice", "rare choice", Nothing, Scenario) {
        /// The action.
        choice: Choice = Choice::EarlySnapshot,
        /// An agent takes one in this many of its opportunities.
        one_in: u16 = 16,
    }
}

impl RareChoice {
    fn draw(rng: &mut Rng, _: Frame, _: Common) -> Self {
        let choice = *rng.pick(Choice::ALL);
        Self::draw_odds(rng, choice)
    }

    fn draw_odds(rng: &mut Rng, choice: Choice) -> Self {
        let odds: &[u16] = match choice {
            // Every step is an opportunity for these, and each causes further steps.
            Choice::EarlySnapshot | Choice::TrimLog => &[16, 64],
            // Each of these can start a round of heartbeats, whose replies are further opportunities. At higher odds, the
            // rounds of five servers never cease.
            Choice::EarlyHeartbeat => &[16],
            Choice::SpuriousWake => &[8],
            Choice::DenyPreVote => &[2, 4],
            _ => &[1, 2, 4],
        };
        Self { choice, one_in: *rng.pick(odds) }
    }
}

impl Fault for RareChoice {
    of_kind!();

    fn begin(&self, world: &mut World) -> CheckOutcome {
        let choice = serde_json::json!(self.choice).to_string().replace('"', "`");
        log_fault!(world, [], PERMANENT, "agents make the rare choice {choice} one time in {}", self.one_in);
        world.enable_choice(self.choice, self.one_in);
        Ok(())
    }
}

/// Enables each choice for one plan in four. Leaves out the schedules to which checkers apply stricter time limits.
pub(crate) fn add(rng: &mut Rng, faults: &mut Vec<ScheduledFault>) {
    if Severity::of(faults) < Severity::Full || Severity::has_departures_only(faults) {
        return;
    }
    for choice in Choice::ALL {
        if rng.one_in(4) {
            faults.insert(0, ScheduledFault::new(0, RareChoice::draw_odds(rng, *choice)));
        }
    }
}
