//! Random choices for plans and clients. They never come from madsim, so an edit to the agent does not change a plan.

use std::ops::RangeInclusive;
use std::time::Duration;

use lictor_core::rng::Rng;

/// A seeded source of choices.
#[derive(Debug)]
pub(crate) struct Random(Rng);

impl Random {
    /// Creates the source for one `purpose`, which is independent of the seed's other sources.
    pub(crate) fn new(seed: u64, purpose: &str) -> Self {
        let mut entropy = [0; 32];
        entropy[..8].copy_from_slice(&seed.to_le_bytes());
        entropy[8..8 + purpose.len()].copy_from_slice(purpose.as_bytes());
        Self(Rng::from_entropy(entropy))
    }

    /// Creates an independent source, for example for a new task.
    pub(crate) fn fork(&mut self) -> Self {
        Self(Rng::seeded(self.0.u64()))
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound as u64) as usize
    }

    pub(crate) fn within(&mut self, range: RangeInclusive<usize>) -> usize {
        range.start() + self.below(range.end() - range.start() + 1)
    }

    pub(crate) fn one_in(&mut self, number: u64) -> bool {
        self.0.one_in(number)
    }

    pub(crate) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    pub(crate) fn millis(&mut self, range: RangeInclusive<usize>) -> Duration {
        Duration::from_millis(self.within(range) as u64)
    }
}
