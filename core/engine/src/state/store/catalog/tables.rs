//! The rows of the catalog and their secondary indexes.
//!
//! Any update of a shared tree copies a path, even if it changes nothing. An index is therefore updated only if a
//! record's key in that index changes.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::{Catalog, Name, Path};
use crate::api::catalog::{Check, Node, Service};
use crate::api::health;
use crate::state::store::size::{self, Count};

/// A node with its services and checks. Invariant: `by_service` holds a (service ID, check ID) pair for every check.
/// The service ID is empty for node checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) node: Arc<Node>,
    pub(super) services: OrdMap<Name, Arc<Service>>,
    pub(super) checks: OrdMap<Name, Arc<Check>>,
    by_service: OrdSet<(Name, Name)>,
}

impl Row {
    fn new(node: Arc<Node>) -> Self {
        Self { node, services: OrdMap::new(), checks: OrdMap::new(), by_service: OrdSet::new() }
    }

    /// Returns the IDs of a service's checks, in order. An empty `service_id` selects the node checks.
    pub(super) fn check_ids_of<'a>(&'a self, service_id: &'a Name) -> impl Iterator<Item = &'a Name> {
        let from = (service_id.clone(), Name::of(""));
        self.by_service.range(from..).take_while(move |(of, _)| of == service_id).map(|(_, id)| id)
    }

    /// Returns a service's checks, sorted by ID. An empty `service_id` selects the node checks.
    pub(super) fn checks_of<'a>(&'a self, service_id: &'a Name) -> impl Iterator<Item = &'a Arc<Check>> {
        self.check_ids_of(service_id).map(|id| self.checks.get(id).expect("every index entry refers to a row"))
    }

    /// Returns a service of this node with its own checks and those of the node. `id` is the service's normalized ID.
    pub(super) fn instance(&self, id: &Name, service: &Arc<Service>) -> health::Instance {
        let mut checks: Vec<Arc<Check>> = self.checks_of(&Name::of("")).chain(self.checks_of(id)).cloned().collect();
        checks.sort_by(|a, b| a.id.cmp(&b.id));
        health::Instance { node: Arc::clone(&self.node), service: Arc::clone(service), checks }
    }
}

impl Catalog {
    /// Returns the estimated memory of the nodes, services and checks.
    pub(in crate::state::store) fn size(&self, count: Count) -> u64 {
        let rows = count.choose(self.bytes, || {
            self.nodes.values().map(|row| {
                let services: u64 = row.services.values().map(|service| size::of_service(service)).sum();
                let checks: u64 = row.checks.values().map(|check| size::of_check(check)).sum();
                size::of_node(&row.node) + services + checks
            })
        });
        rows + self.names.size(count)
    }

    pub(in crate::state::store) fn coordinates_size(&self) -> u64 {
        self.coordinates.by_node.len() as u64 * size::COORDINATE_BYTES
    }

    pub(in crate::state::store) fn tombstones_size(&self, count: Count) -> u64 {
        self.modify_indexes.tombstones_size(count)
    }

    /// Adds or replaces a node. A replaced node keeps its services and checks.
    pub(super) fn insert_node(&mut self, name: Name, node: Node) {
        self.bytes += size::of_node(&node);
        if let Some(row) = self.nodes.get_mut(&name) {
            self.bytes -= size::of_node(&row.node);
            Arc::make_mut(row).node = Arc::new(node);
        } else {
            self.nodes.insert(name, Arc::new(Row::new(Arc::new(node))));
        }
    }

    /// Removes a node that has no services and checks left.
    pub(super) fn remove_node(&mut self, name: &Name) {
        if let Some(row) = self.nodes.remove(name) {
            self.bytes -= size::of_node(&row.node);
        }
    }

    /// Returns the row of an existing node for an update.
    pub(super) fn row_mut(&mut self, name: &Name) -> &mut Row {
        Arc::make_mut(self.nodes.get_mut(name).expect("the node is registered"))
    }

    /// Adds a service to an existing node, and returns the replaced service, if any.
    pub(super) fn insert_service(&mut self, path: &Path, service: Service) -> Option<Arc<Service>> {
        let service = Arc::new(service);
        let previous = self.row_mut(&path.0).services.insert(path.1.clone(), Arc::clone(&service));
        self.index_service(path, [previous.as_deref(), Some(&*service)]);
        previous
    }

    /// Removes a service, but not its checks.
    pub(super) fn remove_service(&mut self, path: &Path) -> Option<Arc<Service>> {
        if !self.nodes.get(&path.0)?.services.contains_key(&path.1) {
            return None;
        }
        let service = self.row_mut(&path.0).services.remove(&path.1)?;
        self.index_service(path, [Some(&*service), None]);
        Some(service)
    }

    /// Updates the size and the indexes. `versions` holds the old and then the new version of the service.
    fn index_service(&mut self, path: &Path, versions: [Option<&Service>; 2]) {
        let [old, new] = versions;
        self.bytes = self.bytes + new.map_or(0, size::of_service) - old.map_or(0, size::of_service);
        self.names.replace(old, new);

        move_path(&mut self.instances, path, versions.map(|service| Some(Name::of(&service?.name))));
        replace_item(&mut self.detailed, versions.map(|service| service?.details.is_some().then(|| path.clone())));
    }

    /// Adds a check to an existing node, and returns the replaced check, if any.
    pub(super) fn insert_check(&mut self, path: &Path, check: Check) -> Option<Arc<Check>> {
        let check = Arc::new(check);
        let previous = self.row_mut(&path.0).checks.insert(path.1.clone(), Arc::clone(&check));
        self.index_check(path, [previous.as_deref(), Some(&*check)]);
        previous
    }

    /// Removes a check.
    pub(super) fn remove_check(&mut self, path: &Path) -> Option<Arc<Check>> {
        if !self.nodes.get(&path.0)?.checks.contains_key(&path.1) {
            return None;
        }
        let check = self.row_mut(&path.0).checks.remove(&path.1)?;
        self.index_check(path, [Some(&*check), None]);
        Some(check)
    }

    /// Updates the size and the indexes. `versions` holds the old and then the new version of the check.
    fn index_check(&mut self, path: &Path, versions: [Option<&Check>; 2]) {
        let [old, new] = versions;
        self.bytes = self.bytes + new.map_or(0, size::of_check) - old.map_or(0, size::of_check);

        let pairs = versions.map(|check| Some((Name::of(&check?.service_id), path.1.clone())));
        if pairs[0] != pairs[1] {
            replace_item(&mut self.row_mut(&path.0).by_service, pairs);
        }

        let service_names = versions.map(|check| Some(Name::of(&check?.service_name)).filter(|name| !name.is_empty()));
        move_path(&mut self.checks, path, service_names);
        move_path(&mut self.states, path, versions.map(|check| Some(check?.status.as_str().into())));
        replace_item(&mut self.defined, versions.map(|check| check?.definition.is_some().then(|| path.clone())));
    }
}

/// Replaces an item of a set. `None` stands for no item.
fn replace_item<T: Ord + Clone>(set: &mut OrdSet<T>, [old, new]: [Option<T>; 2]) {
    if old == new {
        return;
    }
    if let Some(old) = old {
        set.remove(&old);
    }
    if let Some(new) = new {
        set.insert(new);
    }
}

/// Moves a path from the set of its old key to the set of its new key. Removes a set that becomes empty.
fn move_path<K: Ord + Clone>(sets: &mut OrdMap<K, OrdSet<Path>>, path: &Path, [old, new]: [Option<K>; 2]) {
    if old == new {
        return;
    }
    if let Some(old) = old {
        let set = sets.get_mut(&old).expect("every record is indexed");
        set.remove(path);
        if set.is_empty() {
            sets.remove(&old);
        }
    }
    if let Some(new) = new {
        sets.entry(new).or_default().insert(path.clone());
    }
}
