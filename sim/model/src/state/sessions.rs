//! Sessions, the catalog changes that end them, and the prepared queries that end with them.

use std::sync::Arc;

use lictor_core::api::catalog::{Deregistration, Registration};
use lictor_core::api::kv::Entry;
use lictor_core::api::prepared::Query;
use lictor_core::api::session::{Behavior, Session};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::id::{PeerId, SessionId, parse_uuid};
use lictor_core::store::catalog::Name;
use lictor_core::store::prepared::{Command, QueryTopic};
use lictor_core::store::{Delay, SessionTopic, Topic};
use uuid::Uuid;

use super::State;
use crate::catalog::same_name;

/// Removes the agents from the sessions of a response. Clients never see them, and a forwarded reply may omit them.
pub(super) fn without_agents(mut response: Response) -> Response {
    let sessions = match &mut response {
        Response::Sessions(read) => &mut read.value[..],
        Response::Renewed(session) => std::slice::from_mut(session),
        _ => &mut [],
    };
    for session in sessions.iter_mut().filter(|session| session.agent.is_some()) {
        Arc::make_mut(session).agent = None;
    }
    response
}

impl State {
    pub(super) fn register(&mut self, registration: &Registration, keeps_node: bool) -> Result<(), Error> {
        let mut next = self.clone();
        next.catalog_writer().register(registration, keeps_node)?;
        // A session that has outlived its node under an old protocol ends only if one of its checks fails, or if a
        // later node with that name is renamed.
        next.end_invalid_sessions(|next, session| {
            let mut checks = session.checks.iter().filter_map(|id| next.check(&session.node, id));
            let is_renamed = self.node(&session.node).is_some() && next.node(&session.node).is_none();
            self.supports(session).is_ok() || is_renamed || checks.any(|check| check.status == "critical")
        });
        *self = next;
        Ok(())
    }

    pub(super) fn deregister(&mut self, what: &Deregistration) {
        self.catalog_writer().remove(&what.node, &what.service_id, &what.check_id);
        self.end_invalid_sessions(|_, session| same_name(&session.node, &what.node));
    }

    /// Checks that a session's node and checks exist, and that no check is critical.
    fn supports(&self, session: &Session) -> Result<(), Error> {
        let rows = self.catalog.rows_of(&session.node).ok_or(Error::MissingNodeRegistration)?;
        session.checks.iter().try_for_each(|id| match rows.checks.get(&Name::of(id)) {
            None => Err(Error::MissingCheckRegistration(id.clone())),
            Some(check) if check.status == "critical" => Err(Error::CriticalCheck(id.clone())),
            Some(_) => Ok(()),
        })
    }

    pub(super) fn end_invalid_sessions(&mut self, is_affected: impl Fn(&Self, &Session) -> bool) {
        for session in self.sessions.clone().values() {
            if self.supports(session).is_err() && is_affected(self, session) {
                self.end_session(session.id);
            }
        }
    }

    pub(super) fn create_session(&mut self, session: &Session) -> Reply {
        self.supports(session)?;
        self.touch_session(session);
        self.sessions.insert(session.id, Arc::new(Session { create_index: self.index(), ..session.clone() }));
        Ok(Response::SessionCreated(session.id))
    }

    /// Gives an agent to the sessions that have none. A session never moves to another agent, and no query wakes.
    pub(super) fn bind_sessions(&mut self, agent: PeerId, ids: &[SessionId]) {
        for id in ids {
            if let Some(session) = self.sessions.get_mut(id) {
                Arc::make_mut(session).agent.get_or_insert(agent);
            }
        }
    }

    fn touch_session(&mut self, session: &Session) {
        self.sessions_changed = self.index();
        self.node_sessions_changed.insert(Name::of(&session.node), self.sessions_changed);
        let topics = [SessionTopic::All, SessionTopic::Node(Name::of(&session.node)), SessionTopic::One(session.id)];
        self.touched_topics.extend(topics.map(Topic::Sessions));
    }

    /// Ends a session. Releases or deletes its keys, starts their lock delays, and deletes its prepared queries.
    pub(super) fn end_session(&mut self, id: SessionId) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.touch_session(&session);
        for entry in self.keys.clone().values().filter(|entry| entry.session == Some(id)) {
            let released = Entry { session: None, ..Entry::clone(entry) };
            self.set_key(&entry.key, (session.behavior == Behavior::Release).then_some(released));
            if !session.lock_delay.is_zero() {
                self.delays.insert(entry.key.clone(), Delay { since: self.index(), length: session.lock_delay });
            }
        }
        for query in self.queries.clone().values().filter(|query| SessionId::parse(&query.session) == Some(id)) {
            self.queries.remove(&query.id);
            self.touch_query(query.id);
        }
    }

    fn touch_query(&mut self, id: Uuid) {
        self.queries_changed = self.index();
        self.touched_topics.extend([QueryTopic::All, QueryTopic::One(id)].map(Topic::Queries));
    }

    pub(super) fn prepare(&mut self, command: &Command) -> Reply {
        let missing = |id: Uuid| Error::BadQuery(format!("Cannot modify non-existent prepared query: '{id}'"));
        let (query, response) = match command {
            Command::Create(query) => (query, Response::QueryCreated(query.id)),
            Command::Update(query) if self.queries.contains_key(&query.id) => (query, Response::Done(true)),
            Command::Update(query) => return Err(missing(query.id)),
            Command::Delete(id) => {
                self.queries.remove(id).ok_or_else(|| missing(*id))?;
                self.touch_query(*id);
                return Ok(Response::Done(true));
            }
        };
        let name = &query.name;
        let namesakes = || self.queries.values().filter(|it| it.id != query.id && same_name(&it.name, name));
        if !name.is_empty() && namesakes().next().is_some() {
            return Err(Error::BadQuery(format!("name '{name}' aliases an existing query name")));
        }
        if !query.template.kind.is_empty() && namesakes().any(|it| !it.template.kind.is_empty()) {
            return Err(Error::BadQuery("a query template with an empty name already exists".to_owned()));
        }
        if parse_uuid(name).is_ok_and(|id| self.queries.contains_key(&id)) {
            return Err(Error::BadQuery(format!("name '{name}' aliases an existing query ID")));
        }
        if !query.session.is_empty() && !self.sessions.contains_key(&query.session.parse::<SessionId>()?) {
            return Err(Error::InvalidSession(query.session.clone()));
        }
        let modify_index = self.index();
        let create_index = self.queries.get(&query.id).map_or(modify_index, |stored| stored.create_index);
        self.queries.insert(query.id, Arc::new(Query { create_index, modify_index, ..Query::clone(query) }));
        self.touch_query(query.id);
        Ok(response)
    }
}
