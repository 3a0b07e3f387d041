//! Compares the store's read results with the model. Also compares two indexes for each read: the index returned to the
//! client, and the index at which the result last changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::catalog::{self, Filter, Instance, Meta, Node, NodeServices, Service};
use lictor_core::api::kv::{self, Key, PageRequest};
use lictor_core::api::{Error, Read, ReadOptions, Reply, Request, Response, health, prepared, session};
use lictor_core::id::{Index, SessionId};
use lictor_core::store::catalog::{CatalogTopic, Name};
use lictor_core::store::{QueryResult, Store, StoreQuery};

use super::catalog::Rows;
use super::model::Model;
use super::same;
use crate::check::CheckOutcome;

/// The expected result of a read, and the number of rows that the read scans. The number is 0 for kinds of reads that
/// touch only a few rows.
type Expected = (QueryResult, usize);

fn result(index: Index, changed: Index, reply: Reply) -> QueryResult {
    QueryResult { index: index.max(Index(1)), changed, reply }
}

pub(super) fn has_meta(meta: &Meta, wanted: &Meta) -> bool {
    wanted.iter().all(|pair| meta.iter().any(|own| own == pair))
}

pub(super) fn has_tag(service: &Service, tag: &str) -> bool {
    service.tags.iter().flatten().any(|own| own.to_lowercase() == tag.to_lowercase())
}

/// Returns the distance between two nodes, which is infinite unless both have a coordinate.
pub(super) fn distance(rows: &Rows, from: &str, to: &str) -> f64 {
    let position = |node: &str| rows.coordinates.get(&node.to_lowercase()).map(|it| it.coordinate.vector[0]);
    position(from).zip(position(to)).map_or(f64::INFINITY, |(from, to)| (from - to).abs())
}

pub(super) fn health_of(rows: &Rows, node: &Arc<Node>, service: &Arc<Service>) -> health::Instance {
    let mut checks: Vec<_> = rows.health_of(service).cloned().collect();
    checks.sort_by_key(|check| check.id.clone());
    health::Instance { node: Arc::clone(node), service: Arc::clone(service), checks }
}

/// Filters and sorts rows by their nodes.
fn select<'a, T>(rows: &Rows, filter: &Filter, mut all: Vec<(&'a Arc<Node>, T)>) -> Vec<(&'a Arc<Node>, T)> {
    all.retain(|(node, _)| has_meta(&node.meta, &filter.node_meta));
    let far = |node: &Node| distance(rows, filter.near.as_deref().unwrap_or_default(), &node.name);
    all.sort_by(|one, other| far(one.0).total_cmp(&far(other.0)));
    all
}

fn instance((node, service): (&Arc<Node>, &Arc<Service>)) -> Instance {
    Instance { node: Arc::clone(node), service: Arc::clone(service) }
}

/// Returns the name under which a listing shows a key: the key itself, or its folder.
fn folded(key: &Key, prefix: &[u8], separator: &[u8]) -> Key {
    let is_end = |end: &usize| !separator.is_empty() && key[prefix.len()..*end].ends_with(separator);
    key.slice(..(prefix.len()..key.len()).find(is_end).unwrap_or(key.len()))
}

impl Model {
    fn of_topic(&self, topic: &CatalogTopic, response: Response, scanned: usize) -> Expected {
        let catalog = &self.catalog;
        let changed = catalog.indexes.get(topic).copied().unwrap_or(catalog.floor).max(self.restored_at);
        let index = if catalog.rows.is_vacant(topic) { catalog.changed } else { changed };
        (result(index, changed, Ok(response)), scanned)
    }

    fn read_catalog(&self, request: &catalog::Request) -> Option<Expected> {
        let rows = &self.catalog.rows;
        Some(match request {
            catalog::Request::Nodes { filter, .. } => {
                let found = select(rows, filter, rows.nodes.values().map(|node| (node, ())).collect());
                let nodes = found.into_iter().map(|(node, ())| Arc::clone(node)).collect();
                self.of_topic(&CatalogTopic::Nodes, Response::Nodes(Read::new(nodes)), rows.nodes.len())
            }
            catalog::Request::Services { node_meta, .. } => {
                let mut names = BTreeMap::<String, Vec<String>>::new();
                for (_, it) in rows.services.iter().filter(|((node, _), _)| has_meta(&rows.nodes[node].meta, node_meta))
                {
                    let tags = names.entry(it.name.clone()).or_default();
                    tags.extend(it.tags.iter().flatten().cloned());
                    tags.sort();
                    tags.dedup();
                }
                self.of_topic(
                    &CatalogTopic::ServiceNames,
                    Response::ServiceNames(Read::new(names)),
                    rows.services.len(),
                )
            }
            catalog::Request::Service { name, tag, filter, .. } => {
                let found = select(rows, filter, rows.instances(name)).into_iter();
                let found = found.filter(|(_, service)| tag.iter().all(|tag| has_tag(service, tag)));
                let response = Response::Instances(Read::new(found.map(instance).collect()));
                self.of_topic(&CatalogTopic::Service(Name::of(name)), response, rows.instances(name).len())
            }
            catalog::Request::Node { name, .. } => {
                let services: Vec<_> = rows.services_of(name).cloned().collect();
                let count = services.len();
                let found = rows.nodes.get(&name.to_lowercase()).cloned().map(|node| NodeServices { node, services });
                self.of_topic(&CatalogTopic::Node(Name::of(name)), Response::NodeServices(Read::new(found)), count)
            }
            catalog::Request::At { address, .. } => {
                let found = rows.services.iter().filter(|(_, service)| service.address == address.to_string());
                let found = found.map(|((node, _), service)| instance((&rows.nodes[node], service))).collect();
                let index = self.catalog.changed.max(Index(1));
                (result(index, index, Ok(Response::Instances(Read::new(found)))), rows.nodes.len())
            }
            _ => return None,
        })
    }

    fn read_health(&self, request: &health::Request) -> Expected {
        let (rows, unfiltered) = (&self.catalog.rows, Filter::default());
        let (topic, filter) = match request {
            health::Request::Node { name, .. } => (CatalogTopic::NodeChecks(Name::of(name)), &unfiltered),
            health::Request::Checks { service, filter, .. } => (CatalogTopic::ServiceChecks(Name::of(service)), filter),
            health::Request::State { state, filter, .. } if state == "any" => (CatalogTopic::AnyState, filter),
            health::Request::State { state, filter, .. } => (CatalogTopic::State(state.as_str().into()), filter),
            health::Request::Service { name, tag, passing, filter, .. } => {
                let found = select(rows, filter, rows.instances(name)).into_iter();
                let mut found: Vec<_> = found.map(|(node, service)| health_of(rows, node, service)).collect();
                found.retain(|it| tag.iter().all(|tag| has_tag(&it.service, tag)));
                found.retain(|it| !passing || it.checks.iter().all(|check| check.status == "passing"));
                let response = Response::HealthOf(Read::new(found));
                return self.of_topic(&CatalogTopic::Health(Name::of(name)), response, rows.instances(name).len());
            }
        };
        let all = rows.checks_in(&topic);
        let count = all.len();
        let checks = select(rows, filter, all).into_iter().map(|(_, check)| rows.with_tags(check)).collect();
        self.of_topic(&topic, Response::Checks(Read::new(checks)), count)
    }

    fn read_sessions(&self, request: &session::Request) -> Expected {
        let mut found: Vec<_> = self.sessions.values().cloned().collect();
        let (precise, scanned) = match request {
            session::Request::Info { id, .. } => {
                found.retain(|session| Some(session.id) == SessionId::parse(id));
                (found.first().map(|session| session.create_index), 0)
            }
            session::Request::Node { node, .. } => {
                found.retain(|session| session.node.eq_ignore_ascii_case(node));
                let changed = self.node_sessions_changed.get(&node.to_lowercase()).copied().unwrap_or_default();
                ((!found.is_empty()).then_some(changed), 0)
            }
            // The estimate does not count the first session.
            _ => (None, found.len().saturating_sub(1)),
        };
        let changed = precise.unwrap_or(self.sessions_changed).max(self.restored_at);
        (result(self.sessions_changed, changed, Ok(Response::Sessions(Read::new(found)))), scanned)
    }

    fn read_queries(&self, request: &prepared::Request) -> Expected {
        let mut found: Vec<_> = self.queries.values().cloned().collect();
        let mut changed = self.queries_changed;
        if let prepared::Request::Get { id, .. } = request {
            found.retain(|query| query.id.to_string() == *id);
            let Some(query) = found.first() else {
                return (result(changed, Index(u64::MAX), Err(Error::NoSuchQuery)), 0);
            };
            changed = query.modify_index.max(self.restored_at);
        }
        (result(changed, changed, Ok(Response::Queries(Read::new(found)))), 0)
    }

    /// Returns the last index at which a key with `prefix` may have been deleted.
    fn deleted_under(&self, prefix: &[u8]) -> Index {
        let under = self.tombstones.iter().filter(|(key, _)| key.starts_with(prefix));
        under.map(|(_, index)| *index).fold(self.floor.max(self.restored_at), Ord::max)
    }

    fn read_keys(&self, request: &kv::Request) -> Option<Expected> {
        let (prefix, response) = match request {
            kv::Request::Get { key, .. } => {
                let entry = self.keys.get(key);
                let deleted = self.tombstones.get(key).copied().unwrap_or(self.floor);
                let changed = entry.map_or(deleted, |entry| entry.modify_index).max(self.restored_at);
                let index = if entry.is_some() { changed } else { self.keys_changed };
                let response = Response::KvEntries(Read::new(entry.into_iter().cloned().collect()));
                return Some((result(index, changed, Ok(response)), 0));
            }
            kv::Request::List { prefix, .. } => {
                (prefix, Response::KvEntries(Read::new(self.under(prefix).cloned().collect())))
            }
            kv::Request::Keys { prefix, separator, .. } => {
                let names: BTreeSet<Key> = self.under(prefix).map(|it| folded(&it.key, prefix, separator)).collect();
                (prefix, Response::KvKeys(Read::new(names.into_iter().collect())))
            }
            _ => return None,
        };
        let changed = self.under(prefix).map(|entry| entry.modify_index).fold(self.deleted_under(prefix), Ord::max);
        let count = self.under(prefix).count();
        Some((result(if count == 0 { self.keys_changed } else { changed }, changed, Ok(response)), count))
    }

    fn read(&self, request: &Request) -> Option<Expected> {
        let rows = &self.catalog.rows;
        match request {
            Request::Catalog(request) => self.read_catalog(request),
            Request::Health(request) => Some(self.read_health(request)),
            Request::Session(request) => Some(self.read_sessions(request)),
            Request::Prepared(request) => Some(self.read_queries(request)),
            Request::Kv(request) => self.read_keys(request),
            Request::Coordinate(_) => {
                let response = Response::NodeCoordinates(Read::new(rows.coordinates.values().cloned().collect()));
                Some(self.of_topic(&CatalogTopic::Coordinates, response, rows.nodes.len()))
            }
            _ => None,
        }
    }
}

/// Checks a read against the model. Compares the result, the index at which the result last changed, and the store's
/// cost estimate. `is_swept` is true if the store has no backlog of large changes left to write.
pub(super) fn check(store: &Store, model: &Model, request: &Request, is_swept: bool) -> CheckOutcome {
    let (query, (expected, scanned)) =
        StoreQuery::of(request).zip(model.read(request)).expect("only reads of the store are generated");
    let actual = store.read(query);
    same("tables/read", request, &actual.as_ref(), &Some(&expected))?;
    let changed = expected.changed;
    let has_index = !matches!(request, Request::Catalog(catalog::Request::At { .. }));
    if expected.reply.is_ok() {
        same("tables/change-index", request, &store.changed(query), &has_index.then_some(changed))?;
    }
    let bound = match request {
        Request::Kv(_) => Some(model.keys_changed),
        Request::Prepared(_) => None,
        _ => has_index.then_some(changed),
    };
    for index in [bound.unwrap_or_default(), Index(bound.unwrap_or_default().0.saturating_sub(1))] {
        let may_have_changed = bound.is_none_or(|bound| bound > index);
        same("tables/change-index", &(request, index), &store.may_have_changed(query, index), &may_have_changed)?;
    }
    if is_swept || !matches!(request, Request::Kv(_)) {
        let actual = (
            store.goes_through(query, scanned.max(1)),
            store.goes_through(query, scanned + 1),
            store.takes_long(query),
        );
        same("tables/scan-estimate", &(request, scanned), &actual, &(scanned > 0, false, false))?;
    }
    super::responses::check(store, query, &expected)
}

/// Checks one page of a listing.
pub(super) fn check_page(store: &Store, model: &Model, request: &PageRequest, is_swept: bool) -> CheckOutcome {
    let (prefix, limit) = (&request.prefix, request.limit as usize);
    let separator = request.separator.as_deref().unwrap_or_default();
    let mut all: Vec<_> = model.under(prefix).map(|entry| (folded(&entry.key, prefix, separator), entry)).collect();
    all.dedup_by_key(|(name, _)| name.clone());
    all.retain(|(name, _)| request.after.as_ref().is_none_or(|after| name > after));
    // The first key of the next page counts, because creating it gives this page a continuation marker.
    let read = all.iter().take(limit + 1).map(|(_, entry)| entry.modify_index);
    let changed = read.fold(model.deleted_under(prefix), Ord::max);
    let next = all.get(limit).map(|_| all[limit - 1].0.clone());
    all.truncate(limit);
    let names: Vec<&Key> = all.iter().map(|(name, _)| name).collect();
    let entries: Vec<_> = all.iter().filter(|_| request.separator.is_none()).map(|(_, entry)| *entry).collect();

    let found = store.read(&kv::Request::Page { page: Box::new(request.clone()), read: ReadOptions::default() });
    let Some(QueryResult { index, changed: precise, reply: Ok(Response::KvPage(Read { value: page, .. })) }) = &found
    else {
        return same("tables/page", request, &found.as_ref().map(|it| format!("{it:?}")), &Some("a page".to_owned()));
    };
    let listed = page.entries().iter().map(|(entry, _)| entry).collect::<Vec<_>>();
    let actual = (page.names().collect::<Vec<_>>(), listed, &page.next, page.store_index, page.len());
    same("tables/page", request, &actual, &(names, entries, &next, model.index(), all.len()))?;
    for (entry, lifetime) in page.entries() {
        same("tables/ttls", &entry.key, lifetime, &model.lifetime(&entry.key))?;
    }
    // A pending deletion may raise the index, because its rows have not been examined yet.
    let changed = if is_swept { changed } else { (*precise).min(model.keys_changed).max(changed) };
    let reported = if all.is_empty() { model.keys_changed } else { changed };
    same("tables/page", request, &(*index, *precise), &(reported.max(Index(1)), changed))
}

/// Checks a read of one key with its TTL. The indexes must equal those of a plain read.
pub(super) fn check_with_ttl(store: &Store, model: &Model, key: &Key) -> CheckOutcome {
    let plain = model.read_keys(&kv::Request::Get { key: key.clone(), read: ReadOptions::default() });
    let entries: Vec<_> = model.keys.get(key).map(|it| (Arc::clone(it), model.lifetime(key))).into_iter().collect();
    let actual = match store.read(&kv::Request::GetWithTtl { key: key.clone(), read: ReadOptions::default() }) {
        Some(QueryResult { index, changed, reply: Ok(Response::KvPage(read)) }) => {
            Some((index, changed, read.value.entries().to_vec()))
        }
        _ => None,
    };
    same("tables/ttls", key, &actual, &plain.map(|(plain, _)| (plain.index, plain.changed, entries)))
}
