//! A simple model of the API for one user. The model holds the user's data and computes the reply to each request. The
//! model numbers the user's requests, and uses these numbers in place of log indexes.

mod catalog;
mod keys;
mod queries;

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::health::CRITICAL;
use lictor_core::api::kv::{Entry, Key};
use lictor_core::api::prepared::Query;
use lictor_core::api::session::{Behavior, Session};
use lictor_core::api::{Error, Read, ReadMeta, Reply, Request, Response};
use lictor_core::id::{Index, SessionId};
use uuid::Uuid;

pub(super) use queries::FULL_NAME;

/// A user's data: a catalog node with its services, checks and sessions, and the user's prepared queries and keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Belongings {
    node: Option<Arc<Node>>,
    services: BTreeMap<String, Arc<Service>>,
    checks: BTreeMap<String, Arc<Check>>,
    sessions: BTreeMap<SessionId, Arc<Session>>,
    queries: BTreeMap<Uuid, Arc<Query>>,
    keys: BTreeMap<Key, Arc<Entry>>,
}

impl Belongings {
    /// Applies the request with this number, and returns the reply. `fresh` is the ID to use if the request creates an
    /// object.
    pub(super) fn apply(&mut self, number: Index, request: &Request, fresh: Uuid) -> Reply {
        let mut next = self.clone();
        let reply = next.answer(number, request, fresh)?;
        let is_done = !matches!(&reply, Response::Txn(outcome) if !outcome.faults.is_empty());
        if is_done {
            next.end_invalid_sessions(number);
            *self = next;
        }
        Ok(reply)
    }

    fn answer(&mut self, number: Index, request: &Request, fresh: Uuid) -> Reply {
        match request {
            Request::Catalog(request) => self.catalog(number, request),
            Request::Health(request) => Ok(self.health(request)),
            Request::Session(request) => self.session(number, request, fresh),
            Request::Prepared(request) => self.prepared(number, request, fresh),
            Request::Kv(request) => self.kv(number, request),
            Request::Txn(request) => Ok(self.txn(number, &request.ops)),
            other => unreachable!("the `users` workload never sends {other:?}"),
        }
    }

    /// Returns the IDs of the sessions, in no particular order.
    pub(super) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.keys().copied()
    }

    /// Returns the IDs of the prepared queries.
    pub(super) fn queries(&self) -> impl Iterator<Item = Uuid> {
        self.queries.keys().copied()
    }

    /// Returns the number of the request that last wrote a key, or 0 if the key does not exist.
    pub(super) fn written(&self, key: &Key) -> Index {
        self.keys.get(key).map_or(Index(0), |entry| entry.modify_index)
    }

    /// Ends every session that has become invalid. A session is invalid if its node is missing, or if one of its checks
    /// is missing or critical.
    fn end_invalid_sessions(&mut self, number: Index) {
        let ids: Vec<SessionId> = self.sessions().collect();
        for id in ids {
            if self.supports(&self.sessions[&id]).is_err() {
                self.end_session(number, id);
            }
        }
    }

    /// Checks that a session's node and checks exist, and that none of the checks is critical.
    fn supports(&self, session: &Session) -> Result<(), Error> {
        if self.node.is_none() {
            return Err(Error::MissingNodeRegistration);
        }
        session.checks.iter().try_for_each(|id| match self.checks.get(id) {
            None => Err(Error::MissingCheckRegistration(id.clone())),
            Some(check) if check.status == CRITICAL => Err(Error::CriticalCheck(id.clone())),
            Some(_) => Ok(()),
        })
    }

    /// Ends a session and deletes the queries that are tied to it. The session's keys are released or deleted.
    fn end_session(&mut self, number: Index, id: SessionId) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.queries.retain(|_, query| query.session != id.to_string());
        if session.behavior == Behavior::Delete {
            self.keys.retain(|_, entry| entry.session != Some(id));
        }
        for entry in self.keys.values_mut().filter(|entry| entry.session == Some(id)) {
            let entry = Arc::make_mut(entry);
            (entry.session, entry.modify_index) = (None, number);
        }
    }
}

/// Wraps a value in a read result with default metadata.
fn read<T>(value: T) -> Read<T> {
    Read { meta: ReadMeta::default(), value }
}
