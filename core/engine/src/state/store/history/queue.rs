//! A queue of a key's changes that can be cloned in O(1).
//!
//! Each published view shares the store's data. After a view is published, the first write to a key must therefore
//! clone the key's queue. To make cloning cheap, clones share buffers of write-once slots, and each clone tracks its
//! own range of slots. A push fills the next slot, which no other clone reads.
//!
//! A queue has two buffers. Changes leave the older buffer and enter the newer one, so a queue of constant length never
//! copies a change. If the queue outgrows both buffers, or another clone has filled the next slot, the queue moves to a
//! new buffer.

use std::iter::repeat_with;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::key_log::Change;

/// A queue of changes, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    /// The buffer with the oldest changes. This is `None` rather than an empty buffer.
    older: Option<Buffer>,
    newer: Buffer,
    /// The size of the changes in the queue.
    bytes: u64,
    /// The size of the changes that were removed from the queue but are still in a buffer. Never exceeds `bytes`.
    removed_bytes: u64,
}

#[derive(Clone, Debug, Default)]
struct Buffer {
    slots: Arc<[OnceLock<Change>]>,
    /// The range of slots that hold this queue's changes. All of these slots are filled.
    own: Range<usize>,
}

impl Buffer {
    /// Creates a buffer that holds `changes`, followed by `spare` empty slots.
    fn new(changes: impl Iterator<Item = OnceLock<Change>>, spare: usize) -> Self {
        let slots: Arc<[_]> = changes.chain(repeat_with(OnceLock::new).take(spare)).collect();
        Self { own: 0..slots.len() - spare, slots }
    }

    fn own_slots(&self) -> &[OnceLock<Change>] {
        &self.slots[self.own.clone()]
    }
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.older.as_ref().map_or(0, |older| older.own.len()) + self.newer.own.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the sum of the [sizes](Change::size) of the changes.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the slots that hold this queue's changes, as two slices: `[older, newer]`.
    fn own_slots(&self) -> [&[OnceLock<Change>]; 2] {
        [self.older.as_ref().map_or(&[], Buffer::own_slots), self.newer.own_slots()]
    }

    pub(super) fn get(&self, position: usize) -> Option<&Change> {
        let [older, newer] = self.own_slots();
        older.get(position).or_else(|| newer.get(position - older.len())).map(filled)
    }

    /// Returns the changes starting at `position`.
    pub(super) fn iter_from(&self, position: usize) -> impl Iterator<Item = &Change> {
        let [older, newer] = self.own_slots();
        older.iter().chain(newer).skip(position).map(filled)
    }

    /// Returns the position of the first change for which `is_before` is false.
    pub(super) fn partition_point(&self, is_before: impl Fn(&Change) -> bool) -> usize {
        self.own_slots().iter().map(|slots| slots.partition_point(|slot| is_before(filled(slot)))).sum()
    }

    pub(super) fn push(&mut self, change: Change) {
        self.bytes += change.size();
        match self.newer.slots.get(self.newer.own.end) {
            Some(slot) => match slot.set(change) {
                Ok(()) => self.newer.own.end += 1,
                Err(change) => self.reallocate(Some(change)),
            },
            None if self.older.is_none() && !self.is_empty() => {
                let next = Buffer::new(std::iter::once(change.into()), self.len());
                self.older = Some(std::mem::replace(&mut self.newer, next));
            }
            None => self.reallocate(Some(change)),
        }
    }

    /// Removes the oldest change, if there is one.
    pub(super) fn remove_first(&mut self) {
        let Some(size) = self.get(0).map(Change::size) else { return };
        self.older.as_mut().unwrap_or(&mut self.newer).own.start += 1;
        self.bytes -= size;
        self.removed_bytes += size;
        if self.older.take_if(|older| older.own.is_empty()).is_some() {
            self.removed_bytes = 0;
        } else if self.removed_bytes > self.bytes {
            self.reallocate(None);
        }
    }

    /// Moves the changes to a new buffer, and appends `added`. The new buffer has twice as many slots as needed.
    fn reallocate(&mut self, added: Option<Change>) {
        let len = self.len() + usize::from(added.is_some());
        let [older, newer] = self.own_slots();
        self.newer = Buffer::new(older.iter().chain(newer).cloned().chain(added.map(OnceLock::from)), len);
        (self.older, self.removed_bytes) = (None, 0);
    }
}

fn filled(slot: &OnceLock<Change>) -> &Change {
    slot.get().expect("a queue owns only filled slots")
}

/// Two queues are equal if they hold the same changes, regardless of their buffers.
impl PartialEq for Queue {
    fn eq(&self, other: &Self) -> bool {
        self.iter_from(0).eq(other.iter_from(0))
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
                    let middle = model.len() / 2;
                    prop_assert!(queue.iter_from(middle).eq(model.range(middle..)));
                    prop_assert_eq!(queue.get(middle), model.get(middle));
                    let is_before = |change: &Change| change.event.index < Index(number / 2);
                    prop_assert_eq!(queue.partition_point(is_before), model.partition_point(is_before));
                    prop_assert_eq!(queue.bytes(), model.iter().map(Change::size).sum::<u64>());
                    prop_assert!(queue.removed_bytes <= queue.bytes());
                }
            }
        }
    }
}
