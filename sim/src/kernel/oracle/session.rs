//! Models sessions based on the committed log, and checks that sessions live as long as their clients were promised.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::session::Session;
use lictor_core::id::{Index, SessionId};
use lictor_core::time::{Duration, Instant};

use super::CheckOutcome;
use super::nodes::Nodes;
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
    /// The session's node or one of its checks was removed, or one of its checks became critical.
    Invalidated,
}

/// The record of a session. If the session has ended, the record also says why and at which log index.
#[derive(Clone, Debug)]
pub(crate) struct SessionRecord {
    pub(crate) session: Session,
    pub(crate) ended: Option<(Index, End)>,
}

/// All sessions that have ever existed, and the part of the catalog that they depend on. For simplicity, the model
/// rechecks every session after each catalog change.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    pub(crate) nodes: Nodes,
    records: BTreeMap<SessionId, SessionRecord>,
    alive: BTreeSet<SessionId>,
}

impl Sessions {
    /// Creates a session at `index` if its node and checks exist and no check is critical. Returns whether the session
    /// was created.
    pub(crate) fn create(&mut self, index: Index, session: &Session) -> bool {
        if !self.nodes.support(session) {
            return false;
        }
        let session = Session { create_index: index, ..session.clone() };
        self.alive.insert(session.id);
        self.records.insert(session.id, SessionRecord { session, ended: None });
        true
    }

    /// Ends a session at this index. Returns the session if it was still alive.
    pub(crate) fn end(&mut self, index: Index, id: SessionId, why: End) -> Option<Session> {
        if !self.alive.remove(&id) {
            return None;
        }
        let record = self.records.get_mut(&id)?;
        record.ended = Some((index, why));
        Some(record.session.clone())
    }

    /// Returns the live sessions that must be invalidated. A session is invalid if its node is missing, or if one of
    /// its checks is missing or critical.
    pub(crate) fn invalidated(&self) -> Vec<SessionId> {
        let invalidated =
            |id: &&SessionId| self.records.get(*id).is_some_and(|record| !self.nodes.support(&record.session));
        self.alive.iter().filter(invalidated).copied().collect()
    }

    /// Returns whether a session is alive according to the committed log.
    pub(crate) fn is_alive(&self, id: SessionId) -> bool {
        self.alive.contains(&id)
    }

    /// Returns the sessions that are alive according to the committed log.
    pub(crate) fn alive(&self) -> impl Iterator<Item = &Session> {
        self.alive.iter().filter_map(|id| self.records.get(id)).map(|record| &record.session)
    }

    /// Returns the record of a live or ended session.
    pub(crate) fn record(&self, id: SessionId) -> Option<&SessionRecord> {
        self.records.get(&id)
    }

    /// Returns the sessions that were alive at an index, sorted by ID.
    pub(crate) fn alive_at(&self, at: Index) -> impl Iterator<Item = &Session> {
        let is_alive = move |record: &&SessionRecord| {
            record.session.create_index <= at && record.ended.is_none_or(|(ended, _)| ended > at)
        };
        self.records.values().filter(is_alive).map(|record| &record.session)
    }

    /// Returns the first index in `(after, until]` at which a blocking session query is allowed to wake. The argument
    /// `of` is the watched session, or `None` if the query watches all sessions. If the watched session did not exist
    /// at index `after`, a change to any session may wake the query.
    pub(crate) fn may_wake(&self, of: Option<SessionId>, after: Index, until: Index) -> Option<Index> {
        match of.and_then(|id| self.live_record_at(id, after)) {
            Some(record) => record.ended.map(|(ended, _)| ended).filter(|at| *at > after && *at <= until),
            None => self.changed(after, until),
        }
    }

    /// Returns the index of the first change in `(after, until]` that must wake a blocking query. The `of` argument
    /// selects the watched session, and `None` selects all sessions. Returns `None` if the watched session did not
    /// exist at index `after`.
    pub(crate) fn must_wake(&self, of: Option<SessionId>, after: Index, until: Index) -> Option<Index> {
        match of {
            Some(id) => self.live_record_at(id, after).and_then(|_| self.may_wake(of, after, until)),
            None => self.changed(after, until),
        }
    }

    fn live_record_at(&self, id: SessionId, at: Index) -> Option<&SessionRecord> {
        let record = self.records.get(&id).filter(|record| record.session.create_index <= at)?;
        record.ended.is_none_or(|(ended, _)| ended > at).then_some(record)
    }

    fn changed(&self, after: Index, until: Index) -> Option<Index> {
        let changes =
            self.records.values().flat_map(|record| [Some(record.session.create_index), record.ended.map(|at| at.0)]);
        changes.flatten().filter(|at| *at > after && *at <= until).min()
    }

    /// Returns whether `found` is a possible result of a query for the session `id`. The query may have run at any
    /// index in `low..=high`.
    pub(crate) fn could_be(&self, id: SessionId, found: &[std::sync::Arc<Session>], low: Index, high: Index) -> bool {
        let record = self.records.get(&id);
        match found {
            [] => record.is_none_or(|record| {
                record.session.create_index > low || record.ended.is_some_and(|(ended, _)| ended <= high)
            }),
            [one] => record.is_some_and(|record| {
                record.session == **one
                    && record.session.create_index <= high
                    && record.ended.is_none_or(|(ended, _)| ended > low)
            }),
            _ => false,
        }
    }

    /// Returns an index in `low..=high` at which exactly the sessions in `found` were alive.
    pub(crate) fn find(&self, found: &[std::sync::Arc<Session>], low: Index, high: Index) -> Option<Index> {
        let changes =
            self.records.values().flat_map(|record| [Some(record.session.create_index), record.ended.map(|at| at.0)]);
        let mut candidates: BTreeSet<Index> = changes.flatten().filter(|at| (low..=high).contains(at)).collect();
        candidates.insert(low);
        candidates.into_iter().find(|at| self.alive_at(*at).eq(found.iter().map(|session| &**session)))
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
    /// Records the creation of a session.
    pub(crate) fn created(&mut self, session: &Session, at: Instant) {
        let ttl = session.ttl.duration();
        let until = at + ttl.map_or(Duration::ZERO, shortest_lifetime);
        let renewals = BTreeMap::from([(u64::MAX, at)]);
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
