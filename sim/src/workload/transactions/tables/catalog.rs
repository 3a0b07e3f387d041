//! A model of the catalog. A *topic* is a part of the catalog that a blocking query can watch. To find the topics that
//! a command affects, the model compares every topic's data before and after the command.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::Error;
use lictor_core::api::catalog::{Check, Deregistration, Meta, Node, Registration, Service};
use lictor_core::api::coordinate::NodeCoordinate;
use lictor_core::api::txn::{CatalogOp, CatalogVerb, Record};
use lictor_core::id::Index;
use lictor_core::store::catalog::{CatalogTopic, Name};
use uuid::Uuid;

pub(super) const NODES: [&str; 3] = ["a", "b", "c"];
pub(super) const SERVICES: [&str; 2] = ["web", "db"];
pub(super) const STATES: [&str; 3] = ["passing", "warning", "critical"];

/// The key of a service or check: `(node name, ID)`, both in lowercase.
type Path = (String, String);

pub(super) fn path(node: &str, id: &str) -> Path {
    (node.to_lowercase(), id.to_lowercase())
}

/// The rows of the catalog.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    pub(super) nodes: BTreeMap<String, Arc<Node>>,
    pub(super) services: BTreeMap<Path, Arc<Service>>,
    pub(super) checks: BTreeMap<Path, Arc<Check>>,
    pub(super) coordinates: BTreeMap<String, NodeCoordinate>,
}

/// An item of catalog data that can affect the result of a blocking query.
#[derive(PartialEq)]
enum Part<'a> {
    /// A node without its modify index.
    Node([&'a str; 3], Option<&'a Meta>, &'a Meta),
    Service(&'a Service),
    /// A service's name and tags.
    Named(&'a str, Option<&'a Vec<String>>),
    Check(&'a Check),
    Tags(&'a [String]),
    /// Node metadata, which filters can select.
    Meta(&'a Meta),
    Coordinate(&'a NodeCoordinate),
}

impl Rows {
    /// Returns the instances of a service with their nodes.
    pub(super) fn instances(&self, name: &str) -> Vec<(&Arc<Node>, &Arc<Service>)> {
        let named = self.services.iter().filter(|(_, service)| service.name.eq_ignore_ascii_case(name));
        named.map(|((node, _), service)| (&self.nodes[node], service)).collect()
    }

    /// Returns the checks of an instance and of its node.
    pub(super) fn health_of<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Arc<Check>> {
        let of_node = self.checks.values().filter(|check| check.node.eq_ignore_ascii_case(&service.node));
        of_node.filter(|check| check.service_id.is_empty() || check.service_id.eq_ignore_ascii_case(&service.id))
    }

    /// Returns the health checks that match `topic`, such as the checks of one service. Each check is paired with its
    /// node.
    pub(super) fn checks_in(&self, topic: &CatalogTopic) -> Vec<(&Arc<Node>, &Arc<Check>)> {
        let listed = self.checks.iter().filter(|((node, _), check)| match topic {
            CatalogTopic::NodeChecks(name) => node == name.as_str(),
            CatalogTopic::ServiceChecks(name) => check.service_name.eq_ignore_ascii_case(name.as_str()),
            CatalogTopic::State(state) => check.status == **state,
            _ => true,
        });
        listed.map(|((node, _), check)| (&self.nodes[node], check)).collect()
    }

    fn tags_of(&self, check: &Check) -> &[String] {
        let service = self.services.get(&path(&check.node, &check.service_id));
        service.and_then(|service| service.tags.as_deref()).unwrap_or_default()
    }

    /// Returns a copy of `check` with `service_tags` filled in from the check's service.
    pub(super) fn with_tags(&self, check: &Check) -> Arc<Check> {
        Arc::new(Check { service_tags: self.tags_of(check).to_vec(), ..check.clone() })
    }

    pub(super) fn services_of<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Arc<Service>> {
        self.services.values().filter(move |service| service.node.eq_ignore_ascii_case(node))
    }

    /// Returns the catalog data that determines the query results for `topic`. For a list of checks, this includes the
    /// service tags only from protocol 9 onward.
    fn parts<'a>(&'a self, topic: &'a CatalogTopic, has_tags: bool) -> Vec<Part<'a>> {
        let of_node = |node: &'a Arc<Node>| {
            Part::Node([&node.name, &node.id, &node.address], node.tagged_addresses.as_ref(), &node.meta)
        };
        let mut parts = Vec::new();
        match topic {
            CatalogTopic::Nodes => parts.extend(self.nodes.values().map(of_node)),
            CatalogTopic::Coordinates => parts.extend(self.coordinates.values().map(Part::Coordinate)),
            CatalogTopic::ServiceNames => {
                for ((node, _), service) in &self.services {
                    parts.extend([
                        Part::Named(&service.name, service.tags.as_ref()),
                        Part::Meta(&self.nodes[node].meta),
                    ]);
                }
            }
            CatalogTopic::Node(name) => {
                parts.extend(self.nodes.get(name.as_str()).map(of_node));
                parts.extend(self.services_of(name.as_str()).map(|service| Part::Service(service)));
            }
            CatalogTopic::Service(name) | CatalogTopic::Health(name) => {
                for (node, service) in self.instances(name.as_str()) {
                    parts.extend([of_node(node), Part::Service(service)]);
                    if matches!(topic, CatalogTopic::Health(_)) {
                        parts.extend(self.health_of(service).map(|check| Part::Check(check)));
                    }
                }
            }
            _ => {
                for (node, check) in self.checks_in(topic) {
                    parts.push(Part::Check(check));
                    parts.extend(has_tags.then(|| Part::Tags(self.tags_of(check))));
                    parts.extend((!matches!(topic, CatalogTopic::NodeChecks(_))).then_some(Part::Meta(&node.meta)));
                }
            }
        }
        parts
    }

    /// Returns whether a topic for a single node, service or check state has no rows. Always returns `false` for
    /// catalog-wide topics.
    pub(super) fn is_vacant(&self, topic: &CatalogTopic) -> bool {
        use CatalogTopic::{AnyState, Coordinates, Nodes, ServiceNames};
        !matches!(topic, Nodes | ServiceNames | Coordinates | AnyState) && self.parts(topic, false).is_empty()
    }

    /// Returns the stored version of a record.
    pub(super) fn find(&self, record: &Record) -> Option<Record> {
        Some(match record {
            Record::Node(node) if node.name.is_empty() => {
                Record::Node(Arc::clone(self.nodes.values().find(|it| it.id.eq_ignore_ascii_case(&node.id))?))
            }
            Record::Node(node) => Record::Node(Arc::clone(self.nodes.get(&node.name.to_lowercase())?)),
            Record::Service(it) => Record::Service(Arc::clone(self.services.get(&path(&it.node, &it.id))?)),
            Record::Check(it) => Record::Check(self.with_tags(self.checks.get(&path(&it.node, &it.id))?)),
        })
    }

    fn node_name(&self, name: &str) -> Result<String, Error> {
        self.nodes.get(&name.to_lowercase()).map(|node| node.name.clone()).ok_or(Error::MissingNodeRegistration)
    }

    fn set(&mut self, index: Index, record: &Record) -> Result<(), Error> {
        // Writes a row unless it differs from the stored row only in its indexes.
        macro_rules! write_row {
            ($table:expr, $key:expr, $row:expr) => {{
                let (key, mut row) = ($key, $row);
                let stored = $table.get(&key);
                (row.create_index, row.modify_index) =
                    stored.map_or((index, index), |it| (it.create_index, it.modify_index));
                if stored.is_none_or(|it| **it != row) {
                    row.modify_index = index;
                    $table.insert(key, Arc::new(row));
                }
            }};
        }
        match record {
            Record::Node(node) if node.name.is_empty() => return Err(Error::MissingNode),
            Record::Node(node) => write_row!(self.nodes, node.name.to_lowercase(), Node::clone(node)),
            Record::Service(it) if it.id.is_empty() || it.name.is_empty() => return Err(Error::MissingServiceName),
            Record::Service(it) => {
                let service = Service { node: self.node_name(&it.node)?, ..Service::clone(it) };
                write_row!(self.services, path(&it.node, &it.id), service);
            }
            Record::Check(it) if it.id.is_empty() => return Err(Error::UnnamedCheck),
            Record::Check(it) => {
                let mut check = Check { node: self.node_name(&it.node)?, ..Check::clone(it) };
                if check.status.is_empty() {
                    "critical".clone_into(&mut check.status);
                }
                if !it.service_id.is_empty() {
                    let service = self.services.get(&path(&it.node, &it.service_id));
                    check.service_name.clone_from(&service.ok_or(Error::MissingServiceRegistration)?.name);
                }
                write_row!(self.checks, path(&it.node, &it.id), check);
            }
        }
        Ok(())
    }

    fn remove(&mut self, node: &str, service_id: &str, check_id: &str) {
        let node = node.to_lowercase();
        if !service_id.is_empty() {
            self.services.remove(&path(&node, service_id));
            self.checks.retain(|(on, _), check| *on != node || !check.service_id.eq_ignore_ascii_case(service_id));
        } else if !check_id.is_empty() {
            self.checks.remove(&path(&node, check_id));
        } else {
            self.nodes.remove(&node);
            self.coordinates.remove(&node);
            self.services.retain(|(on, _), _| *on != node);
            self.checks.retain(|(on, _), _| *on != node);
        }
    }
}

fn topics() -> impl Iterator<Item = CatalogTopic> {
    use CatalogTopic as T;
    let of_nodes = NODES.map(Name::of).into_iter().flat_map(|name| [T::Node(name.clone()), T::NodeChecks(name)]);
    let of_service = |name: Name| [T::Service(name.clone()), T::Health(name.clone()), T::ServiceChecks(name)];
    let general = [T::Nodes, T::ServiceNames, T::Coordinates, T::AnyState].into_iter().chain(of_nodes);
    general.chain(SERVICES.map(Name::of).into_iter().flat_map(of_service)).chain(STATES.map(|it| T::State(it.into())))
}

/// The catalog with the indexes of its topics.
#[derive(Clone, Debug, Default)]
pub(super) struct Catalog {
    pub(super) rows: Rows,
    pub(super) indexes: BTreeMap<CatalogTopic, Index>,
    /// The index of the newest reaped tombstone.
    pub(super) floor: Index,
    pub(super) changed: Index,
    /// The topics that the current command has changed.
    pub(super) touched: BTreeSet<CatalogTopic>,
    /// Whether protocol 9 is active.
    pub(super) has_version_9: bool,
}

impl Catalog {
    fn change<T>(&mut self, index: Index, change: impl FnOnce(&mut Rows) -> T) -> T {
        let before = self.rows.clone();
        let result = change(&mut self.rows);
        for topic in topics() {
            if before.parts(&topic, self.has_version_9) != self.rows.parts(&topic, self.has_version_9) {
                if topic != CatalogTopic::Coordinates {
                    self.changed = index;
                }
                self.indexes.insert(topic.clone(), index);
                self.touched.insert(topic);
            }
        }
        result
    }

    /// Applies a registration. After an error, the caller must discard the catalog.
    pub(super) fn register(&mut self, index: Index, registration: &Registration) -> Result<(), Error> {
        let Registration { node, service, checks } = registration.clone();
        let key = node.name.to_lowercase();
        // A new name for a known ID renames the node, unless the node runs an agent.
        let is_renamed = |(name, known): &(&String, &Arc<Node>)| {
            known.id.eq_ignore_ascii_case(&node.id) && !self.rows.checks.contains_key(&path(name, "serfHealth"))
        };
        let may_rename = self.has_version_9 && !self.rows.nodes.contains_key(&key) && node.id.parse::<Uuid>().is_ok();
        let former = self.rows.nodes.iter().find(is_renamed).filter(|_| may_rename).map(|(name, _)| name.clone());
        let mut records = vec![Record::Node(Arc::new(node))];
        records.extend(service.map(|service| Record::Service(Arc::new(Service { node: key.clone(), ..service }))));
        for check in checks {
            let node = if check.node.is_empty() { key.clone() } else { check.node.clone() };
            records.push(Record::Check(Arc::new(Check { node, ..check })));
        }
        records.iter().try_for_each(|record| self.change(index, |rows| rows.set(index, record)))?;
        if let Some(node) = self.rows.nodes.get_mut(&key).filter(|_| !self.touched.is_empty()) {
            Arc::make_mut(node).modify_index = index;
        }
        if let Some(former) = former {
            self.change(index, |rows| rows.remove(&former, "", ""));
        }
        Ok(())
    }

    pub(super) fn deregister(&mut self, index: Index, what: &Deregistration) {
        self.change(index, |rows| rows.remove(&what.node, &what.service_id, &what.check_id));
    }

    pub(super) fn update_coordinate(&mut self, index: Index, update: &NodeCoordinate) {
        let key = update.node.to_lowercase();
        let is_new = self.rows.coordinates.get(&key).is_none_or(|known| known.coordinate != update.coordinate);
        if let Ok(node) = self.rows.node_name(&key)
            && is_new
            && update.coordinate.vector[0].is_finite()
        {
            self.change(index, |rows| rows.coordinates.insert(key, NodeCoordinate { node, ..update.clone() }));
        }
    }

    /// Runs one operation of a transaction. Returns its results, or `None` if the operation fails.
    pub(super) fn operate(&mut self, index: Index, CatalogOp { verb, record }: &CatalogOp) -> Option<Vec<Record>> {
        let found = self.rows.find(record);
        let is_current = modify_index(record) == found.as_ref().map_or(Index(0), modify_index);
        match verb {
            CatalogVerb::Get => Some(vec![found?]),
            CatalogVerb::Cas | CatalogVerb::DeleteCas if !is_current => None,
            CatalogVerb::Set | CatalogVerb::Cas => {
                self.change(index, |rows| rows.set(index, record)).ok()?;
                Some(vec![self.rows.find(record)?])
            }
            CatalogVerb::Delete | CatalogVerb::DeleteCas => {
                match found {
                    Some(Record::Node(it)) => self.change(index, |rows| rows.remove(&it.name, "", "")),
                    Some(Record::Service(it)) => self.change(index, |rows| rows.remove(&it.node, &it.id, "")),
                    Some(Record::Check(it)) => self.change(index, |rows| rows.remove(&it.node, "", &it.id)),
                    None if *verb == CatalogVerb::DeleteCas => return None,
                    None => {}
                }
                Some(Vec::new())
            }
            CatalogVerb::Unknown(_) => None,
        }
    }

    /// Returns the modify index of each watch topic whose rows have all been deleted. These indexes act as tombstones.
    pub(super) fn tombstones(&self) -> impl Iterator<Item = Index> {
        self.indexes.iter().filter(|(topic, _)| self.rows.is_vacant(topic)).map(|(_, index)| *index)
    }

    pub(super) fn reap(&mut self, up_to: Index) {
        self.floor = self.tombstones().filter(|index| *index <= up_to).fold(self.floor, Ord::max);
        self.indexes.retain(|topic, index| *index > up_to || !self.rows.is_vacant(topic));
    }
}

pub(super) fn modify_index(record: &Record) -> Index {
    match record {
        Record::Node(node) => node.modify_index,
        Record::Service(service) => service.modify_index,
        Record::Check(check) => check.modify_index,
    }
}
