//! A simple model of the catalog, against which `catalog.rs` tests the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::catalog::{self, Check, Filter, Meta, Node, NodeServices, Registration, Service};
use lictor_core::api::coordinate::NodeCoordinate;
use lictor_core::api::{Read, Response, coordinate, health};
use lictor_core::coordinate::{Coordinate, distance};
use lictor_core::id::Index;
use lictor_core::store::{Command, StoreQuery};

/// Nodes, services and checks, keyed by lowercase node name and ID.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Model {
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) services: BTreeMap<(String, String), Service>,
    pub(crate) checks: BTreeMap<(String, String), Check>,
    pub(crate) places: BTreeMap<String, Coordinate>,
    pub(crate) changed: Index,
}

/// A copy of all catalog data that can affect a query's unfiltered result. The copy leaves out the nodes' modify
/// indexes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Dependencies {
    nodes: Vec<Node>,
    services: Vec<Service>,
    checks: Vec<Check>,
    metas: Vec<Meta>,
    names: Vec<(String, String, Option<Vec<String>>)>,
    places: BTreeMap<String, Coordinate>,
}

fn lowercase(text: &str) -> String {
    text.to_lowercase()
}

impl Model {
    /// Applies a command. Returns `false` and changes nothing if any part of the command is invalid.
    pub(crate) fn apply(&mut self, index: Index, command: &Command) -> bool {
        let before = self.clone();
        match command {
            Command::Register(registration) => {
                if self.register(index, registration).is_none() {
                    *self = before;
                    return false;
                }
                if *self != before {
                    let node = self.nodes.get_mut(&lowercase(&registration.node.name)).unwrap();
                    node.modify_index = index;
                }
            }
            Command::Deregister(what) => {
                let node = lowercase(&what.node);
                let (service, check) = (lowercase(&what.service_id), lowercase(&what.check_id));
                if !service.is_empty() {
                    if self.services.remove(&(node.clone(), service.clone())).is_some() {
                        self.checks.retain(|(of, _), check| *of != node || lowercase(&check.service_id) != service);
                    }
                } else if !check.is_empty() {
                    self.checks.remove(&(node, check));
                } else {
                    self.nodes.remove(&node);
                    self.services.retain(|(of, _), _| *of != node);
                    self.checks.retain(|(of, _), _| *of != node);
                    self.places.remove(&node);
                }
            }
            Command::UpdateCoordinates(places) => {
                for place in places {
                    if self.nodes.contains_key(&lowercase(&place.node)) && place.coordinate.is_valid() {
                        self.places.insert(lowercase(&place.node), place.coordinate.clone());
                    }
                }
            }
            Command::ReapTombstones { .. } => {}
            _ => panic!("no step makes {command}"),
        }
        if (&self.nodes, &self.services, &self.checks) != (&before.nodes, &before.services, &before.checks) {
            self.changed = index;
        }
        true
    }

    fn register(&mut self, index: Index, registration: &Registration) -> Option<()> {
        let Registration { node, service, checks } = registration;
        let name = lowercase(&node.name);
        let earlier = self.nodes.get(&name);
        let created = earlier.map_or(index, |node| node.create_index);
        let as_it_is = earlier.is_some_and(|old| {
            *old == Node { create_index: old.create_index, modify_index: old.modify_index, ..node.clone() }
        });
        if !as_it_is {
            self.nodes.insert(name.clone(), Node { create_index: created, modify_index: index, ..node.clone() });
        }
        if let Some(service) = service {
            if service.id.is_empty() || service.name.is_empty() {
                return None;
            }
            let key = (name.clone(), lowercase(&service.id));
            let mut service = Service { node: node.name.clone(), ..service.clone() };
            let earlier = self.services.get(&key);
            service.create_index = earlier.map_or(index, |earlier| earlier.create_index);
            service.modify_index = earlier.map_or(index, |earlier| earlier.modify_index);
            if earlier != Some(&service) {
                service.modify_index = index;
                self.services.insert(key, service);
            }
        }
        for check in checks {
            let of = if check.node.is_empty() { name.clone() } else { lowercase(&check.node) };
            let key = (of.clone(), lowercase(&check.id));
            let mut check = Check { node: self.nodes.get(&of)?.name.clone(), ..check.clone() };
            if check.id.is_empty() {
                return None;
            }
            if check.status.is_empty() {
                check.status = "critical".to_owned();
            }
            if !check.service_id.is_empty() {
                check.service_name = self.services.get(&(of, lowercase(&check.service_id)))?.name.clone();
            }
            let earlier = self.checks.get(&key);
            check.create_index = earlier.map_or(index, |earlier| earlier.create_index);
            check.modify_index = earlier.map_or(index, |earlier| earlier.modify_index);
            if earlier != Some(&check) {
                check.modify_index = index;
                self.checks.insert(key, check);
            }
        }
        Some(())
    }

    fn instances(&self, name: &str) -> Vec<(&Node, &Service)> {
        let of = self.services.iter().filter(|(_, service)| lowercase(&service.name) == lowercase(name));
        of.map(|((node, _), service)| (&self.nodes[node], service)).collect()
    }

    fn checks_of(&self, service: &Service) -> Vec<Check> {
        let id = lowercase(&service.id);
        let of = |check: &Check| {
            lowercase(&check.node) == lowercase(&service.node)
                && ["", &id].contains(&lowercase(&check.service_id).as_str())
        };
        self.checks.values().filter(|check| of(check)).cloned().collect()
    }

    fn near<T>(&self, filter: &Filter, mut found: Vec<T>, node: impl Fn(&T) -> String) -> Vec<T> {
        if let Some(from) = filter.near.as_ref().and_then(|near| self.places.get(&lowercase(near))) {
            let place = |item: &T| self.places.get(&lowercase(&node(item)));
            found.sort_by_key(|item| place(item).map_or((true, None), |place| (false, Some(distance(from, place)))));
        }
        found
    }

    fn has_meta(&self, node: &str, meta: &Meta) -> bool {
        let node = &self.nodes[&lowercase(node)];
        meta.iter().all(|(key, value)| node.meta.get(key) == Some(value))
    }

    fn checks_where(&self, filter: &Filter, which: impl Fn(&Check) -> bool) -> Response {
        let found = self.checks.values().filter(|check| which(check) && self.has_meta(&check.node, &filter.node_meta));
        Response::Checks(Read::new(self.near(
            filter,
            found.map(|check| Arc::new(self.listed(check))).collect(),
            |check| check.node.clone(),
        )))
    }

    /// Returns a check as it appears in check listings, with its service's tags.
    fn listed(&self, check: &Check) -> Check {
        let service = self.services.get(&(lowercase(&check.node), lowercase(&check.service_id)));
        Check { service_tags: service.and_then(|service| service.tags.clone()).unwrap_or_default(), ..check.clone() }
    }

    /// Returns the expected result of a query.
    pub(crate) fn find(&self, query: StoreQuery<'_>) -> Response {
        let tagged = |service: &Service, tag: &Option<String>| match tag {
            None => true,
            Some(tag) => service.tags.iter().flatten().any(|own| lowercase(own) == lowercase(tag)),
        };
        match query {
            StoreQuery::Catalog(catalog::Request::Nodes { filter, .. }) => {
                let found = self.nodes.values().filter(|node| self.has_meta(&node.name, &filter.node_meta));
                Response::Nodes(Read::new(
                    self.near(filter, found.cloned().map(Arc::new).collect(), |node| node.name.clone()),
                ))
            }
            StoreQuery::Catalog(catalog::Request::Services { node_meta, .. }) => {
                let mut names: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
                for ((node, _), service) in self.services.iter().filter(|((node, _), _)| self.has_meta(node, node_meta))
                {
                    assert!(self.nodes.contains_key(node));
                    names.entry(service.name.clone()).or_default().extend(service.tags.iter().flatten().cloned());
                }
                let sorted = names.into_iter().map(|(name, tags)| (name, tags.into_iter().collect()));
                Response::ServiceNames(Read::new(sorted.collect()))
            }
            StoreQuery::Catalog(catalog::Request::Service { name, tag, filter, .. }) => {
                let found = self.instances(name).into_iter();
                let found = found
                    .filter(|(node, service)| tagged(service, tag) && self.has_meta(&node.name, &filter.node_meta));
                let found = found.map(|(node, service)| catalog::Instance {
                    node: Arc::new(node.clone()),
                    service: Arc::new(service.clone()),
                });
                Response::Instances(Read::new(self.near(filter, found.collect(), |found| found.node.name.clone())))
            }
            StoreQuery::Catalog(catalog::Request::Node { name, .. }) => {
                let name = lowercase(name);
                let of = self.services.iter().filter(|((node, _), _)| *node == name);
                let services = of.map(|(_, service)| Arc::new(service.clone())).collect();
                let node = self.nodes.get(&name).cloned().map(Arc::new);
                Response::NodeServices(Read::new(node.map(|node| NodeServices { node, services })))
            }
            StoreQuery::Health(health::Request::Node { name, .. }) => {
                self.checks_where(&Filter::default(), |check| lowercase(&check.node) == lowercase(name))
            }
            StoreQuery::Health(health::Request::Checks { service, filter, .. }) => {
                self.checks_where(filter, |check| lowercase(&check.service_name) == lowercase(service))
            }
            StoreQuery::Health(health::Request::State { state, filter, .. }) => {
                self.checks_where(filter, |check| state == "any" || check.status == *state)
            }
            StoreQuery::Health(health::Request::Service { name, tag, passing, filter, .. }) => {
                let mut found = Vec::new();
                for (node, service) in self.instances(name) {
                    let mut checks = self.checks_of(service);
                    checks.sort_by_key(|check| check.id.clone());
                    let fits = tagged(service, tag) && self.has_meta(&node.name, &filter.node_meta);
                    if fits && (!passing || checks.iter().all(|check| check.status == "passing")) {
                        found.push(health::Instance {
                            node: Arc::new(node.clone()),
                            service: Arc::new(service.clone()),
                            checks: checks.into_iter().map(Arc::new).collect(),
                        });
                    }
                }
                Response::HealthOf(Read::new(self.near(filter, found, |found| found.node.name.clone())))
            }
            StoreQuery::Coordinate(coordinate::Request::Nodes { .. }) => {
                let place = |(name, coordinate): (&String, &Coordinate)| (lowercase(name), coordinate.clone());
                let places =
                    self.places.iter().map(place).map(|(node, coordinate)| NodeCoordinate { node, coordinate });
                Response::NodeCoordinates(Read::new(places.collect()))
            }
            query => panic!("{query:?} is not a catalog query"),
        }
    }

    /// Returns the data that a query depends on. The query's watchers must wake exactly when this data changes.
    pub(crate) fn about(&self, query: StoreQuery<'_>) -> Dependencies {
        let mut about = Dependencies {
            nodes: Vec::new(),
            services: Vec::new(),
            checks: Vec::new(),
            metas: Vec::new(),
            names: Vec::new(),
            places: BTreeMap::new(),
        };
        let plain = |node: &Node| Node { modify_index: Index(0), ..node.clone() };
        let with_metas = |about: &mut Dependencies, checks: Vec<Check>| {
            about.metas = checks.iter().map(|check| self.nodes[&lowercase(&check.node)].meta.clone()).collect();
            about.checks = checks;
        };
        let checks = |which: &dyn Fn(&Check) -> bool| {
            self.checks.values().filter(|check| which(check)).map(|check| self.listed(check)).collect()
        };
        match query {
            StoreQuery::Catalog(catalog::Request::Nodes { .. }) => {
                about.nodes = self.nodes.values().map(plain).collect();
            }
            StoreQuery::Catalog(catalog::Request::Services { .. }) => {
                for ((node, id), service) in &self.services {
                    about.names.push((format!("{node}/{id}"), service.name.clone(), service.tags.clone()));
                    about.metas.push(self.nodes[node].meta.clone());
                }
            }
            StoreQuery::Catalog(catalog::Request::Service { name, .. }) => {
                for (node, service) in self.instances(name) {
                    about.nodes.push(plain(node));
                    about.services.push(service.clone());
                }
            }
            StoreQuery::Catalog(catalog::Request::Node { name, .. }) => {
                let name = lowercase(name);
                about.nodes.extend(self.nodes.get(&name).map(plain));
                let of = self.services.iter().filter(|((node, _), _)| *node == name);
                about.services.extend(of.map(|(_, service)| service.clone()));
            }
            StoreQuery::Health(health::Request::Node { name, .. }) => {
                about.checks = checks(&|check| lowercase(&check.node) == lowercase(name));
            }
            StoreQuery::Health(health::Request::Checks { service, .. }) => {
                with_metas(&mut about, checks(&|check| lowercase(&check.service_name) == lowercase(service)));
            }
            StoreQuery::Health(health::Request::State { state, .. }) => {
                with_metas(&mut about, checks(&|check| state == "any" || check.status == *state));
            }
            StoreQuery::Health(health::Request::Service { name, .. }) => {
                for (node, service) in self.instances(name) {
                    about.nodes.push(plain(node));
                    about.services.push(service.clone());
                    about.checks.extend(self.checks_of(service));
                }
            }
            StoreQuery::Coordinate(_) => about.places.clone_from(&self.places),
            query => panic!("{query:?} is not a catalog query"),
        }
        about
    }

    /// Returns whether a query would have no results even without its filters. Always returns false for queries over
    /// the whole catalog, such as the node list.
    pub(crate) fn is_vacant(&self, query: StoreQuery<'_>) -> bool {
        let about = self.about(query);
        let listed = matches!(
            query,
            StoreQuery::Catalog(catalog::Request::Nodes { .. } | catalog::Request::Services { .. })
                | StoreQuery::Coordinate(_)
        );
        let any = matches!(query, StoreQuery::Health(health::Request::State { state, .. }) if state == "any");
        !listed && !any && about.nodes.is_empty() && about.services.is_empty() && about.checks.is_empty()
    }
}
