//! The queue of a key's changes, which has an O(1) clone.
//!
//! Each published view shares the store, so the first write to a key after a view clones the key's queue. Clones therefore share
//! one buffer of write-once slots, and each clone knows which slots are its own. A push fills the next slot, which no other clone
//! reads. If that slot is missing or another clone has filled it, the queue moves to a new buffer.

use std::iter::repeat_with;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::key_log::Change;

/// Changes, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    slots: Arc<[OnceLock<Change>]>,
    /// The slots with this queue's changes. All of them are filled.
    own: Range<usize>,
    /// The size of the changes in `own`.
    bytes: u64,
    /// The size of the removed changes that the buffer still holds. At most half of `bytes`.
    removed_bytes: u64,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.own.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.own.is_empty()
    }

    /// Returns the sum of the [sizes](Change::size) of the changes.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn own_slots(&self) -> &[OnceLock<Change>] {
        &self.slots[self.own.clone()]
    }

    pub(super) fn get(&self, position: usize) -> Option<&Change> {
        self.own_slots().get(position).map(filled)
    }

    /// Returns the changes from a position on.
    pub(super) fn iter_from(&self, position: usize) -> impl Iterator<Item = &Change> {
        self.own_slots()[position..].iter().map(filled)
    }

    /// Returns the position of the first change for which `is_before` is false.
    pub(super) fn partition_point(&self, is_before: impl Fn(&Change) -> bool) -> usize {
        self.own_slots().partition_point(|slot| is_before(filled(slot)))
    }

    pub(super) fn push(&mut self, change: Change) {
        self.bytes += change.size();
        let stored = match self.slots.get(self.own.end) {
            Some(slot) => slot.set(change),
            None => Err(change),
        };
        match stored {
            Ok(()) => self.own.end += 1,
            Err(change) => self.reallocate(Some(change)),
        }
    }

    /// Removes the oldest change, if there is one.
    pub(super) fn remove_first(&mut self) {
        let Some(size) = self.get(0).map(Change::size) else { return };
        self.own.start += 1;
        self.bytes -= size;
        self.removed_bytes += size;
        if self.removed_bytes > self.bytes / 2 {
            self.reallocate(None);
        }
    }

    /// Moves the changes, followed by `added`, to a buffer with room for half as many again.
    fn reallocate(&mut self, added: Option<Change>) {
        let len = self.len() + usize::from(added.is_some());
        let kept = self.own_slots().iter().cloned().chain(added.map(OnceLock::from));
        self.slots = kept.chain(repeat_with(OnceLock::new).take(len / 2)).collect();
        (self.own, self.removed_bytes) = (0..len, 0);
    }
}

fn filled(slot: &OnceLock<Change>) -> &Change {
    slot.get().expect("a queue owns only filled slots")
}

/// Queues are equal if they have the same changes, whatever their buffers are.
impl PartialEq for Queue {
    fn eq(&self, other: &Self) -> bool {
        self.own_slots() == other.own_slots()
    }
}

impl Eq for Queue {}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::id::Index;
    use crate::state::store::history::{Event, Stamp};

    proptest! {
        #[test]
        fn clones_change_independently(steps in vec((0..3usize, 0..6u8), 1..200)) {
            let mut queues = vec![(Queue::default(), VecDeque::new()); 3];
            for (number, (which, action)) in (0..).zip(steps) {
                let (queue, model) = &mut queues[which];
                match action {
                    0 => queues[(which + 1) % 3] = (queue.clone(), model.clone()),
                    1 | 2 => {
                        queue.remove_first();
                        model.pop_front();
                    }
                    _ => {
                        let change = Change { event: Event { index: Index(number), stamp: Stamp::default() }, previous: None };
                        queue.push(change.clone());
                        model.push_back(change);
                    }
                }
                for (queue, model) in &queues {
                    prop_assert!(queue.iter_from(0).eq(model));
                    prop_assert_eq!(queue.bytes(), model.iter().map(Change::size).sum::<u64>());
                    prop_assert!(queue.removed_bytes <= queue.bytes() / 2);
                }
            }
        }
    }
}
