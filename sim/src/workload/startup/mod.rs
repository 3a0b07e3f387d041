//! Runs self-contained tests of the membership protocols, called *trials*. They do not use the main simulated cluster.
//!
//! A trial creates its own gossip members or agents, with random settings and a virtual clock. The trial controls every
//! input, so it can predict each output and its exact time.

mod agents;
mod compare;
mod gossip;

use lictor_core::rng::Rng;

use super::{Kind, Workload};
use crate::check::CheckOutcome;
use crate::kernel::World;
use crate::stats::Counts;

pub(super) const KIND: Kind =
    Kind { key: "startup", draw: |_, _| serde_json::json!({}), build: |_, _| Ok(Box::new(Trials::default())) };

/// A kind of trial: the name of its counter, the number of trials per run, and the function that runs one trial.
type Trial = (&'static str, u64, fn(&mut Rng) -> CheckOutcome);

/// All trials, in groups. Each group has a title, under which its counters appear in the statistics.
const GROUPS: [(&str, &[Trial]); 2] = [("gossip trials", gossip::TRIALS), ("membership trials", agents::TRIALS)];

#[derive(Debug, Default)]
struct Trials {
    counts: Vec<(&'static str, Counts)>,
}

impl Workload for Trials {
    fn name(&self) -> &'static str {
        "startup"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        for (title, trials) in GROUPS {
            for (name, count, run) in trials {
                (0..*count).try_for_each(|number| run(&mut world.rng(name, number as usize)))?;
            }
            self.counts.push((title, trials.iter().map(|(name, count, _)| (*name, *count)).collect()));
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        self.counts.clone()
    }
}
