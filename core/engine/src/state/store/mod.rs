//! The replicated state, which every server computes by applying the log.
//!
//! [`Store::apply`] is a total function of the state, an index and a command. It uses no clock and no randomness, so
//! all servers that apply the same log hold the same store. [`Store::read`] never modifies the store.
//!
//! All tables are persistent maps. A clone shares all data with the original and only increments a few reference
//! counts. A later change copies only the path to the changed row. Published views, snapshots and re-evaluations of
//! blocked queries each use a clone, so they never wait for a lock.
//!
//! # Indexes
//!
//! Every change carries the visible index (see below) of the log entry that made it. A [`QueryResult`] has two indexes.
//! The *reported* index (`index`) goes to the client, which passes it back as `?index=` to wait for a newer result. The
//! *precise* index (`changed`) decides whether a blocked query wakes.
//!
//! The two indexes differ only for empty results, where the client gets the index of the table's last change. That
//! index may be far ahead of any change that affects the query. This is safe, because any later change to the result
//! has an even higher index. Neither index ever decreases for the same query, even after a deletion (see
//! `tombstone.rs`).
//!
//! A client never gets an index below 1, because 0 means "do not wait". A client that waits at index 1 would miss a
//! change made at index 1. However, no such change exists, because the first log entry is always a raft configuration
//! and never a command.
//!
//! # Restores
//!
//! A restore replaces all tables with an image from this cluster or from another cluster. The image's entries keep
//! their indexes, which may be higher than any index of this cluster. However, the indexes that clients see must never
//! decrease. Clients therefore see the *visible* index of a log entry, which is its log index plus a *shift*. Each
//! restore raises the shift, so that the restore's visible index exceeds all indexes in the image and all indexes
//! reported so far. An image from another log also raises the index to the time of day in microseconds. In later
//! query results, both the reported and the precise index are at least the restore's index, so all blocked queries wake.
//!
//! Create and modify indexes, `cas` conditions and tombstones all use visible indexes. The only exceptions are
//! [`Store::index`] and values that are documented as log indexes. A restore drops all earlier tombstones, because
//! clients no longer get an index below the index of the restore.
//!
//! A client may read a `cas` index before a restore and use it afterwards. If the entry in the image happens to have
//! the same modify index, the check succeeds by accident. This is the cost of keeping the image's indexes, which users
//! of snapshot archives expect.

pub mod acl;
mod backlog;
pub mod catalog;
pub(crate) mod changes;
mod check_results;
pub mod command;
mod contents;
mod copy_on_write;
pub mod enrollment;
pub(crate) mod epochs;
pub mod expiry;
mod growth;
pub mod history;
pub mod image;
pub mod kv;
mod latest_writes;
mod layout;
mod legacy;
mod lock;
mod paging;
pub mod prepared;
mod provenance;
mod query;
mod quota_grace;
mod reads;
mod restore;
pub(crate) mod results;
mod rows;
mod session;
mod size;
mod table;
mod tombstone;
pub mod txn;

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

pub use command::Command;
pub use contents::{Contents, Inconsistent};
pub use enrollment::Founding;
pub(crate) use growth::Tier;
pub(crate) use layout::{grace_entry, split_epoch, with_epoch};
pub use lock::Delay;
pub use provenance::Provenance;
pub use query::{StoreQuery, Topic};
pub(crate) use quota_grace::QuotaGrace;
pub use restore::Candidate;
pub(crate) use restore::index_at;
pub use session::SessionTopic;

use acl::Tokens;
use catalog::{Catalog, CatalogTopic, Name};
use copy_on_write::CopyOnWrite;
use prepared::Queries;
use restore::Staging;
use session::Sessions;
use uuid::Uuid;

/// The replicated state. Cloning is O(1).
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Store {
    /// The log index of the last applied entry. Never decreases.
    applied: Index,
    /// The offset that is added to a log index to get the index that clients see. A snapshot restore can raise the
    /// offset, and it never decreases.
    shift: u64,
    /// The index of the last snapshot restore, as clients see it, or 0 if there was no restore.
    restored_at: Index,
    /// The ID of the last restore, if any.
    restored: Option<Uuid>,
    /// The IDs of the datacenters whose snapshots this cluster was rebuilt from, oldest first.
    ancestors: Vec<Uuid>,
    /// The restore in progress.
    staging: Option<Staging>,
    kv: kv::Table,
    history: history::History,
    catalog: CopyOnWrite<Catalog>,
    sessions: Sessions,
    queries: Queries,
    tokens: CopyOnWrite<Tokens>,
    enrollment: Option<Arc<enrollment::Table>>,
    /// The autopilot settings.
    autopilot: Autopilot,
    /// The active protocol version.
    protocol: Protocol,
    /// The results of forwarded writes. The agent updates them, because they are not part of a [`Command`].
    pub(crate) results: results::WriteResults,
    /// The recent epochs of the log. The agent updates them too.
    pub(crate) epochs: epochs::Epochs,
    /// The suspension of the default quota. The leader's [`grace_entry`] decides it.
    pub(crate) quota_grace: QuotaGrace,
    /// Whether the data is older than protocol 13, which made the default quota follow soft memory limits.
    predates_soft_limits: bool,
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The response for the client that sent the command.
    pub response: Result<api::Response, api::Error>,
    /// The changes to report to watchers, without duplicates. Empty if nothing changed.
    pub touched: Vec<StoreChange>,
}

/// A change to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreChange {
    /// The key was written, locked, unlocked or deleted.
    Key(api::kv::Key),
    /// Many keys with this prefix were deleted or unlocked.
    Tree(api::kv::Key),
    /// The results of the queries on this topic have changed.
    Topic(Topic),
    /// The whole state was replaced.
    Everything,
}

/// The result of a query.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryResult {
    /// The index for the client (`X-Consul-Index`). At least 1, and at least `changed`.
    pub index: Index,
    /// The last index at which this result may have changed. A query that waits at the index `asked` is answered once
    /// `changed > asked`.
    ///
    /// This index advances exactly when the result changes, with these exceptions:
    ///
    /// - Reaping tombstones may raise it, but not beyond the table's last change.
    /// - A restore counts as a change to every result.
    /// - A query that never blocks has the highest possible index.
    /// - A catalog change counts even if a filter hides it. See [`CatalogTopic`].
    pub changed: Index,
    /// The reply, without its metadata.
    pub reply: api::Reply,
}

impl QueryResult {
    /// Returns whether the result has no rows or is an error.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reply.as_ref().map_or(true, |response| response.rows() == Some(0))
    }

    /// Converts the result to the reply for the client. The reply gets the metadata `meta` and the result's index.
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
    /// Applies the command at this log index. Any command can be applied to any store. A command that is invalid for
    /// the current state changes nothing, but still gets a response.
    ///
    /// # Panics
    /// Panics if `index` has already been applied. Raft delivers each entry only once.
    pub fn apply(&mut self, index: Index, command: Command) -> Applied {
        self.note_applied(index);
        let index = self.visible_index();
        if self.history.is_on() { self.execute_with_history(index, command) } else { self.execute(index, command) }
    }

    /// Applies a command without recording its effect in the key history. `index` is the command's index as clients see
    /// it (the visible index).
    fn execute(&mut self, index: Index, command: Command) -> Applied {
        match command.upgraded() {
            command @ (Command::Stamped(_) | Command::History(_)) => self.execute_with_history(index, command),
            Command::RegisterV1(_) => unreachable!("the command was converted to its current version above"),
            Command::Kv(command) => self.kv.apply(index, command, &self.sessions, self.protocol),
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
            // Deregistering a missing row succeeds.
            Command::Deregister(what) => {
                let affected = self.sessions.of_node(&Name::of(&what.node)).collect();
                let topics = self.catalog.deregister(index, &what);
                done(self.end_invalid_sessions(index, affected), topics)
            }
            Command::UpdateCoordinates(nodes) => done(Ended::default(), self.catalog.update_coordinates(index, nodes)),
            Command::CreateSession(session) => self.create_session(index, *session),
            Command::DestroySession { id, .. } => done(self.end_sessions(index, [id]), BTreeSet::new()),
            Command::BindSessions { agent, sessions } => {
                self.sessions.bind(&sessions, agent);
                done(Ended::default(), BTreeSet::new())
            }
            Command::EndLockDelays(keys) => {
                keys.iter().for_each(|(key, since)| self.kv.end_delay(key, *since));
                Applied { response: Ok(api::Response::Done(true)), touched: Vec::new() }
            }
            Command::Txn(ops) => self.transact(index, ops),
            Command::Prepared(command) => self.prepare(index, command),
            Command::Acl(command) => self.change_tokens(index, command),
            Command::Enrollment(command) => self.change_enrollment(index, *command),
            Command::Restore { id, step } => self.apply_restore(id, step),
            Command::Upgrade { to } => {
                if legacy::upgrade_assumes_acl_bootstrap(self.protocol, to) {
                    self.tokens.assume_bootstrapped(self.restored_at);
                }
                self.suspend_quota_at_upgrade(to);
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

    /// Returns whether the store refuses a write that would give a check to another owner.
    pub(crate) fn keeps_check_owners(&self) -> bool {
        legacy::checks_keep_their_owner(self.protocol)
    }

    /// Detects whether registering `node` is a rename. If so, returns the stored node, which has the same ID but
    /// another name. A node that runs an agent is never renamed this way, because gossip manages it.
    pub(crate) fn renamed_by(&self, node: &Node) -> Option<&Arc<Node>> {
        if !legacy::renames_nodes(self.protocol)
            || self.node(&node.name).is_some()
            || Uuid::try_parse(&node.id).is_err()
        {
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

    /// Finds the checks that a registration sets to critical, and returns the sessions that depend on those checks.
    fn sessions_with_critical_checks(&self, registration: &Registration) -> BTreeSet<SessionId> {
        let critical = registration.checks.iter().filter(|check| check.status.is_empty() || check.status == CRITICAL);
        let paths = critical.map(|check| {
            let node = if check.node.is_empty() { &registration.node.name } else { &check.node };
            (Name::of(node), Name::of(&check.id))
        });
        paths.flat_map(|path| self.sessions.of_check(&path).collect::<Vec<_>>()).collect()
    }

    /// Ends each session in `affected` whose node or checks are no longer valid.
    fn end_invalid_sessions(&mut self, index: Index, mut affected: BTreeSet<SessionId>) -> Ended {
        let is_valid = |session: &Arc<Session>| session::validate(session, &self.catalog).is_ok();
        affected.retain(|id| !self.sessions.get(*id).is_some_and(is_valid));
        self.end_sessions(index, affected)
    }

    /// Ends the given sessions, ignoring unknown IDs. Their keys are released or deleted, and get a lock delay.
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

    /// Advances the applied index past a raft-internal log entry that has no command for the store.
    ///
    /// # Panics
    /// Panics if `index` has already been applied. Raft delivers each entry only once.
    pub fn note_applied(&mut self, index: Index) {
        assert!(index > self.applied, "entry {index} is applied out of order, after entry {}", self.applied);
        self.applied = index;
    }

    /// Performs one step of background cleanup, and returns whether work remains. Large changes, such as prefix
    /// deletions, are written to the rows gradually, and each step updates some of those rows. Each step also removes
    /// some expired tombstones. Cleanup never changes a query's result.
    pub fn sweep(&mut self, sweeping: kv::Sweeping) -> bool {
        self.kv.sweep(sweeping)
    }

    /// Returns the log index of the last applied entry, or 0 if there is none.
    #[must_use]
    pub fn index(&self) -> Index {
        self.applied
    }

    /// Returns the active protocol version. Commands must not require a newer version, and their effect depends only on
    /// the active version. A log entry therefore has the same effect on all servers, regardless of their release.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Returns the index that clients see for the last applied entry. After a snapshot restore, it can be higher than
    /// the log index ([`index`](Self::index)). It is never lower.
    #[must_use]
    pub fn visible_index(&self) -> Index {
        Index(self.applied.0.saturating_add(self.shift))
    }

    /// Returns the client-visible index of the last snapshot restore, or 0 if there was none.
    #[must_use]
    pub fn restored_at(&self) -> Index {
        self.restored_at
    }

    /// Counts the nodes, services, instances and servers in the catalog.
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

    /// Returns the catalog node with this name, ignoring case.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.catalog.node(name)
    }

    /// Looks up the stored version of `node` by name, or by ID if the name is empty.
    #[must_use]
    pub fn find_node(&self, node: &Node) -> Option<&Arc<Node>> {
        self.catalog.find_node(node)
    }

    /// Returns the service with this ID on a node.
    #[must_use]
    pub fn service(&self, node: &str, id: &str) -> Option<&Arc<Service>> {
        self.catalog.service(node, id)
    }

    /// Returns the node check or service check with this ID on a node.
    #[must_use]
    pub fn check(&self, node: &str, id: &str) -> Option<&Arc<Check>> {
        self.catalog.check(node, id)
    }

    /// Returns all catalog nodes, sorted by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.catalog.nodes()
    }

    /// Returns the services of a node, sorted by ID. The result is empty if the node does not exist.
    pub fn services_of(&self, node: &str) -> impl Iterator<Item = &Arc<Service>> {
        self.catalog.services_of(node)
    }

    /// Returns the checks of a node and of its services, sorted by ID. The result is empty if the node does not exist.
    pub fn checks_of(&self, node: &str) -> impl Iterator<Item = &Arc<Check>> {
        self.catalog.checks_of(node)
    }

    /// Returns the IDs of a service's checks.
    pub(crate) fn check_ids_of(&self, node: &str, service_id: &str) -> Vec<catalog::Name> {
        self.catalog.check_ids_of(node, service_id)
    }

    /// Returns the coordinate of a node, if known.
    #[must_use]
    pub fn coordinate(&self, node: &str) -> Option<&Coordinate> {
        self.catalog.coordinate(node)
    }

    /// Returns the index of the last change to the catalog, or 0 if there was none. Changes to coordinates do not
    /// count.
    #[must_use]
    pub fn catalog_changed(&self) -> Index {
        self.catalog.changed()
    }

    /// Returns whether this session exists and can therefore acquire locks.
    #[must_use]
    pub fn session_exists(&self, session: SessionId) -> bool {
        self.sessions.exists(session)
    }

    /// Returns the session with this ID.
    #[must_use]
    pub fn session(&self, session: SessionId) -> Option<&Arc<Session>> {
        self.sessions.get(session)
    }

    /// Returns all sessions, sorted by ID.
    pub fn sessions(&self) -> impl Iterator<Item = &Arc<Session>> {
        self.sessions.iter()
    }

    /// Returns the sessions that depend on a check.
    pub(crate) fn sessions_of_check(&self, node: &str, check: &str) -> impl Iterator<Item = &Arc<Session>> {
        let ids: Vec<SessionId> = self.sessions.of_check(&(Name::of(node), Name::of(check))).collect();
        ids.into_iter().filter_map(|id| self.session(id))
    }

    /// Returns the locked keys, in no useful order. The result may contain keys whose deletion is pending.
    pub(crate) fn locked_keys(&self) -> impl Iterator<Item = &api::kv::Key> {
        self.kv.locks().all_held()
    }

    /// Returns the number of keys that a session holds.
    pub(crate) fn count_locks_of(&self, session: SessionId) -> usize {
        self.kv.locks().count_held_by(session)
    }

    /// Returns the entry of a key without its value.
    pub(crate) fn lock_entry(&self, key: &[u8]) -> Option<api::kv::Entry> {
        self.kv.entry(key).map(|row| row.without_value())
    }

    /// Returns the entry of a key, which shares its value with the store.
    pub(crate) fn shared_entry(&self, key: &[u8]) -> Option<api::kv::Entry> {
        self.kv.entry(key).map(|row| row.entry())
    }

    /// Returns the lock delay of a key. `None` means that the key can be locked as soon as it has no holder.
    #[must_use]
    pub fn lock_delay(&self, key: &[u8]) -> Option<Delay> {
        self.kv.delay_of(key)
    }

    /// Returns all lock delays, in the byte order of their keys.
    pub fn lock_delays(&self) -> impl Iterator<Item = (&api::kv::Key, Delay)> {
        self.kv.delays_after(None)
    }

    /// Returns the lock delays that began after `index`, which is a client-visible index. The result may contain
    /// duplicates.
    pub(crate) fn delays_since(&self, index: Index) -> impl Iterator<Item = Delay> {
        self.kv.delays_since(index)
    }

    /// Returns whether any key has a lock delay.
    pub(crate) fn has_delays(&self) -> bool {
        self.kv.has_delays()
    }

    /// Returns whether any key has this lock delay.
    pub(crate) fn has_delay(&self, delay: Delay) -> bool {
        self.kv.has_delay(delay)
    }

    /// Returns the keys that have this lock delay. A key is omitted while its delay is still in the backlog of large
    /// changes and has not been written to its row.
    pub(crate) fn keys_with(&self, delay: Delay) -> impl Iterator<Item = &api::kv::Key> {
        self.kv.keys_with(delay)
    }

    /// Returns the autopilot settings.
    #[must_use]
    pub fn autopilot(&self) -> &Autopilot {
        &self.autopilot
    }

    /// Returns the autopilot settings as shown to clients. From [`Protocol::V9`] on, the default settings have index 1,
    /// because clients treat 0 as no index.
    pub(crate) fn shown_autopilot(&self) -> Autopilot {
        let first = Index(u64::from(legacy::default_autopilot_has_index(self.protocol)));
        let Autopilot { create_index, modify_index, .. } = self.autopilot;
        Autopilot {
            create_index: create_index.max(first),
            modify_index: modify_index.max(first),
            ..self.autopilot.clone()
        }
    }

    /// Returns whether reading the keys with `prefix` scans at least `count` rows. The scanned rows may include deleted
    /// keys.
    #[must_use]
    pub fn has_rows(&self, prefix: &[u8], count: usize) -> bool {
        self.kv.has_rows(prefix, count)
    }

    /// Estimates whether reading all `prefixes` scans at least `count` rows in total. With `n` prefixes, returns `true`
    /// if any one prefix has at least `count / n` rows.
    pub(crate) fn has_rows_under_any<'a>(
        &self,
        mut prefixes: impl Iterator<Item = &'a [u8]> + Clone,
        count: usize,
    ) -> bool {
        let share = count.div_ceil(prefixes.clone().count().max(1));
        prefixes.any(|prefix| self.has_rows(prefix, share))
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn kv_len(&self) -> usize {
        self.kv.len()
    }

    /// Returns the index of the last change to any key, or 0 if there was none.
    #[must_use]
    pub fn kv_changed(&self) -> Index {
        self.kv.changed()
    }

    /// Returns the total number of tombstones for keys, tokens and empty catalog topics.
    #[must_use]
    pub fn tombstone_len(&self) -> usize {
        self.kv.tombstone_range().0 + self.catalog.tombstone_len() + self.tokens.tombstones().len()
    }

    /// Returns the index of the newest tombstone, or `None` if there is nothing to reap.
    #[must_use]
    pub fn newest_tombstone(&self) -> Option<Index> {
        self.kv.newest_tombstone().max(self.catalog.newest_tombstone()).max(self.tokens.tombstones().newest())
    }

    /// Returns the index of the oldest tombstone, or `None` if there is nothing to reap.
    #[must_use]
    pub fn oldest_tombstone(&self) -> Option<Index> {
        let oldest = [self.kv.tombstone_range().1, self.catalog.oldest_tombstone(), self.tokens.tombstones().oldest()];
        oldest.into_iter().flatten().min()
    }
}

/// The number of scanned rows at which a query counts as expensive.
pub(crate) const LONG_QUERY: usize = 256;

/// The changes that result from ending sessions.
#[derive(Debug, Default)]
struct Ended {
    topics: BTreeSet<Topic>,
    changes: Vec<StoreChange>,
}

/// Builds the successful result of an infallible command. The result lists the changes in `ended` and the changed
/// catalog `topics`.
fn done(ended: Ended, topics: BTreeSet<CatalogTopic>) -> Applied {
    let topics = topics.into_iter().map(Topic::Catalog).chain(ended.topics);
    let changes = topics.map(StoreChange::Topic).chain(ended.changes).collect();
    Applied { response: Ok(api::Response::Done(true)), touched: changes }
}

/// Prints only counts and indexes. A store may hold gigabytes, and it appears in the `Debug` output of every type that
/// holds a clone.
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
