//! Registration and deregistration of nodes, services and checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ownership::{changes_owner, node_of};
use super::tables::Row;
use super::{Catalog, CatalogTopic, Name, Path};
use crate::api::Error;
use crate::api::catalog::{Check, Deregistration, Node, Registration, Service};
use crate::api::coordinate::NodeCoordinate;
use crate::api::health::{CRITICAL, id_in_use};
use crate::id::Index;
use crate::protocol::Protocol;
use crate::state::store::legacy;

/// The topics that a command has changed.
pub(in crate::state::store) type Topics = BTreeSet<CatalogTopic>;

impl Catalog {
    /// Applies a registration. Unchanged rows keep their indexes. If anything changes, the node's modify index
    /// advances.
    ///
    /// # Errors
    /// Fails without changing anything if a service or check has no ID, if a check refers to a missing node or
    /// service, or if a check would change its owner.
    pub(in crate::state::store) fn register(
        &mut self,
        index: Index,
        registration: Registration,
        active_protocol: Protocol,
    ) -> Result<Topics, Error> {
        // The changes are made in place, so that the entries of a batch share the tree nodes that they copy.
        self.validate(&registration, active_protocol)?;

        let Registration { node, service, checks } = registration;
        let name = Name::of(&node.name);
        let mut topics = Topics::new();
        self.register_node(index, name.clone(), node, &mut topics);
        if let Some(service) = service {
            self.register_service(index, &name, service, active_protocol, &mut topics);
        }
        for check in checks {
            self.register_check(index, &name, check, &mut topics);
        }

        if !topics.is_empty() {
            Arc::make_mut(&mut self.row_mut(&name).node).modify_index = index;
            self.set_modify_indexes(index, &topics);
        }
        Ok(topics)
    }

    /// Deregisters a node, service or check. Deregistering a missing row has no effect.
    pub(in crate::state::store) fn deregister(&mut self, index: Index, what: &Deregistration) -> Topics {
        let mut topics = Topics::new();
        let node = Name::of(&what.node);
        if !what.service_id.is_empty() {
            self.deregister_service(&(node, Name::of(&what.service_id)), &mut topics);
        } else if !what.check_id.is_empty() {
            self.deregister_check(&(node, Name::of(&what.check_id)), &mut topics);
        } else {
            self.deregister_node(&node, &mut topics);
        }
        self.set_modify_indexes(index, &topics);
        topics
    }

    /// Updates the coordinates of nodes. Ignores invalid coordinates and unknown nodes.
    pub(in crate::state::store) fn update_coordinates(&mut self, index: Index, updates: Vec<NodeCoordinate>) -> Topics {
        let mut topics = Topics::new();
        for mut update in updates {
            let name = Name::of(&update.node);
            let Some(row) = self.nodes.get(&name).filter(|_| update.coordinate.is_valid()) else { continue };
            update.node.clone_from(&row.node.name);
            if self.coordinates.by_node.get(&name).is_none_or(|previous| previous.coordinate != update.coordinate) {
                self.coordinates.by_node.insert(name, Arc::new(update));
                topics.insert(CatalogTopic::Coordinates);
            }
        }
        self.set_modify_indexes(index, &topics);
        topics
    }

    /// Advances the modify indexes of the topics that a change affected. Must be called after the change is complete.
    pub(in crate::state::store) fn set_modify_indexes(&mut self, index: Index, topics: &Topics) {
        for topic in topics {
            let vacant = self.is_vacant(topic);
            self.modify_indexes.set(topic.clone(), index, vacant);
            if *topic != CatalogTopic::Coordinates {
                self.changed = index;
            }
        }
    }

    /// Checks that all parts of a registration can be applied. Returns the error of the first part that cannot.
    fn validate(&self, registration: &Registration, active_protocol: Protocol) -> Result<(), Error> {
        if registration.node.name.is_empty() {
            return Err(Error::MissingNode);
        }
        if let Some(service) = &registration.service {
            validate_service(service, true)?;
        }

        let mut earlier = BTreeMap::new();
        for check in &registration.checks {
            self.validate_check(check, Some(registration))?;
            if !legacy::checks_keep_their_owner(active_protocol) {
                continue;
            }
            let node = node_of(registration, check);
            self.require_same_owner(node, check)?;
            if registration.checks.len() > 1
                && let Some(other) = earlier.insert((Name::of(node), Name::of(&check.id)), check)
                && changes_owner(other, check)
            {
                return Err(id_in_use(&check.id, &other.service_id));
            }
        }
        Ok(())
    }

    /// Checks that a check has an ID, and that its node and service exist or are added by its `registration`.
    pub(super) fn validate_check(&self, check: &Check, registration: Option<&Registration>) -> Result<(), Error> {
        if check.id.is_empty() {
            return Err(Error::UnnamedCheck);
        }

        let of_same_node =
            registration.filter(|it| check.node.is_empty() || Name::of(&check.node) == Name::of(&it.node.name));
        let node = of_same_node.map_or(&check.node, |it| &it.node.name);
        if of_same_node.is_none() && self.node(node).is_none() {
            return Err(Error::MissingNodeRegistration);
        }

        let added_service = of_same_node.and_then(|it| it.service.as_ref());
        let has_service = check.service_id.is_empty()
            || added_service.is_some_and(|service| Name::of(&service.id) == Name::of(&check.service_id))
            || self.service(node, &check.service_id).is_some();
        if has_service { Ok(()) } else { Err(Error::MissingServiceRegistration) }
    }

    pub(super) fn register_node(&mut self, index: Index, name: Name, mut node: Node, topics: &mut Topics) {
        let Some(row) = self.nodes.get(&name) else {
            (node.create_index, node.modify_index) = (index, index);
            topics.extend([CatalogTopic::Nodes, CatalogTopic::Node(name.clone())]);
            self.insert_node(name, node);
            return;
        };
        (node.create_index, node.modify_index) = (row.node.create_index, row.node.modify_index);
        if *row.node == node {
            return;
        }
        node.modify_index = index;
        topics.extend([CatalogTopic::Nodes, CatalogTopic::Node(name.clone())]);
        add_node_service_topics(row, topics);
        if row.node.meta != node.meta {
            add_filtered_topics(row, topics);
        }
        self.insert_node(name, node);
    }

    /// Adds or replaces a service that [`validate_service`] has accepted.
    pub(super) fn register_service(
        &mut self,
        index: Index,
        node: &Name,
        mut service: Service,
        active_protocol: Protocol,
        topics: &mut Topics,
    ) {
        let id = Name::of(&service.id);
        let row = self.nodes.get(node).expect("a valid service has a node");
        service.node.clone_from(&row.node.name);
        let previous = row.services.get(&id);
        (service.create_index, service.modify_index) =
            previous.map_or((index, index), |previous| (previous.create_index, previous.modify_index));
        if previous.is_some_and(|previous| **previous == service) {
            return;
        }
        service.modify_index = index;
        if previous.is_none_or(|previous| (&previous.name, &previous.tags) != (&service.name, &service.tags)) {
            topics.insert(CatalogTopic::ServiceNames);
        }
        // Check listings include the tags of each check's service.
        let tags = |service: &Service| service.tags.clone().unwrap_or_default();
        let has_new_tags = previous.is_some_and(|previous| tags(previous) != tags(&service));
        if has_new_tags && legacy::tags_change_check_listings(active_protocol) {
            row.check_ids_of(&id).for_each(|check| self.add_check_topics(node, &row.checks[check], topics));
        }
        add_service_topics(node, &Name::of(&service.name), topics);
        if let Some(previous) = self.insert_service(&(node.clone(), id), service) {
            add_service_topics(node, &Name::of(&previous.name), topics);
        }
    }

    /// Adds or replaces a check that [`validate_check`](Self::validate_check) has accepted.
    pub(super) fn register_check(&mut self, index: Index, node: &Name, mut check: Check, topics: &mut Topics) {
        let node = if check.node.is_empty() { node.clone() } else { Name::of(&check.node) };
        let id = Name::of(&check.id);
        let row = self.nodes.get(&node).expect("a valid check has a node");
        check.node.clone_from(&row.node.name);
        if check.status.is_empty() {
            check.status = CRITICAL.to_owned();
        }
        if !check.service_id.is_empty() {
            let service = row.services.get(&Name::of(&check.service_id)).expect("a valid check has its service");
            check.service_name.clone_from(&service.name);
        }
        let previous = row.checks.get(&id);
        (check.create_index, check.modify_index) =
            previous.map_or((index, index), |previous| (previous.create_index, previous.modify_index));
        if previous.is_some_and(|previous| **previous == check) {
            return;
        }
        check.modify_index = index;
        self.add_check_topics(&node, &check, topics);
        if let Some(previous) = self.insert_check(&(node.clone(), id), check) {
            self.add_check_topics(&node, &previous, topics);
        }
    }

    pub(super) fn deregister_check(&mut self, path: &Path, topics: &mut Topics) {
        if let Some(check) = self.remove_check(path) {
            self.add_check_topics(&path.0, &check, topics);
        }
    }

    pub(super) fn deregister_service(&mut self, path: &Path, topics: &mut Topics) {
        let Some(row) = self.nodes.get(&path.0).filter(|row| row.services.contains_key(&path.1)) else { return };
        let checks: Vec<Name> = row.check_ids_of(&path.1).cloned().collect();
        for id in checks {
            self.deregister_check(&(path.0.clone(), id), topics);
        }
        if let Some(service) = self.remove_service(path) {
            add_service_topics(&path.0, &Name::of(&service.name), topics);
            topics.insert(CatalogTopic::ServiceNames);
        }
    }

    pub(super) fn deregister_node(&mut self, name: &Name, topics: &mut Topics) {
        let Some(row) = self.nodes.get(name).cloned() else { return };
        for id in row.services.keys() {
            self.deregister_service(&(name.clone(), id.clone()), topics);
        }
        for id in row.checks.keys() {
            self.deregister_check(&(name.clone(), id.clone()), topics);
        }
        self.remove_node(name);
        topics.extend([CatalogTopic::Nodes, CatalogTopic::Node(name.clone())]);
        if self.coordinates.by_node.contains_key(name) {
            self.coordinates.by_node.remove(name);
            topics.insert(CatalogTopic::Coordinates);
        }
    }

    /// Adds the topics that are affected when a check is created, changed or removed.
    fn add_check_topics(&self, node: &Name, check: &Check, topics: &mut Topics) {
        let state = CatalogTopic::State(check.status.as_str().into());
        topics.extend([CatalogTopic::AnyState, state, CatalogTopic::NodeChecks(node.clone())]);
        if !check.service_name.is_empty() {
            topics.insert(CatalogTopic::ServiceChecks(Name::of(&check.service_name)));
        }
        let Some(row) = self.nodes.get(node) else { return };
        if check.service_id.is_empty() {
            topics.extend(row.services.values().map(|service| CatalogTopic::Health(Name::of(&service.name))));
        } else if let Some(service) = row.services.get(&Name::of(&check.service_id)) {
            // The service may have been renamed since the check was registered.
            topics.insert(CatalogTopic::Health(Name::of(&service.name)));
        }
    }
}

/// Checks that a service has an ID, a name and a node.
pub(super) fn validate_service(service: &Service, has_node: bool) -> Result<(), Error> {
    if service.id.is_empty() || service.name.is_empty() {
        return Err(Error::MissingServiceName);
    }
    if has_node { Ok(()) } else { Err(Error::MissingNodeRegistration) }
}

fn add_service_topics(node: &Name, name: &Name, topics: &mut Topics) {
    topics.extend([
        CatalogTopic::Node(node.clone()),
        CatalogTopic::Service(name.clone()),
        CatalogTopic::Health(name.clone()),
    ]);
}

/// Adds the `Service` and `Health` topics of each service on a node. A change to the node affects these topics, because
/// their query results include the node's fields.
fn add_node_service_topics(row: &Row, topics: &mut Topics) {
    for service in row.services.values() {
        let name = Name::of(&service.name);
        topics.extend([CatalogTopic::Service(name.clone()), CatalogTopic::Health(name)]);
    }
}

/// Adds the topics of all list queries that cover this node's service names or checks. These queries can filter by node
/// metadata, so a change to the node can change their results.
fn add_filtered_topics(row: &Row, topics: &mut Topics) {
    if !row.services.is_empty() {
        topics.insert(CatalogTopic::ServiceNames);
    }
    for check in row.checks.values() {
        topics.extend([CatalogTopic::AnyState, CatalogTopic::State(check.status.as_str().into())]);
        if !check.service_name.is_empty() {
            topics.insert(CatalogTopic::ServiceChecks(Name::of(&check.service_name)));
        }
    }
}
