//! A server's record of recent changes, which lets a stream send each log entry separately without searching the store.
//!
//! The journal is neither replicated nor stored. It exists only while streams use the server, and no guarantee except the
//! granularity of changes depends on it.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::api::changes::Selection;
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::catalog::{CatalogTopic, Name};
use crate::state::store::changes::{CatalogVersion, KeyChange};
use crate::state::store::{Command, Store, StoreChange, Topic, history};
use crate::time::{Duration, Instant};

/// The maximum size of all records.
const JOURNAL_BYTES: usize = 16 << 20;
/// The estimated size of a record without its key and value.
const RECORD_BYTES: usize = 256;
/// The estimated size of the tree nodes that one version of the catalog does not share with the next.
const CATALOG_BYTES: usize = 32 << 10;
/// How long the journal outlasts the last read, so that a client which reconnects still gets separate changes.
const LINGER: Duration = Duration::from_secs(60);

/// The catalog before and after one log entry.
#[derive(Clone, Debug)]
pub(super) struct CatalogStep {
    index: Index,
    pub(super) before: Arc<CatalogVersion>,
    pub(super) after: Arc<CatalogVersion>,
}

/// One change of a log entry.
#[derive(Debug)]
pub(super) enum Change {
    Key(KeyChange),
    /// Keys with this prefix changed, and only the store has the details: there were many keys, or the value was purged.
    Tree(Key),
    /// A service changed. The versions are missing if no stream watched services at the time.
    Service(Name, Option<CatalogStep>),
}

#[derive(Debug)]
pub(super) struct Record {
    /// The visible index of the log entry.
    pub(super) index: Index,
    pub(super) change: Change,
    size: usize,
}

/// The changes of keys and services after the index `floor`, oldest first.
#[derive(Debug)]
pub(crate) struct Journal {
    records: VecDeque<Record>,
    floor: Index,
    /// The total size of `records`.
    size: usize,
    /// The size of the records since [`record`](Self::record) last returned true.
    unannounced: usize,
    /// The last change of any service; `None` until a stream watches a service.
    catalog: Option<CatalogStep>,
    /// The time after which no stream needs the journal.
    expires: Instant,
}

impl Journal {
    /// Returns a journal that begins with the next change of the store.
    pub(crate) fn new(store: &Store) -> Self {
        let floor = store.visible_index();
        Self { records: VecDeque::new(), floor, size: 0, unannounced: 0, catalog: None, expires: Instant::ZERO }
    }

    /// Keeps the journal for a read that ends at `until` at the latest.
    pub(crate) fn keep_for(&mut self, store: &Store, selection: &Selection, until: Instant) {
        self.expires = self.expires.max(until + LINGER);
        if !selection.services.is_empty() && self.catalog.is_none() {
            self.track_catalog(store);
        }
    }

    fn track_catalog(&mut self, store: &Store) {
        let after = store.catalog_version();
        self.catalog = Some(CatalogStep { index: store.visible_index(), before: Arc::clone(&after), after });
    }

    /// Returns whether no stream has used the journal for a while.
    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.expires < now
    }

    /// Records a change of the log entry that `store` applied last. Returns true after each quarter of the capacity. The caller must
    /// then advance the idle streams, so that their positions stay within the journal.
    pub(crate) fn record(&mut self, store: &Store, change: &StoreChange) -> bool {
        let index = store.visible_index();
        let (change, size) = match change {
            StoreChange::Key(key) => {
                let change = store.key_change(key);
                let size = change.size();
                (Change::Key(change), size)
            }
            StoreChange::Tree(prefix) => (Change::Tree(prefix.clone()), prefix.len()),
            StoreChange::Topic(Topic::Catalog(CatalogTopic::Health(name))) => {
                let mut size = name.as_str().len();
                if let Some(step) = self.catalog.as_mut().filter(|step| step.index != index) {
                    *step = CatalogStep { index, before: Arc::clone(&step.after), after: store.catalog_version() };
                    size += CATALOG_BYTES;
                }
                (Change::Service(name.clone(), self.catalog.clone()), size)
            }
            StoreChange::Topic(_) => return false,
            StoreChange::Everything => {
                let has_catalog = self.catalog.is_some();
                *self = Self { expires: self.expires, ..Self::new(store) };
                if has_catalog {
                    self.track_catalog(store);
                }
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

    /// Forgets the values that a command purges from key history, so that an old cursor cannot read them again.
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

    /// Returns a catalog whose services are as they were at an index; `None` if the journal has no such version.
    pub(super) fn catalog_at(&self, index: Index) -> Option<&CatalogVersion> {
        let next_step = self.after(index)?.find_map(|record| match &record.change {
            Change::Service(_, step) => Some(step),
            Change::Key(_) | Change::Tree(_) => None,
        });
        next_step?.as_ref().map(|step| &*step.before)
    }

    /// Returns all records after an index; `None` if the journal does not reach back that far.
    pub(super) fn after(&self, index: Index) -> Option<impl Iterator<Item = &Record>> {
        let first = self.records.partition_point(|record| record.index <= index);
        (index >= self.floor).then(|| self.records.range(first..))
    }
}
