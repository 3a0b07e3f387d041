//! One cache entry: its response, the calls that wait for it, and when it is refreshed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Outcome;
use super::selection::Selection;
use crate::agent::action::{Action, InternalCall};
use crate::agent::context::Context;
use crate::api::cached::{Answer, Freshness, Refresh};
use crate::api::caveat::Caveat;
use crate::api::{Call, Consistency, Error, ReadOptions, Request, Response, prepared, refined};
use crate::config::Acl;
use crate::id::{Index, Ticket};
use crate::rng::Rng;
use crate::rules::acl::Authority;
use crate::time::{Duration, Instant};

/// The maximum wait time of the blocking query that refreshes an entry.
const WATCH_WAIT: Duration = Duration::from_secs(30);

/// A short wait time for the blocking query that refreshes a cache entry. It applies while a client is ahead of the
/// cache, that is, while the client blocks on a newer index than the cached one.
///
/// Suppose that the cache holds result A, the client has seen a later result B, and the data then changes back to A.
/// The refresh query sees no change in its result (after filters and ACLs), so it keeps blocking. The short wait time
/// makes the query return with the current index, so that the client can be answered.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// The minimum interval between two blocking queries for one entry. The pause coalesces bursts of changes.
const WATCH_PAUSE: Duration = Duration::from_millis(50);

/// The bounds of the polling interval. Polling is used for requests that do not support blocking.
const MIN_POLL_PERIOD: Duration = Duration::from_millis(500);
const MAX_POLL_PERIOD: Duration = Duration::from_secs(5);

/// The backoff after the first failed refresh. It doubles up to the entry's normal interval between two refreshes, and
/// jitter shortens it by up to half.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);

/// The maximum backoff of an entry that a client has read since the failure.
const BACKOFF_IN_USE: Duration = Duration::from_secs(5);

/// The same maximum if the refresh has waited for a server in vain. The next one waits too, and ends with the outage.
const BACKOFF_IN_OUTAGE: Duration = Duration::from_millis(500);

/// How long an empty result answers reads without a refresh.
const EMPTY_FRESH_FOR: Duration = Duration::from_secs(1);

/// How long a cache entry keeps being refreshed after its last lookup.
const REFRESHED_FOR: Duration = Duration::from_secs(600);

/// The properties of a call that determine its reply.
#[derive(Clone, Debug)]
pub(super) struct Reader {
    pub(super) selection: Selection,
    pub(super) freshness: Freshness,
    pub(super) is_dns: bool,
}

/// A blocking query that waits for an entry to change.
#[derive(Debug)]
pub(super) struct Blocked {
    pub(super) selection: Selection,
    /// The index at which the client's result was last known to be current.
    pub(super) known: Index,
}

/// The kind of an entry's open call to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pending {
    /// The call returns at once.
    Fetch,
    /// The call waits for a change.
    Watch,
}

/// The state of an entry whose last refresh failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failure {
    /// The last backoff, without jitter.
    backoff: Duration,
    pub(super) retry_at: Instant,
    /// The value that `retry_at` gets when a client reads the entry.
    retry_in_use_at: Instant,
}

#[derive(Debug)]
pub(super) struct Entry {
    /// The encoded `call`, which identifies the entry.
    pub(super) key: Bytes,
    pub(super) call: Call,
    pub(super) refresh: Refresh,
    /// The permissions with which the cached response was fetched. The response is valid only for these permissions.
    pub(super) authority: Authority,
    pub(super) cached: Option<CachedResponse>,
    /// The start time of the last call to the servers.
    asked: Instant,
    pub(super) pending: Option<Pending>,
    pub(super) failure: Option<Failure>,
    /// Whether the permissions have changed since the last response. The next response may then differ even if it has
    /// the same index.
    pub(super) has_new_rules: bool,
    /// Whether a client's blocking query has a higher index than the cached response. If so, the query that refreshes
    /// this entry waits for at most [`CATCH_UP_WAIT`].
    pub(super) is_behind_client: bool,
    /// The time of the last lookup.
    pub(super) used: Instant,
    /// The calls that are waiting for the next response.
    pub(super) waiting: BTreeMap<Ticket, Reader>,
    pub(super) blocked: BTreeMap<Ticket, Blocked>,
}

/// A cached response.
#[derive(Debug)]
pub(super) struct CachedResponse {
    pub(super) response: Arc<Response>,
    /// The [ties](Answer::ties) of a prepared query.
    pub(super) ties: Vec<u32>,
    pub(super) caveat: Option<Caveat>,
    pub(super) index: Index,
    pub(super) bytes: usize,
    /// When the response was last known to be current. This is `None` while a blocking query keeps the response up to
    /// date.
    pub(super) confirmed: Option<Instant>,
    /// When the agent lost contact with current data, as of the last lookup or reply.
    pub(super) contact_lost_at: Option<Instant>,
    /// The arrival time of the response.
    pub(super) received: Instant,
    /// The staleness of the server that sent the response, or zero if that server was current.
    pub(super) staleness: Duration,
    /// Whether the background refresh has stopped.
    pub(super) is_idle: bool,
}

impl CachedResponse {
    /// Returns whether the result has no rows, because nothing has that name or because the token may read nothing.
    pub(super) fn is_empty(&self) -> bool {
        self.response.rows() == Some(0)
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        let age = now.since(self.current_at(now));
        // A stale server's data may predate this agent's start, which no instant can express.
        if age.is_zero() && self.confirmed.is_none() || self.staleness.is_zero() {
            return age;
        }
        age.max(self.staleness + now.since(self.received))
    }

    /// Returns the last time at which the response is known to have been current. A pending blocking query proves that
    /// only while the agent has contact.
    pub(super) fn current_at(&self, now: Instant) -> Instant {
        self.confirmed.or(self.contact_lost_at).unwrap_or(now)
    }

    /// Returns whether the response may answer a read while the servers are reachable.
    pub(super) fn is_fresh(&self, now: Instant, freshness: Freshness) -> bool {
        let is_recently_empty = self.is_empty() && now < self.current_at(now) + EMPTY_FRESH_FOR;
        (!self.is_idle || is_recently_empty) && freshness.max_age.is_none_or(|limit| self.age(now) < limit)
    }

    /// Returns the reply to a read. `age` is `None` if the response was fetched for that read.
    pub(super) fn answer(&self, selection: &Selection, age: Option<Duration>, rng: &mut Rng) -> Outcome {
        let response = selection.apply(&self.response, &self.ties, rng);
        let answer = Response::Cached(Answer::new(response, age));
        Outcome::Reply(Ok(match self.caveat.clone() {
            Some(caveat) => caveat.attach(answer),
            None => answer,
        }))
    }
}

impl Entry {
    pub(super) fn new(now: Instant, key: Bytes, call: Call, refresh: Refresh, authority: Authority) -> Self {
        Self {
            key,
            call,
            refresh,
            authority,
            cached: None,
            asked: now,
            pending: None,
            failure: None,
            has_new_rules: false,
            is_behind_client: false,
            used: now,
            waiting: BTreeMap::new(),
            blocked: BTreeMap::new(),
        }
    }

    /// Records a lookup.
    pub(super) fn note_use(&mut self, now: Instant, contact_lost_at: Option<Instant>) {
        self.used = now;
        if let Some(cached) = &mut self.cached {
            cached.contact_lost_at = contact_lost_at;
        }

        // An idle entry does not retry, so its old failure says nothing about the servers.
        self.failure.take_if(|failure| self.pending.is_none() && now > failure.retry_at + WATCH_WAIT);
        if let Some(failure) = &mut self.failure {
            failure.retry_at = failure.retry_in_use_at;
        }
    }

    /// Returns whether the entry is refreshed in the background. Anyone can ask for unknown names, so an empty result
    /// is refreshed only for a client's own blocking query.
    pub(super) fn needs_refresh(&self, now: Instant) -> bool {
        let has_rows = self.cached.as_ref().is_some_and(|cached| !cached.is_empty());
        !self.blocked.is_empty() || has_rows && now < self.used + REFRESHED_FOR
    }

    /// Returns the cached response if the caller accepts it while the servers are failing.
    pub(super) fn fallback(&self, now: Instant, reader: &Reader, rng: &mut Rng) -> Option<Outcome> {
        let cached = self.cached.as_ref()?;
        let age = cached.age(now);
        let limit = reader.freshness.max_age.filter(|_| self.refresh == Refresh::Poll);
        let is_too_old = limit.is_some_and(|limit| age >= limit.max(reader.freshness.stale_if_error));
        // The name may exist by now. DNS cannot report an age, and resolvers take `NXDOMAIN` as final.
        let may_deny_name = reader.is_dns && cached.is_empty() && cached.is_idle;
        (!is_too_old && !may_deny_name).then(|| cached.answer(&reader.selection, Some(age), rng))
    }

    /// Replaces the open call to the servers. The new call waits for a change after `index`, or returns immediately if
    /// `index` is 0.
    pub(super) fn ask(&mut self, cx: &mut Context, id: u64, index: Index) {
        self.cancel(cx, id);

        let mut call = self.call.clone();
        if let Some(read) = call.request.read_options_mut() {
            let wait = if self.is_behind_client { CATCH_UP_WAIT } else { WATCH_WAIT };
            *read = ReadOptions { consistency: Consistency::Stale, index, wait: Some(wait) };
        }
        if matches!(call.request, Request::Prepared(prepared::Request::Execute { .. })) {
            call.request = refined::Request::with_ties(call.request).into();
        }

        self.asked = cx.now;
        self.pending = Some(if index == Index(0) { Pending::Fetch } else { Pending::Watch });
        cx.act(Action::Call(InternalCall::Cache(id), call));
    }

    /// Cancels the open call to the servers, if there is one.
    pub(super) fn cancel(&mut self, cx: &mut Context, id: u64) {
        if self.pending.take().is_some() {
            cx.act(Action::Cancel(InternalCall::Cache(id)));
        }
    }

    /// Returns when to decide about the next refresh, after a response has arrived.
    pub(super) fn next_refresh(&self, cx: &Context, is_empty: bool) -> Instant {
        match self.refresh {
            // The woken clients must have blocked again by then, or the refresh would stop.
            _ if is_empty => cx.now + WATCH_PAUSE,
            Refresh::Watch => self.asked + WATCH_PAUSE,
            Refresh::Poll => cx.now + poll_period(&cx.config.acl),
        }
    }

    /// Records a failed refresh, and returns the time of the retry.
    pub(super) fn back_off(&mut self, cx: &Context, rng: &mut Rng, error: &Error) -> Instant {
        let longest = match self.refresh {
            Refresh::Watch => WATCH_WAIT,
            Refresh::Poll => poll_period(&cx.config.acl).max(FIRST_BACKOFF),
        };
        let backoff = self.failure.map_or(FIRST_BACKOFF, |failure| failure.backoff * 2).min(longest);

        let mut draw = |longest: Duration| cx.now + rng.duration(longest / 2, longest);
        let retry_at = draw(backoff);
        let in_use =
            if matches!(error, Error::NoLeader | Error::NoServers) { BACKOFF_IN_OUTAGE } else { BACKOFF_IN_USE };
        let retry_in_use_at = if backoff > in_use { draw(in_use).min(retry_at) } else { retry_at };
        self.failure = Some(Failure { backoff, retry_at, retry_in_use_at });
        retry_at
    }

    /// Removes all waiting and blocked calls, and pairs each with the given outcome.
    pub(super) fn release(&mut self, outcome: impl Fn() -> Outcome) -> Vec<(Ticket, Outcome)> {
        let waiting = std::mem::take(&mut self.waiting).into_keys();
        waiting.chain(std::mem::take(&mut self.blocked).into_keys()).map(|ticket| (ticket, outcome())).collect()
    }
}

/// Returns the refresh interval for a cached request that does not support blocking, such as a prepared query.
///
/// The interval depends on the ACL token TTL, because a prepared query can store its own token. If that token is
/// revoked, the cached response is still served until the next refresh.
fn poll_period(acl: &Acl) -> Duration {
    (acl.ttl.unwrap_or(Acl::TTL) / 2).clamp(MIN_POLL_PERIOD, MAX_POLL_PERIOD)
}
