//! The rows of the catalog and their secondary indexes.

use std::sync::Arc;

use imbl::ordmap::Entry;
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

    /// Adds a service to an existing node, and returns the replaced service, if any.
    pub(super) fn insert_service(&mut self, path: Path, service: Service) -> Option<Arc<Service>> {
        let name = Name::of(&service.name);
        self.bytes += size::of_service(&service);
        if service.details.is_some() {
            self.detailed.insert(path.clone());
        } else {
            self.detailed.remove(&path);
        }
        let row = Arc::make_mut(self.nodes.get_mut(&path.0).expect("the service's node is registered"));
        self.names.replace(row.services.get(&path.1).map(Arc::as_ref), Some(&service));
        let previous = row.services.insert(path.1.clone(), Arc::new(service));
        if let Some(previous) = &previous {
            self.bytes -= size::of_service(previous);
            remove_path(&mut self.instances, Name::of(&previous.name), &path);
        }
        insert_path(&mut self.instances, name, path);
        previous
    }

    /// Removes a service, but not its checks.
    pub(super) fn remove_service(&mut self, path: &Path) -> Option<Arc<Service>> {
        if !self.nodes.get(&path.0)?.services.contains_key(&path.1) {
            return None;
        }
        let service = Arc::make_mut(self.nodes.get_mut(&path.0)?).services.remove(&path.1)?;
        self.bytes -= size::of_service(&service);
        self.names.replace(Some(&service), None);
        remove_path(&mut self.instances, Name::of(&service.name), path);
        self.detailed.remove(path);
        Some(service)
    }

    /// Adds a check to an existing node, and returns the replaced check, if any.
    pub(super) fn insert_check(&mut self, path: Path, check: Check) -> Option<Arc<Check>> {
        let previous = self.remove_check(&path);
        self.bytes += size::of_check(&check);
        let row = Arc::make_mut(self.nodes.get_mut(&path.0).expect("the check's node is registered"));
        row.by_service.insert((Name::of(&check.service_id), path.1.clone()));
        insert_path(&mut self.states, check.status.as_str().into(), path.clone());
        if !check.service_name.is_empty() {
            insert_path(&mut self.checks, Name::of(&check.service_name), path.clone());
        }
        if check.definition.is_some() {
            self.defined.insert(path.clone());
        }
        row.checks.insert(path.1, Arc::new(check));
        previous
    }

    /// Removes a check.
    pub(super) fn remove_check(&mut self, path: &Path) -> Option<Arc<Check>> {
        if !self.nodes.get(&path.0)?.checks.contains_key(&path.1) {
            return None;
        }
        let row = Arc::make_mut(self.nodes.get_mut(&path.0)?);
        let check = row.checks.remove(&path.1)?;
        self.bytes -= size::of_check(&check);
        row.by_service.remove(&(Name::of(&check.service_id), path.1.clone()));
        remove_path(&mut self.states, check.status.as_str().into(), path);
        if check.definition.is_some() {
            self.defined.remove(path);
        }
        if !check.service_name.is_empty() {
            remove_path(&mut self.checks, Name::of(&check.service_name), path);
        }
        Some(check)
    }
}

fn insert_path<K: Ord + Clone>(sets: &mut OrdMap<K, OrdSet<Path>>, key: K, path: Path) {
    sets.entry(key).or_default().insert(path);
}

/// Removes a path from the set stored under `key`, and removes the set if it becomes empty.
fn remove_path<K: Ord + Clone>(sets: &mut OrdMap<K, OrdSet<Path>>, key: K, path: &Path) {
    if let Entry::Occupied(mut set) = sets.entry(key) {
        set.get_mut().remove(path);
        if set.get().is_empty() {
            set.remove();
        }
    }
}
