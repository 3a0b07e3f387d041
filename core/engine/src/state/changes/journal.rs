//! A server's buffer of recent changes. The journal lets a stream send the changes of each log entry separately,
//! without scanning the store.
//!
//! The journal is neither replicated nor persisted. It exists only while the server is serving streams. If the journal
//! is lost, streams still work, but they receive merged changes.

use std::cmp::Ordering;
use std::sync::Arc;

use imbl::Vector;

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
/// The estimated memory use of one catalog version. It counts only the tree nodes that are not shared with the next
/// version. The rows that the next version replaces are counted separately.
const CATALOG_BYTES: usize = 32 << 10;
/// How long the journal is kept after its last read. A client that reconnects within this time still receives the
/// missed changes one by one.
const LINGER: Duration = Duration::from_secs(60);

/// The catalog before and after one log entry.
#[derive(Clone, Debug)]
pub(super) struct CatalogStep {
    index: Index,
    pub(super) before: Arc<CatalogVersion>,
    pub(super) after: Arc<CatalogVersion>,
}

/// One change made by a log entry.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Key(KeyChange),
    /// Some keys with this prefix changed, and readers must get the details from the store. The journal uses this form
    /// if many keys changed at once, or if a value was purged.
    Tree(Key),
    /// The named service changed. The second field holds the catalog before and after the change. It is `None` if no
    /// stream was watching services at the time.
    Service(Name, Option<CatalogStep>),
}

#[derive(Clone, Debug)]
pub(super) struct Record {
    /// The index of the log entry, as clients see it.
    pub(super) index: Index,
    pub(super) change: Change,
    size: usize,
}

/// The changes to keys and services after the index `floor`, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    /// The records. Each background read clones the journal on the agent's thread, so cloning must take constant time.
    records: Vector<Record>,
    floor: Index,
    /// The total size of `records`.
    size: usize,
    /// The total size of the records added since [`record`](Self::record) last returned `true`.
    unannounced: usize,
    /// The last change to any service, or `None` until a stream watches a service.
    catalog: Option<CatalogStep>,
    /// The journal's expiry time. No stream needs the journal after this time.
    expires: Instant,
}

impl Journal {
    /// Creates an empty journal that starts at the store's current index.
    pub(crate) fn new(store: &Store) -> Self {
        let floor = store.visible_index();
        Self { records: Vector::new(), floor, size: 0, unannounced: 0, catalog: None, expires: Instant::ZERO }
    }

    /// Keeps the journal alive for a blocking read. The journal will not expire before `until`, the read's deadline.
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

    /// Returns whether the last read ended more than `LINGER` ago.
    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.expires < now
    }

    /// Records a change from the most recently applied log entry.
    ///
    /// Returns `true` whenever the new changes add up to a quarter of the journal's capacity. The caller must then
    /// advance the idle change streams, so that they do not fall behind the start of the journal.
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
                    size += CATALOG_BYTES + step.before.size_beyond(&step.after);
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

    /// Returns a catalog version that shows the services as they were at `index`. Returns `None` if the journal has no
    /// such version.
    pub(super) fn catalog_at(&self, index: Index) -> Option<&CatalogVersion> {
        let next_step = self.after(index)?.find_map(|record| match &record.change {
            Change::Service(_, step) => Some(step),
            Change::Key(_) | Change::Tree(_) => None,
        });
        next_step?.as_ref().map(|step| &*step.before)
    }

    /// Returns all records after `index`, or `None` if the journal does not reach back that far.
    pub(super) fn after(&self, index: Index) -> Option<impl Iterator<Item = &Record>> {
        let (Ok(first) | Err(first)) =
            self.records.binary_search_by(|record| record.index.cmp(&index).then(Ordering::Less));
        (index >= self.floor).then(|| (first..self.records.len()).map(|position| &self.records[position]))
    }
}
