//! Sessions: what the committed log contains, and what clients were promised.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::session::Session;
use lictor_core::id::{Index, SessionId};
use lictor_core::time::{Duration, Instant};

use super::CheckOutcome;
use super::nodes::Nodes;
use crate::{require, violation};

/// Greatest difference, in percent, between the world's clock and those that measure sessions and lock delays: two for
/// drift, and one for rounding.
pub(crate) const DRIFT_PERCENT: u32 = 3;

/// Reason why a session has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// A client destroyed it.
    Destroyed,
    /// Its TTL ran out.
    Expired,
    /// Its node or one of its checks was removed, or the check became critical.
    Invalidated,
}

/// A session, and when it ended.
#[derive(Clone, Debug)]
pub(crate) struct SessionRecord {
    pub(crate) session: Session,
    pub(crate) ended: Option<(Index, End)>,
}

/// All sessions that ever existed, and the part of the catalog that they depend on. This is a simple model: after each
/// change of the catalog it checks all sessions.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    pub(crate) nodes: Nodes,
    records: BTreeMap<SessionId, SessionRecord>,
    alive: BTreeSet<SessionId>,
}

impl Sessions {
    /// Creates a session at this index, if its node and checks exist and are not critical. Returns whether it does.
    pub(crate) fn create(&mut self, index: Index, session: &Session) -> bool {
        if !self.nodes.support(session) {
            return false;
        }
        let session = Session { create_index: index, ..session.clone() };
        self.alive.insert(session.id);
        self.records.insert(session.id, SessionRecord { session, ended: None });
        true
    }

    /// Ends a session at this index, and returns it if it was alive.
    pub(crate) fn end(&mut self, index: Index, id: SessionId, why: End) -> Option<Session> {
        if !self.alive.remove(&id) {
            return None;
        }
        let record = self.records.get_mut(&id)?;
        record.ended = Some((index, why));
        Some(record.session.clone())
    }

    /// Returns the live sessions whose node or checks no longer support them.
    pub(crate) fn invalidated(&self) -> Vec<SessionId> {
        let invalidated =
            |id: &&SessionId| self.records.get(*id).is_some_and(|record| !self.nodes.support(&record.session));
        self.alive.iter().filter(invalidated).copied().collect()
    }

    /// Returns whether a session is alive by the committed log.
    pub(crate) fn is_alive(&self, id: SessionId) -> bool {
        self.alive.contains(&id)
    }

    /// Returns the sessions that are alive by the committed log.
    pub(crate) fn alive(&self) -> impl Iterator<Item = &Session> {
        self.alive.iter().filter_map(|id| self.records.get(id)).map(|record| &record.session)
    }

    /// Returns a session that exists or existed.
    pub(crate) fn record(&self, id: SessionId) -> Option<&SessionRecord> {
        self.records.get(&id)
    }

    /// Returns the sessions that were alive at an index, by ID.
    pub(crate) fn alive_at(&self, at: Index) -> impl Iterator<Item = &Session> {
        let is_alive = move |record: &&SessionRecord| {
            record.session.create_index <= at && record.ended.is_none_or(|(ended, _)| ended > at)
        };
        self.records.values().filter(is_alive).map(|record| &record.session)
    }

    /// Returns the first change after an index and up to `until` that may wake a query for this session, or for all if
    /// `of` is `None`. If the session was not there at that index, any change may.
    pub(crate) fn may_wake(&self, of: Option<SessionId>, after: Index, until: Index) -> Option<Index> {
        match of.and_then(|id| self.alive_one(id, after)) {
            Some(record) => record.ended.map(|(ended, _)| ended).filter(|at| *at > after && *at <= until),
            None => self.changed(after, until),
        }
    }

    /// Returns the first change after an index and up to `until` that must wake a query for this session, if it was
    /// there at that index, or for all if `of` is `None`.
    pub(crate) fn must_wake(&self, of: Option<SessionId>, after: Index, until: Index) -> Option<Index> {
        match of {
            Some(id) => self.alive_one(id, after).and_then(|_| self.may_wake(of, after, until)),
            None => self.changed(after, until),
        }
    }

    fn alive_one(&self, id: SessionId, at: Index) -> Option<&SessionRecord> {
        let record = self.records.get(&id).filter(|record| record.session.create_index <= at)?;
        record.ended.is_none_or(|(ended, _)| ended > at).then_some(record)
    }

    fn changed(&self, after: Index, until: Index) -> Option<Index> {
        let changes =
            self.records.values().flat_map(|record| [Some(record.session.create_index), record.ended.map(|at| at.0)]);
        changes.flatten().filter(|at| *at > after && *at <= until).min()
    }

    /// Returns whether a query for one session could return this at some index from `low` to `high`.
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

    /// Returns an index from `low` to `high` at which exactly these sessions were alive.
    pub(crate) fn find(&self, found: &[std::sync::Arc<Session>], low: Index, high: Index) -> Option<Index> {
        let changes =
            self.records.values().flat_map(|record| [Some(record.session.create_index), record.ended.map(|at| at.0)]);
        let mut candidates: BTreeSet<Index> = changes.flatten().filter(|at| (low..=high).contains(at)).collect();
        candidates.insert(low);
        candidates.into_iter().find(|at| self.alive_at(*at).eq(found.iter().map(|session| &**session)))
    }
}

/// What clients were promised about a session.
#[derive(Clone, Debug)]
struct Promise {
    ttl: Option<Duration>,
    /// Earliest expiry.
    until: Instant,
    /// End of each renewal, or [`Instant::NEVER`] while it is in flight.
    renewals: BTreeMap<u64, Instant>,
    /// When and why the session ended.
    ended: Option<(Instant, End)>,
}

/// What clients were promised about their sessions: a session lives for at least twice its TTL after the start of each
/// renewal, unless something else ends it, and it does expire.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    by_id: BTreeMap<SessionId, Promise>,
}

impl Promises {
    /// Records a created session.
    pub(crate) fn created(&mut self, session: &Session, at: Instant) {
        let ttl = session.ttl.duration();
        let until = at + ttl.map_or(Duration::ZERO, shortest_lifetime);
        let renewals = BTreeMap::from([(u64::MAX, at)]);
        self.by_id.insert(session.id, Promise { ttl, until, renewals, ended: None });
    }

    /// Records that a client begins to renew a session.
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
                "session {id} was renewed but never created"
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

    /// Returns whether a session was promised to exist at this time.
    pub(crate) fn lasts(&self, id: SessionId, at: Instant) -> bool {
        self.by_id.get(&id).is_some_and(|promise| at < promise.until)
    }

    /// Records that a renewal was answered or has timed out.
    pub(crate) fn renewal_ends(&mut self, id: SessionId, call: u64, at: Instant) {
        if let Some(promise) = self.by_id.get_mut(&id) {
            promise.renewals.insert(call, at);
        }
    }

    /// Checks the end of a session by a leader whose first entry was committed at `term_start`. Nobody could renew
    /// before that, so every session got its full time again.
    pub(crate) fn ended(&mut self, id: SessionId, at: Instant, why: End, term_start: Instant) -> CheckOutcome {
        let Some(promise) = self.by_id.get_mut(&id) else { return Ok(()) };
        promise.until = promise.until.max(term_start + promise.ttl.map_or(Duration::ZERO, shortest_lifetime));
        promise.ended = Some((at, why));
        promise.check(id)
    }

    /// Checks that no session has outlived its time by more than `slack`, given that there were no faults after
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

    /// Returns the number of sessions with a TTL that have not ended.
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

/// Returns the shortest life of a session without renewals, on the world's clock.
fn shortest_lifetime(ttl: Duration) -> Duration {
    ttl * 2 * (100 - DRIFT_PERCENT) / 100
}

#[cfg(test)]
mod tests;
