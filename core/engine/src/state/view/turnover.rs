//! Estimates the memory that an old view keeps in use, so that a driver can bound the views that wait to be dropped.
//!
//! The memory that has been replaced equals the memory that has been written, minus the growth of the store.

use super::View;
use crate::state::store::{Command, Store, StoreChange};

/// The size of the tree nodes that one change copies, apart from those that a batch shares.
const PATH_BYTES: u64 = 2 << 10;

/// The estimated memory that an agent has written to its store since it started. The counter wraps around.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Turnover(u64);

impl Turnover {
    /// Counts the data of a command whose log entry has `encoded_bytes`.
    pub(crate) fn note_command(&mut self, store: &Store, command: &Command, encoded_bytes: usize) {
        let copies_stored_data = command.growth_bound(encoded_bytes) == u64::MAX;
        if copies_stored_data {
            self.note_large_change(store);
        }
        self.add(encoded_bytes as u64);
    }

    /// Counts the tree nodes of a change.
    pub(crate) fn note_change(&mut self, store: &Store, change: &StoreChange) {
        match change {
            StoreChange::Key(_) | StoreChange::Topic(_) => self.add(PATH_BYTES),
            StoreChange::Tree(_) | StoreChange::Everything => self.note_large_change(store),
        }
    }

    /// Counts a change of unknown size as if it had written the whole store.
    pub(crate) fn note_large_change(&mut self, store: &Store) {
        self.add(store.stored_bytes());
    }

    const fn add(&mut self, bytes: u64) {
        self.0 = self.0.wrapping_add(bytes);
    }
}

impl View {
    /// Estimates the memory that this view keeps in use, but that a `later` view of the same agent no longer needs.
    #[must_use]
    pub fn bytes_replaced_by(&self, later: &Self) -> u64 {
        let written = later.statistics.turnover.0.wrapping_sub(self.statistics.turnover.0);
        let deleted = self.store.stored_bytes().saturating_sub(later.store.stored_bytes());
        written.saturating_add(deleted)
    }
}
