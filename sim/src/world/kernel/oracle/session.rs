//! Indexes the model's sessions.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::session::Session;
use lictor_core::id::{Index, SessionId};

use lictor_model::State;

/// The tolerated clock error for session TTLs and lock delays, in percent of simulated time. It allows 2% for drift and
/// 1% for rounding.
pub(crate) const DRIFT_PERCENT: u32 = 3;

/// The reason why a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// A client destroyed the session.
    Destroyed,
    /// The session's TTL expired.
    Expired,
    /// The session's node or one of its checks was removed, one of its checks became critical, or a restore dropped it.
    Invalidated,
}

/// The record of a session. If the session has ended, the record also says why and at which log index.
#[derive(Clone, Debug)]
pub(crate) struct SessionRecord {
    pub(crate) session: Session,
    pub(crate) ended: Option<(Index, End)>,
}

/// All sessions that have ever existed.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    records: BTreeMap<SessionId, SessionRecord>,
    /// The model's state after each change to the sessions, including each restore.
    versions: Vec<Arc<State>>,
}

impl Sessions {
    pub(super) fn create(&mut self, session: &Session) {
        self.records.insert(session.id, SessionRecord { session: session.clone(), ended: None });
    }

    pub(super) fn end(&mut self, index: Index, id: SessionId, why: End) {
        self.records.entry(id).and_modify(|record| record.ended = Some((index, why)));
    }

    pub(super) fn add_version(&mut self, state: &Arc<State>) {
        self.versions.push(Arc::clone(state));
    }

    /// Returns whether a session is alive according to the committed log.
    pub(crate) fn is_alive(&self, id: SessionId) -> bool {
        self.record(id).is_some_and(|record| record.ended.is_none())
    }

    /// Returns the sessions that are alive according to the committed log.
    pub(crate) fn alive(&self) -> impl Iterator<Item = &Session> {
        self.alive_at(Index(u64::MAX))
    }

    /// Returns the record of a live or ended session. A restore can bring an ended session back.
    pub(crate) fn record(&self, id: SessionId) -> Option<&SessionRecord> {
        self.records.get(&id)
    }

    /// Returns the sessions that were alive at an index, sorted by ID.
    pub(crate) fn alive_at(&self, at: Index) -> impl Iterator<Item = &Session> {
        let known = &self.versions[..self.versions.partition_point(|state| state.applied <= at)];
        known.last().into_iter().flat_map(|state| state.sessions()).map(|session| &**session)
    }

    /// Returns the states after the changes in `(after, until]`.
    fn changes(&self, after: Index, until: Index) -> impl Iterator<Item = &Arc<State>> {
        let later = &self.versions[self.versions.partition_point(|state| state.applied <= after)..];
        later.iter().take_while(move |state| state.applied <= until)
    }

    fn was_alive(&self, id: SessionId, at: Index) -> bool {
        self.alive_at(at).any(|session| session.id == id)
    }

    /// Returns the first index in `(after, until]` at which a blocking session query is allowed to wake. The argument
    /// `of` is the watched session, or `None` if the query watches all sessions. If the watched session did not exist
    /// at index `after`, a change to any session may wake the query.
    pub(crate) fn may_wake(&self, of: Option<SessionId>, after: Index, until: Index) -> Option<Index> {
        let of = of.filter(|id| self.was_alive(*id, after));
        let wakes =
            |state: &&Arc<State>| state.restored_at == state.index() || of.is_none_or(|id| state.session(id).is_none());
        self.changes(after, until).find(wakes).map(|state| state.applied)
    }

    /// Returns the index of the first change in `(after, until]` that must wake a blocking query. The `of` argument
    /// selects the watched session, and `None` selects all sessions. Returns `None` if the watched session did not
    /// exist at index `after`.
    pub(crate) fn must_wake(&self, of: Option<SessionId>, after: Index, until: Index) -> Option<Index> {
        self.may_wake(of, after, until).filter(|_| of.is_none_or(|id| self.was_alive(id, after)))
    }
}

#[cfg(test)]
mod tests;
