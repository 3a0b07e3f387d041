//! The retained changes of one key.

use std::sync::Arc;

use super::command::Stamp;
use super::queue::Queue;
use crate::api::history::Version;
use crate::api::kv::{Entry, Key};
use crate::id::Index;
use crate::state::store::kv::Table;

/// The size that a change or a log counts besides its key and value. Servers must agree on it, so only a new protocol version can
/// change it.
const OVERHEAD_BYTES: usize = 256;

/// The visible index, time and author of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Event {
    pub(in crate::state::store) index: Index,
    pub(in crate::state::store) stamp: Stamp,
}

/// A write or deletion of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Change {
    pub(in crate::state::store) event: Event,
    /// The entry that the change replaced; `None` if the change created the key.
    pub(in crate::state::store) previous: Option<Arc<Entry>>,
}

impl Change {
    /// Returns the size that counts towards the byte limit of the prefix, without the key.
    pub(super) fn size(&self) -> u64 {
        (OVERHEAD_BYTES + self.previous.as_ref().map_or(0, |entry| entry.value.len())) as u64
    }
}

/// The changes of one key, oldest first. No change of the key is missing between the first one and the present.
///
/// A log with `n` changes describes the versions `0..=n`. Version `i` is the state before change `i`, and version `n` is the
/// current state. A log without changes marks a purge, or is *idle*: its changes have expired, and `base` keeps the time and
/// author of the current version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct KeyLog {
    pub(in crate::state::store) key: Key,
    /// The last change that was discarded, or the last purge. The log says nothing about earlier indexes.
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

    /// Returns the size that counts towards the byte limit of the prefix.
    pub(super) fn size(&self) -> u64 {
        let own = OVERHEAD_BYTES + self.key.len() * (1 + self.len());
        if self.oldest().is_some() { own as u64 + self.changes.bytes() } else { 0 }
    }

    /// Returns the event that is discarded next: the first change, or else the base. A log without an event is not kept.
    pub(super) fn oldest(&self) -> Option<&Event> {
        self.changes.get(0).map(|change| &change.event).or(self.base.as_ref())
    }

    /// Returns whether the age limit applies to the [oldest](Self::oldest) event, which is the case unless the log is idle.
    pub(super) fn can_expire(&self) -> bool {
        self.is_purged || !self.changes.is_empty()
    }

    /// Returns the index of the last change or purge.
    pub(super) fn newest(&self) -> Index {
        self.event_of(self.len()).map_or(self.floor(), |event| event.index)
    }

    /// Returns the index before which changes of this key were discarded; 0 if none were.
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

    /// Discards the [oldest](Self::oldest) event. If that is the last change, the log becomes idle if `may_idle`, or else empty.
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

    /// Returns the number of the version that was current at an index.
    fn number_at(&self, index: Index) -> usize {
        self.changes.partition_point(|change| change.event.index <= index)
    }

    /// Returns the entry at an index. The caller must have checked that history covers the index.
    pub(super) fn entry_at(&self, table: &Table, index: Index) -> Option<Arc<Entry>> {
        self.entry_of(table, self.number_at(index))
    }

    fn entry_of(&self, table: &Table, number: usize) -> Option<Arc<Entry>> {
        match self.changes.get(number) {
            Some(change) => change.previous.clone(),
            None => table.entry(&self.key).map(|row| Arc::new(row.entry())),
        }
    }

    /// Returns the change that produced a version, if it is known.
    fn event_of(&self, number: usize) -> Option<Event> {
        match number.checked_sub(1) {
            Some(position) => self.changes.get(position).map(|change| change.event),
            None => self.base.filter(|_| !self.is_purged),
        }
    }

    /// Returns the index of a version. Version 0 has none if the key did not exist and no deletion is known.
    pub(super) fn index_of(&self, table: &Table, number: usize) -> Option<Index> {
        let known = self.event_of(number).map(|event| event.index);
        known.or_else(|| self.entry_of(table, number).map(|entry| entry.modify_index))
    }

    /// Returns a version, whose [index](Self::index_of) is `index`.
    pub(super) fn version(&self, table: &Table, number: usize, index: Index) -> Version {
        let Stamp { time, accessor } = self.event_of(number).map(|event| event.stamp).unwrap_or_default();
        Version { key: self.key.clone(), index, time, accessor, entry: self.entry_of(table, number) }
    }
}
