//! Timers that carry a payload, so that a workload can schedule its future steps.

use std::collections::BTreeMap;

use lictor_core::time::{Duration, Instant};

use crate::world::kernel::World;

/// A workload's pending timers, each with the step to run when it fires.
#[derive(Debug)]
pub(super) struct Timers<T> {
    next: u64,
    steps: BTreeMap<u64, T>,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self { next: 0, steps: BTreeMap::new() }
    }
}

impl<T> Timers<T> {
    /// Schedules a step of the running workload after a delay.
    pub(super) fn set(&mut self, world: &mut World, after: Duration, step: T) {
        self.set_at(world, world.now() + after, step);
    }

    /// Schedules a step of the running workload at the given time.
    pub(super) fn set_at(&mut self, world: &mut World, at: Instant, step: T) {
        self.next += 1;
        self.steps.insert(self.next, step);
        world.set_timer_at(at, self.next);
    }

    /// Removes and returns the step of a timer that has fired.
    pub(super) fn take(&mut self, timer: u64) -> T {
        self.steps.remove(&timer).expect("a timer should fire only once")
    }
}
