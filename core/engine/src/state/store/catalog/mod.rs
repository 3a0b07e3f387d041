//! The catalog: nodes, their services, the checks of nodes and services, and node coordinates.
//!
//! Each node's row holds the node's services and checks. Secondary indexes find them by service name and by check
//! status. `tables.rs` keeps the rows and indexes consistent, `register.rs` applies registrations, `txn.rs` applies
//! transaction operations, and `query.rs` answers queries.
//!
//! # Indexes
//!
//! Each [`CatalogTopic`] has a *modify index*, which is the index at which its results last changed. A change raises
//! only the indexes of the topics that it affects. A query for one service therefore returns the same index until that
//! service changes, regardless of other writes. Modify indexes ignore a query's filters (see [`CatalogTopic`]).
//!
//! As with keys, an empty result reports the index of the table's last change.

pub(crate) mod complete;
mod diff;
mod instances;
mod load;
mod modify_indexes;
mod name;
mod names;
pub(crate) mod ownership;
mod query;
mod register;
mod tables;
#[cfg(test)]
mod tests;
mod topic;
mod txn;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

pub(crate) use diff::{CheckDiff, Diff, is_same_node};
pub use name::Name;
pub(crate) use query::{is_passing, selector};
pub(super) use register::Topics;
pub use topic::CatalogTopic;
pub(crate) use txn::complete as complete_record;

use modify_indexes::ModifyIndexes;
use names::ServiceNames;
use tables::Row;

use crate::api::catalog::{Check, Node, Service};
use crate::api::coordinate::NodeCoordinate;
use crate::coordinate::Coordinate;
use crate::id::Index;

/// The key of a service or check: its node and its ID.
type Path = (Name, Name);

/// The catalog. Cloning is O(1). Invariants:
///
/// - `instances` contains every service, and `checks` contains every check that has a service name. Both are keyed by
///   service name.
/// - `states` contains every check, keyed by status.
/// - `names` counts the name and the tags of every service.
/// - No set in `instances`, `checks` or `states` is empty.
/// - `defined` contains every check that has a definition, and `detailed` contains every service that has details.
/// - Every coordinate belongs to an existing node.
/// - For each node, service and check, `1 <= create_index <= modify_index <= changed`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::state::store) struct Catalog {
    nodes: OrdMap<Name, Arc<Row>>,
    instances: OrdMap<Name, OrdSet<Path>>,
    checks: OrdMap<Name, OrdSet<Path>>,
    states: OrdMap<Arc<str>, OrdSet<Path>>,
    names: ServiceNames,
    defined: OrdSet<Path>,
    detailed: OrdSet<Path>,
    coordinates: Coordinates,
    modify_indexes: ModifyIndexes,
    /// The index of the last change, excluding changes to coordinates.
    changed: Index,
    /// The estimated memory of the nodes, services and checks.
    bytes: u64,
}

/// The coordinates of the nodes.
#[derive(Clone, Debug, Default, PartialEq)]
struct Coordinates {
    by_node: OrdMap<Name, Arc<NodeCoordinate>>,
}

/// `Eq` is valid despite the floats, because all numbers in a valid coordinate are finite.
impl Eq for Coordinates {}

impl Catalog {
    /// Returns a node.
    pub(in crate::state::store) fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.row(name).map(|row| &row.node)
    }

    /// Looks up the stored version of `node` by name, or by ID if the name is empty.
    pub(in crate::state::store) fn find_node(&self, node: &Node) -> Option<&Arc<Node>> {
        if node.name.is_empty() && !node.id.is_empty() {
            return self.nodes().find(|known| known.id.eq_ignore_ascii_case(&node.id));
        }
        self.node(&node.name)
    }

    /// Returns a service of a node.
    pub(in crate::state::store) fn service(&self, node: &str, id: &str) -> Option<&Arc<Service>> {
        self.row(node)?.services.get(&Name::of(id))
    }

    /// Returns all nodes, sorted by name.
    pub(in crate::state::store) fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values().map(|row| &row.node)
    }

    /// Returns the services of a node, sorted by ID.
    pub(in crate::state::store) fn services_of(&self, node: &str) -> impl Iterator<Item = &Arc<Service>> {
        self.row(node).into_iter().flat_map(|row| row.services.values())
    }

    /// Returns the checks of a node and of its services, sorted by ID.
    pub(in crate::state::store) fn checks_of(&self, node: &str) -> impl Iterator<Item = &Arc<Check>> {
        self.row(node).into_iter().flat_map(|row| row.checks.values())
    }

    /// Returns the IDs of a service's checks.
    pub(in crate::state::store) fn check_ids_of(&self, node: &str, service_id: &str) -> Vec<Name> {
        let service_id = Name::of(service_id);
        self.row(node).map_or_default(|row| row.check_ids_of(&service_id).cloned().collect())
    }

    /// Returns a check of a node or of one of its services.
    pub(in crate::state::store) fn check(&self, node: &str, id: &str) -> Option<&Arc<Check>> {
        self.row(node)?.checks.get(&Name::of(id))
    }

    /// Returns the coordinate of a node.
    pub(in crate::state::store) fn coordinate(&self, node: &str) -> Option<&Coordinate> {
        self.coordinates.by_node.get(&Name::of(node)).map(|node| &node.coordinate)
    }

    /// Returns the index of the last change, or 0 if there was none. Changes to coordinates do not count.
    pub(in crate::state::store) fn changed(&self) -> Index {
        self.changed
    }

    /// Returns whether the catalog has never been changed.
    pub(in crate::state::store) fn is_unchanged(&self) -> bool {
        self.changed == Index(0)
    }

    /// Reaps the tombstones up to and including `up_to`.
    pub(in crate::state::store) fn reap_tombstones(&mut self, up_to: Index) {
        self.modify_indexes.reap(up_to);
    }

    /// Returns the number of tombstones. When a query topic no longer has any results, the catalog keeps the topic's
    /// modify index as a tombstone.
    pub(in crate::state::store) fn tombstone_len(&self) -> usize {
        self.modify_indexes.tombstones()
    }

    /// Returns the index of the newest tombstone.
    pub(in crate::state::store) fn newest_tombstone(&self) -> Option<Index> {
        self.modify_indexes.newest()
    }

    /// Returns the index of the oldest tombstone.
    pub(in crate::state::store) fn oldest_tombstone(&self) -> Option<Index> {
        self.modify_indexes.oldest()
    }

    /// Marks the whole catalog as changed at `index`, the log index of a snapshot restore. Drops the per-topic modify
    /// indexes. They are no longer needed, because every later query reports at least `index`.
    pub(in crate::state::store) fn restored(self, index: Index) -> Self {
        Self { modify_indexes: ModifyIndexes::default(), changed: index, ..self }
    }

    fn row(&self, name: &str) -> Option<&Row> {
        self.nodes.get(&Name::of(name)).map(|row| &**row)
    }
}
