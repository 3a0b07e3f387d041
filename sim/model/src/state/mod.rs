//! The expected contents of a store, and the effect of each command on them.

mod images;
mod keys;
mod reads;
mod sessions;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use lictor_core::api::enrollment::Refusal;
use lictor_core::api::history::Problem;
use lictor_core::api::kv::{Entry, Key, Lifetime};
use lictor_core::api::operator::Autopilot;
use lictor_core::api::prepared::Query;
use lictor_core::api::session::Session;
use lictor_core::api::{Error, ReadMeta, Reply, Response};
use lictor_core::id::{Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::store::catalog::Name;
use lictor_core::store::history::{self, Stamp};
use lictor_core::store::{Command, Delay, Store, Topic};
use lictor_core::time::Duration;
use uuid::Uuid;

use crate::catalog::{Catalog, Writer};
use crate::history::{History, Write};
use crate::{acl, enrollment};

/// The expected contents of a store. Cloning is O(1). All indexes except `applied` are the ones that clients see.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// The log index of the last entry.
    pub applied: Index,
    /// The difference between the indexes that clients see and the log indexes. Restoring a foreign image raises it.
    shift: u64,
    /// The index of the last restore, or 0.
    pub restored_at: Index,
    restores: images::Restores,
    /// Whether the state descends from an image of unknown origin with TTLs or key history. The model cannot read
    /// deadlines or earlier versions from an image, so it cannot predict expiries and rollbacks in that case.
    pub is_incomplete: bool,
    /// The active protocol version.
    pub protocol: Protocol,
    /// The entries, by key.
    pub keys: OrdMap<Key, Arc<Entry>>,
    /// The deletion index of each deleted key, until the tombstone is reaped.
    pub tombstones: OrdMap<Key, Index>,
    /// The index of the newest reaped tombstone of a key.
    pub floor: Index,
    /// The index of the last change to any key.
    pub keys_changed: Index,
    /// The lock delays, by key.
    pub delays: OrdMap<Key, Delay>,
    /// The time on the expiry clock.
    pub clock: Duration,
    /// The deadline and TTL of each key. If a key is deleted with its session, the TTL remains until its deadline.
    pub ttls: OrdMap<Key, (Duration, Lifetime)>,
    /// The earlier versions of keys.
    pub history: History,
    /// The nodes, services, checks and coordinates.
    pub catalog: Catalog,
    /// The live sessions.
    pub sessions: OrdMap<SessionId, Arc<Session>>,
    /// The index of the last change to the sessions of each node.
    node_sessions_changed: OrdMap<Name, Index>,
    /// The index of the last change to any session.
    pub sessions_changed: Index,
    /// The prepared queries.
    pub queries: OrdMap<Uuid, Arc<Query>>,
    /// The index of the last change to any prepared query.
    pub queries_changed: Index,
    /// The ACL records.
    pub acl: acl::Tables,
    /// The state of enrollment, if the cluster uses it.
    pub enrollment: Option<enrollment::Tables>,
    /// The autopilot settings.
    pub autopilot: Arc<Autopilot>,
    /// The keys that the running command has changed. Empty between commands.
    touched_keys: BTreeSet<Key>,
    /// The keys that the running command has written without changing them. Empty between commands.
    rewritten_keys: BTreeSet<Key>,
    /// The topics that the running command has changed. Empty between commands.
    touched_topics: BTreeSet<Topic>,
}

/// The expected result of a log entry.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Effect {
    /// The reply to the entry's command. Compare it with [`agrees`].
    pub reply: Option<Reply>,
    /// The changed keys. A restore changes every key that exists before or after it.
    pub keys: BTreeSet<Key>,
    /// The keys to which a put has written their current entry. Such a put replaces only the TTL.
    pub rewritten: BTreeSet<Key>,
    /// The changed topics. A restore changes all topics, and lists none.
    pub topics: BTreeSet<Topic>,
    /// Whether the entry completed a restore.
    pub is_restore: bool,
}

impl State {
    /// Returns the index of the last entry as clients see it.
    pub const fn index(&self) -> Index {
        Index(self.applied.0 + self.shift)
    }

    /// Applies a command as the next log entry.
    pub fn apply(&mut self, command: &Command) -> Effect {
        self.apply_with(command, &Self::of)
    }

    /// Applies a command as the next log entry. If the command completes a restore, `load` supplies the state that
    /// the decoded image stands for.
    pub fn apply_with(&mut self, command: &Command, load: &dyn Fn(&Store) -> Self) -> Effect {
        let (stamp, command) = match command {
            Command::Stamped(stamped) => (stamped.stamp, &stamped.command),
            command => (Stamp::default(), command),
        };
        self.applied = self.applied.next();
        let before = self.keys.clone();
        let protects_history = self.protocol >= Protocol::V15;
        let unchanged = (protects_history && keys::is_deletion(command)).then(|| self.clone());
        let reply = self.execute(command, load);
        let index = self.index();
        let is_restore = self.restored_at == index;
        let mut keys = std::mem::take(&mut self.touched_keys);
        let purged = match (command, &reply) {
            (Command::History(command), Ok(Response::Done(true)))
                if let history::Command::Purge { scope, .. } = &**command =>
            {
                Some(scope)
            }
            _ => None,
        };
        let write = Write { index, stamp, touched: &keys, before: &before, after: &self.keys };
        if let Some(unchanged) = unchanged.filter(|_| self.history.refuses_deletion(write)) {
            *self = unchanged;
            return Effect { reply: Some(Err(Problem::TooLarge.error(""))), ..Effect::default() };
        }
        if is_restore {
            keys.extend(before.keys().chain(self.keys.keys()).cloned());
        } else if protects_history {
            self.history.record_or_forget(write, purged.is_some());
        } else {
            keys.iter().for_each(|key| self.history.record(index, stamp, key, before.get(key), &self.keys));
        }
        // A purge also discards the versions that its own deletions have just created.
        if let Some(scope) = purged {
            self.history.purge(index, stamp, scope, &self.keys);
        }
        let rewritten = std::mem::take(&mut self.rewritten_keys);
        Effect { reply: Some(reply), keys, rewritten, topics: std::mem::take(&mut self.touched_topics), is_restore }
    }

    fn execute(&mut self, command: &Command, load: &dyn Fn(&Store) -> Self) -> Reply {
        match command {
            Command::Stamped(_) | Command::RegisterV1(_) => {
                return self.execute(&command.clone().unstamped().upgraded(), load);
            }
            Command::Kv(command) => return self.write_alone(command),
            Command::Expiry(command) => return self.expire(command),
            Command::History(command) => return self.change_history(command),
            Command::Txn(ops) => return Ok(Response::Txn(self.transact(ops))),
            Command::Prepared(command) => return self.prepare(command),
            Command::CreateSession(session) => return self.create_session(session),
            Command::DestroySession { id, .. } => self.end_session(*id),
            Command::BindSessions { agent, sessions } => self.bind_sessions(*agent, sessions),
            Command::Register(registration) => self.register(registration, false)?,
            Command::RegisterKeepingNode(registration) => self.register(registration, true)?,
            Command::Deregister(what) => self.deregister(what),
            Command::UpdateCoordinates(all) => all.iter().for_each(|it| self.catalog_writer().update_coordinate(it)),
            Command::EndLockDelays(ended) => {
                for (key, since) in ended {
                    if self.delays.get(key).is_some_and(|delay| delay.since == *since) {
                        self.delays.remove(key);
                    }
                }
            }
            Command::ReapTombstones { up_to } => {
                for (key, index) in self.tombstones.clone().into_iter().filter(|(_, index)| index <= up_to) {
                    self.floor = self.floor.max(index);
                    self.tombstones.remove(&key);
                }
                self.catalog.reap(*up_to);
            }
            Command::SetAutopilot { settings, cas } => return Ok(Response::Done(self.set_autopilot(settings, *cas))),
            Command::Upgrade { to } => {
                self.protocol = self.protocol.max(*to);
                self.acl.upgrade(*to);
            }
            Command::Restore { id, step } => self.continue_restore(*id, step, load)?,
            Command::Acl(command) => return self.acl.apply(self.index(), command.clone()),
            Command::Enrollment(command) => {
                let index = self.index();
                let tables = self.enrollment.as_mut().ok_or(Refusal::NotEnabled)?;
                return Ok(tables.apply(&mut self.acl, index, command)?);
            }
        }
        Ok(Response::Done(true))
    }

    const fn catalog_writer(&mut self) -> Writer<'_> {
        let index = self.index();
        Writer { catalog: &mut self.catalog, index, protocol: self.protocol, touched: &mut self.touched_topics }
    }

    fn set_autopilot(&mut self, settings: &Autopilot, cas: Option<Index>) -> bool {
        // From protocol 9 on, clients see the default settings at index 1.
        let first = Index(u64::from(self.protocol >= Protocol::V9));
        let Autopilot { create_index, modify_index, .. } = *self.autopilot;
        let holds = cas.is_none_or(|cas| cas == modify_index || cas == modify_index.max(first));
        if holds {
            let create_index = Some(create_index.max(first)).filter(|it| *it > Index(0)).unwrap_or(self.index());
            self.autopilot = Arc::new(Autopilot { create_index, modify_index: self.index(), ..settings.clone() });
        }
        holds
    }
}

/// Returns whether an actual reply matches the model's reply. Ignores read metadata, the agents of sessions, and
/// Lictor's own error texts.
pub fn agrees(actual: &Reply, expected: &Reply) -> bool {
    match (actual, expected) {
        (Ok(Response::Txn(actual)), Ok(Response::Txn(expected))) => {
            let mut faults = actual.faults.iter().zip(&expected.faults);
            actual.results == expected.results
                && actual.faults.len() == expected.faults.len()
                && faults.all(|(actual, expected)| actual.op == expected.op && actual.what.contains(&expected.what))
        }
        (Ok(Response::History(actual)), Ok(Response::History(expected))) => {
            actual.value == expected.value && actual.meta.index == expected.meta.index
        }
        (Ok(actual), Ok(expected)) => {
            let mut actual = actual.clone();
            actual.meta_mut().into_iter().for_each(|meta| *meta = ReadMeta::default());
            sessions::without_agents(actual) == sessions::without_agents(expected.clone())
        }
        (Err(Error::History { problem, .. }), Err(Error::History { problem: expected, .. })) => problem == expected,
        (Err(Error::MalformedImage(_)), Err(Error::MalformedImage(_))) => true,
        _ => acl::agrees(actual, expected),
    }
}
