//! Evaluates queries against the store's tables, and estimates how long a query takes. The agent and its views call these methods
//! for every read.

use super::catalog::CatalogTopic;
use super::session::SessionTopic;
use super::{LONG_QUERY, QueryResult, Store, StoreQuery, Topic};
use crate::api;
use crate::api::refined::Refinement;
use crate::id::Index;
use crate::rules::acl::Authority;

impl Store {
    /// Returns the result of a query, or `None` if the request is not a read of the store.
    #[must_use]
    pub fn read<'a>(&self, query: impl Into<StoreQuery<'a>>) -> Option<QueryResult> {
        match query.into() {
            StoreQuery::Kv(request) => self.query_kv(request),
            StoreQuery::Session(request) => self.query_sessions(request),
            StoreQuery::Txn(request) => self.query_txn(request),
            StoreQuery::Prepared(request) => self.query_queries(request),
            StoreQuery::Acl(request) => self.query_tokens(request),
            query => self.query_catalog(query),
        }
    }

    /// Returns only the [`QueryResult::changed`] index of a query. For the catalog, this requires no scan.
    #[must_use]
    pub fn changed<'a>(&self, query: impl Into<StoreQuery<'a>>) -> Option<Index> {
        match query.into() {
            StoreQuery::Kv(request) => self.query_kv(request).map(|answer| answer.changed),
            StoreQuery::Txn(_) => None,
            query => Topic::of(query).map(|topic| self.changed_at(&topic)),
        }
    }

    /// Returns whether the result of a query may have changed after `index`, without running the query.
    #[must_use]
    pub fn may_have_changed(&self, query: StoreQuery<'_>, index: Index) -> bool {
        match query {
            StoreQuery::Kv(_) => self.kv.changed().max(self.restored_at) > index,
            // These queries never block if their target is missing.
            StoreQuery::Prepared(_) | StoreQuery::Acl(_) => true,
            query => Topic::of(query).is_none_or(|topic| self.changed_at(&topic) > index),
        }
    }

    /// Returns whether a query is expensive because it scans a lot of data. Other work should get to run between two
    /// expensive queries.
    #[must_use]
    pub fn takes_long(&self, query: StoreQuery<'_>) -> bool {
        self.goes_through(query, LONG_QUERY)
    }

    /// Returns whether a query scans at least `rows` rows.
    #[must_use]
    pub fn goes_through(&self, query: StoreQuery<'_>, rows: usize) -> bool {
        match query {
            StoreQuery::Kv(api::kv::Request::List { prefix, .. } | api::kv::Request::Keys { prefix, .. }) => {
                self.has_rows(prefix, rows)
            }
            // A page may have to skip any number of unreadable keys.
            StoreQuery::Kv(api::kv::Request::Page { page, .. }) => self.has_rows(&page.prefix, rows),
            StoreQuery::Txn(txn) if txn.is_read() => self.has_rows_under_any(txn.trees(), rows),
            StoreQuery::Session(api::session::Request::List { .. }) => self.sessions.iter().nth(rows).is_some(),
            StoreQuery::Acl(request) => self.tokens.lists(request, rows),
            StoreQuery::Catalog(api::catalog::Request::Services { node_meta, .. }) if node_meta.is_empty() => {
                self.catalog.names_len() >= rows
            }
            // This query scans the services of all nodes.
            StoreQuery::Catalog(api::catalog::Request::At { .. }) => self.catalog.has_rows(&CatalogTopic::Nodes, rows),
            query => CatalogTopic::of(query).is_some_and(|topic| self.catalog.has_rows(&topic, rows)),
        }
    }

    /// Returns a hash of all service names and their tags, in constant time.
    pub(crate) fn service_names_digest(&self) -> u64 {
        self.catalog.names_digest()
    }

    /// Returns the instances of all services on the nodes that have the given metadata.
    pub(crate) fn read_instances(&self, node_meta: &api::catalog::Meta) -> QueryResult {
        let changed = self.catalog.instances_changed().max(self.restored_at);
        let response = api::Response::Instances(api::Read::new(self.catalog.all_instances(node_meta)));
        QueryResult { index: changed.max(Index(1)), changed, reply: Ok(response) }
    }

    /// Returns whether the result of a query with the filter in `refinement` may have changed after `index`. A filter
    /// that [needs instances](Refinement::needs_instances) depends on more data than the unfiltered query.
    pub(crate) fn may_have_changed_with(
        &self,
        query: StoreQuery<'_>,
        refinement: Option<&Refinement>,
        index: Index,
    ) -> bool {
        if refinement.is_some_and(Refinement::needs_instances) {
            self.catalog.instances_changed().max(self.restored_at) > index
        } else {
            self.may_have_changed(query, index)
        }
    }

    /// Returns whether [`read_instances`](Self::read_instances) scans at least `rows` rows.
    pub(crate) fn scans_instances(&self, rows: usize) -> bool {
        self.catalog.scans_instances(rows)
    }

    fn changed_at(&self, topic: &Topic) -> Index {
        let changed = match topic {
            Topic::Catalog(topic) => self.catalog.changed_at(topic),
            Topic::Sessions(scope) => self.sessions.changed_at(scope),
            Topic::Queries(part) => self.queries.changed_at(part),
            Topic::Tokens(topic) => self.tokens.changed_at(topic),
        };
        changed.max(self.restored_at)
    }

    fn query_sessions(&self, request: &api::session::Request) -> Option<QueryResult> {
        let topic = SessionTopic::of(request)?;
        let changed = self.sessions.changed_at(&topic).max(self.restored_at);
        let index = self.sessions.changed().max(changed).max(Index(1));
        Some(QueryResult { index, changed, reply: Ok(self.sessions.find(&topic)) })
    }

    fn query_kv(&self, request: &api::kv::Request) -> Option<QueryResult> {
        use api::kv::Request;
        let (changed, response) = match request {
            Request::Get { key, .. } => self.kv.get(key),
            Request::List { prefix, .. } => self.kv.list(prefix),
            Request::Keys { prefix, separator, .. } => self.kv.keys(prefix, separator),
            Request::GetWithTtl { key, .. } => return Some(self.read_with_ttl(key)),
            Request::Page { page, .. } => return Some(self.read_page_as(page, &Authority::everything())),
            write => {
                debug_assert!(!write.is_read(), "a read needs an answer");
                return None;
            }
        };
        let changed = changed.max(self.restored_at);
        let index = if response.rows() == Some(0) { self.kv.changed() } else { changed };
        Some(QueryResult { index: index.max(Index(1)), changed, reply: Ok(response) })
    }

    fn query_catalog(&self, query: StoreQuery<'_>) -> Option<QueryResult> {
        let Some(topic) = CatalogTopic::of(query) else {
            let index = self.catalog.changed().max(self.restored_at).max(Index(1));
            return self.catalog.find(query).map(|response| QueryResult { index, changed: index, reply: Ok(response) });
        };
        let changed = self.catalog.changed_at(&topic).max(self.restored_at);
        // A result does not count as empty if its rows are only hidden by a filter. Otherwise the index of a query for
        // one service would advance whenever any other service changed.
        let index = if self.catalog.is_vacant(&topic) { self.catalog.changed() } else { changed };
        let mut response = self.catalog.find(query)?;
        if let api::Response::Checks(read) = &mut response {
            read.value.iter_mut().for_each(|check| self.catalog.add_service_tags(check));
        }
        Some(QueryResult { index: index.max(changed).max(Index(1)), changed, reply: Ok(response) })
    }
}
