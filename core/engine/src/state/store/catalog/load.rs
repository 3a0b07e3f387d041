//! Loads the catalog from the rows of a snapshot. Also provides the iterators for writing a snapshot, which yield the
//! rows in loading order.

use std::ops::Bound;
use std::sync::Arc;

use super::modify_indexes::ModifyIndexes;
use super::{Catalog, CatalogTopic, Name, Path};
use crate::api::catalog::{Check, HealthCheckDefinition, Node, Service, ServiceDetails};
use crate::api::coordinate::NodeCoordinate;
use crate::id::Index;
use crate::state::store::table::after;

const INVALID_INDEX: &str = "a catalog entry has an invalid create or modify index";
const ORDER: &str = "catalog entries are duplicated or not sorted";
const NO_NODE: &str = "a service or check is registered on a node that does not exist";

impl Catalog {
    /// Creates an empty catalog, into which a snapshot's rows are then loaded. Both indexes come from the snapshot:
    /// `changed` is the index of the last change, and `floor` is the index of the newest reaped tombstone.
    pub(in crate::state::store) fn with_totals(changed: Index, floor: Index) -> Self {
        Self { modify_indexes: ModifyIndexes::above(floor), changed, ..Self::default() }
    }

    /// Returns the floor, which is the index of the newest reaped tombstone.
    pub(in crate::state::store) fn floor(&self) -> Index {
        self.modify_indexes.floor()
    }

    /// Returns the nodes in name order, starting after `name` if given.
    pub(in crate::state::store) fn nodes_after(&self, name: Option<&Name>) -> impl Iterator<Item = (&Name, &Node)> {
        after(&self.nodes, name).map(|(name, row)| (name, &*row.node))
    }

    /// Returns the services ordered by node and ID, starting after `path` if given.
    pub(in crate::state::store) fn services_after<'a>(
        &'a self,
        path: Option<&'a Path>,
    ) -> impl Iterator<Item = (Path, &'a Service)> {
        let rest = path.and_then(|(node, id)| Some((node, self.nodes.get(node)?, id)));
        let rest =
            rest.into_iter().flat_map(|(node, row, id)| after(&row.services, Some(id)).map(move |at| (node, at)));
        let others = after(&self.nodes, path.map(|(node, _)| node));
        let others = others.flat_map(|(node, row)| row.services.iter().map(move |at| (node, at)));
        rest.chain(others).map(|(node, (id, service))| ((node.clone(), id.clone()), &**service))
    }

    /// Returns the checks ordered by node and ID, starting after `path` if given.
    pub(in crate::state::store) fn checks_after<'a>(
        &'a self,
        path: Option<&'a Path>,
    ) -> impl Iterator<Item = (Path, &'a Check)> {
        let rest = path.and_then(|(node, id)| Some((node, self.nodes.get(node)?, id)));
        let rest = rest.into_iter().flat_map(|(node, row, id)| after(&row.checks, Some(id)).map(move |at| (node, at)));
        let others = after(&self.nodes, path.map(|(node, _)| node));
        let others = others.flat_map(|(node, row)| row.checks.iter().map(move |at| (node, at)));
        rest.chain(others).map(|(node, (id, check))| ((node.clone(), id.clone()), &**check))
    }

    /// Returns the checks that have a definition, ordered by node and ID. Starts after `path` if given.
    pub(in crate::state::store) fn definitions_after(
        &self,
        path: Option<&Path>,
    ) -> impl Iterator<Item = (Path, &Check, &HealthCheckDefinition)> {
        let from: Bound<&Path> = path.map_or(Bound::Unbounded, Bound::Excluded);
        self.defined.range::<_, Path>((from, Bound::Unbounded)).map(|path| {
            let check = self.nodes.get(&path.0).and_then(|row| row.checks.get(&path.1));
            let check = check.expect("every index entry refers to a row");
            (
                path.clone(),
                &**check,
                check.definition.as_deref().expect("the index only contains checks with a definition"),
            )
        })
    }

    /// Returns the services that have `ServiceDetails` (the rarely used fields), ordered by node and ID. If `path` is
    /// set, starts after that service.
    pub(in crate::state::store) fn details_after(
        &self,
        path: Option<&Path>,
    ) -> impl Iterator<Item = (Path, &Service, &ServiceDetails)> {
        let from: Bound<&Path> = path.map_or(Bound::Unbounded, Bound::Excluded);
        self.detailed.range::<_, Path>((from, Bound::Unbounded)).map(|path| {
            let service = self.nodes.get(&path.0).and_then(|row| row.services.get(&path.1));
            let service = service.expect("every index entry refers to a row");
            (
                path.clone(),
                &**service,
                service.details.as_deref().expect("the index only contains services with details"),
            )
        })
    }

    /// Returns the coordinates ordered by node name, starting after `name` if given.
    pub(in crate::state::store) fn coordinates_after(
        &self,
        name: Option<&Name>,
    ) -> impl Iterator<Item = (&Name, &NodeCoordinate)> {
        after(&self.coordinates.by_node, name).map(|(name, coordinate)| (name, &**coordinate))
    }

    /// Returns the modify indexes in topic order, starting after `topic` if given.
    pub(in crate::state::store) fn modify_indexes_after(
        &self,
        topic: Option<&CatalogTopic>,
    ) -> impl Iterator<Item = (&CatalogTopic, &Index)> {
        self.modify_indexes.after(topic)
    }

    /// Adds a node from an image.
    pub(in crate::state::store) fn load_node(&mut self, node: Node) -> Result<(), &'static str> {
        self.check_indexes(node.create_index, node.modify_index)?;
        let name = Name::of(&node.name);
        if name.is_empty() || self.nodes.get_max().is_some_and(|(last, _)| *last >= name) {
            return Err(ORDER);
        }
        self.insert_node(name, node);
        Ok(())
    }

    /// Restores a service from a snapshot. All nodes must be restored first.
    pub(in crate::state::store) fn load_service(&mut self, service: Service) -> Result<(), &'static str> {
        self.check_indexes(service.create_index, service.modify_index)?;
        let path = (Name::of(&service.node), Name::of(&service.id));
        let row = self.nodes.get(&path.0).ok_or(NO_NODE)?;
        if path.1.is_empty() || row.services.get_max().is_some_and(|(last, _)| *last >= path.1) {
            return Err(ORDER);
        }
        if service.name.is_empty() {
            return Err("a service has no name");
        }
        self.insert_service(&path, service);
        Ok(())
    }

    /// Adds a check from an image. All services must be loaded first.
    pub(in crate::state::store) fn load_check(&mut self, check: Check) -> Result<(), &'static str> {
        self.check_indexes(check.create_index, check.modify_index)?;
        let path = (Name::of(&check.node), Name::of(&check.id));
        let row = self.nodes.get(&path.0).ok_or(NO_NODE)?;
        if path.1.is_empty() || row.checks.get_max().is_some_and(|(last, _)| *last >= path.1) {
            return Err(ORDER);
        }
        if !check.service_id.is_empty() && !row.services.contains_key(&Name::of(&check.service_id)) {
            return Err("a check belongs to a service that does not exist");
        }
        self.insert_check(&path, check);
        Ok(())
    }

    /// Restores a check's definition from a snapshot. The check itself must already be loaded.
    pub(in crate::state::store) fn load_definition(
        &mut self,
        path: &Path,
        definition: HealthCheckDefinition,
    ) -> Result<(), &'static str> {
        if self.defined.get_max().is_some_and(|last| last >= path) {
            return Err(ORDER);
        }
        let mut check = self.remove_check(path).ok_or("a check definition belongs to a check that does not exist")?;
        Arc::make_mut(&mut check).definition = Some(Box::new(definition));
        self.insert_check(path, Arc::unwrap_or_clone(check));
        Ok(())
    }

    /// Restores a service's `ServiceDetails` from a snapshot. The service itself must be restored first.
    pub(in crate::state::store) fn load_details(
        &mut self,
        path: &Path,
        details: ServiceDetails,
    ) -> Result<(), &'static str> {
        if self.detailed.get_max().is_some_and(|last| last >= path) {
            return Err(ORDER);
        }
        let service = self.remove_service(path).ok_or("service details belong to a service that does not exist")?;
        self.insert_service(path, Service { details: Some(Box::new(details)), ..Arc::unwrap_or_clone(service) });
        Ok(())
    }

    /// Adds a coordinate from an image. All nodes must be loaded first.
    pub(in crate::state::store) fn load_coordinate(&mut self, node: NodeCoordinate) -> Result<(), &'static str> {
        let name = Name::of(&node.node);
        if !self.nodes.contains_key(&name) {
            return Err("a network coordinate belongs to a node that does not exist");
        }
        if !node.coordinate.is_valid() || self.coordinates.by_node.get_max().is_some_and(|(last, _)| *last >= name) {
            return Err("network coordinates are invalid, duplicated or not sorted by node name");
        }
        self.coordinates.by_node.insert(name, Arc::new(node));
        Ok(())
    }

    /// Restores the modify index of `topic` from a snapshot. Call this only after all other rows have been loaded.
    pub(in crate::state::store) fn load_modify_index(
        &mut self,
        topic: CatalogTopic,
        index: Index,
    ) -> Result<(), &'static str> {
        let vacant = self.is_vacant(&topic);
        if self.modify_indexes.last().is_some_and(|last| *last >= topic) {
            return Err(ORDER);
        }
        if index == Index(0) || (vacant && index <= self.modify_indexes.floor()) {
            return Err("a catalog record has an invalid modify index");
        }
        if topic != CatalogTopic::Coordinates && index > self.changed {
            return Err("a catalog record's modify index is higher than the catalog's latest index");
        }
        self.modify_indexes.set(topic, index, vacant);
        Ok(())
    }

    fn check_indexes(&self, created: Index, modified: Index) -> Result<(), &'static str> {
        let possible = created > Index(0) && created <= modified && modified <= self.changed;
        if possible { Ok(()) } else { Err(INVALID_INDEX) }
    }
}
