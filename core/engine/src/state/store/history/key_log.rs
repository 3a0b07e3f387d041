//! The retained changes of one key.

use std::ops::Range;
use std::sync::Arc;

use super::command::Stamp;
use super::queue::Queue;
use crate::api::history::Version;
use crate::api::kv::{Entry, Key};
use crate::id::Index;
use crate::state::store::kv::Table;
use crate::state::store::rows::{OwnedRow, Row};

/// The fixed number of bytes charged for each recorded change, and once more for each key's change log. These bytes
/// count towards the history size limit, along with the keys and values. All servers must use the same number, so
/// changing it requires a new protocol version.
pub(super) const OVERHEAD_BYTES: usize = 256;

/// The metadata of one change in a key's history: its index as clients see it, its time and its author.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Event {
    pub(in crate::state::store) index: Index,
    pub(in crate::state::store) stamp: Stamp,
}

/// A write or deletion of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Change {
    pub(in crate::state::store) event: Event,
    /// The entry that the change replaced, or `None` if the change created the key.
    pub(in crate::state::store) previous: Option<OwnedRow>,
}

impl Change {
    /// Returns the size of the change without its key. This size counts towards the prefix's byte limit.
    pub(super) fn size(&self) -> u64 {
        (OVERHEAD_BYTES + self.previous.as_ref().map_or(0, |previous| previous.row().value.len())) as u64
    }

    /// Returns an upper bound for the growth of a history that records this change to `key`.
    pub(super) fn growth_bound(&self, key: &[u8]) -> u64 {
        self.size() + (OVERHEAD_BYTES + 2 * key.len()) as u64
    }
}

/// The changes to one key, oldest first. The log has no gaps between its oldest change and the present.
///
/// A log with `n` changes describes the versions `0..=n`. Version `i` is the state before change `i`, and version `n`
/// is the current state.
///
/// A log has no changes if it was purged, or if all of its changes have expired. In the second case the log is called
/// *idle*, and `base` keeps the time and author of the current version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct KeyLog {
    pub(in crate::state::store) key: Key,
    /// The event at which this key's retained history starts: the last discarded change, or the last purge. Nothing is
    /// known about the key before this event.
    pub(in crate::state::store) base: Option<Event>,
    /// Whether `base` is a purge.
    pub(in crate::state::store) is_purged: bool,
    changes: Queue,
}

impl KeyLog {
    pub(super) fn new(key: Key) -> Self {
        Self { key, base: None, is_purged: false, changes: Queue::default() }
    }

    /// Returns the number of changes.
    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Returns the size of this key's history in bytes, as counted against its prefix's size limit.
    pub(super) fn size(&self) -> u64 {
        let own = OVERHEAD_BYTES + self.key.len() * (1 + self.len());
        if self.oldest().is_some() { own as u64 + self.changes.bytes() } else { 0 }
    }

    /// Returns the event that will be discarded next from this key's history. This is the first change, or `base` if no
    /// changes remain. Returns `None` if the history is empty, in which case the caller removes it.
    pub(super) fn oldest(&self) -> Option<&Event> {
        self.changes.get(0).map(|change| &change.event).or(self.base.as_ref())
    }

    /// Returns whether the [oldest](Self::oldest) event of this key's history is subject to the age limit. Returns
    /// false once all of the key's changes have expired.
    pub(super) fn can_expire(&self) -> bool {
        self.is_purged || !self.changes.is_empty()
    }

    /// Returns the index of the last change or purge.
    pub(super) fn newest(&self) -> Index {
        self.event_of(self.len()).map_or(self.floor(), |event| event.index)
    }

    /// Returns the index of this key's last discarded change or purge, or 0 if there was none.
    pub(super) fn floor(&self) -> Index {
        self.base.map_or(Index(0), |base| base.index)
    }

    /// Returns the changes after an index.
    pub(in crate::state::store) fn changes_after(&self, index: Index) -> impl Iterator<Item = &Change> {
        self.changes.iter_from(self.number_at(index))
    }

    pub(super) fn push(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// Discards the [oldest](Self::oldest) event of the key's history. If that event is a change, its metadata is kept
    /// as the new `base`.
    ///
    /// `may_idle` matters only when the last change is discarded: `true` keeps the `base`, and `false` leaves the
    /// history empty.
    pub(super) fn discard_oldest(&mut self, may_idle: bool) {
        let event = self.changes.get(0).map(|change| change.event);
        self.changes.remove_first();
        self.base = event.filter(|_| may_idle || !self.changes.is_empty());
        self.is_purged = false;
    }

    /// Discards the oldest changes until at most `versions` versions are left.
    pub(super) fn trim(&mut self, versions: u32) {
        while self.changes.len() >= versions as usize {
            self.discard_oldest(false);
        }
    }

    /// Discards all changes.
    pub(super) fn purge(&mut self, event: Event) {
        *self = Self { base: Some(event), is_purged: true, ..Self::new(self.key.clone()) };
    }

    /// Returns the number of retained changes up to and including `index`. This count identifies the version that was
    /// current at `index`.
    pub(super) fn number_at(&self, index: Index) -> usize {
        self.changes.partition_point(|change| change.event.index <= index)
    }

    /// Returns the key's entry as it was at `index`. The caller must have checked that history covers that index.
    pub(super) fn entry_at(&self, table: &Table, index: Index) -> Option<Arc<Entry>> {
        self.entry_of(table, self.number_at(index))
    }

    fn entry_of(&self, table: &Table, number: usize) -> Option<Arc<Entry>> {
        self.row_of(table, number).map(|row| Arc::new(row.entry()))
    }

    fn row_of<'a>(&'a self, table: &'a Table, number: usize) -> Option<Row<'a>> {
        match self.changes.get(number) {
            Some(change) => change.previous.as_ref().map(OwnedRow::row),
            None => table.entry(&self.key),
        }
    }

    /// Returns a range that contains every index at which [`entry_at`](Self::entry_at) finds an entry.
    pub(super) fn lifetime(&self, table: &Table) -> Range<Index> {
        let creation = self.changes.get(0).filter(|change| change.previous.is_none());
        let end = if table.entry(&self.key).is_some() { Index(u64::MAX) } else { self.newest() };
        creation.map_or(Index(0), |change| change.event.index)..end
    }

    /// Returns the index, time and author of the change that created version `number`, or `None` if they are unknown.
    fn event_of(&self, number: usize) -> Option<Event> {
        match number.checked_sub(1) {
            Some(position) => self.changes.get(position).map(|change| change.event),
            None => self.base.filter(|_| !self.is_purged),
        }
    }

    /// Returns the index at which version `number` of the key was written.
    ///
    /// Returns `None` only for version 0, when the key does not exist in that version and no deletion is recorded.
    pub(super) fn index_of(&self, table: &Table, number: usize) -> Option<Index> {
        let known = self.event_of(number).map(|event| event.index);
        known.or_else(|| self.row_of(table, number).map(|row| row.modify_index))
    }

    /// Returns the version with this number. `index` must be the version's [index](Self::index_of).
    pub(super) fn version(&self, table: &Table, number: usize, index: Index) -> Version {
        let Stamp { time, accessor } = self.event_of(number).map_or_default(|event| event.stamp);
        Version { key: self.key.clone(), index, time, accessor, entry: self.entry_of(table, number) }
    }
}
