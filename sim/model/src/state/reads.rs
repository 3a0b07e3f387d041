//! The expected results of reads, with the index for the client and the index at which the result last changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::catalog::{self, Check, Filter, Instance, Meta, Node, NodeServices, Service};
use lictor_core::api::kv::{self, Entry, Key, Lifetime};
use lictor_core::api::prepared::{self, Query};
use lictor_core::api::session::{self, Session};
use lictor_core::api::{Error, Read, Request, Response, coordinate, health, txn};
use lictor_core::coordinate::Coordinate;
use lictor_core::id::{Index, SessionId, parse_uuid};
use lictor_core::store::QueryResult;
use lictor_core::store::catalog::{CatalogTopic, Name};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::State;
use crate::catalog::{NodeRows, ip_of, same_name};
use crate::history::Reader;

/// The `changed` index of a result that never blocks.
const ALWAYS: Index = Index(u64::MAX);

fn has_meta(node: &Node, wanted: &Meta) -> bool {
    wanted.iter().all(|pair| node.meta.iter().any(|own| own == pair))
}

fn has_tag(service: &Service, tag: Option<&String>) -> bool {
    tag.is_none_or(|tag| service.tags.iter().flatten().any(|own| same_name(own, tag)))
}

fn instance((rows, service): (&NodeRows, &Arc<Service>)) -> Instance {
    Instance { node: Arc::clone(&rows.node), service: Arc::clone(service) }
}

impl State {
    /// Returns [`Self::index`], under the name that the engine's store uses.
    pub const fn visible_index(&self) -> Index {
        self.index()
    }

    /// Returns the entries whose keys start with `prefix`.
    pub fn under(&self, prefix: &[u8]) -> impl Iterator<Item = &Arc<Entry>> {
        let entries = self.keys.range(Key::copy_from_slice(prefix)..).map(|(_, entry)| entry);
        entries.take_while(move |entry| entry.key.starts_with(prefix))
    }

    /// Returns the keys under `prefix` as a listing shows them. All keys in a folder appear once, under the folder's
    /// name and with its first entry.
    pub fn listing(&self, prefix: &[u8], separator: &[u8]) -> Vec<(Key, &Arc<Entry>)> {
        let name = |key: &Key| {
            let is_end = |end: &usize| !separator.is_empty() && key[prefix.len()..*end].ends_with(separator);
            key.slice(..(prefix.len()..key.len()).find(is_end).unwrap_or(key.len()))
        };
        let mut all: Vec<_> = self.under(prefix).map(|entry| (name(&entry.key), entry)).collect();
        all.dedup_by(|one, other| one.0 == other.0);
        all
    }

    /// Returns the last index at which a key with `prefix` may have been deleted.
    pub fn deleted_under(&self, prefix: &[u8]) -> Index {
        let under =
            self.tombstones.range(Key::copy_from_slice(prefix)..).take_while(|(key, _)| key.starts_with(prefix));
        under.map(|(_, index)| *index).fold(self.floor.max(self.restored_at), Ord::max)
    }

    /// Returns the TTL of an existing key.
    pub fn lifetime(&self, key: &[u8]) -> Option<Lifetime> {
        self.ttls.get(key).filter(|_| self.keys.contains_key(key)).map(|(_, lifetime)| *lifetime)
    }

    /// Returns key history as a caller sees it who may read only some keys.
    pub fn history_reader<'a>(&'a self, may_read: &'a dyn Fn(&[u8]) -> bool) -> Reader<'a> {
        Reader {
            history: &self.history,
            keys: &self.keys,
            index: self.index(),
            restored_at: self.restored_at,
            may_read,
        }
    }

    /// Returns all nodes, sorted by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.catalog.nodes.values().map(|rows| &rows.node)
    }

    /// Returns a node. Like all lookups in the catalog, this ignores case.
    pub fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.catalog.rows_of(name).map(|rows| &rows.node)
    }

    /// Returns the services of a node, sorted by ID.
    pub fn services_of<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        self.catalog.rows_of(node).into_iter().flat_map(|rows| rows.services.values())
    }

    /// Returns a service of a node.
    pub fn service(&self, node: &str, id: &str) -> Option<&Arc<Service>> {
        self.catalog.rows_of(node)?.services.get(&Name::of(id))
    }

    /// Returns the checks of a node and of its services, sorted by ID.
    pub fn checks_of<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a Arc<Check>> + use<'a> {
        self.catalog.rows_of(node).into_iter().flat_map(|rows| rows.checks.values())
    }

    /// Returns a check of a node or of one of its services.
    pub fn check(&self, node: &str, id: &str) -> Option<&Arc<Check>> {
        self.catalog.rows_of(node)?.checks.get(&Name::of(id))
    }

    /// Returns the coordinate of a node.
    pub fn coordinate(&self, node: &str) -> Option<&Coordinate> {
        self.catalog.coordinates.get(&Name::of(node)).map(|it| &it.coordinate)
    }

    /// Returns the estimated round-trip time between two nodes, or [`Duration::MAX`] unless both have a coordinate.
    pub fn distance(&self, from: &str, to: &str) -> Duration {
        let Some((from, to)) = self.coordinate(from).zip(self.coordinate(to)) else { return Duration::MAX };
        let squares: f64 = from.vector.iter().zip(&to.vector).map(|(from, to)| (from - to) * (from - to)).sum();
        let raw = squares.sqrt() + from.height + to.height;
        let adjusted = raw + from.adjustment + to.adjustment;
        Duration::try_from_secs_f64(if adjusted > 0.0 { adjusted } else { raw.max(0.0) }).unwrap_or(Duration::MAX)
    }

    /// Returns the live sessions, sorted by ID.
    pub fn sessions(&self) -> impl Iterator<Item = &Arc<Session>> {
        self.sessions.values()
    }

    /// Returns a live session.
    pub fn session(&self, id: SessionId) -> Option<&Arc<Session>> {
        self.sessions.get(&id)
    }

    /// Returns the prepared query with this ID.
    pub fn prepared_query(&self, id: Uuid) -> Option<&Arc<Query>> {
        self.queries.get(&id)
    }

    /// Returns the prepared query with this name, or else the template with the longest matching prefix.
    pub fn prepared_query_for(&self, name: &str) -> Option<&Arc<Query>> {
        let name = name.to_lowercase();
        let matching = self.queries.values().filter(|query| {
            let own = query.name.to_lowercase();
            if query.template.kind.is_empty() { !own.is_empty() && name == own } else { name.starts_with(&own) }
        });
        matching.max_by_key(|query| query.name.len())
    }

    /// Returns the result of a read for a caller who may read everything. Returns `None` for other requests, for
    /// pages and ACL records, and for key history (see [`Self::history_reader`]).
    pub fn read(&self, request: &Request) -> Option<QueryResult> {
        match request {
            Request::Kv(request) => self.read_keys(request),
            Request::Catalog(request) => self.read_catalog(request),
            Request::Health(request) => Some(self.read_health(request)),
            Request::Session(request) => self.read_sessions(request),
            Request::Prepared(request) => self.read_queries(request),
            Request::Coordinate(coordinate::Request::Nodes { .. }) => {
                let all = self.catalog.coordinates.values().map(|it| (**it).clone()).collect();
                Some(self.of_topic(&CatalogTopic::Coordinates, Response::NodeCoordinates(Read::new(all))))
            }
            Request::Txn(request) if request.is_read() => {
                let outcome = match crate::txn::translate(&request.ops) {
                    Ok(ops) => self.clone().transact(&ops),
                    Err(faults) => txn::Outcome { faults, ..txn::Outcome::default() },
                };
                let reads_catalog = request.ops.iter().any(|op| op.on_key().is_none());
                let index = self.keys_changed.max(if reads_catalog { self.catalog.changed } else { Index(0) });
                Some(self.result(index, ALWAYS, Response::Txn(outcome)))
            }
            _ => None,
        }
    }

    /// Builds a result. A restore counts as a change to every result, and clients never see index 0.
    fn result(&self, index: Index, changed: Index, response: Response) -> QueryResult {
        let index = index.max(self.restored_at).max(Index(1));
        QueryResult { index, changed: changed.max(self.restored_at), reply: Ok(response) }
    }

    fn read_keys(&self, request: &kv::Request) -> Option<QueryResult> {
        let (prefix, response) = match request {
            kv::Request::Get { key, .. } => {
                let entry = self.keys.get(key);
                let modified = entry.map(|entry| entry.modify_index);
                let changed = modified.or_else(|| self.tombstones.get(key).copied()).unwrap_or(self.floor);
                let response = Response::KvEntries(Read::new(entry.into_iter().cloned().collect()));
                return Some(self.result(modified.unwrap_or(self.keys_changed), changed, response));
            }
            kv::Request::List { prefix, .. } => {
                (prefix, Response::KvEntries(Read::new(self.under(prefix).cloned().collect())))
            }
            kv::Request::Keys { prefix, separator, .. } => {
                let names = self.listing(prefix, separator).into_iter().map(|(name, _)| name);
                (prefix, Response::KvKeys(Read::new(names.collect())))
            }
            _ => return None,
        };
        let modified = self.under(prefix).map(|entry| entry.modify_index).max();
        let changed = self.deleted_under(prefix).max(modified.unwrap_or_default());
        Some(self.result(if modified.is_some() { changed } else { self.keys_changed }, changed, response))
    }

    fn of_topic(&self, topic: &CatalogTopic, response: Response) -> QueryResult {
        let changed = self.catalog.indexes.get(topic).copied().unwrap_or(self.catalog.floor);
        self.result(if self.catalog.is_vacant(topic) { self.catalog.changed } else { changed }, changed, response)
    }

    /// Filters and sorts rows by their nodes.
    fn select<'a, T>(
        &self,
        filter: &Filter,
        all: impl Iterator<Item = (&'a NodeRows, T)>,
    ) -> std::vec::IntoIter<(&'a NodeRows, T)> {
        let mut found: Vec<_> = all.filter(|(rows, _)| has_meta(&rows.node, &filter.node_meta)).collect();
        if let Some(near) = &filter.near {
            found.sort_by_cached_key(|(rows, _)| self.distance(near, &rows.node.name));
        }
        found.into_iter()
    }

    /// Returns the instances of all services on the nodes that have `node_meta`. A filter on the list of services
    /// selects among these instances.
    #[must_use]
    pub fn read_instances(&self, node_meta: &Meta) -> QueryResult {
        let catalog = &self.catalog;
        let found = catalog.services().filter(|(rows, _)| has_meta(&rows.node, node_meta)).map(instance);
        let topics = catalog.services().map(|(_, service)| CatalogTopic::Service(Name::of(&service.name)));
        let changes = topics.chain([CatalogTopic::ServiceNames]).map(|topic| catalog.indexes.get(&topic).copied());
        let changed = changes.map(|changed| changed.unwrap_or(catalog.floor)).max().unwrap_or(catalog.floor);
        self.result(changed, changed, Response::Instances(Read::new(found.collect())))
    }

    fn read_catalog(&self, request: &catalog::Request) -> Option<QueryResult> {
        let catalog = &self.catalog;
        Some(match request {
            catalog::Request::Nodes { filter, .. } => {
                let found = self.select(filter, catalog.nodes.values().map(|rows| (&**rows, Arc::clone(&rows.node))));
                self.of_topic(&CatalogTopic::Nodes, Response::Nodes(Read::new(found.map(|(_, node)| node).collect())))
            }
            catalog::Request::Services { node_meta, .. } => {
                let mut names = BTreeMap::<String, BTreeSet<String>>::new();
                for (_, service) in catalog.services().filter(|(rows, _)| has_meta(&rows.node, node_meta)) {
                    names.entry(service.name.clone()).or_default().extend(service.tags.iter().flatten().cloned());
                }
                let names = names.into_iter().map(|(name, tags)| (name, Vec::from_iter(tags))).collect();
                self.of_topic(&CatalogTopic::ServiceNames, Response::ServiceNames(Read::new(names)))
            }
            catalog::Request::Service { name, tag, filter, .. } => {
                let found = self.select(filter, catalog.instances(name).filter(|(_, it)| has_tag(it, tag.as_ref())));
                let response = Response::Instances(Read::new(found.map(instance).collect()));
                self.of_topic(&CatalogTopic::Service(Name::of(name)), response)
            }
            catalog::Request::Node { name, .. } => {
                let services = self.services_of(name).cloned().collect();
                let found = self.node(name).cloned().map(|node| NodeServices { node, services });
                self.of_topic(&CatalogTopic::Node(Name::of(name)), Response::NodeServices(Read::new(found)))
            }
            catalog::Request::At { address, .. } => {
                let found = catalog.services().filter(|(_, service)| ip_of(&service.address) == Some(*address));
                let index = catalog.changed.max(Index(1));
                self.result(index, index, Response::Instances(Read::new(found.map(instance).collect())))
            }
            _ => return None,
        })
    }

    fn read_health(&self, request: &health::Request) -> QueryResult {
        let unfiltered = Filter::default();
        let (topic, filter) = match request {
            health::Request::Node { name, .. } => (CatalogTopic::NodeChecks(Name::of(name)), &unfiltered),
            health::Request::Checks { service, filter, .. } => (CatalogTopic::ServiceChecks(Name::of(service)), filter),
            health::Request::State { state, filter, .. } if state == "any" => (CatalogTopic::AnyState, filter),
            health::Request::State { state, filter, .. } => (CatalogTopic::State(state.as_str().into()), filter),
            health::Request::Service { name, tag, passing, filter, .. } => {
                let tagged = self.catalog.instances(name).filter(|(_, service)| has_tag(service, tag.as_ref()));
                let found = self.select(filter, tagged).map(|(rows, service)| rows.health_of(service));
                let found = found.filter(|it| !passing || it.checks.iter().all(|check| check.status == "passing"));
                return self
                    .of_topic(&CatalogTopic::Health(Name::of(name)), Response::HealthOf(Read::new(found.collect())));
            }
        };
        let checks = self.select(filter, self.catalog.checks_in(&topic)).map(|(rows, check)| rows.with_tags(check));
        self.of_topic(&topic, Response::Checks(Read::new(checks.collect())))
    }

    fn read_sessions(&self, request: &session::Request) -> Option<QueryResult> {
        let mut found: Vec<_> = self.sessions().cloned().collect();
        let changed = match request {
            session::Request::Info { id, .. } => {
                let id = SessionId::parse(id)?;
                found.retain(|session| session.id == id);
                found.first().map(|session| session.create_index)
            }
            session::Request::Node { node, .. } => {
                found.retain(|session| same_name(&session.node, node));
                found.first().map(|_| self.node_sessions_changed.get(&Name::of(node)).copied().unwrap_or_default())
            }
            session::Request::List { .. } => None,
            _ => return None,
        };
        let index = self.sessions_changed;
        Some(self.result(index, changed.unwrap_or(index), Response::Sessions(Read::new(found))))
    }

    fn read_queries(&self, request: &prepared::Request) -> Option<QueryResult> {
        let (changed, found) = match request {
            prepared::Request::List { .. } => (self.queries_changed, self.queries.values().cloned().collect()),
            prepared::Request::Get { id, .. } => {
                let Some(query) = self.queries.get(&parse_uuid(id).ok()?) else {
                    let index = self.queries_changed.max(Index(1));
                    return Some(QueryResult { index, changed: ALWAYS, reply: Err(Error::NoSuchQuery) });
                };
                (query.modify_index, vec![Arc::clone(query)])
            }
            _ => return None,
        };
        Some(self.result(changed, changed, Response::Queries(Read::new(found))))
    }
}
