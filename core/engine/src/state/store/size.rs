//! Estimates the memory of the store's tables.
//!
//! Each table keeps a counter, which it updates where it inserts and removes rows. The size of a row depends only on the
//! row, so equal tables have equal counters. The fixed sizes below include the secondary indexes, and assume that the
//! nodes of the trees are half full.
//!
//! Deferred work is the exception. A row counts until the sweep has removed it, and [`Store::stored_bytes`] counts a
//! change to key history in full until the change is recorded. The memory is in use until then.

use super::Store;
use super::restore::Staging;
use crate::api::catalog::{Check, Meta, Node, Service};
use crate::api::footprint;
use crate::api::prepared::Query;
use crate::api::session::Session;
use crate::api::storage::Sizes;

/// The size of a tombstone without its key.
pub(super) const TOMBSTONE_BYTES: u64 = 208;

/// The size of a key's TTL without the key.
pub(super) const EXPIRY_BYTES: u64 = 304;

/// The size of a lock or a lock delay without its key.
pub(super) const LOCK_BYTES: u64 = 384;

/// The size of a node's coordinate. The node's size covers the name.
pub(super) const COORDINATE_BYTES: u64 = 320;

/// The size of an entry in the table of service names, without its name or tag.
pub(super) const LABEL_BYTES: u64 = 112;

/// The source of a table's size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Count {
    /// The table's counter.
    Counter,
    /// A scan of the table's rows.
    Rows,
}

impl Count {
    /// Returns either `counter` or the sum of the sizes that `rows` yields.
    #[inline]
    pub(super) fn choose<I: Iterator<Item = u64>>(self, counter: u64, rows: impl FnOnce() -> I) -> u64 {
        match self {
            Self::Counter => counter,
            Self::Rows => sum(rows),
        }
    }
}

/// Adds up the sizes of rows. Only checkers do so, and inlining their loops would slow down the reading of counters.
#[cold]
#[inline(never)]
fn sum<I: Iterator<Item = u64>>(rows: impl FnOnce() -> I) -> u64 {
    rows().sum()
}

/// Returns the memory that an allocation of `length` bytes occupies. Allocators have about four sizes per power of two.
pub(super) fn allocation(length: usize) -> u64 {
    let step = length.next_power_of_two().max(128) / 8;
    ((length + step - 1) & !(step - 1)) as u64
}

/// Returns the size of a record that is stored as `fixed` bytes and a key.
pub(super) const fn keyed(fixed: u64, key: &[u8]) -> u64 {
    fixed + key.len() as u64
}

fn texts<const N: usize>(texts: [&str; N]) -> u64 {
    texts.into_iter().map(|text| 16 + text.len() as u64).sum()
}

fn list(items: &[String]) -> u64 {
    items.iter().map(|item| 24 + texts([item.as_str()])).sum()
}

/// Returns the size of a map's tree without the contents of its strings.
const fn tree(entries: usize) -> u64 {
    if entries == 0 { 0 } else { 448 + 96 * entries as u64 }
}

fn meta(meta: &Meta) -> u64 {
    tree(meta.len()) + meta.iter().map(|(key, value)| texts([key.as_str(), value])).sum::<u64>()
}

/// Returns the size of a node. Like the sizes of services and checks, it includes the modify indexes of the topics that
/// the record fills, and does not depend on the record's indexes.
pub(super) fn of_node(node: &Node) -> u64 {
    let maps = meta(&node.meta) + node.tagged_addresses.as_ref().map_or(0, meta);
    2048 + 6 * texts([node.name.as_str()]) + texts([node.id.as_str(), &node.address]) + maps
}

pub(super) fn of_service(service: &Service) -> u64 {
    let indexed = texts([service.node.as_str(), &service.id, &service.name]);
    let tags = list(service.tags.as_deref().unwrap_or_default());
    let details = service.details.as_ref().map_or(0, |it| footprint(it) as u64 + tree(it.tagged_addresses.len()));
    1280 + 4 * indexed + texts([service.address.as_str()]) + tags + meta(&service.meta) + details
}

pub(super) fn of_check(check: &Check) -> u64 {
    let indexed = texts([check.node.as_str(), &check.id, &check.service_id, &check.service_name]);
    let plain = texts([check.name.as_str(), &check.status, &check.notes, &check.output, &check.kind]);
    let definition = check.definition.as_ref().map_or(0, |it| footprint(it) as u64 + tree(it.header.len()));
    1024 + 3 * indexed + plain + list(&check.service_tags) + definition
}

pub(super) fn of_session(session: &Session) -> u64 {
    // The constant covers the agent's ID, so that the sizes do not depend on the protocol version.
    512 + (footprint(session) - footprint(&session.agent)) as u64
}

pub(super) fn of_query(query: &Query) -> u64 {
    1024 + query.name.len() as u64 + 2 * footprint(query) as u64
}

/// Returns the size of an ACL record without its parsed rules.
pub(super) fn of_acl_record(record: &impl serde::Serialize) -> u64 {
    768 + footprint(record) as u64
}

impl Store {
    /// Returns the estimated memory of all tables in bytes, in constant time. Deferred changes to key history count in
    /// full, so the result can exceed the total of [`sizes`](Self::sizes).
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.size_bounds().total()
    }

    /// Returns the estimated memory of each table. Records any deferred changes to key history first.
    #[must_use]
    pub fn sizes(&self) -> Sizes {
        self.sizes_from(Count::Counter, self.history.size(Count::Counter))
    }

    /// Computes the same result as [`sizes`](Self::sizes) from the rows instead of the counters. Intended for checkers.
    #[must_use]
    pub fn recount_sizes(&self) -> Sizes {
        self.sizes_from(Count::Rows, self.history.size(Count::Rows))
    }

    /// Returns an upper bound for each of the [`sizes`](Self::sizes), in constant time.
    #[inline]
    pub(crate) fn size_bounds(&self) -> Sizes {
        self.sizes_from(Count::Counter, self.history.size_bound())
    }

    #[inline(always)]
    fn sizes_from(&self, count: Count, history: u64) -> Sizes {
        let tombstones = self.kv.tombstones().size(count) + self.tokens.tombstones().size(count);
        Sizes {
            keys: self.kv.size(count),
            history,
            sessions: self.sessions.size(count),
            catalog: self.catalog.size(count),
            coordinates: self.catalog.coordinates_size(),
            queries: self.queries.size(count),
            acl: self.tokens.size(count) + self.enrollment.as_ref().map_or(0, |table| table.size()),
            results: self.results.size(count),
            tombstones: tombstones + self.catalog.tombstones_size(count),
            restore: self.staging.as_ref().map_or(0, Staging::size),
        }
    }
}
