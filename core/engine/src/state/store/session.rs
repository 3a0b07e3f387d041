//! The table of sessions. `kv.rs` and `lock.rs` handle the locks that sessions hold.
//!
//! Clients never see a session change, so a query's result changes only when a matching session is created or destroyed.
//! As in Consul, every response carries the table's index: the index of the last change to any session.
//!
//! If a blocking query's result is not empty, the query wakes only when a matching session is created or destroyed. If
//! the result is empty, the query wakes whenever the table's index advances. The table needs no tombstones, because its
//! index never decreases and spurious wakeups are harmless.

use std::sync::Arc;

use imbl::ordmap::Entry;
use imbl::{OrdMap, OrdSet};

use super::catalog::{Catalog, Name};
use super::size::{self, Count};
use super::table::after;
use crate::api::health::CRITICAL;
use crate::api::session::{Request, Session};
use crate::api::{Error, Read, Response};
use crate::id::{Index, PeerId, SessionId};

/// The sessions that a query reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SessionTopic {
    /// All sessions.
    All,
    /// The sessions of a node.
    Node(Name),
    /// The session with this ID.
    One(SessionId),
}

impl SessionTopic {
    /// Returns the topic of a query, or `None` if the request is a write or has an invalid session ID.
    #[must_use]
    pub fn of(request: &Request) -> Option<Self> {
        match request {
            Request::Info { id, .. } => SessionId::parse(id).map(Self::One),
            Request::Node { node, .. } => Some(Self::Node(Name::of(node))),
            Request::List { .. } => Some(Self::All),
            write => {
                debug_assert!(!write.is_read(), "a read needs a topic, or its blocking queries never wake");
                None
            }
        }
    }

    /// Returns all topics that include a session.
    pub(super) fn all_of(session: &Session) -> [Self; 3] {
        [Self::All, Self::Node(Name::of(&session.node)), Self::One(session.id)]
    }
}

/// The sessions of one node. Never empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct NodeSessions {
    ids: OrdSet<SessionId>,
    /// The last index at which one of the node's sessions was created or destroyed.
    changed: Index,
}

/// The key of a check: its node and its ID.
type Path = (Name, Name);

/// The table of sessions. Invariants:
///
/// - `by_node` and `by_check` index exactly the existing sessions, by their node and by each of their checks.
/// - For each session, `1 <= create_index <= changed of its node <= changed`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sessions {
    by_id: OrdMap<SessionId, Arc<Session>>,
    by_node: OrdMap<Name, NodeSessions>,
    by_check: OrdMap<Path, OrdSet<SessionId>>,
    /// The index of the most recent write that created or destroyed a session.
    changed: Index,
    /// The estimated memory of the sessions.
    bytes: u64,
}

impl Sessions {
    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || self.iter().map(|session| size::of_session(session)))
    }

    /// Returns whether this session exists.
    pub(super) fn exists(&self, session: SessionId) -> bool {
        self.by_id.contains_key(&session)
    }

    /// Returns the session with this ID.
    pub(super) fn get(&self, session: SessionId) -> Option<&Arc<Session>> {
        self.by_id.get(&session)
    }

    /// Returns all sessions, sorted by ID.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Session>> {
        self.by_id.values()
    }

    /// Returns the index at which any session was last created or destroyed, or 0 if there never was a session.
    pub(super) fn changed(&self) -> Index {
        self.changed
    }

    /// Returns the last index at which the result of a query may have changed.
    pub(super) fn changed_at(&self, topic: &SessionTopic) -> Index {
        let precise = match topic {
            SessionTopic::All => None,
            SessionTopic::Node(name) => self.by_node.get(name).map(|node| node.changed),
            SessionTopic::One(id) => self.by_id.get(id).map(|session| session.create_index),
        };
        precise.unwrap_or(self.changed)
    }

    /// Returns the sessions that a topic covers, sorted by ID.
    pub(super) fn find(&self, topic: &SessionTopic) -> Response {
        Response::Sessions(Read::new(match topic {
            SessionTopic::All => self.by_id.values().cloned().collect(),
            SessionTopic::Node(name) => self.of_node(name).filter_map(|id| self.by_id.get(&id).cloned()).collect(),
            SessionTopic::One(id) => self.by_id.get(id).cloned().into_iter().collect(),
        }))
    }

    /// Returns the IDs of a node's sessions, in order.
    pub(super) fn of_node(&self, name: &Name) -> impl Iterator<Item = SessionId> {
        self.by_node.get(name).into_iter().flat_map(|node| node.ids.iter().copied())
    }

    /// Returns the IDs of the sessions that depend on a check, in order.
    pub(super) fn of_check(&self, path: &Path) -> impl Iterator<Item = SessionId> {
        self.by_check.get(path).into_iter().flatten().copied()
    }

    /// Adds a session at `index`.
    pub(super) fn insert(&mut self, index: Index, mut session: Session) {
        session.create_index = index;
        self.changed = index;
        let node = self.add(session);
        node.changed = index;
    }

    fn add(&mut self, session: Session) -> &mut NodeSessions {
        let name = Name::of(&session.node);
        for check in &session.checks {
            self.by_check.entry((name.clone(), Name::of(check))).or_default().insert(session.id);
        }
        let id = session.id;
        self.bytes += size::of_session(&session);
        if let Some(replaced) = self.by_id.insert(id, Arc::new(session)) {
            self.bytes -= size::of_session(&replaced);
        }
        let node = self.by_node.entry(name).or_default();
        node.ids.insert(id);
        node
    }

    /// Sets the agent of each session in `ids` that exists and has none.
    pub(super) fn bind(&mut self, ids: &[SessionId], agent: PeerId) {
        for id in ids {
            if let Some(session) = self.by_id.get_mut(id).filter(|session| session.agent.is_none()) {
                Arc::make_mut(session).agent = Some(agent);
            }
        }
    }

    /// Removes a session at `index`.
    pub(super) fn remove(&mut self, index: Index, id: SessionId) -> Option<Arc<Session>> {
        let session = self.by_id.remove(&id)?;
        self.bytes -= size::of_session(&session);
        self.changed = index;
        let name = Name::of(&session.node);
        for check in &session.checks {
            if let Entry::Occupied(mut ids) = self.by_check.entry((name.clone(), Name::of(check))) {
                ids.get_mut().remove(&id);
                if ids.get().is_empty() {
                    ids.remove();
                }
            }
        }
        if let Entry::Occupied(mut node) = self.by_node.entry(name) {
            node.get_mut().ids.remove(&id);
            node.get_mut().changed = index;
            if node.get().ids.is_empty() {
                node.remove();
            }
        }
        Some(session)
    }

    /// Marks every session as changed at `index`, and returns the table. Called after a snapshot restore at that index.
    pub(super) fn restored(self, index: Index) -> Self {
        Self { changed: index, ..self }
    }

    /// Returns the sessions in ID order, starting after `id` if given. Seeking takes O(log n).
    pub(super) fn after(&self, id: Option<SessionId>) -> impl Iterator<Item = (&SessionId, &Arc<Session>)> {
        after(&self.by_id, id.as_ref())
    }

    /// Returns pairs of a node name and the index of the last change to that node's sessions. If `name` is given,
    /// starts after that node.
    pub(super) fn node_changes_after(&self, name: Option<&Name>) -> impl Iterator<Item = (&Name, Index)> {
        after(&self.by_node, name).map(|(name, node)| (name, node.changed))
    }

    /// Restores a session from a snapshot. Sessions must be loaded in ID order.
    pub(super) fn load(&mut self, session: Session) -> Result<(), &'static str> {
        if self.by_id.get_max().is_some_and(|(last, _)| *last >= session.id) {
            return Err("sessions are duplicated or not sorted by ID");
        }
        if session.create_index == Index(0) {
            return Err("a session has an invalid create index");
        }
        let created = session.create_index;
        self.changed = self.changed.max(created);
        let node = self.add(session);
        node.changed = node.changed.max(created);
        Ok(())
    }

    /// Restores the index of the session table's last change from a snapshot. Call this after all sessions have been
    /// loaded.
    pub(super) fn load_changed(&mut self, changed: Index) -> Result<(), &'static str> {
        if changed < self.changed {
            return Err("a session's create index is higher than the session table's modify index");
        }
        self.changed = changed;
        Ok(())
    }

    /// Restores, from a snapshot, the index of the last change to a node's sessions. All sessions must be loaded first.
    pub(super) fn load_node_changed(&mut self, name: &Name, changed: Index) -> Result<(), &'static str> {
        let limit = self.changed;
        let node = self.by_node.get_mut(name).filter(|node| (node.changed..=limit).contains(&changed));
        node.ok_or("the sessions of a node have an invalid modify index")?.changed = changed;
        Ok(())
    }
}

/// Checks that the session's node and checks exist, and that no check is critical.
pub(super) fn validate(session: &Session, catalog: &Catalog) -> Result<(), Error> {
    if catalog.node(&session.node).is_none() {
        return Err(Error::MissingNodeRegistration);
    }
    for id in &session.checks {
        match catalog.check(&session.node, id) {
            None => return Err(Error::MissingCheckRegistration(id.clone())),
            Some(check) if check.status == CRITICAL => return Err(Error::CriticalCheck(id.clone())),
            Some(_) => {}
        }
    }
    Ok(())
}
