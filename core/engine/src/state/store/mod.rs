//! The replicated state, which every server computes by applying the log.
//!
//! [`Store::apply`] is a total function of the state, an index and a command; it uses no clock and no randomness, so
//! every server that applies the same log holds the same store. [`Store::read`] only reads.
//!
//! All tables are persistent maps: a clone costs a few reference counts and shares everything with the original, and a
//! later change copies only the path to what it changes. So a published view, a snapshot and the second evaluation of a
//! blocked query each use a clone and never wait for anyone.
//!
//! # Indexes
//!
//! Every change has the (visible) index of the log entry that made it. A [`QueryResult`] has two indexes: the one that is
//! reported to the client, who returns it as `?index=` to wait for something newer, and the precise one, which decides
//! whether a blocked query wakes. They differ only for empty results: there the client gets the index of the table's
//! last change, which may be far ahead of anything that concerns its query. That is safe, as whatever changes the
//! result later has a higher index still. Neither ever goes back for the same query, deletions included: see
//! `tombstone.rs`.
//!
//! A client never gets an index below 1, as 0 means "do not wait". So a waiting client would miss a change at index 1;
//! the log's first entry is a configuration and never a command.
//!
//! # Restorations
//!
//! A restoration replaces all tables with an image, be it of this cluster or of another. The image's entries keep their
//! indexes, which may be higher than any of this cluster; yet for clients, no index may go back. So the index that they
//! see of a log entry, its *visible* index, is the log's plus a *shift*, which each restoration raises as far as it
//! must: its own visible index is above every one in the image, and above every one that was seen before. From then on,
//! both indexes of every answer are at least that one, so that all blocked queries wake.
//!
//! All create and modify indexes, conditions (`cas`) and tombstones have visible indexes; only [`Store::index`] and
//! what is documented as the log's do not. A restoration drops the tombstones before it: no client gets an index below
//! the restoration's any more.
//!
//! A condition that a client took from a read before the restoration may hold by accident afterwards, if an entry of
//! the image was last written at the very same index: entries keep the indexes of the image, as users of archives
//! expect.

pub mod acl;
mod answer;
mod backlog;
pub mod catalog;
pub(crate) mod changes;
pub mod command;
mod contents;
pub mod expiry;
pub mod history;
pub mod image;
pub mod kv;
mod layout;
mod lock;
mod paging;
pub mod prepared;
mod query;
mod restore;
mod rows;
mod session;
mod table;
mod tombstone;
pub mod txn;
mod v1;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::api;
use crate::api::catalog::{Check, Node, Registration, Service};
use crate::api::health::CRITICAL;
use crate::api::operator::Autopilot;
use crate::api::session::Session;
use crate::coordinate::Coordinate;
use crate::id::{Index, SessionId};
use crate::protocol::Protocol;

#[allow(deprecated)]
pub use answer::{Answer, Body};
pub use command::Command;
pub use contents::{Contents, Inconsistent};
pub use lock::Delay;
pub use query::{StoreQuery, Topic};
pub use restore::Candidate;
pub use session::SessionTopic;

use acl::Tokens;
use catalog::{Catalog, CatalogTopic, Name};
use prepared::Queries;
use restore::Staging;
use session::Sessions;
use uuid::Uuid;

/// The replicated state. Cloning is O(1).
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Store {
    /// The last applied entry. Never goes back.
    applied: Index,
    /// The difference between the visible and the log's index of an entry. Never goes back.
    shift: u64,
    /// The visible index of the last restoration; 0 if there was none.
    restored_at: Index,
    /// The ID of the last restoration; `None` if there was none.
    restored: Option<Uuid>,
    /// The restoration in progress.
    staging: Option<Staging>,
    kv: kv::Table,
    history: history::History,
    catalog: Catalog,
    sessions: Sessions,
    queries: Queries,
    tokens: Tokens,
    /// The settings of autopilot.
    autopilot: Autopilot,
    /// The version of the protocol that is in force.
    protocol: Protocol,
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The response for the client that sent the command.
    pub response: Result<api::Response, api::Error>,
    /// The changes for watchers, each once; empty if nothing changed.
    pub touched: Vec<StoreChange>,
}

/// A change of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreChange {
    /// The key was written, locked, unlocked or deleted.
    Key(api::kv::Key),
    /// Many keys with this prefix were deleted, or unlocked.
    Tree(api::kv::Key),
    /// The results under this topic have changed.
    Topic(Topic),
    /// The whole state was replaced.
    Everything,
}

/// The result of a query.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryResult {
    /// The index for the client (`X-Consul-Index`). At least 1, and at least `changed`.
    pub index: Index,
    /// The last index at which this result may have changed: a query that waits for something newer than `asked` is
    /// answered once `changed > asked`. It moves exactly when the result does, with these exceptions: reaping
    /// tombstones may raise it (not beyond the last change of the table); a restoration counts as a change of
    /// everything; a query that never blocks has the highest possible index; and in the catalog a change counts even if
    /// a filter hides it: see [`CatalogTopic`].
    pub changed: Index,
    /// The reply, without its metadata.
    pub reply: api::Reply,
}

impl QueryResult {
    /// Returns whether nothing was found.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reply.as_ref().map_or(true, |response| response.rows() == Some(0))
    }

    /// Returns the reply for the client, with the result's index and the rest of `meta`.
    pub(crate) fn into_reply(self, meta: api::ReadMeta) -> api::Reply {
        let meta = api::ReadMeta { index: self.index, ..meta };
        let mut response = self.reply?;
        if let api::Response::Txn(outcome) = &mut response {
            outcome.read = Some(meta);
        } else if let Some(blank) = response.meta_mut() {
            *blank = meta;
        }
        Ok(response)
    }
}

impl Store {
    /// Applies the command at `index` of the log. Any command can be applied to any store: one that makes no sense (any
    /// more) gets a response and changes nothing.
    ///
    /// # Panics
    /// Panics if `index` was applied before: Raft returns each entry once.
    pub fn apply(&mut self, index: Index, command: Command) -> Applied {
        self.note_applied(index);
        let index = self.visible_index();
        if self.history.is_on() { self.execute_with_history(index, command) } else { self.execute(index, command) }
    }

    /// Applies a command at a visible index, without recording its effect in key history.
    fn execute(&mut self, index: Index, command: Command) -> Applied {
        match command.upgraded() {
            command @ (Command::Stamped(_) | Command::History(_)) => self.execute_with_history(index, command),
            Command::RegisterV1(_) => unreachable!("the command was converted to its current version above"),
            Command::Kv(command) => self.kv.apply(index, command, &self.sessions),
            Command::Expiry(command) => self.apply_expiry(index, *command),
            Command::SetAutopilot { mut settings, cas } => {
                let shown = self.shown_autopilot();
                let done = cas.is_none_or(|cas| cas == self.autopilot.modify_index || cas == shown.modify_index);
                if done {
                    let created = shown.create_index;
                    settings.create_index = if created == Index(0) { index } else { created };
                    settings.modify_index = index;
                    self.autopilot = settings;
                }
                Applied { response: Ok(api::Response::Done(done)), touched: Vec::new() }
            }
            Command::Register(registration) => self.register(index, *registration),
            Command::RegisterKeepingNode(registration) => match self.node(&registration.node.name) {
                Some(node) => self.register(index, Registration { node: Node::clone(node), ..*registration }),
                None => self.register(index, *registration),
            },
            // What is not there counts as removed.
            Command::Deregister(what) => {
                let affected = self.sessions.of_node(&Name::of(&what.node)).collect();
                let topics = self.catalog.deregister(index, &what);
                done(self.end_invalid_sessions(index, affected), topics)
            }
            Command::UpdateCoordinates(nodes) => done(Ended::default(), self.catalog.update_coordinates(index, nodes)),
            Command::CreateSession(session) => self.create_session(index, *session),
            Command::DestroySession { id, .. } => done(self.end_sessions(index, [id]), BTreeSet::new()),
            Command::EndLockDelays(keys) => {
                keys.iter().for_each(|(key, since)| self.kv.end_delay(key, *since));
                Applied { response: Ok(api::Response::Done(true)), touched: Vec::new() }
            }
            Command::Txn(ops) => self.transact(index, ops),
            Command::Prepared(command) => self.prepare(index, command),
            Command::Acl(command) => self.change_tokens(index, command),
            Command::Restore { id, step } => self.apply_restore(id, step),
            Command::Upgrade { to } => {
                if self.protocol < Protocol::V9 && to >= Protocol::V10 {
                    self.tokens.assume_bootstrapped(self.restored_at);
                }
                self.protocol = self.protocol.max(to);
                Applied { response: Ok(api::Response::Done(true)), touched: Vec::new() }
            }
            Command::ReapTombstones { up_to } => {
                self.kv.reap_tombstones(up_to);
                self.catalog.reap_tombstones(up_to);
                self.tokens.reap_tombstones(up_to);
                Applied { response: Ok(api::Response::Done(true)), touched: Vec::new() }
            }
        }
    }

    fn register(&mut self, index: Index, registration: Registration) -> Applied {
        let mut affected = self.sessions_with_critical_checks(&registration);
        let former = self.renamed_by(&registration.node).map(|node| node.name.clone());
        let mut topics = match self.catalog.register(index, registration, self.protocol) {
            Ok(topics) => topics,
            Err(error) => return Applied { response: Err(error), touched: Vec::new() },
        };
        if let Some(node) = former {
            affected.extend(self.sessions.of_node(&Name::of(&node)));
            topics.extend(self.catalog.deregister(index, &api::catalog::Deregistration { node, ..Default::default() }));
        }
        done(self.end_invalid_sessions(index, affected), topics)
    }

    /// Returns the node that goes when this one is registered, as it has the same ID under another name. Agents are left to the pool.
    pub(crate) fn renamed_by(&self, node: &Node) -> Option<&Arc<Node>> {
        if self.protocol < Protocol::V9 || self.node(&node.name).is_some() || Uuid::try_parse(&node.id).is_err() {
            return None;
        }
        self.nodes().find(|known| {
            known.id.eq_ignore_ascii_case(&node.id) && self.check(&known.name, api::health::SERF_CHECK_ID).is_none()
        })
    }

    fn create_session(&mut self, index: Index, session: Session) -> Applied {
        let id = session.id;
        if let Err(error) = session::validate(&session, &self.catalog) {
            return Applied { response: Err(error), touched: Vec::new() };
        }
        let changes = SessionTopic::all_of(&session).map(|topic| StoreChange::Topic(Topic::Sessions(topic))).to_vec();
        self.sessions.insert(index, session);
        Applied { response: Ok(api::Response::SessionCreated(id)), touched: changes }
    }

    /// Returns the sessions that depend on a check which a registration sets to critical.
    fn sessions_with_critical_checks(&self, registration: &Registration) -> BTreeSet<SessionId> {
        let critical = registration.checks.iter().filter(|check| check.status.is_empty() || check.status == CRITICAL);
        let paths = critical.map(|check| {
            let node = if check.node.is_empty() { &registration.node.name } else { &check.node };
            (Name::of(node), Name::of(&check.id))
        });
        paths.flat_map(|path| self.sessions.of_check(&path).collect::<Vec<_>>()).collect()
    }

    /// Ends those of the sessions whose node or checks no longer allow them.
    fn end_invalid_sessions(&mut self, index: Index, mut affected: BTreeSet<SessionId>) -> Ended {
        let is_valid = |session: &Arc<Session>| session::validate(session, &self.catalog).is_ok();
        affected.retain(|id| !self.sessions.get(*id).is_some_and(is_valid));
        self.end_sessions(index, affected)
    }

    /// Ends sessions, as far as they exist: their keys are released or deleted, and get a lock delay.
    fn end_sessions(&mut self, index: Index, ids: impl IntoIterator<Item = SessionId>) -> Ended {
        let sessions: Vec<_> = ids.into_iter().filter_map(|id| self.sessions.remove(index, id)).collect();
        let mut ended = Ended::default();
        for session in &sessions {
            ended.topics.extend(SessionTopic::all_of(session).map(Topic::Sessions));
            self.end_queries(index, session.id, &mut ended);
        }
        ended.changes.extend(self.kv.end_sessions(index, sessions));
        ended
    }

    /// Records that the log's entry at `index` is not for the store but Raft's own.
    ///
    /// # Panics
    /// Panics if `index` was applied before: Raft returns each entry once.
    pub fn note_applied(&mut self, index: Index) {
        assert!(index > self.applied, "entry {index} is applied out of order, after entry {}", self.applied);
        self.applied = index;
    }

    /// Writes some of what large changes have left to be written, and removes some of the tombstones that were reaped. Returns
    /// whether there is more. It changes no answer.
    pub fn sweep(&mut self, sweeping: kv::Sweeping) -> bool {
        self.kv.sweep(sweeping)
    }

    /// Returns the log index of the last applied entry; 0 if there was none.
    #[must_use]
    pub fn index(&self) -> Index {
        self.applied
    }

    /// Returns the version of the protocol that is in force. A command may need no newer one, and has the effect that it has in this one:
    /// so an entry of the log changes the stores of all servers alike, whatever build they run.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Returns the visible index of the last applied entry. At least [`index`](Self::index).
    #[must_use]
    pub fn visible_index(&self) -> Index {
        Index(self.applied.0.saturating_add(self.shift))
    }

    /// Returns the visible index of the last restoration; 0 if there was none.
    #[must_use]
    pub fn restored_at(&self) -> Index {
        self.restored_at
    }

    /// Returns the answer to a query; `None` if the request is a write, or not about the store.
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

    /// Returns [`QueryResult::changed`] alone, which for the catalog needs no search.
    #[must_use]
    pub fn changed<'a>(&self, query: impl Into<StoreQuery<'a>>) -> Option<Index> {
        match query.into() {
            StoreQuery::Kv(request) => self.query_kv(request).map(|answer| answer.changed),
            StoreQuery::Txn(_) => None,
            query => Topic::of(query).map(|topic| self.changed_at(&topic)),
        }
    }

    /// Returns whether the result of a query may have changed after `index`, without a search.
    #[must_use]
    pub fn may_have_changed(&self, query: StoreQuery<'_>, index: Index) -> bool {
        match query {
            StoreQuery::Kv(_) => self.kv.changed().max(self.restored_at) > index,
            // Those that look for what is not there never block.
            StoreQuery::Prepared(_) | StoreQuery::Acl(_) => true,
            query => Topic::of(query).is_none_or(|topic| self.changed_at(&topic) > index),
        }
    }

    /// Returns whether a query goes through so much data that others should have their turn before the next of its kind.
    #[must_use]
    pub fn takes_long(&self, query: StoreQuery<'_>) -> bool {
        self.goes_through(query, LONG_QUERY)
    }

    /// Returns whether a query goes through at least so many rows.
    #[must_use]
    pub fn goes_through(&self, query: StoreQuery<'_>, rows: usize) -> bool {
        match query {
            StoreQuery::Kv(api::kv::Request::List { prefix, .. } | api::kv::Request::Keys { prefix, .. }) => {
                self.has_rows(prefix, rows)
            }
            // A page may have to skip any number of unreadable keys.
            StoreQuery::Kv(api::kv::Request::Page { page, .. }) => self.has_rows(&page.prefix, rows),
            StoreQuery::Session(api::session::Request::List { .. }) => self.sessions.iter().nth(rows).is_some(),
            StoreQuery::Acl(request) => self.tokens.lists(request, rows),
            // It goes through the services of all nodes.
            StoreQuery::Catalog(api::catalog::Request::At { .. }) => self.catalog.has_rows(&CatalogTopic::Nodes, rows),
            query => CatalogTopic::of(query).is_some_and(|topic| self.catalog.has_rows(&topic, rows)),
        }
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
            Request::Page { page, .. } => return Some(self.read_page(page, |_| true)),
            Request::Put { .. } | Request::PutWithTtl(_) | Request::Delete { .. } | Request::DeleteTree { .. } => {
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
        // Results that only a filter hides count as results: otherwise the index of a query for one service would move
        // with all others.
        let index = if self.catalog.is_vacant(&topic) { self.catalog.changed() } else { changed };
        let mut response = self.catalog.find(query)?;
        if let api::Response::Checks(read) = &mut response {
            read.value.iter_mut().for_each(|check| self.catalog.add_service_tags(check));
        }
        Some(QueryResult { index: index.max(changed).max(Index(1)), changed, reply: Ok(response) })
    }

    /// Counts what the catalog has.
    pub(crate) fn usage(&self) -> api::operator::Usage {
        let names: Vec<&str> =
            self.nodes().flat_map(|node| self.services_of(&node.name)).map(|service| &*service.name).collect();
        api::operator::Usage {
            nodes: self.nodes().count(),
            services: names.iter().collect::<BTreeSet<_>>().len(),
            instances: names.len(),
            servers: names.iter().filter(|name| **name == api::health::SERVER_SERVICE).count(),
        }
    }

    /// Returns a node of the catalog. The name is compared without regard to case.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.catalog.node(name)
    }

    /// Returns the node that `node` names, by its name or else by its ID.
    #[must_use]
    pub fn find_node(&self, node: &Node) -> Option<&Arc<Node>> {
        self.catalog.find_node(node)
    }

    /// Returns a service of a node by its ID.
    #[must_use]
    pub fn service(&self, node: &str, id: &str) -> Option<&Arc<Service>> {
        self.catalog.service(node, id)
    }

    /// Returns a check of a node, or of one of its services, by its ID.
    #[must_use]
    pub fn check(&self, node: &str, id: &str) -> Option<&Arc<Check>> {
        self.catalog.check(node, id)
    }

    /// Returns all nodes of the catalog by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.catalog.nodes()
    }

    /// Returns the services of a node by ID; none if the node does not exist.
    pub fn services_of(&self, node: &str) -> impl Iterator<Item = &Arc<Service>> {
        self.catalog.services_of(node)
    }

    /// Returns the checks of a node and of its services by ID; none if the node does not exist.
    pub fn checks_of(&self, node: &str) -> impl Iterator<Item = &Arc<Check>> {
        self.catalog.checks_of(node)
    }

    /// Returns the coordinate of a node, if known.
    #[must_use]
    pub fn coordinate(&self, node: &str) -> Option<&Coordinate> {
        self.catalog.coordinate(node)
    }

    /// Returns the index of the last change of the catalog, coordinates apart; 0 if there was none.
    #[must_use]
    pub fn catalog_changed(&self) -> Index {
        self.catalog.changed()
    }

    /// Returns whether this session exists, so that it may acquire locks.
    #[must_use]
    pub fn session_exists(&self, session: SessionId) -> bool {
        self.sessions.exists(session)
    }

    /// Returns the session with this ID.
    #[must_use]
    pub fn session(&self, session: SessionId) -> Option<&Arc<Session>> {
        self.sessions.get(session)
    }

    /// Returns all sessions by ID.
    pub fn sessions(&self) -> impl Iterator<Item = &Arc<Session>> {
        self.sessions.iter()
    }

    /// Returns the lock delay of a key; `None` if it can be locked as soon as nobody holds it.
    #[must_use]
    pub fn lock_delay(&self, key: &[u8]) -> Option<Delay> {
        self.kv.delay_of(key)
    }

    /// Returns all lock delays, in the byte order of their keys.
    pub fn lock_delays(&self) -> impl Iterator<Item = (&api::kv::Key, Delay)> {
        self.kv.delays_after(None)
    }

    /// Returns the lock delays that began after a visible index, each at least once.
    pub(crate) fn delays_since(&self, index: Index) -> impl Iterator<Item = Delay> {
        self.kv.delays_since(index)
    }

    /// Returns whether a key has this lock delay.
    pub(crate) fn has_delay(&self, delay: Delay) -> bool {
        self.kv.has_delay(delay)
    }

    /// Returns the keys whose lock delay is this one, but for those that large changes have left to be written.
    pub(crate) fn keys_with(&self, delay: Delay) -> impl Iterator<Item = &api::kv::Key> {
        self.kv.keys_with(delay)
    }

    /// Returns the settings of autopilot.
    #[must_use]
    pub fn autopilot(&self) -> &Autopilot {
        &self.autopilot
    }

    /// Returns them as clients see them. From [`Protocol::V9`] on the defaults are as old as the cluster: clients take 0 for no index.
    pub(crate) fn shown_autopilot(&self) -> Autopilot {
        let first = Index(u64::from(self.protocol >= Protocol::V9));
        let Autopilot { create_index, modify_index, .. } = self.autopilot;
        Autopilot {
            create_index: create_index.max(first),
            modify_index: modify_index.max(first),
            ..self.autopilot.clone()
        }
    }

    /// Returns whether a read of the keys that begin with `prefix` goes through at least so many rows. Some may have been deleted.
    #[must_use]
    pub fn has_rows(&self, prefix: &[u8], count: usize) -> bool {
        self.kv.has_rows(prefix, count)
    }

    /// Returns whether any key that begins with `prefix` is `wanted`.
    pub(crate) fn has_key_under(&self, prefix: &[u8], wanted: impl Fn(&[u8]) -> bool) -> bool {
        self.kv.entries_under(prefix).any(|row| wanted(row.key))
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn kv_len(&self) -> usize {
        self.kv.len()
    }

    /// Returns the index of the last change of any key; 0 if there was none.
    #[must_use]
    pub fn kv_changed(&self) -> Index {
        self.kv.changed()
    }

    /// Returns the number of tombstones: of keys, of tokens, and of topics of the catalog without results.
    #[must_use]
    pub fn tombstone_len(&self) -> usize {
        self.kv.tombstone_range().0 + self.catalog.tombstone_len() + self.tokens.tombstones().len()
    }

    /// Returns the index of the newest tombstone; `None` if there is nothing to reap.
    #[must_use]
    pub fn newest_tombstone(&self) -> Option<Index> {
        self.kv.tombstone_range().2.max(self.catalog.newest_tombstone()).max(self.tokens.tombstones().newest())
    }

    /// Returns the index of the oldest tombstone; `None` if there is nothing to reap.
    #[must_use]
    pub fn oldest_tombstone(&self) -> Option<Index> {
        let oldest = [self.kv.tombstone_range().1, self.catalog.oldest_tombstone(), self.tokens.tombstones().oldest()];
        oldest.into_iter().flatten().min()
    }
}

/// The number of rows from which on a query takes long.
const LONG_QUERY: usize = 256;

/// The changes from ending sessions.
#[derive(Debug, Default)]
struct Ended {
    topics: BTreeSet<Topic>,
    changes: Vec<StoreChange>,
}

/// Returns the result of a command that cannot fail.
fn done(ended: Ended, topics: BTreeSet<CatalogTopic>) -> Applied {
    let topics = topics.into_iter().map(Topic::Catalog).chain(ended.topics);
    let changes = topics.map(StoreChange::Topic).chain(ended.changes).collect();
    Applied { response: Ok(api::Response::Done(true)), touched: changes }
}

/// Shows numbers only: a store may hold gigabytes, and ends up in the `Debug` of whatever holds a clone.
impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("applied", &self.applied.0)
            .field("kv_len", &self.kv_len())
            .field("kv_changed", &self.kv_changed().0)
            .field("tombstone_len", &self.tombstone_len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_entries_move_only_the_index() {
        let mut store = Store::default();
        store.note_applied(Index(1));
        store.note_applied(Index(4));
        assert_eq!(store.index(), Index(4));
        assert_eq!(store.kv_changed(), Index(0));
    }

    #[test]
    #[should_panic(expected = "entry 4 is applied out of order, after entry 4")]
    fn entry_cannot_be_applied_twice() {
        let mut store = Store::default();
        store.note_applied(Index(4));
        store.apply(Index(4), Command::ReapTombstones { up_to: Index(2) });
    }

    #[test]
    fn store_is_send_and_sync() {
        fn shared<T: Clone + Send + Sync + 'static>() {}
        shared::<Store>();
    }

    #[test]
    fn debug_shows_no_data() {
        assert_eq!(
            format!("{:?}", Store::default()),
            "Store { applied: 0, kv_len: 0, kv_changed: 0, tombstone_len: 0, .. }"
        );
    }
}
