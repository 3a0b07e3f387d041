//! Generates the faults of a plan from a seed.

use std::time::Duration;

use lictor_core::rng::Rng;

use super::parse::Size;
use super::plan::{Action, Fault, Plan, Target};
use crate::programs::exchange::Kind;

/// The number of rows of [`FAULTS`] from which the seed selects the first fault. They include every kind of `--faults all`.
const FIRST_ROWS: usize = 20;

/// The table of all faults that can be generated. The faults that expose the most common bugs come first.
const FAULTS: [(Action, Target, Option<Kind>); 26] = [
    (Action::Pause, Target::Holder, Some(Kind::Write)),
    (Action::ElectionErrors, Target::All, None),
    (Action::DropReply, Target::Any, Some(Kind::Acquire)),
    (Action::IndexBackwards, Target::All, None),
    (Action::Invalidate, Target::Holder, None),
    (Action::SingleErrors, Target::All, None),
    (Action::IndexZero, Target::All, None),
    (Action::Kill, Target::Holder, None),
    (Action::CutOff, Target::Holder, None),
    (Action::RateLimit, Target::All, None),
    (Action::Crash, Target::Leader, None),
    (Action::Reset, Target::All, None),
    (Action::Stall, Target::Holder, None),
    (Action::IndexAdvance, Target::All, None),
    (Action::AgentRestart, Target::Any, None),
    (Action::SpuriousWake, Target::All, None),
    (Action::Outage, Target::All, None),
    (Action::StaleRead, Target::All, None),
    (Action::Isolate, Target::Leader, None),
    (Action::Hang, Target::All, None),
    (Action::Pause, Target::Any, Some(Kind::Acquire)),
    (Action::DropReply, Target::Any, Some(Kind::Write)),
    (Action::Pause, Target::Holder, Some(Kind::Read)),
    (Action::Invalidate, Target::Waiter, None),
    (Action::CutOff, Target::Waiter, None),
    (Action::Latency, Target::All, None),
];

/// The number of times that a plan repeats the set of faults. The time limit usually ends the run during the first
/// round.
const ROUNDS: usize = 10;

/// The maximum delay before a fault, in milliseconds.
const MAX_DELAY_MS: u64 = 1_000;

impl Plan {
    /// Generates a plan from a seed, using only the given kinds of fault. No fault begins after `duration`.
    pub(in crate::programs) fn draw(seed: u64, size: Size, actions: &[Action], duration: Duration) -> Self {
        let mut rng = Rng::seeded(seed);
        let mut rows: Vec<_> = FAULTS.into_iter().filter(|(action, ..)| actions.contains(action)).collect();
        // A fault that the user had to name must be among those that come first.
        rows.sort_by_key(|(action, ..)| action.is_in_all());
        let mut faults = Vec::new();
        for _ in 0..ROUNDS {
            let mut left = rows.clone();
            while !left.is_empty() {
                let row = if faults.is_empty() {
                    seed % left.len().min(FIRST_ROWS) as u64
                } else {
                    rng.below(left.len() as u64)
                };
                let (action, target, on) = left.swap_remove(row as usize);
                // A delay could make the fault miss the only acquisition.
                let after = if on == Some(Kind::Acquire) { 0 } else { rng.below(MAX_DELAY_MS) };
                faults.push(Fault { on, after: Duration::from_millis(after), ..Fault::new(action, target) });
            }
        }
        Self {
            seed,
            servers: size.servers.unwrap_or(Size::DEFAULT_SERVERS),
            copies: size.copies.unwrap_or(Size::DEFAULT_COPIES),
            duration: if faults.is_empty() { duration } else { Duration::ZERO },
            faults,
            fault_limit: Some(duration),
            file: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn any_twenty_consecutive_seeds_begin_with_every_kind_of_fault() {
        let all: &Vec<Action> = &Action::value_variants().iter().copied().filter(|action| action.is_in_all()).collect();
        let size = Size { servers: None, copies: None };
        let first: BTreeSet<_> =
            (7..27).map(|seed| Plan::draw(seed, size, all, Duration::MAX).faults[0].action).collect();
        assert_eq!(first.len(), all.len());
    }
}
