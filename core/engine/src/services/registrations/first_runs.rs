//! Paces the first runs of checks after the agent's start.
//!
//! Checks often share a processor or a database. If all started together, they would time out together, and stay in
//! step. Each restored check therefore has a random phase, like a new one. A check without a passing status cannot wait
//! that long, so a queue starts such checks earlier, a few at a time. Each then gets a new random phase.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Registrations;
use super::definition::StatusSource;
use super::schedule::Due;
use crate::time::{Deadlines, Duration, Instant};

/// The number of first runs at which the queue pauses.
const SLOTS: usize = 4;

/// The longest time for which a run keeps its slot, so that hanging targets do not stop the queue.
const MAX_SLOT_TIME: Duration = Duration::from_secs(2);

/// The urgency of a first run, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// A client waits for the result.
    Requested,
    Normal,
    /// The check was critical before the start, so its target may hang.
    Failing,
}

/// A position in the queue. Long intervals come first, because short ones soon reach their random phase.
type Position = (Priority, Reverse<Duration>);

/// The restored checks that need a first result.
#[derive(Debug, Default)]
pub(super) struct FirstRuns {
    /// The checks that are queued or running, by ID.
    pending: BTreeMap<String, Position>,
    queue: BTreeSet<(Position, String)>,
    /// The IDs of the checks that have a slot.
    slots: BTreeSet<String>,
    /// The time at which each of these checks loses its slot.
    slot_ends: Deadlines<String>,
}

impl FirstRuns {
    pub(super) fn push(&mut self, id: &str, interval: Duration) {
        let position = (Priority::Normal, Reverse(interval));
        self.pending.insert(id.to_owned(), position);
        self.queue.insert((position, id.to_owned()));
    }

    pub(super) fn is_pending(&self, id: &str) -> bool {
        self.pending.contains_key(id)
    }

    pub(super) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn set_priority(&mut self, id: &str, priority: Priority) {
        if self.dequeue(id)
            && let Some(position) = self.pending.get_mut(id)
        {
            position.0 = priority;
            self.queue.insert((*position, id.to_owned()));
        }
    }

    /// Leaves a check to its random phase, unless its run has begun.
    pub(super) fn skip(&mut self, id: &str) {
        if self.dequeue(id) {
            self.pending.remove(id);
        }
    }

    /// Forgets a check that has a result or was cancelled. Returns whether its first run was pending.
    pub(super) fn finish(&mut self, id: &str) -> bool {
        self.dequeue(id);
        if let Some(id) = self.slots.take(id) {
            self.slot_ends.clear(&id);
        }
        self.pending.remove(id).is_some()
    }

    /// Removes a check from the queue. Returns whether the check was queued.
    fn dequeue(&mut self, id: &str) -> bool {
        self.pending.get(id).is_some_and(|position| self.queue.remove(&(*position, id.to_owned())))
    }
}

impl Registrations {
    /// Makes queued checks due while there are free slots.
    pub(super) fn advance_first_runs(&mut self, now: Instant) {
        if self.first_runs.queue.is_empty() {
            return;
        }
        while let Some(id) = self.first_runs.slot_ends.pop_due(now) {
            self.first_runs.slots.remove(&id);
        }

        while self.first_runs.slots.len() < SLOTS
            && let Some((_, id)) = self.first_runs.queue.first().cloned()
        {
            self.schedule.clear(&Due::Run(id.clone()));
            self.make_due(now, id);
        }
        if let Some(end) = self.first_runs.slot_ends.next().filter(|_| !self.first_runs.queue.is_empty()) {
            self.schedule.set(Due::FirstRuns, end);
        }
    }

    /// Lets a check run. A queued check that reaches its random phase takes a slot even if none is free, so the queue
    /// never delays a result by more than an interval.
    pub(super) fn make_due(&mut self, now: Instant, id: String) {
        if self.first_runs.dequeue(&id)
            && let Some(StatusSource::Run(plan)) = self.registry.check(&id).map(|check| &check.source)
        {
            self.first_runs.slots.insert(id.clone());
            self.first_runs.slot_ends.set(id.clone(), now + MAX_SLOT_TIME.min(plan.timeout / 2));
        }
        self.schedule.ready(id, now);
    }
}
