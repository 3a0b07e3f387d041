//! Evaluates catalog, health and coordinate queries against the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdSet;

use super::tables::Row;
use super::{Catalog, CatalogTopic, Name, Path};
use crate::api::catalog::{self, Check, Filter, Instance, Meta, Node, NodeServices, Service};
use crate::api::health::{self, PASSING};
use crate::api::{Read, Response};
use crate::coordinate::distance;
use crate::id::Index;
use crate::state::store::StoreQuery;
use crate::time::Duration;

impl Catalog {
    /// Returns the last index at which the results of a topic may have changed.
    pub(in crate::state::store) fn changed_at(&self, topic: &CatalogTopic) -> Index {
        self.modify_indexes.of(topic)
    }

    /// Copies the tags of a check's service into the check, for query results.
    pub(in crate::state::store) fn add_service_tags(&self, check: &mut Arc<Check>) {
        if check.service_id.is_empty() {
            return;
        }
        let tags = self.service(&check.node, &check.service_id).and_then(|service| service.tags.as_ref());
        if let Some(tags) = tags.filter(|tags| !tags.is_empty()) {
            Arc::make_mut(check).service_tags.clone_from(tags);
        }
    }

    /// Returns whether a topic is vacant, which means that it has no results. Catalog-wide topics are never vacant,
    /// even if their list is empty.
    pub(in crate::state::store) fn is_vacant(&self, topic: &CatalogTopic) -> bool {
        match topic {
            CatalogTopic::Nodes | CatalogTopic::ServiceNames | CatalogTopic::Coordinates | CatalogTopic::AnyState => {
                false
            }
            CatalogTopic::Node(name) => !self.nodes.contains_key(name),
            CatalogTopic::NodeChecks(name) => self.nodes.get(name).is_none_or(|row| row.checks.is_empty()),
            CatalogTopic::Service(name) | CatalogTopic::Health(name) => !self.instances.contains_key(name),
            CatalogTopic::ServiceChecks(name) => !self.checks.contains_key(name),
            CatalogTopic::State(state) => !self.states.contains_key(state),
        }
    }

    /// Returns whether a topic covers at least `count` rows.
    pub(in crate::state::store) fn has_rows(&self, topic: &CatalogTopic, count: usize) -> bool {
        let rows = match topic {
            CatalogTopic::Nodes | CatalogTopic::Coordinates => self.nodes.len(),
            CatalogTopic::ServiceNames => {
                let mut left = count;
                return self.nodes.values().any(|row| {
                    left = left.saturating_sub(row.services.len());
                    left == 0
                });
            }
            CatalogTopic::AnyState => self.states.values().map(OrdSet::len).sum(),
            CatalogTopic::Node(name) => self.nodes.get(name).map_or(0, |row| row.services.len()),
            CatalogTopic::NodeChecks(name) => self.nodes.get(name).map_or(0, |row| row.checks.len()),
            CatalogTopic::Service(name) | CatalogTopic::Health(name) => self.instances.get(name).map_or(0, OrdSet::len),
            CatalogTopic::ServiceChecks(name) => self.checks.get(name).map_or(0, OrdSet::len),
            CatalogTopic::State(state) => self.states.get(state).map_or(0, OrdSet::len),
        };
        rows >= count
    }

    /// Returns the number of service names and their distinct tags.
    pub(in crate::state::store) fn names_len(&self) -> usize {
        self.names.len()
    }

    /// Returns a hash of all service names and their tags.
    pub(in crate::state::store) const fn names_digest(&self) -> u64 {
        self.names.digest()
    }

    /// Returns the results of a query, or `None` if the request is not a catalog read.
    pub(in crate::state::store) fn find(&self, query: StoreQuery<'_>) -> Option<Response> {
        use crate::api::coordinate::Request as Coordinate;
        Some(match query {
            StoreQuery::Kv(_)
            | StoreQuery::Session(_)
            | StoreQuery::Txn(_)
            | StoreQuery::Prepared(_)
            | StoreQuery::Acl(_) => {
                return None;
            }
            StoreQuery::Catalog(request) => match request {
                catalog::Request::Nodes { filter, .. } => Response::Nodes(Read::new(self.find_nodes(filter))),
                catalog::Request::Services { node_meta, .. } => {
                    Response::ServiceNames(Read::new(self.find_names(node_meta)))
                }
                catalog::Request::Service { name, tag, filter, .. } => {
                    Response::Instances(Read::new(self.find_instances(name, tag.as_deref(), filter)))
                }
                catalog::Request::Node { name, .. } => Response::NodeServices(Read::new(self.node_services(name))),
                catalog::Request::At { address, .. } => Response::Instances(Read::new(self.instances_at(*address))),
                catalog::Request::Register(_)
                | catalog::Request::RegisterKeepingNode(_)
                | catalog::Request::Deregister(_)
                | catalog::Request::Datacenters => {
                    return None;
                }
            },
            StoreQuery::Health(request) => match request {
                health::Request::Node { name, .. } => {
                    Response::Checks(Read::new(self.checks_of(name).cloned().collect()))
                }
                health::Request::Checks { service, filter, .. } => {
                    let paths = self.checks.get(&Name::of(service)).into_iter().flatten();
                    Response::Checks(Read::new(self.find_checks(paths, filter)))
                }
                health::Request::Service { name, tag, passing, filter, .. } => {
                    Response::HealthOf(Read::new(self.find_health(name, tag.as_deref(), *passing, filter)))
                }
                health::Request::State { state, filter, .. } if state == health::ANY => {
                    let all = self.nodes.values().filter(|row| has_meta(&row.node, &filter.node_meta));
                    let checks = all.flat_map(|row| row.checks.values().cloned()).collect();
                    Response::Checks(Read::new(self.near(filter, checks, |check: &Arc<Check>| &check.node)))
                }
                health::Request::State { state, filter, .. } => {
                    let paths = self.states.get(state.as_str()).into_iter().flatten();
                    Response::Checks(Read::new(self.find_checks(paths, filter)))
                }
            },
            StoreQuery::Coordinate(Coordinate::Nodes { .. }) => Response::NodeCoordinates(Read::new(
                self.coordinates.by_node.values().map(|coordinate| (**coordinate).clone()).collect(),
            )),
            StoreQuery::Coordinate(Coordinate::Datacenters | Coordinate::Update(_)) => return None,
        })
    }

    fn find_nodes(&self, filter: &Filter) -> Vec<Arc<Node>> {
        let nodes = self.nodes().filter(|node| has_meta(node, &filter.node_meta)).cloned().collect();
        self.near(filter, nodes, |node: &Arc<Node>| &node.name)
    }

    fn find_names(&self, node_meta: &Meta) -> BTreeMap<String, Vec<String>> {
        if node_meta.is_empty() {
            return self.names.list();
        }

        let mut names: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for row in self.nodes.values().filter(|row| has_meta(&row.node, node_meta)) {
            for service in row.services.values() {
                let tags = names.entry(&service.name).or_default();
                tags.extend(service.tags.iter().flatten().map(String::as_str));
            }
        }
        let owned = |tags: BTreeSet<&str>| tags.into_iter().map(str::to_owned).collect();
        names.into_iter().map(|(name, tags)| (name.to_owned(), owned(tags))).collect()
    }

    fn node_services(&self, name: &str) -> Option<NodeServices> {
        let row = self.row(name)?;
        Some(NodeServices { node: Arc::clone(&row.node), services: row.services.values().cloned().collect() })
    }

    fn instances_at(&self, address: IpAddr) -> Vec<Instance> {
        let is_there = |service: &&Arc<Service>| catalog::ip_in(&service.address) == Some(address);
        let of = |row: &Row| {
            let services = row.services.values().filter(is_there);
            let instances =
                services.map(|service| Instance { node: Arc::clone(&row.node), service: Arc::clone(service) });
            instances.collect::<Vec<_>>()
        };
        self.nodes.values().flat_map(|row| of(row)).collect()
    }

    fn find_instances(&self, name: &str, tag: Option<&str>, filter: &Filter) -> Vec<Instance> {
        let found = self.rows_of(&Name::of(name), tag, filter);
        let found =
            found.map(|(row, service, _)| Instance { node: Arc::clone(&row.node), service: Arc::clone(service) });
        self.near(filter, found.collect(), |instance: &Instance| &instance.node.name)
    }

    fn find_health(&self, name: &str, tag: Option<&str>, passing: bool, filter: &Filter) -> Vec<health::Instance> {
        let all = self.rows_of(&Name::of(name), tag, filter).map(|(row, service, id)| row.instance(id, service));
        let found = all.filter(|instance| !passing || is_passing(instance)).collect();
        self.near(filter, found, |instance: &health::Instance| &instance.node.name)
    }

    fn find_checks<'a>(&self, paths: impl Iterator<Item = &'a Path>, filter: &Filter) -> Vec<Arc<Check>> {
        let rows = paths.filter_map(|(node, id)| Some((self.nodes.get(node)?, id)));
        let rows = rows.filter(|(row, _)| has_meta(&row.node, &filter.node_meta));
        let checks = rows.filter_map(|(row, id)| row.checks.get(id).cloned()).collect();
        self.near(filter, checks, |check: &Arc<Check>| &check.node)
    }

    /// Returns the matching instances of a service, ordered by node and ID. Each item has the node's row, the service,
    /// and the service's normalized ID.
    fn rows_of<'a>(
        &'a self,
        name: &Name,
        tag: Option<&str>,
        filter: &'a Filter,
    ) -> impl Iterator<Item = (&'a Row, &'a Arc<Service>, &'a Name)> + use<'a> {
        let is_selected = selector(tag, filter);
        let rows = self.instances.get(name).into_iter().flatten().filter_map(|(node, id)| {
            let row = self.nodes.get(node)?;
            Some((&**row, row.services.get(id)?, id))
        });
        rows.filter(move |(row, service, _)| is_selected(&row.node, service))
    }

    /// Sorts results by distance from the filter's `near` node, if that node has a coordinate. Results without a
    /// coordinate come last. The sort is stable.
    fn near<T>(&self, filter: &Filter, mut found: Vec<T>, node: impl Fn(&T) -> &str) -> Vec<T> {
        let Some(from) = filter.near.as_deref().and_then(|near| self.coordinate(near)) else { return found };
        let far = |item: &T| self.coordinate(node(item)).map_or(Duration::MAX, |coordinate| distance(from, coordinate));
        found.sort_by_cached_key(far);
        found
    }
}

/// Returns the test that `?tag` and `?node-meta` apply to an instance.
pub(crate) fn selector<'a>(tag: Option<&str>, filter: &'a Filter) -> impl Fn(&Node, &Service) -> bool + use<'a> {
    let tag = tag.map(str::to_lowercase);
    move |node, service| has_meta(node, &filter.node_meta) && tag.as_deref().is_none_or(|tag| has_tag(service, tag))
}

/// Returns whether `?passing` keeps an instance.
pub(crate) fn is_passing(instance: &health::Instance) -> bool {
    instance.checks.iter().all(|check| check.status == PASSING)
}

fn has_meta(node: &Node, expected: &Meta) -> bool {
    expected.iter().all(|(key, value)| node.meta.get(key) == Some(value))
}

/// Returns whether a service has a tag, ignoring case. `tag` must be lowercase.
fn has_tag(service: &Service, tag: &str) -> bool {
    service.tags.iter().flatten().any(|own| own.eq_ignore_ascii_case(tag) || own.to_lowercase() == tag)
}
