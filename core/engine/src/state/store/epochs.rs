//! The recent epochs of the log, by which a stream's cursor proves that its history is this store's history.
//!
//! After a disk is rolled back, the log reuses indexes and even terms for other entries. The first command of each term
//! therefore carries a random ID, which begins an *epoch*. Two logs that contain the same epoch are equal up to the
//! index at which either log leaves that epoch.
//!
//! A rolled-back log diverges at the next leader's no-op entry, so that entry begins an epoch too. No data changes in
//! such an epoch, so its ID can be derived from the previous one.

use imbl::Vector;

use super::Store;
use crate::id::Index;

/// The maximum number of epochs in the store. An election adds at most two.
const MAX_EPOCHS: usize = 1024;

/// A sequence of log entries that one leader has appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Epoch {
    /// The index of the first entry, as clients see it.
    pub(super) start: Index,
    pub(super) id: u64,
}

/// The recent epochs, oldest first. The list is empty before protocol 12.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Epochs(pub(super) Vector<Epoch>);

impl Epochs {
    /// Returns the ID of the current epoch, or 0 if there is none.
    pub(crate) fn current(&self) -> u64 {
        self.0.last().map_or(0, |epoch| epoch.id)
    }

    /// Returns whether the epoch `id` is known, and no later epoch has begun at or before `index`.
    pub(crate) fn lasts_until(&self, id: u64, index: Index) -> bool {
        let found = self.0.iter().rev().find(|epoch| epoch.id == id || epoch.start <= index);
        found.is_some_and(|epoch| epoch.id == id)
    }

    fn push(&mut self, epoch: Epoch) {
        self.0.push_back(epoch);
        if self.0.len() > MAX_EPOCHS {
            self.0.pop_front();
        }
    }

    /// Adds an epoch from a snapshot whose last visible index is `end`. Fails unless the epochs are sorted.
    pub(super) fn load(&mut self, epoch: Epoch, end: Index) -> Result<(), &'static str> {
        if epoch.start > end || self.0.last().is_some_and(|last| last.start >= epoch.start) {
            return Err("an epoch of the log has an invalid index");
        }
        self.push(epoch);
        Ok(())
    }
}

/// Derives an ID from another ID and a number. All builds must compute the same result.
pub(crate) const fn derive_id(id: u64, number: u64) -> u64 {
    (id ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)
}

impl Store {
    /// Begins the epoch `id` with the next entry.
    pub(crate) fn begin_epoch(&mut self, id: u64) {
        let start = self.visible_index().next();
        self.epochs.push(Epoch { start, id });
    }

    /// Ends the current epoch, if any, because the next entry is a new leader's no-op entry.
    pub(crate) fn end_epoch(&mut self) {
        if !self.epochs.0.is_empty() {
            self.begin_epoch(derive_id(self.epochs.current(), self.visible_index().0));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::Command;
    use super::super::image::{Decoder, Encoder};
    use super::*;
    use crate::protocol::Protocol;

    /// Returns a store in which epoch `n` has the entries `2n` and `2n + 1`.
    fn store_with(epochs: u64) -> Store {
        let mut store = Store::default();
        store.apply(Index(1), Command::Upgrade { to: Protocol::V12 });
        for id in 1..=epochs {
            store.begin_epoch(id);
            store.note_applied(Index(2 * id + 1));
        }
        store
    }

    #[test]
    fn epoch_lasts_until_the_next_one_begins() {
        let epochs = store_with(3).epochs;
        assert_eq!([1, 4, 5, 6].map(|index| epochs.lasts_until(2, Index(index))), [true, true, true, false]);
        assert!(epochs.lasts_until(3, Index(7)) && !epochs.lasts_until(4, Index(7)));
    }

    #[test]
    fn snapshot_holds_the_newest_epochs() {
        let store = store_with(MAX_EPOCHS as u64 + 1);
        assert!(!store.epochs.lasts_until(1, Index(2)) && store.epochs.lasts_until(2, Index(4)));
        for piece_bytes in [0, 1000] {
            let mut decoder = Decoder::new();
            Encoder::new(Bytes::new(), store.clone(), piece_bytes).try_for_each(|piece| decoder.feed(&piece)).unwrap();
            assert!(decoder.finish().unwrap().1 == store);
        }
    }
}
