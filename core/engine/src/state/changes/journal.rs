//! A server's buffer of recent changes. The journal lets a stream send the changes of each log entry separately,
//! without scanning the store.
//!
//! The journal is neither replicated nor persisted. It exists only while the server serves streams or copies. If the journal
//! is lost, streams still work, but they receive merged changes.

use std::cmp::Ordering;
use std::sync::Arc;

use imbl::Vector;

use super::catalog::{CatalogTracker, CheckStep, ServiceStep};
use crate::api::changes::Selection;
use crate::api::footprint;
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::catalog::{CatalogTopic, Name};
use crate::state::store::changes::KeyChange;
use crate::state::store::{Command, Store, StoreChange, Topic, history};
use crate::time::{Duration, Instant};

/// The maximum size of all records.
const JOURNAL_BYTES: usize = 16 << 20;
/// The estimated size of a record without its key and value.
const RECORD_BYTES: usize = 256;
/// How long the journal is kept after its last read. A client that reconnects within this time still receives the
/// missed changes one by one.
const LINGER: Duration = Duration::from_secs(60);

/// One change made by a log entry.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Key(KeyChange),
    /// Some keys with this prefix changed, and readers must get the details from the store. The journal uses this form
    /// if many keys changed at once, or if a value was purged.
    Tree(Key),
    /// The named service changed. The second field is `None` if no reader had asked for services yet.
    Service(Name, Option<Arc<ServiceStep>>),
    /// The checks in the topic of a state changed.
    Checks(CatalogTopic, Arc<CheckStep>),
}

#[derive(Clone, Debug)]
pub(super) struct Record {
    /// The index of the log entry, as clients see it.
    pub(super) index: Index,
    pub(super) change: Change,
    size: usize,
}

/// The changes to keys, services and checks after the index `floor`, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    /// The records. Each background read clones the journal on the agent's thread, so cloning must take constant time.
    records: Vector<Record>,
    floor: Index,
    /// The index of the last change to a key that was not recorded, because no reader had asked for keys.
    key_floor: Index,
    /// The time until which a reader needs the changes to keys.
    keys_until: Option<Instant>,
    /// The time until which a reader needs the changes to checks.
    checks_until: Option<Instant>,
    /// The total size of `records`.
    size: usize,
    /// The total size of the records added since [`record`](Self::record) last returned `true`.
    unannounced: usize,
    /// The last change to the catalog, or `None` until a reader asks for a service or for checks.
    pub(super) catalog: Option<CatalogTracker>,
    /// The journal's expiry time. No stream needs the journal after this time.
    expires: Instant,
}

impl Journal {
    /// Creates an empty journal that starts at the store's current index.
    pub(crate) fn new(store: &Store) -> Self {
        let floor = store.visible_index();
        Self {
            records: Vector::new(),
            floor,
            key_floor: floor,
            keys_until: None,
            checks_until: None,
            size: 0,
            unannounced: 0,
            catalog: None,
            expires: Instant::ZERO,
        }
    }

    /// Keeps the journal alive for a blocking read. The journal will not expire before `until`, the read's deadline.
    pub(crate) fn keep_for(&mut self, store: &Store, selection: &Selection, until: Instant) {
        self.expires = self.expires.max(until + LINGER);
        let reads_catalog = !selection.services.is_empty() || selection.state.is_some();
        if reads_catalog && self.catalog.is_none() {
            self.catalog = Some(CatalogTracker::new(store));
        }
        if !selection.ranges.is_empty() {
            self.keys_until = self.keys_until.max(Some(until + LINGER));
        }
        if selection.state.is_some() {
            self.checks_until = self.checks_until.max(Some(until + LINGER));
        }
    }

    /// Stops recording keys and checks if no reader needs them. Returns whether no reader needs the journal at all.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        self.keys_until.take_if(|until| *until < now);
        self.checks_until.take_if(|until| *until < now);
        self.expires < now
    }

    /// Records a change from the most recently applied log entry.
    ///
    /// Returns `true` whenever the new changes add up to a quarter of the journal's capacity. The caller must then
    /// advance the idle change streams, so that they do not fall behind the start of the journal.
    pub(crate) fn record(&mut self, store: &Store, change: &StoreChange) -> bool {
        let index = store.visible_index();
        let (change, size) = match change {
            StoreChange::Key(_) | StoreChange::Tree(_) if self.keys_until.is_none() => {
                self.key_floor = index;
                return false;
            }
            StoreChange::Key(key) => {
                let change = store.key_change(key);
                let size = change.size();
                (Change::Key(change), size)
            }
            StoreChange::Tree(prefix) => (Change::Tree(prefix.clone()), prefix.len()),
            StoreChange::Topic(Topic::Catalog(topic)) if *topic != CatalogTopic::Coordinates => {
                if let Some(catalog) = &mut self.catalog {
                    catalog.follow(store);
                }
                let Some(change) = self.catalog_change(topic) else { return false };
                change
            }
            StoreChange::Topic(_) => return false,
            StoreChange::Everything => {
                let catalog = self.catalog.as_ref().map(|_| CatalogTracker::new(store));
                let Self { expires, keys_until, checks_until, .. } = *self;
                *self = Self { keys_until, checks_until, catalog, expires, ..Self::new(store) };
                return false;
            }
        };
        let size = size + RECORD_BYTES;
        self.records.push_back(Record { index, change, size });
        self.size += size;
        while self.size > JOURNAL_BYTES
            && let Some(oldest) = self.records.pop_front()
        {
            self.size -= oldest.size;
            self.floor = oldest.index;
        }
        self.unannounced += size;
        let is_due = self.unannounced >= JOURNAL_BYTES / 4;
        if is_due {
            self.unannounced = 0;
        }
        is_due
    }

    /// Returns the last entry's change to a topic with its size, or `None` if no reader needs that change.
    fn catalog_change(&self, topic: &CatalogTopic) -> Option<(Change, usize)> {
        match topic {
            CatalogTopic::Health(name) => {
                let step = self.catalog.as_ref().map(|catalog| Arc::new(catalog.step(name)));
                let size = name.as_str().len() + step.as_ref().map_or(0, |step| footprint(&step.change));
                Some((Change::Service(name.clone(), step), size))
            }
            CatalogTopic::AnyState | CatalogTopic::State(_) if self.checks_until.is_some() => {
                let step = self.catalog.as_ref()?.check_step(topic);
                let size = step.changes.iter().map(|change| footprint(&(&change.old, &change.new))).sum();
                Some((Change::Checks(topic.clone(), Arc::new(step)), size))
            }
            _ => None,
        }
    }

    /// Removes values from the journal when a command purges them from key history. Otherwise a client with an old
    /// cursor could still read those values.
    pub(crate) fn note_command(&mut self, command: &Command) {
        let Command::History(command) = command.as_unstamped() else { return };
        let history::Command::Purge { scope, .. } = &**command else { return };
        for record in &mut self.records {
            if let Change::Key(KeyChange::Written(entry)) = &record.change
                && scope.contains(&entry.key)
            {
                record.change = Change::Tree(Key::copy_from_slice(&entry.key));
            }
        }
    }

    /// Returns the changes to a service after `since`, oldest first, without visiting other entries. Returns `None` if
    /// the journal lacks one of them.
    pub(super) fn steps_of(&self, store: &Store, name: &str, since: Index) -> Option<Vec<(&Record, &ServiceStep)>> {
        let mut steps = Vec::new();
        let mut index = store.service_changed(name);
        while index > since {
            let (record, step) = self.records_at(index).find_map(|record| match &record.change {
                Change::Service(changed, Some(step)) if changed.as_str() == name => Some((record, &**step)),
                _ => None,
            })?;
            steps.push((record, step));
            index = step.previous;
        }
        steps.reverse();
        Some(steps)
    }

    /// Returns the change that the entry at `index` made to the topic of a state, or `None` if the journal lacks it.
    pub(super) fn check_step(&self, topic: &CatalogTopic, index: Index) -> Option<&CheckStep> {
        self.records_at(index).find_map(|record| match &record.change {
            Change::Checks(changed, step) if changed == topic => Some(&**step),
            _ => None,
        })
    }

    /// Returns all records after `index`, or `None` if the journal may lack a change to `selection` since then.
    pub(super) fn after(
        &self,
        index: Index,
        selection: &Selection,
    ) -> Option<impl ExactSizeIterator<Item = &Record> + use<'_>> {
        let is_complete = index >= self.floor && (index >= self.key_floor || selection.ranges.is_empty());
        is_complete.then(|| self.records_after(index))
    }

    /// Returns the records of one log entry. `index` must not be 0.
    fn records_at(&self, index: Index) -> impl Iterator<Item = &Record> {
        self.records_after(Index(index.0 - 1)).take_while(move |record| record.index == index)
    }

    fn records_after(&self, index: Index) -> impl ExactSizeIterator<Item = &Record> {
        let (Ok(first) | Err(first)) =
            self.records.binary_search_by(|record| record.index.cmp(&index).then(Ordering::Less));
        (first..self.records.len()).map(|position| &self.records[position])
    }
}
