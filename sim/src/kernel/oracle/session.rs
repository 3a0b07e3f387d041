//! Indexes the model's sessions, and checks that sessions live as long as their clients were promised.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::session::Session;
use lictor_core::id::{Index, SessionId};
use lictor_core::time::{Duration, Instant};
use lictor_model::State;

use super::CheckOutcome;
use crate::{require, violation};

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

    /// Returns whether `found` is a possible result of a query for the session `id`. The query may have run at any
    /// index in `low..=high`.
    pub(crate) fn could_be(&self, id: SessionId, found: &[Arc<Session>], low: Index, high: Index) -> bool {
        let mut indexes = std::iter::once(low).chain(self.changes(low, high).map(|state| state.applied));
        indexes
            .any(|at| self.alive_at(at).filter(|session| session.id == id).eq(found.iter().map(|session| &**session)))
    }

    /// Returns an index in `low..=high` at which exactly the sessions in `found` were alive.
    pub(crate) fn find(&self, found: &[Arc<Session>], low: Index, high: Index) -> Option<Index> {
        let mut indexes = std::iter::once(low).chain(self.changes(low, high).map(|state| state.applied));
        indexes.find(|at| self.alive_at(*at).eq(found.iter().map(|session| &**session)))
    }
}

/// The lifetime guarantee that clients have received for one session.
#[derive(Clone, Debug)]
struct Promise {
    ttl: Option<Duration>,
    /// The earliest time at which the session may expire.
    until: Instant,
    /// The completion time of each renewal, or [`Instant::NEVER`] while the renewal is in flight.
    renewals: BTreeMap<u64, Instant>,
    /// When and why the session ended.
    ended: Option<(Instant, End)>,
}

/// The lifetime guarantees that clients have received for their sessions. A session must live for at least twice its
/// TTL, measured from the start of its last successful renewal. The session must also expire eventually.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    by_id: BTreeMap<SessionId, Promise>,
}

impl Promises {
    /// Records that a session was created or restored.
    pub(crate) fn created(&mut self, session: &Session, at: Instant) {
        let ttl = session.ttl.duration();
        let until = at + ttl.map_or(Duration::ZERO, shortest_lifetime);
        let mut renewals = self.by_id.remove(&session.id).map(|promise| promise.renewals).unwrap_or_default();
        renewals.insert(u64::MAX, at);
        self.by_id.insert(session.id, Promise { ttl, until, renewals, ended: None });
    }

    /// Records the start of a session renewal.
    pub(crate) fn renewal_begins(&mut self, id: SessionId, call: u64) {
        if let Some(promise) = self.by_id.get_mut(&id) {
            promise.renewals.insert(call, Instant::NEVER);
        }
    }

    /// Records a successful renewal that began at `asked`.
    pub(crate) fn renewed(&mut self, id: SessionId, asked: Instant) -> CheckOutcome {
        let Some(promise) = self.by_id.get_mut(&id) else {
            return Err(violation!(
                "session/renewed-exists",
                [Subject::session(id)],
                "session {id} was renewed, although it had never been created"
            ));
        };
        promise.until = promise.until.max(asked + promise.ttl.map_or(Duration::ZERO, shortest_lifetime));
        if let Some((ended, why)) = promise.ended {
            require!(
                asked <= ended,
                "session/no-renewal-after-end",
                [Subject::session(id)],
                "a renewal of session {id} sent at {asked} succeeded, although the session had ended ({why:?}) at \
                 {ended}"
            );
            return promise.check(id);
        }
        Ok(())
    }

    /// Returns whether a session is guaranteed not to have expired at time `at`.
    pub(crate) fn lasts(&self, id: SessionId, at: Instant) -> bool {
        self.by_id.get(&id).is_some_and(|promise| at < promise.until)
    }

    /// Records that a renewal was answered or has timed out.
    pub(crate) fn renewal_ends(&mut self, id: SessionId, call: u64, at: Instant) {
        if let Some(promise) = self.by_id.get_mut(&id) {
            promise.renewals.insert(call, at);
        }
    }

    /// Records the end of a session, and checks that the session did not expire too early.
    ///
    /// `term_start` is the time at which the current leader committed its first entry. Every TTL restarts at that time,
    /// because clients could not renew their sessions until the leader was ready.
    pub(crate) fn ended(&mut self, id: SessionId, at: Instant, why: End, term_start: Instant) -> CheckOutcome {
        let Some(promise) = self.by_id.get_mut(&id) else { return Ok(()) };
        promise.until = promise.until.max(term_start + promise.ttl.map_or(Duration::ZERO, shortest_lifetime));
        promise.ended = Some((at, why));
        promise.check(id)
    }

    /// Checks that no session is overdue for expiry by more than `slack`. Assumes that there were no faults after
    /// `since`.
    pub(crate) fn none_outlives(&self, now: Instant, since: Instant, slack: Duration) -> CheckOutcome {
        for (id, promise) in self.by_id.iter().filter(|(_, promise)| promise.ended.is_none()) {
            let Some(ttl) = promise.ttl else { continue };
            let renewed = promise.renewals.values().max().copied().unwrap_or_default();
            if renewed == Instant::NEVER {
                continue;
            }
            let latest = since.max(renewed) + ttl * 2 * (100 + DRIFT_PERCENT) / 100 + slack;
            require!(
                now <= latest,
                "session/expires",
                [Subject::session(id)],
                "session {id} still exists, although its TTL is {ttl:?} and it was last renewed at {renewed}"
            );
        }
        Ok(())
    }

    /// Returns the number of live sessions that have a TTL.
    pub(crate) fn left(&self) -> usize {
        self.by_id.values().filter(|promise| promise.ttl.is_some() && promise.ended.is_none()).count()
    }
}

impl Promise {
    fn check(&self, id: SessionId) -> CheckOutcome {
        let Some((ended, End::Expired)) = self.ended else { return Ok(()) };
        require!(
            ended >= self.until,
            "session/no-early-expiry",
            [Subject::session(id)],
            "session {id} expired too early, at {ended}: its TTL restarts at each renewal and leader change, so it \
             should have lasted until {}",
            self.until
        );
        Ok(())
    }
}

/// Returns how long a session is guaranteed to live without a renewal, in simulated time.
fn shortest_lifetime(ttl: Duration) -> Duration {
    ttl * 2 * (100 - DRIFT_PERCENT) / 100
}

#[cfg(test)]
mod tests;
