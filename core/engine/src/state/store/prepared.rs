//! The table of prepared queries, indexed by ID, name and session. A query is deleted when its session ends.
//! [`crate::prepared`] executes the queries.
//!
//! The table needs no tombstones. The list of queries uses the table's index, and a read of a single query never blocks
//! if that query does not exist.

use std::sync::Arc;

use imbl::ordmap::Entry;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::catalog::Name;
use super::session::Sessions;
use super::size::{self, Count};
use super::table::after;
use super::{Applied, Ended, QueryResult, Store, StoreChange, Topic};
use crate::api::prepared::{Query, Request};
use crate::api::{Error, Read, Response};
use crate::id::{Index, SessionId, parse_uuid};

/// A change to the prepared queries. The query was validated before the command was proposed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates a query with a new ID.
    Create(Box<Query>),
    /// Replaces the query with the same ID.
    Update(Box<Query>),
    /// Deletes a query.
    Delete(Uuid),
}

/// The prepared queries that a request reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueryTopic {
    /// All queries.
    All,
    /// The query with this ID.
    One(Uuid),
}

impl QueryTopic {
    /// Returns the topic of a request, or `None` if the request is a write, never blocks, or has an invalid query ID.
    #[must_use]
    pub fn of(request: &Request) -> Option<Self> {
        match request {
            Request::Get { id, .. } => parse(id).map(Self::One),
            Request::List { .. } => Some(Self::All),
            Request::Execute { .. } | Request::Remote { .. } | Request::Explain { .. } => None,
            write => {
                debug_assert!(!write.is_read(), "a read needs a topic, or its blocking queries never wake");
                None
            }
        }
    }

    fn all_of(id: Uuid) -> [StoreChange; 2] {
        [Self::All, Self::One(id)].map(|topic| StoreChange::Topic(Topic::Queries(topic)))
    }
}

/// Parses a query ID, which has the same format as a session ID.
#[must_use]
pub fn parse(id: &str) -> Option<Uuid> {
    parse_uuid(id).ok()
}

/// The table of queries. Invariants:
///
/// - `by_name` contains exactly the queries that have a name.
/// - `templates` contains exactly the templates, including one with an empty name.
/// - `by_session` contains exactly the queries that are tied to a session.
/// - For each query, `1 <= create_index <= modify_index <= changed`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Queries {
    by_id: OrdMap<Uuid, Arc<Query>>,
    by_name: OrdMap<Name, Uuid>,
    templates: OrdMap<Name, Uuid>,
    by_session: OrdMap<SessionId, OrdSet<Uuid>>,
    /// The index of the last change to any query.
    changed: Index,
    /// The estimated memory of the queries.
    bytes: u64,
}

impl Queries {
    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || self.iter().map(|query| size::of_query(query)))
    }

    /// Returns the index of the last change to any query, or 0 if there was none.
    pub(super) fn changed(&self) -> Index {
        self.changed
    }

    /// Returns the last index at which the result of a request may have changed.
    pub(super) fn changed_at(&self, topic: &QueryTopic) -> Index {
        let precise = match topic {
            QueryTopic::All => None,
            QueryTopic::One(id) => self.by_id.get(id).map(|query| query.modify_index),
        };
        precise.unwrap_or(self.changed)
    }

    /// Returns the query with this ID.
    pub(super) fn get(&self, id: Uuid) -> Option<&Arc<Query>> {
        self.by_id.get(&id)
    }

    /// Returns all queries, sorted by ID.
    fn iter(&self) -> impl Iterator<Item = &Arc<Query>> {
        self.by_id.values()
    }

    /// Returns the query with this name.
    fn named(&self, name: &Name) -> Option<&Arc<Query>> {
        self.by_name.get(name).and_then(|id| self.by_id.get(id))
    }

    /// Returns the template that best matches `name`. A template matches if `name` starts with the template's name, and
    /// the longest match wins.
    fn template_for(&self, name: &Name) -> Option<&Arc<Query>> {
        let text = name.as_str();
        let ends = (0..=text.len()).rev().filter(|end| text.is_char_boundary(*end));
        let found = ends.filter_map(|end| self.templates.get(&Name::of(&text[..end]))).next();
        found.and_then(|id| self.by_id.get(id))
    }

    /// Checks that a query's session exists, and that the query does not conflict with another query.
    fn validate(&self, query: &Query, sessions: &Sessions) -> Result<(), Error> {
        let bad = |text: String| Err(Error::BadQuery(text));
        let is_other = |id: Option<&Uuid>| id.is_some_and(|id| *id != query.id);
        let name = Name::of(&query.name);
        if !name.is_empty() && is_other(self.by_name.get(&name)) {
            return bad(format!("name '{}' aliases an existing query name", query.name));
        }
        if name.is_empty() && query.is_template() && is_other(self.templates.get(&name)) {
            return bad("a query template with an empty name already exists".to_owned());
        }
        if parse(&query.name).is_some_and(|id| self.by_id.contains_key(&id)) {
            return bad(format!("name '{}' aliases an existing query ID", query.name));
        }
        if query.session.is_empty() {
            return Ok(());
        }
        if sessions.exists(query.session.parse()?) { Ok(()) } else { Err(Error::InvalidSession(query.session.clone())) }
    }

    /// Stores a query at `index`, replacing any query with the same ID.
    fn insert(&mut self, index: Index, mut query: Query) {
        let before = self.take(query.id);
        query.create_index = before.map_or(index, |before| before.create_index);
        query.modify_index = index;
        self.changed = index;
        self.add(query);
    }

    fn add(&mut self, query: Query) {
        let (id, name) = (query.id, Name::of(&query.name));
        if query.is_template() {
            self.templates.insert(name.clone(), id);
        }
        if !name.is_empty() {
            self.by_name.insert(name, id);
        }
        if let Some(session) = SessionId::parse(&query.session) {
            self.by_session.entry(session).or_default().insert(id);
        }
        self.bytes += size::of_query(&query);
        self.by_id.insert(id, Arc::new(query));
    }

    fn take(&mut self, id: Uuid) -> Option<Arc<Query>> {
        let query = self.by_id.remove(&id)?;
        self.bytes -= size::of_query(&query);
        let name = Name::of(&query.name);
        if query.is_template() {
            self.templates.remove(&name);
        }
        if !name.is_empty() {
            self.by_name.remove(&name);
        }
        if let Some(session) = SessionId::parse(&query.session)
            && let Entry::Occupied(mut ids) = self.by_session.entry(session)
        {
            ids.get_mut().remove(&id);
            if ids.get().is_empty() {
                ids.remove();
            }
        }
        Some(query)
    }

    /// Removes the prepared query `id`, and returns whether it existed. `index` is the log index of the removal.
    fn remove(&mut self, index: Index, id: Uuid) -> bool {
        let existed = self.take(id).is_some();
        if existed {
            self.changed = index;
        }
        existed
    }

    /// Deletes the queries of a session that has ended, and returns their IDs.
    pub(super) fn end_session(&mut self, index: Index, session: SessionId) -> Vec<Uuid> {
        let ids: Vec<Uuid> = self.by_session.get(&session).into_iter().flatten().copied().collect();
        for id in &ids {
            self.remove(index, *id);
        }
        ids
    }

    /// Returns the table after a restore at `index`. A restore counts as a change to every query.
    pub(super) fn restored(self, index: Index) -> Self {
        Self { changed: index, ..self }
    }

    /// Returns the queries in ID order, starting after `id` if given. Seeking takes O(log n).
    pub(super) fn after(&self, id: Option<Uuid>) -> impl Iterator<Item = (&Uuid, &Arc<Query>)> {
        after(&self.by_id, id.as_ref())
    }

    /// Creates an empty table into which a snapshot's rows can be loaded. `changed` is the index of the table's last
    /// change, as recorded in the snapshot.
    pub(super) fn with_totals(changed: Index) -> Self {
        Self { changed, ..Self::default() }
    }

    /// Restores a prepared query from a snapshot. Queries must be loaded in ID order.
    pub(super) fn load(&mut self, query: Query, sessions: &Sessions) -> Result<(), &'static str> {
        if self.by_id.get_max().is_some_and(|(last, _)| *last >= query.id) {
            return Err("prepared queries are duplicated or not sorted by ID");
        }
        let (created, modified) = (query.create_index, query.modify_index);
        if created == Index(0) || created > modified || modified > self.changed {
            return Err("a prepared query has an invalid create or modify index");
        }
        let name = Name::of(&query.name);
        let is_duplicate = !name.is_empty() && self.by_name.contains_key(&name)
            || query.is_template() && self.templates.contains_key(&name);
        if is_duplicate {
            return Err("two prepared queries have the same name");
        }
        if !query.session.is_empty() && !SessionId::parse(&query.session).is_some_and(|id| sessions.exists(id)) {
            return Err("a prepared query is tied to a session that does not exist");
        }
        self.add(query);
        Ok(())
    }
}

impl Store {
    /// Applies a change to the prepared queries.
    pub(super) fn prepare(&mut self, index: Index, command: Command) -> Applied {
        let (id, done) = match command {
            Command::Create(query) => {
                let id = query.id;
                (id, self.store_query(index, *query).map(|()| Response::QueryCreated(id)))
            }
            Command::Update(query) if self.queries.get(query.id).is_none() => (query.id, Err(no_query(query.id))),
            Command::Update(query) => (query.id, self.store_query(index, *query).map(|()| Response::Done(true))),
            Command::Delete(id) if self.queries.remove(index, id) => (id, Ok(Response::Done(true))),
            Command::Delete(id) => (id, Err(no_query(id))),
        };
        let changes = if done.is_ok() { QueryTopic::all_of(id).to_vec() } else { Vec::new() };
        Applied { response: done, touched: changes }
    }

    fn store_query(&mut self, index: Index, query: Query) -> Result<(), Error> {
        self.queries.validate(&query, &self.sessions)?;
        self.queries.insert(index, query);
        Ok(())
    }

    /// Deletes the queries of a session that has ended.
    pub(super) fn end_queries(&mut self, index: Index, session: SessionId, ended: &mut Ended) {
        for id in self.queries.end_session(index, session) {
            ended.topics.extend([QueryTopic::All, QueryTopic::One(id)].map(Topic::Queries));
        }
    }

    /// Returns the prepared query with this ID.
    #[must_use]
    pub fn prepared_query(&self, id: Uuid) -> Option<&Arc<Query>> {
        self.queries.get(id)
    }

    /// Returns the prepared query with this name, or else the best matching template. A template matches if `name`
    /// starts with the template's name, and the longest match wins. The comparison ignores case.
    #[must_use]
    pub fn prepared_query_for(&self, name: &str) -> Option<&Arc<Query>> {
        let name = Name::of(name);
        self.queries.named(&name).or_else(|| self.queries.template_for(&name))
    }

    /// Returns the index of the last change to any prepared query, or 0 if there was none.
    #[must_use]
    pub fn prepared_changed(&self) -> Index {
        self.queries.changed()
    }

    /// Returns all prepared queries.
    pub(crate) fn prepared_queries(&self) -> impl Iterator<Item = &Arc<Query>> {
        self.queries.iter()
    }

    /// Answers a read of prepared queries, or returns `None` for any other request. A read of a missing query never
    /// blocks.
    pub(super) fn query_queries(&self, request: &Request) -> Option<QueryResult> {
        let topic = QueryTopic::of(request)?;
        let changed = self.queries.changed_at(&topic).max(self.restored_at);
        let response = match topic {
            QueryTopic::All => Some(Response::Queries(Read::new(self.queries.iter().cloned().collect()))),
            QueryTopic::One(id) => {
                self.queries.get(id).map(|query| Response::Queries(Read::new(vec![Arc::clone(query)])))
            }
        };
        let index = changed.max(Index(1));
        Some(match response {
            Some(response) => QueryResult { index, changed, reply: Ok(response) },
            None => QueryResult { index, changed: Index(u64::MAX), reply: Err(Error::NoSuchQuery) },
        })
    }
}

/// Returns the error for a query that does not exist.
#[must_use]
pub fn no_query(id: Uuid) -> Error {
    Error::BadQuery(format!("Cannot modify non-existent prepared query: '{id}'"))
}

#[cfg(test)]
#[path = "prepared_tests.rs"]
mod tests;
