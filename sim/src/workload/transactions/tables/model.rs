//! A model of the store's commands: keys, locks, sessions, prepared queries, transactions and restores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{Node, Registration};
use lictor_core::api::kv::{Entry, Key, Lifetime};
use lictor_core::api::operator::Autopilot;
use lictor_core::api::prepared::Query;
use lictor_core::api::session::{Behavior, Session};
use lictor_core::api::txn::{OpError, OpResult, Outcome};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::id::{Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::store::catalog::Name;
use lictor_core::store::kv::{self, Mode};
use lictor_core::store::prepared::{self, QueryTopic};
use lictor_core::store::txn::Op;
use lictor_core::store::{Command, Delay, SessionTopic, Topic, expiry};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::catalog::{Catalog, path};

/// The expected contents of a store. `applied` is a raft log index. All other indexes are the client-visible ones,
/// which a restore may shift.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub(super) applied: Index,
    shift: u64,
    pub(super) restored_at: Index,
    pub(super) protocol: Protocol,
    pub(super) keys: BTreeMap<Key, Arc<Entry>>,
    pub(super) tombstones: BTreeMap<Key, Index>,
    /// The highest index among the key tombstones that have been reaped.
    pub(super) floor: Index,
    pub(super) keys_changed: Index,
    pub(super) delays: BTreeMap<Key, Delay>,
    /// The time on the expiry clock.
    pub(super) clock: Duration,
    /// The deadline and TTL of each key. If a key is deleted with its session, the TTL remains until its deadline.
    ttls: BTreeMap<Key, (Duration, Lifetime)>,
    pub(super) catalog: Catalog,
    pub(super) sessions: BTreeMap<SessionId, Arc<Session>>,
    /// The last change to the sessions of each node, by lowercase name.
    pub(super) node_sessions_changed: BTreeMap<String, Index>,
    pub(super) sessions_changed: Index,
    pub(super) queries: BTreeMap<Uuid, Arc<Query>>,
    pub(super) queries_changed: Index,
    pub(super) autopilot: Autopilot,
    /// The keys that the last command changed.
    pub(super) touched_keys: BTreeSet<Key>,
    /// The topics that the last command changed.
    pub(super) touched: BTreeSet<Topic>,
}

impl Model {
    /// Returns the index of the last command as clients see it. This is the log index plus an offset, which a snapshot
    /// restore can raise.
    pub(super) const fn index(&self) -> Index {
        Index(self.applied.0 + self.shift)
    }

    /// Applies the next command, and returns the expected reply. The errors in a transaction's outcome have no text.
    pub(super) fn apply(&mut self, command: &Command) -> Reply {
        self.applied = self.applied.next();
        (self.touched_keys, self.touched) = Default::default();
        if let Command::Expiry(command) = command
            && let expiry::Command::Put { stamp: Some(stamp), .. } | expiry::Command::Advance { stamp, .. } = &**command
            && stamp.restored_at == self.restored_at
        {
            self.clock = self.clock.max(stamp.clock);
        }
        let mut next = self.clone();
        let response = next.execute(command)?;
        if !matches!(&response, Response::Txn(outcome) if !outcome.faults.is_empty()) {
            *self = next;
            let invalid = self.sessions.values().filter(|session| self.check_session(session).is_err());
            invalid.map(|session| session.id).collect::<Vec<_>>().into_iter().for_each(|id| self.end_session(id));
            self.touched.extend(std::mem::take(&mut self.catalog.touched).into_iter().map(Topic::Catalog));
        }
        Ok(response)
    }

    fn execute(&mut self, command: &Command) -> Reply {
        let index = self.index();
        match command {
            Command::Kv(command) => return self.write(command).map(Response::Done),
            Command::Expiry(command) => return self.expire(command).map(Response::Done),
            Command::Txn(ops) => return Ok(Response::Txn(self.transact(ops))),
            Command::Prepared(command) => return self.prepare(command),
            Command::Register(registration) => self.catalog.register(index, registration)?,
            Command::RegisterKeepingNode(given) => {
                let stored = self.catalog.rows.nodes.get(&given.node.name.to_lowercase());
                let node = stored.map_or_else(|| given.node.clone(), |node| Node::clone(node));
                self.catalog.register(index, &Registration { node, ..Registration::clone(given) })?;
            }
            Command::Deregister(what) => self.catalog.deregister(index, what),
            Command::UpdateCoordinates(all) => all.iter().for_each(|it| self.catalog.update_coordinate(index, it)),
            Command::CreateSession(session) => {
                self.check_session(session)?;
                self.note_session(session);
                self.sessions.insert(session.id, Arc::new(Session { create_index: index, ..Session::clone(session) }));
                return Ok(Response::SessionCreated(session.id));
            }
            Command::DestroySession { id, .. } => self.end_session(*id),
            Command::EndLockDelays(ended) => self.delays.retain(|key, it| !ended.contains(&(key.clone(), it.since))),
            Command::ReapTombstones { up_to } => {
                self.floor = self.tombstones.values().copied().filter(|at| at <= up_to).fold(self.floor, Ord::max);
                self.tombstones.retain(|_, at| *at > *up_to);
                self.catalog.reap(*up_to);
            }
            Command::SetAutopilot { settings, cas } => {
                // From protocol 9 on, clients see the default settings at index 1.
                let Autopilot { create_index, modify_index, .. } = self.autopilot;
                let is_default = modify_index == Index(0);
                let first = if self.protocol >= Protocol::V9 { Index(1) } else { Index(0) };
                if cas.is_some_and(|cas| cas != modify_index && !(is_default && cas == first)) {
                    return Ok(Response::Done(false));
                }
                let created = [create_index, first, index].into_iter().find(|it| *it > Index(0)).unwrap_or(index);
                self.autopilot = Autopilot { create_index: created, modify_index: index, ..settings.clone() };
            }
            Command::Upgrade { to } => {
                self.protocol = self.protocol.max(*to);
                self.catalog.has_version_9 = self.protocol >= Protocol::V9;
            }
            // The chunks of a restore have no effect until `restore` is called.
            _ => {}
        }
        Ok(Response::Done(true))
    }

    /// Restores the snapshot `image`, replacing the model's contents. The restore takes effect at the index of the last
    /// applied command.
    pub(super) fn restore(&mut self, image: &Self) {
        let shift = self.shift.max((image.index().0 + 1).saturating_sub(self.applied.0));
        let at = Index(self.applied.0 + shift);
        let catalog =
            Catalog { rows: image.catalog.rows.clone(), changed: at, has_version_9: true, ..Catalog::default() };
        let mut delays = image.delays.clone();
        // Former lock holders may still be working, so their keys get a delay unless the image locks them.
        let held = self.keys.iter().filter_map(|(key, it)| Some((key, self.sessions[&it.session?].lock_delay)));
        let former = self.delays.iter().map(|(key, delay)| (key, delay.length)).chain(held);
        for (key, length) in former.filter(|(_, length)| self.protocol >= Protocol::V10 && !length.is_zero()) {
            if image.keys.get(key).is_none_or(|entry| entry.session.is_none()) {
                let delay = delays.entry(key.clone()).or_insert(Delay { since: at, length });
                delay.length = delay.length.max(length);
            }
        }
        delays.values_mut().for_each(|delay| delay.since = at);
        *self = Self {
            applied: self.applied,
            shift,
            restored_at: at,
            protocol: self.protocol,
            keys: image.keys.clone(),
            keys_changed: at,
            clock: image.clock,
            ttls: image.ttls.clone(),
            delays,
            catalog,
            sessions: image.sessions.clone(),
            sessions_changed: at,
            queries: image.queries.clone(),
            queries_changed: at,
            autopilot: image.autopilot.clone(),
            ..Self::default()
        };
    }

    pub(super) fn under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Arc<Entry>> {
        self.keys.values().filter(move |entry| entry.key.starts_with(prefix))
    }

    pub(super) fn lifetime(&self, key: &Key) -> Option<Lifetime> {
        self.ttls.get(key).map(|(_, lifetime)| *lifetime)
    }

    /// Applies a put with a TTL, or deletes expired keys. Returns whether the command's condition held.
    fn expire(&mut self, command: &expiry::Command) -> Result<bool, Error> {
        match command {
            expiry::Command::Put { put: put @ kv::Command::Put { key, .. }, lifetime, .. } => {
                if !self.write(put)? {
                    return Ok(false);
                }
                self.ttls.insert(key.clone(), (self.clock + lifetime.ttl, *lifetime));
            }
            expiry::Command::Advance { limit, .. } => {
                for _ in 0..*limit {
                    let earliest = self.ttls.iter().map(|(key, (deadline, _))| (*deadline, key.clone())).min();
                    let Some((_, key)) = earliest.filter(|(deadline, _)| *deadline <= self.clock) else { break };
                    self.write(&kv::Command::Delete { key, cas: None })?;
                }
            }
            other => unreachable!("{other:?} is never generated"),
        }
        Ok(true)
    }

    fn set_key(&mut self, key: &Key, entry: Option<Entry>) {
        self.keys_changed = self.index();
        self.touched_keys.insert(key.clone());
        if let Some(entry) = entry {
            self.tombstones.remove(key);
            self.keys.insert(key.clone(), Arc::new(Entry { modify_index: self.keys_changed, ..entry }));
        } else {
            self.keys.remove(key);
            self.tombstones.insert(key.clone(), self.keys_changed);
        }
    }

    /// Applies a write, and returns whether its condition held.
    fn write(&mut self, command: &kv::Command) -> Result<bool, Error> {
        match command {
            kv::Command::Put { key, value, flags, mode } => {
                let new = Entry { create_index: self.index(), ..empty_entry(key) };
                let mut entry = self.keys.get(key).map_or(new, |entry| Entry::clone(entry));
                match *mode {
                    Mode::Cas(expected) if expected != entry.modify_index => return Ok(false),
                    Mode::Set | Mode::Cas(_) => entry.lock_index = 0,
                    Mode::Lock { session, .. } if !self.sessions.contains_key(&session) => {
                        return Err(Error::InvalidSession(session.to_string()));
                    }
                    Mode::Lock { session, judged_at } => {
                        let is_delayed = self.delays.get(key).is_some_and(|delay| delay.since > judged_at);
                        if is_delayed || entry.session.is_some_and(|holder| holder != session) {
                            return Ok(false);
                        }
                        self.delays.remove(key);
                        entry.lock_index += u64::from(entry.session.replace(session).is_none());
                    }
                    Mode::Unlock(session) if entry.session != Some(session) => return Ok(false),
                    Mode::Unlock(_) => entry.session = None,
                }
                self.set_key(key, Some(Entry { value: value.clone(), flags: *flags, ..entry }));
            }
            kv::Command::Delete { key, cas } => match self.keys.get(key) {
                Some(entry) if cas.is_some_and(|cas| cas != entry.modify_index) => return Ok(false),
                Some(_) => self.set_key(key, None),
                None => {}
            },
            kv::Command::DeleteTree { prefix } => {
                let keys: Vec<Key> = self.under(prefix).map(|entry| entry.key.clone()).collect();
                keys.iter().for_each(|key| self.set_key(key, None));
            }
        }
        self.ttls.retain(|other, _| match command {
            kv::Command::Put { key, .. } | kv::Command::Delete { key, .. } => other != key,
            kv::Command::DeleteTree { prefix } => !other.starts_with(prefix),
        });
        Ok(true)
    }

    pub(super) fn transact(&mut self, ops: &[Op]) -> Outcome {
        let mut outcome = Outcome::default();
        for (position, op) in ops.iter().enumerate() {
            match self.operate(op) {
                Some(results) => outcome.results.extend(results),
                None => outcome.faults.push(OpError { op: position, what: String::new() }),
            }
        }
        if !outcome.faults.is_empty() {
            outcome.results.clear();
        }
        outcome
    }

    /// Runs one operation of a transaction. Returns its results, or `None` if the operation fails.
    fn operate(&mut self, op: &Op) -> Option<Vec<OpResult>> {
        let full = |entry: &Arc<Entry>| OpResult::Kv { entry: Arc::clone(entry), with_value: true };
        let brief = |entry: &Arc<Entry>| {
            let entry = Arc::new(Entry { value: Bytes::new(), ..Entry::clone(entry) });
            vec![OpResult::Kv { entry, with_value: false }]
        };
        match op {
            Op::Write(command) => self.write(command).ok()?.then(|| match command {
                kv::Command::Put { key, .. } => brief(&self.keys[key]),
                _ => Vec::new(),
            }),
            Op::Get(key) => Some(vec![full(self.keys.get(key)?)]),
            Op::GetOrEmpty(key) => Some(vec![full(self.keys.get(key).unwrap_or(&Arc::new(empty_entry(key))))]),
            Op::GetTree(prefix) => Some(self.under(prefix).map(full).collect()),
            Op::CheckIndex { key, index } => self.keys.get(key).filter(|it| it.modify_index == *index).map(brief),
            Op::CheckSession { key, session } => {
                self.keys.get(key).filter(|it| it.session == SessionId::parse(session)).map(brief)
            }
            Op::CheckNotExists(key) => (!self.keys.contains_key(key)).then(Vec::new),
            Op::Refused(_) => None,
            Op::Catalog(op) => {
                let index = self.index();
                Some(self.catalog.operate(index, op)?.into_iter().map(OpResult::Catalog).collect())
            }
        }
    }

    fn check_session(&self, session: &Session) -> Result<(), Error> {
        let rows = &self.catalog.rows;
        rows.nodes.get(&session.node.to_lowercase()).ok_or(Error::MissingNodeRegistration)?;
        session.checks.iter().try_for_each(|id| match rows.checks.get(&path(&session.node, id)) {
            None => Err(Error::MissingCheckRegistration(id.clone())),
            Some(check) if check.status == "critical" => Err(Error::CriticalCheck(id.clone())),
            Some(_) => Ok(()),
        })
    }

    fn note_session(&mut self, session: &Session) {
        self.sessions_changed = self.index();
        self.node_sessions_changed.insert(session.node.to_lowercase(), self.sessions_changed);
        let topics = [SessionTopic::All, SessionTopic::Node(Name::of(&session.node)), SessionTopic::One(session.id)];
        self.touched.extend(topics.map(Topic::Sessions));
    }

    fn end_session(&mut self, id: SessionId) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.note_session(&session);
        for entry in self.keys.clone().into_values().filter(|entry| entry.session == Some(id)) {
            let released = Entry { session: None, ..Entry::clone(&entry) };
            self.set_key(&entry.key, (session.behavior == Behavior::Release).then_some(released));
            if !session.lock_delay.is_zero() {
                self.delays.insert(entry.key.clone(), Delay { since: self.index(), length: session.lock_delay });
            }
        }
        for query in self.queries.clone().into_values().filter(|query| query.session == id.to_string()) {
            self.queries.remove(&query.id);
            self.note_query(query.id);
        }
    }

    fn note_query(&mut self, id: Uuid) {
        self.queries_changed = self.index();
        self.touched.extend([QueryTopic::All, QueryTopic::One(id)].map(Topic::Queries));
    }

    fn prepare(&mut self, command: &prepared::Command) -> Reply {
        let missing = |id: Uuid| Error::BadQuery(format!("Cannot modify non-existent prepared query: '{id}'"));
        let (query, create_index, response) = match command {
            prepared::Command::Create(query) => (query, self.index(), Response::QueryCreated(query.id)),
            prepared::Command::Update(query) => {
                let stored = self.queries.get(&query.id).ok_or_else(|| missing(query.id))?;
                (query, stored.create_index, Response::Done(true))
            }
            prepared::Command::Delete(id) => {
                self.queries.remove(id).ok_or_else(|| missing(*id))?;
                self.note_query(*id);
                return Ok(Response::Done(true));
            }
        };
        let name = &query.name;
        let mut namesakes = self.queries.values().filter(|it| it.id != query.id && it.name.eq_ignore_ascii_case(name));
        if !name.is_empty() && namesakes.next().is_some() {
            return Err(Error::BadQuery(format!("name '{name}' aliases an existing query name")));
        }
        if !query.template.kind.is_empty() && namesakes.any(|it| !it.template.kind.is_empty()) {
            return Err(Error::BadQuery("a query template with an empty name already exists".to_owned()));
        }
        if self.queries.keys().any(|id| id.to_string() == *name) {
            return Err(Error::BadQuery(format!("name '{name}' aliases an existing query ID")));
        }
        if SessionId::parse(&query.session).is_some_and(|id| !self.sessions.contains_key(&id)) {
            return Err(Error::InvalidSession(query.session.clone()));
        }
        let stored = Query { create_index, modify_index: self.index(), ..Query::clone(query) };
        self.queries.insert(query.id, Arc::new(stored));
        self.note_query(query.id);
        Ok(response)
    }
}

fn empty_entry(key: &Key) -> Entry {
    let (key, value, never) = (key.clone(), Bytes::new(), Index(0));
    Entry { key, value, flags: 0, create_index: never, modify_index: never, lock_index: 0, session: None }
}
