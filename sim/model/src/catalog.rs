//! The catalog. A *topic* is a part of the catalog that a blocking query can watch. To find the topics that a write
//! affects, the model compares each topic's data before and after the write.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;
use lictor_core::api::catalog::{Check, Meta, Node, Registration, Service};
use lictor_core::api::coordinate::NodeCoordinate;
use lictor_core::api::txn::{CatalogOp, CatalogVerb, Record};
use lictor_core::api::{Error, health};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::catalog::{CatalogTopic, Name};
use uuid::Uuid;

/// A part of the error for a check whose ID is in use by another service, or by the node.
pub const CHECK_IN_USE: &str = "already belongs to";

/// A node with its services and checks.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct NodeRows {
    /// The node.
    pub node: Arc<Node>,
    /// The services, by lowercase ID.
    pub services: BTreeMap<Name, Arc<Service>>,
    /// The checks, by lowercase ID.
    pub checks: BTreeMap<Name, Arc<Check>>,
}

/// An item of catalog data that can affect the result of a blocking query.
#[derive(Clone, Copy, PartialEq)]
enum Part<'a> {
    Node(&'a Arc<Node>),
    Service(&'a Arc<Service>),
    /// A service's name and tags.
    Named(&'a str, Option<&'a Vec<String>>),
    /// A check, and the tags of its service.
    Check(&'a Arc<Check>, &'a [String]),
    /// Node metadata, which filters can select.
    Meta(&'a Meta),
}

impl NodeRows {
    /// Returns the checks of an instance and of its node.
    fn checks_for<'a>(&'a self, service: &Service) -> impl Iterator<Item = &'a Arc<Check>> {
        self.checks.values().filter(|check| check.service_id.is_empty() || same_name(&check.service_id, &service.id))
    }

    /// Returns an instance with the checks that determine its health.
    pub fn health_of(&self, service: &Arc<Service>) -> health::Instance {
        let mut checks: Vec<_> = self.checks_for(service).cloned().collect();
        checks.sort_by(|one, other| one.id.cmp(&other.id));
        health::Instance { node: Arc::clone(&self.node), service: Arc::clone(service), checks }
    }

    fn tags_of(&self, check: &Check) -> &[String] {
        let service = self.services.get(&Name::of(&check.service_id));
        service.and_then(|service| service.tags.as_deref()).unwrap_or_default()
    }

    /// Returns a check as reads show it, with the tags of its service.
    pub fn with_tags(&self, check: &Arc<Check>) -> Arc<Check> {
        match self.tags_of(check) {
            [] => Arc::clone(check),
            tags => Arc::new(Check { service_tags: tags.to_vec(), ..Check::clone(check) }),
        }
    }

    /// Returns the data that this node contributes to each topic.
    fn parts(&self, protocol: Protocol) -> BTreeMap<CatalogTopic, Vec<Part<'_>>> {
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        let mut add = |topic, more: &[_]| parts.entry(topic).or_default().extend_from_slice(more);
        let name = Name::of(&self.node.name);
        let node = Part::Node(&self.node);
        let meta = Part::Meta(&self.node.meta);
        add(CatalogTopic::Nodes, &[node]);
        add(CatalogTopic::Node(name.clone()), &[node]);
        for service in self.services.values() {
            let mut instance = vec![node, Part::Service(service)];
            add(CatalogTopic::ServiceNames, &[Part::Named(&service.name, service.tags.as_ref()), meta]);
            add(CatalogTopic::Node(name.clone()), &instance);
            add(CatalogTopic::Service(Name::of(&service.name)), &instance);
            instance.extend(self.checks_for(service).map(|check| Part::Check(check, &[])));
            add(CatalogTopic::Health(Name::of(&service.name)), &instance);
        }
        for check in self.checks.values() {
            let part = Part::Check(check, if protocol >= Protocol::V9 { self.tags_of(check) } else { &[] });
            add(CatalogTopic::NodeChecks(name.clone()), &[part]);
            add(CatalogTopic::AnyState, &[part, meta]);
            add(CatalogTopic::State(check.status.as_str().into()), &[part, meta]);
            if !check.service_name.is_empty() {
                add(CatalogTopic::ServiceChecks(Name::of(&check.service_name)), &[part, meta]);
            }
        }
        parts
    }
}

/// Returns the IP address that a registered address stands for. The IPv6 notation of an IPv4 address stands for the latter.
#[must_use]
pub fn ip_of(address: &str) -> Option<IpAddr> {
    Some(address.parse::<IpAddr>().ok()?.to_canonical())
}

/// Compares two names, ignoring case.
pub(crate) fn same_name(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other) || !one.is_ascii() && one.to_lowercase() == other.to_lowercase()
}

/// The rows of the catalog, and the indexes of its topics.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The nodes, by lowercase name.
    pub nodes: OrdMap<Name, Arc<NodeRows>>,
    /// The coordinates, by lowercase node name.
    pub coordinates: OrdMap<Name, Arc<NodeCoordinate>>,
    /// The index of the last change to anything but coordinates.
    pub changed: Index,
    pub(crate) indexes: OrdMap<CatalogTopic, Index>,
    /// The index of the newest reaped tombstone.
    pub(crate) floor: Index,
}

impl Catalog {
    /// Returns the rows of a node.
    pub fn rows_of(&self, node: &str) -> Option<&NodeRows> {
        self.nodes.get(&Name::of(node)).map(|rows| &**rows)
    }

    /// Returns all service instances, sorted by node and ID.
    pub fn services(&self) -> impl Iterator<Item = (&NodeRows, &Arc<Service>)> {
        self.nodes.values().flat_map(|rows| rows.services.values().map(|service| (&**rows, service)))
    }

    /// Returns the instances of a service.
    pub fn instances(&self, name: &str) -> impl Iterator<Item = (&NodeRows, &Arc<Service>)> {
        self.services().filter(move |(_, service)| same_name(&service.name, name))
    }

    /// Returns the checks that a topic lists, sorted by node and ID.
    pub fn checks_in(&self, topic: &CatalogTopic) -> impl Iterator<Item = (&NodeRows, &Arc<Check>)> {
        let all = self.nodes.values().flat_map(|rows| rows.checks.values().map(|check| (&**rows, check)));
        all.filter(move |(_, check)| match topic {
            CatalogTopic::NodeChecks(name) => same_name(&check.node, name.as_str()),
            CatalogTopic::ServiceChecks(name) => !name.is_empty() && same_name(&check.service_name, name.as_str()),
            CatalogTopic::State(state) => check.status == **state,
            _ => true,
        })
    }

    /// Returns whether a topic for a single node, service or check state has no rows.
    pub(crate) fn is_vacant(&self, topic: &CatalogTopic) -> bool {
        use CatalogTopic as T;
        match topic {
            T::Nodes | T::ServiceNames | T::Coordinates | T::AnyState => false,
            T::Node(name) => !self.nodes.contains_key(name),
            T::Service(name) | T::Health(name) => self.instances(name.as_str()).next().is_none(),
            T::NodeChecks(_) | T::ServiceChecks(_) | T::State(_) => self.checks_in(topic).next().is_none(),
        }
    }

    /// Returns the stored version of a record. A node without a name is found by its ID.
    pub fn find(&self, record: &Record) -> Option<Record> {
        let rows = match record {
            Record::Node(node) if node.name.is_empty() => {
                self.nodes.values().find(|rows| rows.node.id.eq_ignore_ascii_case(&node.id))?
            }
            _ => self.rows_of(record.node())?,
        };
        Some(match record {
            Record::Node(_) => Record::Node(Arc::clone(&rows.node)),
            Record::Service(service) => Record::Service(Arc::clone(rows.services.get(&Name::of(&service.id))?)),
            Record::Check(check) => Record::Check(rows.with_tags(rows.checks.get(&Name::of(&check.id))?)),
        })
    }

    /// Returns the index of each topic whose rows have all been deleted.
    pub fn tombstones(&self) -> impl Iterator<Item = Index> {
        self.indexes.iter().filter(|(topic, _)| self.is_vacant(topic)).map(|(_, index)| *index)
    }

    pub(crate) fn reap(&mut self, up_to: Index) {
        for (topic, index) in self.indexes.clone() {
            if index <= up_to && self.is_vacant(&topic) {
                self.floor = self.floor.max(index);
                self.indexes.remove(&topic);
            }
        }
    }
}

/// Write access to the catalog for one command. After an error, the caller must discard the catalog.
pub(crate) struct Writer<'a> {
    pub(crate) catalog: &'a mut Catalog,
    pub(crate) index: Index,
    pub(crate) protocol: Protocol,
    /// The topics that the command has changed.
    pub(crate) touched: &'a mut BTreeSet<lictor_core::store::Topic>,
}

impl Writer<'_> {
    fn touch(&mut self, topic: CatalogTopic) {
        if topic != CatalogTopic::Coordinates {
            self.catalog.changed = self.index;
        }
        self.catalog.indexes.insert(topic.clone(), self.index);
        self.touched.insert(lictor_core::store::Topic::Catalog(topic));
    }

    /// Replaces or removes the rows of a node, and advances the index of every topic whose data changes.
    fn replace(&mut self, node: &str, rows: Option<NodeRows>) {
        if self.catalog.rows_of(node) == rows.as_ref() {
            return;
        }
        let new = rows.map(Arc::new);
        let old = match &new {
            Some(rows) => self.catalog.nodes.insert(Name::of(node), Arc::clone(rows)),
            None => self.catalog.nodes.remove(&Name::of(node)),
        };
        let [mut old, new] = [&old, &new].map(|rows| rows.as_ref().map_or_default(|it| it.parts(self.protocol)));
        for (topic, parts) in new {
            if old.remove(&topic) != Some(parts) {
                self.touch(topic);
            }
        }
        old.into_keys().for_each(|topic| self.touch(topic));
    }

    fn set(&mut self, record: &Record) -> Result<(), Error> {
        // Returns the row to store. A row that differs from the stored row only in its indexes is not a change.
        macro_rules! updated {
            ($stored:expr, $row:expr) => {{
                let mut row = $row;
                row.create_index = $stored.map_or(self.index, |it| it.create_index);
                row.modify_index = $stored.map_or(self.index, |it| it.modify_index);
                $stored.filter(|it| ***it == row).cloned().unwrap_or_else(|| {
                    row.modify_index = self.index;
                    Arc::new(row)
                })
            }};
        }
        let stored = self.catalog.rows_of(record.node());
        let mut rows = stored.cloned().unwrap_or_default();
        let node = rows.node.name.clone();
        match record {
            Record::Node(it) if it.name.is_empty() => return Err(Error::MissingNode),
            Record::Node(it) => rows.node = updated!(stored.map(|rows| &rows.node), Node::clone(it)),
            Record::Service(it) if it.id.is_empty() || it.name.is_empty() => return Err(Error::MissingServiceName),
            Record::Check(it) if it.id.is_empty() => return Err(Error::UnnamedCheck),
            _ if stored.is_none() => return Err(Error::MissingNodeRegistration),
            Record::Service(it) => {
                let id = Name::of(&it.id);
                let service = updated!(rows.services.get(&id), Service { node, ..Service::clone(it) });
                rows.services.insert(id, service);
            }
            Record::Check(it) => {
                let mut check = Check { node, ..Check::clone(it) };
                if check.status.is_empty() {
                    "critical".clone_into(&mut check.status);
                }
                if !it.service_id.is_empty() {
                    let service = rows.services.get(&Name::of(&it.service_id));
                    check.service_name.clone_from(&service.ok_or(Error::MissingServiceRegistration)?.name);
                }
                let id = Name::of(&it.id);
                // A check stays with its service or its node. Only the leader's own check can change its owner.
                let is_taken = rows.checks.get(&id).is_some_and(|old| !same_name(&old.service_id, &it.service_id));
                if is_taken && self.protocol >= Protocol::V15 && !same_name(&it.id, health::SERF_CHECK_ID) {
                    return Err(Error::BadDefinition(CHECK_IN_USE.to_owned()));
                }
                let check = updated!(rows.checks.get(&id), check);
                rows.checks.insert(id, check);
            }
        }
        self.replace(record.node(), Some(rows));
        Ok(())
    }

    /// Removes a service with its checks, or a check, or the whole node if both IDs are empty.
    pub(crate) fn remove(&mut self, node: &str, service_id: &str, check_id: &str) {
        let Some(mut rows) = self.catalog.rows_of(node).cloned() else { return };
        if !service_id.is_empty() {
            rows.services.remove(&Name::of(service_id));
            rows.checks.retain(|_, check| !same_name(&check.service_id, service_id));
        } else if !check_id.is_empty() {
            rows.checks.remove(&Name::of(check_id));
        } else {
            if self.catalog.coordinates.remove(&Name::of(node)).is_some() {
                self.touch(CatalogTopic::Coordinates);
            }
            return self.replace(node, None);
        }
        self.replace(node, Some(rows));
    }

    pub(crate) fn register(&mut self, registration: &Registration, keeps_node: bool) -> Result<(), Error> {
        let Registration { node, service, checks } = registration.clone();
        let name = node.name.clone();
        let is_new = self.catalog.rows_of(&name).is_none();
        // A new name for a known ID renames the node, unless the node runs an agent.
        if is_new && self.protocol >= Protocol::V9 && node.id.parse::<Uuid>().is_ok() {
            let mut same_id = self.catalog.nodes.values().filter(|rows| rows.node.id.eq_ignore_ascii_case(&node.id));
            if let Some(former) = same_id.find(|rows| !rows.checks.contains_key(&Name::of("serfHealth"))).cloned() {
                return self.add(Some(node), &name, service, checks).map(|()| self.remove(&former.node.name, "", ""));
            }
        }
        self.add((is_new || !keeps_node).then_some(node), &name, service, checks)
    }

    fn add(
        &mut self,
        node: Option<Node>,
        name: &str,
        service: Option<Service>,
        checks: Vec<Check>,
    ) -> Result<(), Error> {
        if let Some(node) = node {
            self.set(&Record::Node(Arc::new(node)))?;
        }
        if let Some(service) = service {
            self.set(&Record::Service(Arc::new(Service { node: name.to_owned(), ..service })))?;
        }
        for mut check in checks {
            if check.node.is_empty() {
                name.clone_into(&mut check.node);
            }
            self.set(&Record::Check(Arc::new(check)))?;
        }
        // Any change raises the node's modify index, but that alone wakes no query.
        if !self.touched.is_empty() {
            let rows = Arc::make_mut(&mut self.catalog.nodes[&Name::of(name)]);
            Arc::make_mut(&mut rows.node).modify_index = self.index;
        }
        Ok(())
    }

    pub(crate) fn update_coordinate(&mut self, update: &NodeCoordinate) {
        let name = Name::of(&update.node);
        let new = &update.coordinate;
        if let Some(rows) = self.catalog.nodes.get(&name)
            && self.catalog.coordinates.get(&name).is_none_or(|known| known.coordinate != *new)
            && new.vector.iter().chain([&new.error, &new.adjustment, &new.height]).all(|value| value.is_finite())
        {
            let stored = NodeCoordinate { node: rows.node.name.clone(), ..update.clone() };
            self.catalog.coordinates.insert(name, Arc::new(stored));
            self.touch(CatalogTopic::Coordinates);
        }
    }

    /// Runs one operation of a transaction. Fails with a part of Consul's error text.
    pub(crate) fn operate(&mut self, CatalogOp { verb, record }: &CatalogOp) -> Result<Option<Record>, String> {
        let found = self.catalog.find(record);
        let is_current = modify_index(record) == found.as_ref().map_or(Index(0), modify_index);
        let kind = kind_of(record).to_lowercase();
        match verb {
            CatalogVerb::Get => found.map(Some).ok_or_else(|| "doesn't exist".to_owned()),
            CatalogVerb::Cas if !is_current => Err(format!("failed to set {kind}")),
            CatalogVerb::DeleteCas if !is_current || found.is_none() => Err(format!("failed to delete {kind}")),
            CatalogVerb::Set | CatalogVerb::Cas => {
                self.set(record).map_err(|why| why.to_string())?;
                Ok(self.catalog.find(record))
            }
            CatalogVerb::Delete | CatalogVerb::DeleteCas => {
                match found {
                    Some(Record::Node(it)) => self.remove(&it.name, "", ""),
                    Some(Record::Service(it)) => self.remove(&it.node, &it.id, ""),
                    Some(Record::Check(it)) => self.remove(&it.node, "", &it.id),
                    None => {}
                }
                Ok(None)
            }
            CatalogVerb::Unknown(verb) => Err(verb.clone()),
        }
    }
}

pub(crate) const fn kind_of(record: &Record) -> &'static str {
    match record {
        Record::Node(_) => "Node",
        Record::Service(_) => "Service",
        Record::Check(_) => "Check",
    }
}

/// Returns the modify index of a record.
pub fn modify_index(record: &Record) -> Index {
    match record {
        Record::Node(node) => node.modify_index,
        Record::Service(service) => service.modify_index,
        Record::Check(check) => check.modify_index,
    }
}
