//! Store queries for change streams. These queries find the keys, services and checks that changed after a given index.

use std::ops::Bound;
use std::sync::Arc;

use super::catalog::{Catalog, CatalogTopic, Diff, Name};
use super::table::{end_of, merge};
use super::{Store, StoreQuery};
use crate::api::catalog::{Check, Filter};
use crate::api::changes::KeyRange;
use crate::api::kv::{Entry, Key};
use crate::api::{ReadOptions, Response, health};
use crate::id::Index;

/// The state of a key after a change.
#[derive(Clone, Debug)]
pub(crate) enum KeyChange {
    Written(Arc<Entry>),
    Deleted(Key),
}

impl KeyChange {
    pub(crate) fn key(&self) -> &Key {
        match self {
            Self::Written(entry) => &entry.key,
            Self::Deleted(key) => key,
        }
    }

    /// Returns the size of the key and its value.
    pub(crate) fn size(&self) -> usize {
        self.key().len() + if let Self::Written(entry) = self { entry.value.len() } else { 0 }
    }
}

/// A version of the catalog, as of one index. Versions share all unchanged rows.
#[derive(Debug)]
pub(crate) struct CatalogVersion(Catalog);

impl CatalogVersion {
    /// Compares this version with a later one.
    pub(crate) fn diff(&self, next: &Self) -> Diff {
        self.0.diff(&next.0)
    }

    /// Returns the last index at which a topic may have changed, as of this version.
    pub(crate) fn changed_at(&self, topic: &CatalogTopic) -> Index {
        self.0.changed_at(topic)
    }
}

impl Store {
    /// Returns the instances of a service with their nodes and checks.
    pub(crate) fn instances(&self, name: &str) -> Vec<health::Instance> {
        let (name, filter, read) = (name.to_owned(), Filter::default(), ReadOptions::default());
        let request = health::Request::Service { name, tag: None, passing: false, filter, read };
        match self.catalog.find(StoreQuery::Health(&request)) {
            Some(Response::HealthOf(read)) => read.value,
            other => unreachable!("the query of a service returned {other:?}"),
        }
    }

    /// Returns whether a service has at least `count` instances.
    pub(crate) fn has_instances(&self, name: &Name, count: usize) -> bool {
        self.catalog.has_rows(&CatalogTopic::Health(name.clone()), count)
    }

    /// Returns the checks in a state, which may be `any`, with the tags of their services.
    pub(crate) fn checks(&self, state: &str) -> Vec<Arc<Check>> {
        let request =
            health::Request::State { state: state.to_owned(), filter: Filter::default(), read: ReadOptions::default() };
        match self.read(&request).map(|result| result.reply) {
            Some(Ok(Response::Checks(read))) => read.value,
            other => unreachable!("the query of a state returned {other:?}"),
        }
    }

    /// Returns whether the topic of a state has at least `count` checks.
    pub(crate) fn has_checks(&self, topic: &CatalogTopic, count: usize) -> bool {
        self.catalog.has_rows(topic, count)
    }

    /// Returns the last index at which the checks in the topic of a state may have changed.
    pub(crate) fn checks_changed(&self, topic: &CatalogTopic) -> Index {
        self.catalog.changed_at(topic)
    }

    /// Returns whether a node has an instance of a service.
    pub(crate) fn hosts(&self, node: &Name, service: &Name) -> bool {
        self.catalog.hosts(node, service)
    }

    /// Returns the last index at which a service may have changed in anything but its checks.
    pub(crate) fn service_registered(&self, name: &Name) -> Index {
        self.catalog.changed_at(&CatalogTopic::Service(name.clone()))
    }

    /// Returns the last index at which a key may have changed.
    pub(crate) fn key_changed(&self, key: &[u8]) -> Index {
        self.kv.get(key).0
    }

    /// Returns the last index at which a key with this prefix may have changed. This scans the prefix.
    pub(crate) fn prefix_changed(&self, prefix: &[u8]) -> Index {
        self.kv.visit_under(prefix, drop)
    }

    /// Returns the current state of a key.
    pub(crate) fn key_change(&self, key: &Key) -> KeyChange {
        let entry = self.kv.entry(key);
        entry.map_or_else(|| KeyChange::Deleted(key.clone()), |row| KeyChange::Written(Arc::new(row.entry())))
    }

    /// Returns the keys in `range` that have changed since the index `since`, in byte order. If `after` is a key in the
    /// range, the result starts with the next key.
    ///
    /// If `since` is 0, the result has all existing keys and no deletions. Otherwise it includes deleted keys. Some
    /// deletions may be missing if `since` is below [`tombstone_floor`](Self::tombstone_floor).
    pub(crate) fn key_changes<'s>(
        &'s self,
        range: &KeyRange,
        after: Option<&[u8]>,
        since: Index,
    ) -> impl Iterator<Item = KeyChange> + use<'s> {
        let end = if range.is_prefix { end_of(&range.start) } else { Bound::Included(range.start.to_vec()) };
        let to = end.as_ref().map(Vec::as_slice);
        let after = after.filter(|key| range.contains(key));
        let is_finished = after.is_some() && !range.is_prefix;
        let from = after.filter(|_| range.is_prefix).map_or(Bound::Included(&range.start[..]), Bound::Excluded);
        let has_deletions = since > Index(0);

        let rows = self.kv.rows_between(from, to).filter_map(move |(key, row)| match row {
            Ok(row) => (row.modify_index > since).then_some((key, Some(row))),
            Err(deleted) => (has_deletions && deleted > since).then_some((key, None)),
        });
        let tombstones = has_deletions.then(|| self.kv.tombstones().between(from, to)).into_iter().flatten();
        let tombstones = tombstones.filter(move |(_, index)| **index > since).map(|(key, _)| (&key[..], None));
        merge(rows, tombstones).take_while(move |_| !is_finished).map(|(key, row)| match row {
            Some(row) => KeyChange::Written(Arc::new(row.entry())),
            None => KeyChange::Deleted(Key::copy_from_slice(key)),
        })
    }

    /// Returns the index of the newest reaped key tombstone, or 0 if none was reaped.
    pub(crate) fn tombstone_floor(&self) -> Index {
        self.kv.floor()
    }

    /// Returns the last index at which a service may have changed. This covers the service's instances, their nodes and
    /// their checks.
    pub(crate) fn service_changed(&self, name: &str) -> Index {
        self.catalog.changed_at(&CatalogTopic::Health(Name::of(name)))
    }

    /// Returns the current catalog, in O(1).
    pub(crate) fn catalog_version(&self) -> Arc<CatalogVersion> {
        Arc::new(CatalogVersion(Catalog::clone(&self.catalog)))
    }
}
