//! The agent's cache for `?cached` reads.
//!
//! The agent keeps one cache entry for each combination of read request and token, and refreshes the entry with
//! internal calls. The servers therefore see only one query, however many clients make that request. While no server is
//! reachable, clients get the last cached response.
//!
//! The cache makes no access decisions. The agent resolves the caller's token for every lookup, as for any other call.
//! An entry is valid only while the token has the same permissions as when the entry was fetched.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::action::{Action, InternalCall};
use super::context::Context;
use crate::api::cached::{self, Answer, Freshness, Refresh};
use crate::api::{Call, Consistency, Error, ReadOptions, Reply, Response};
use crate::config::{Acl, DownPolicy};
use crate::id::{Index, Ticket};
use crate::peers::wire;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::view::staleness_limit;
use crate::time::{Deadlines, Duration, Instant};

/// The maximum total encoded size of the cached responses and their requests.
const MAX_BYTES: usize = 64 << 20;

/// The maximum number of cached responses. Each one keeps a call to the servers open.
const MAX_RESPONSES: usize = 4096;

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

/// The polling interval's bounds, as `(maximum, minimum)`. Polling is used for requests that do not support blocking.
const POLL_PERIOD: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(500));

/// The delay before a failed refresh is retried.
const RETRY: Duration = Duration::from_secs(1);

/// How long a cache entry keeps being refreshed after its last lookup.
const REFRESHED_FOR: Duration = Duration::from_secs(600);

/// How long a cache entry is kept after its last lookup.
const KEPT_FOR: Duration = Duration::from_secs(72 * 3600);

/// The action that the agent takes for a cached read.
#[derive(Debug)]
pub(super) enum Outcome {
    /// Sends this reply.
    Reply(Reply),
    /// Leaves the call open until [`ReadCache::handle_reply`] returns its outcome.
    Wait,
    /// Blocks the call. The cache lookup is repeated when the cache entry is refreshed, or when the call's deadline
    /// passes.
    Block,
    /// Serves the inner request without the cache.
    Bypass,
}

/// A lookup in the cache.
#[derive(Debug)]
pub(super) struct Lookup<'a> {
    pub(super) ticket: Ticket,
    pub(super) request: &'a cached::Request,
    /// The secret of the caller's token.
    pub(super) token: &'a str,
    /// The caller's current permissions, as the servers would determine them for this read.
    pub(super) authority: Result<Authority, Error>,
    /// Whether the call is still allowed to block until the index advances.
    pub(super) may_block: bool,
    /// When the agent lost contact with current data of the request's datacenter, or `None` if it has contact.
    pub(super) contact_lost_at: Option<Instant>,
}

/// The cache for `?cached` reads. `copies` is the number of cached responses, and `bytes` is their total size.
#[derive(Debug, Default)]
pub(super) struct ReadCache {
    ids: BTreeMap<Bytes, u64>,
    entries: BTreeMap<u64, Entry>,
    last_id: u64,
    /// The time of each entry's next refresh or expiry. Entries with a pending call are not included.
    due: Deadlines<u64>,
    bytes: usize,
    copies: usize,
}

#[derive(Debug)]
struct Entry {
    /// The encoded `call`, which is the entry's key in `ids`.
    key: Bytes,
    call: Call,
    refresh: Refresh,
    /// The permissions with which the cached response was fetched. The response is valid only for these permissions.
    authority: Authority,
    copy: Option<CachedResponse>,
    /// The start time of the last call to the servers.
    asked: Instant,
    /// Whether a non-blocking call is pending.
    is_fetching: bool,
    /// Whether the last call to the servers failed.
    is_failing: bool,
    /// Whether the permissions have changed since the last response. The next response may then differ even if it has
    /// the same index.
    has_new_rules: bool,
    /// Whether a client's blocking query has a higher index than the cached response. If so, the query that refreshes
    /// this entry waits for at most [`CATCH_UP_WAIT`].
    is_behind_client: bool,
    /// The time of the last lookup.
    used: Instant,
    /// The calls that are waiting for the next response.
    waiting: Vec<(Ticket, Freshness)>,
    /// The blocking queries that are waiting for this entry to change. Each value is the index at which that client's
    /// result was last known to be current.
    blocked: BTreeMap<Ticket, Index>,
}

/// A cached response.
#[derive(Debug)]
struct CachedResponse {
    response: Arc<Response>,
    index: Index,
    bytes: usize,
    /// When the response was last known to be current. This is `None` while a blocking query keeps the response up to
    /// date.
    confirmed: Option<Instant>,
    /// When the agent lost contact with current data, as of the last lookup or reply.
    contact_lost_at: Option<Instant>,
    /// The arrival time of the response.
    received: Instant,
    /// The staleness of the server that sent the response, or zero if that server was current.
    staleness: Duration,
    /// Whether refreshing was stopped because the entry was unused.
    was_idle: bool,
}

impl CachedResponse {
    fn age(&self, now: Instant) -> Duration {
        let age = now.since(self.current_at(now));
        // A stale server's data may predate this agent's start, which no instant can express.
        if age.is_zero() && self.confirmed.is_none() || self.staleness.is_zero() {
            return age;
        }
        age.max(self.staleness + now.since(self.received))
    }

    /// Returns the last time at which the response is known to have been current. A pending blocking query proves that
    /// only while the agent has contact.
    fn current_at(&self, now: Instant) -> Instant {
        self.confirmed.or(self.contact_lost_at).unwrap_or(now)
    }

    /// Returns whether `response` has the same result as the cached response, ignoring metadata.
    fn has_same_result(&self, response: &Response) -> bool {
        match (&*self.response, response) {
            (Response::HealthOf(old), Response::HealthOf(new)) => old.value == new.value,
            (Response::Instances(old), Response::Instances(new)) => old.value == new.value,
            (Response::ServiceNames(old), Response::ServiceNames(new)) => old.value == new.value,
            _ => false,
        }
    }

    fn hit(&self, now: Instant) -> Outcome {
        Outcome::Reply(Ok(Response::Cached(Answer { response: Arc::clone(&self.response), age: Some(self.age(now)) })))
    }
}

impl Entry {
    /// Returns the cached response if it is fresh enough for the caller. This is the fallback while the servers are
    /// failing.
    fn fallback(&self, now: Instant, freshness: Freshness) -> Option<Outcome> {
        let limit = freshness.max_age.filter(|_| self.refresh == Refresh::Poll);
        let copy = self.copy.as_ref()?;
        limit.is_none_or(|limit| copy.age(now) < limit.max(freshness.stale_if_error)).then(|| copy.hit(now))
    }

    /// Queries the servers to refresh this cache entry. The query waits for a change after `index`. If `index` is 0,
    /// the query returns immediately.
    fn ask(&mut self, cx: &mut Context, id: u64, index: Index) {
        let mut call = self.call.clone();
        if let Some(read) = call.request.read_options_mut() {
            let wait = if self.is_behind_client { CATCH_UP_WAIT } else { WATCH_WAIT };
            *read = ReadOptions { consistency: Consistency::Stale, index, wait: Some(wait) };
        }
        (self.asked, self.is_fetching) = (cx.now, index == Index(0));
        cx.act(Action::Call(InternalCall::Cache(id), call));
    }

    /// Removes all waiting and blocked calls, and pairs each with the given outcome.
    fn release(&mut self, outcome: impl Fn() -> Outcome) -> Vec<(Ticket, Outcome)> {
        let waiting = self.waiting.drain(..).map(|(ticket, _)| ticket);
        waiting.chain(std::mem::take(&mut self.blocked).into_keys()).map(|ticket| (ticket, outcome())).collect()
    }
}

impl ReadCache {
    /// Decides how to answer a cached read, and queries the servers if necessary.
    pub(super) fn look_up(&mut self, cx: &mut Context, lookup: Lookup<'_>) -> Outcome {
        let Lookup { ticket, request: cached, token, authority, may_block, contact_lost_at } = lookup;
        let Some(refresh) = cached.refresh() else { return Outcome::Bypass };
        // Always pass the token explicitly, because an internal call without one would use the agent's token.
        let token = cx.config.acl.is_on().then(|| token.to_owned());
        let mut call = Call { datacenter: cached.datacenter.clone(), token, request: cached.request.clone() };
        let known = call.request.read_options_mut().map(std::mem::take).unwrap_or_default().index;
        let key = Bytes::from(wire::encode(&call));
        let authority = match authority {
            Ok(authority) => authority,
            Err(error) if self.ids.contains_key(&key) => return Outcome::Reply(Err(error)),
            // Bypass the cache. The token may be a local token of another datacenter, or the request may not need a
            // token.
            Err(_) if call.datacenter.is_some() || refresh == Refresh::Poll => return Outcome::Bypass,
            Err(error) => return Outcome::Reply(Err(error)),
        };
        let id = self.entry_for(cx, key, call, refresh, &authority);
        if let Err(error) = self.update_authority(cx, id, authority) {
            return Outcome::Reply(Err(error));
        }

        let (now, freshness) = (cx.now, cached.freshness);
        let entry = self.entries.get_mut(&id).expect("the cache entry was found or inserted above");
        entry.used = now;
        if let Some(copy) = &mut entry.copy {
            copy.contact_lost_at = contact_lost_at;
        }
        let blocks = may_block && refresh == Refresh::Watch && known > Index(0);
        let is_refreshed = entry.copy.as_ref().is_some_and(|copy| !copy.was_idle);
        let outcome = match &entry.copy {
            copy if blocks && copy.as_ref().is_none_or(|copy| copy.index <= known) => {
                entry.blocked.insert(ticket, known);
                Outcome::Block
            }
            Some(copy) if is_refreshed && freshness.max_age.is_none_or(|limit| copy.age(now) < limit) => copy.hit(now),
            _ => entry
                .fallback(now, freshness)
                .filter(|_| entry.is_failing || cached.is_fallback_due())
                .unwrap_or_else(|| {
                    entry.waiting.push((ticket, freshness));
                    Outcome::Wait
                }),
        };
        if matches!(outcome, Outcome::Wait) || !is_refreshed && !entry.is_failing {
            self.fetch(cx, id, false);
        }
        if matches!(outcome, Outcome::Block) {
            self.catch_up(cx, id, known);
        }
        outcome
    }

    /// Speeds up the refresh of a cache entry that lags behind a client. `known` is the index from the client's
    /// blocking query. If it exceeds the cached index, the entry's refresh query uses a shorter wait time.
    fn catch_up(&mut self, cx: &mut Context, id: u64, known: Index) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| !entry.is_behind_client) else { return };
        let Some(index) = entry.copy.as_ref().map(|copy| copy.index).filter(|index| *index < known) else { return };
        entry.is_behind_client = true;
        let has_blocking_query = !entry.is_fetching && self.due.get(&id).is_none();
        if has_blocking_query {
            cx.act(Action::Cancel(InternalCall::Cache(id)));
            entry.ask(cx, id, index);
        }
    }

    /// Returns the ID of the entry for a call. If there is none, creates the entry and starts fetching its response.
    fn entry_for(&mut self, cx: &mut Context, key: Bytes, call: Call, refresh: Refresh, authority: &Authority) -> u64 {
        if let Some(id) = self.ids.get(&key) {
            return *id;
        }
        self.last_id += 1;
        let mut entry = Entry {
            key: key.clone(),
            call,
            refresh,
            authority: authority.clone(),
            copy: None,
            asked: cx.now,
            is_fetching: false,
            is_failing: false,
            has_new_rules: false,
            is_behind_client: false,
            used: cx.now,
            waiting: Vec::new(),
            blocked: BTreeMap::new(),
        };
        entry.ask(cx, self.last_id, Index(0));
        self.ids.insert(key, self.last_id);
        self.entries.insert(self.last_id, entry);
        self.last_id
    }

    /// Drops and refetches an entry's response if the caller's permissions have changed.
    ///
    /// # Errors
    /// Fails if no server can resolve the token and the down policy does not allow access.
    fn update_authority(&mut self, cx: &mut Context, id: u64, authority: Authority) -> Result<(), Error> {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.authority != authority) else { return Ok(()) };
        if authority.is_unresolved() && !entry.authority.is_unresolved() {
            return match cx.config.acl.when_down {
                DownPolicy::Allow => Ok(()),
                DownPolicy::Deny | DownPolicy::ExtendCache => {
                    Err(authorize::lacks(&authority, "read access to the cached result".to_owned()))
                }
            };
        }
        lictor_base::reached!("a cached response is dropped because its token's rules have changed");
        (entry.authority, entry.has_new_rules) = (authority, true);
        self.drop_response(id);
        self.fetch(cx, id, true);
        Ok(())
    }

    /// Sends a non-blocking query to the servers. A pending non-blocking query is reused unless `newer` is set.
    fn fetch(&mut self, cx: &mut Context, id: u64, newer: bool) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| newer || !entry.is_fetching) else { return };
        if self.due.get(&id).is_none() {
            cx.act(Action::Cancel(InternalCall::Cache(id)));
        }
        self.due.clear(&id);
        entry.ask(cx, id, Index(0));
    }

    /// Returns the datacenter that an entry's request names.
    pub(super) fn datacenter_of(&self, id: u64) -> Option<&str> {
        self.entries.get(&id)?.call.datacenter.as_deref()
    }

    /// Records when the agent lost contact with current data for an entry. Call this before `handle_reply`.
    pub(super) fn note_contact(&mut self, id: u64, lost_at: Option<Instant>) {
        if let Some(copy) = self.entries.get_mut(&id).and_then(|entry| entry.copy.as_mut()) {
            copy.contact_lost_at = lost_at;
        }
    }

    /// Handles a server's reply for the cache entry `id`. Returns an outcome for each call that the reply wakes. If the
    /// outcome is [`Outcome::Block`], the caller must repeat the cache lookup.
    pub(super) fn handle_reply(&mut self, cx: &mut Context, id: u64, reply: Reply) -> Vec<(Ticket, Outcome)> {
        match reply {
            Ok(response) => self.handle_answer(cx, id, response),
            // A lagging server may not know about a new token or prepared query yet. Bypass the cache, so that a normal
            // read gives the final answer.
            Err(error) if is_refusal(&error) => {
                self.remove(id).map_or_else(Vec::new, |mut entry| entry.release(|| Outcome::Bypass))
            }
            Err(error) => self.handle_failure(cx.now, id, &error),
        }
    }

    fn handle_answer(&mut self, cx: &mut Context, id: u64, mut response: Response) -> Vec<(Ticket, Outcome)> {
        let before = self.entries.get(&id).and_then(|entry| entry.copy.as_ref());
        let unchanged_since = before.filter(|copy| copy.has_same_result(&response)).map(|copy| copy.index);
        self.drop_response(id);
        let Some(entry) = self.entries.get(&id) else { return Vec::new() };
        let bytes = wire::size(&response) + 2 * entry.key.len() + entry.call.request.compiled_size();
        let meta = response.meta_mut().copied().unwrap_or_default();
        let index = meta.index;
        let staleness = Some(meta.last_contact).filter(|it| *it > staleness_limit(&cx.config)).unwrap_or_default();
        let response = Arc::new(response);
        let miss = || Outcome::Reply(Ok(Response::Cached(Answer { response: Arc::clone(&response), age: None })));
        let has_space = self.evict_for(cx, bytes);

        let entry = self.entries.get_mut(&id).expect("only entries that hold a response are evicted");
        entry.is_behind_client = entry.blocked.values().any(|known| *known > index);
        let mut outcomes: Vec<_> = entry.waiting.drain(..).map(|(ticket, _)| (ticket, miss())).collect();
        let has_new_rules = std::mem::take(&mut entry.has_new_rules);
        // The index also advances on changes that the filter hides. Clients that already have this result stay blocked.
        let is_current = |_: &Ticket, known: &mut Index| has_space && !has_new_rules && unchanged_since == Some(*known);
        let current: Vec<_> = entry.blocked.extract_if(.., is_current).map(|(ticket, _)| (ticket, index)).collect();
        outcomes.extend(entry.release(|| match (has_new_rules, has_space) {
            (true, _) => miss(),
            (false, true) => Outcome::Block,
            (false, false) => Outcome::Bypass,
        }));
        entry.blocked.extend(current);
        if !has_space {
            self.remove(id);
            return outcomes;
        }
        let (confirmed, next) = match entry.refresh {
            Refresh::Watch => (None, entry.asked + WATCH_PAUSE),
            Refresh::Poll => (Some(cx.now), cx.now + poll_period(&cx.config.acl)),
        };
        entry.copy = Some(CachedResponse {
            response,
            index,
            bytes,
            confirmed,
            contact_lost_at: None,
            received: cx.now,
            staleness,
            was_idle: false,
        });
        (entry.is_fetching, entry.is_failing) = (false, false);
        (self.bytes, self.copies) = (self.bytes + bytes, self.copies + 1);
        self.due.set(id, next);
        outcomes
    }

    fn handle_failure(&mut self, now: Instant, id: u64, error: &Error) -> Vec<(Ticket, Outcome)> {
        let failed = || Outcome::Reply(Err(error.clone()));
        // A prepared query fails over only if its local instances are gone, so they must not be served any longer.
        let is_local_query = |entry: &Entry| entry.refresh == Refresh::Poll && entry.call.datacenter.is_none();
        if matches!(error, Error::DatacenterUnreachable(_)) && self.entries.get(&id).is_some_and(is_local_query) {
            self.drop_response(id);
        }
        let Some(entry) = self.entries.get_mut(&id) else { return Vec::new() };
        let Some(copy) = &mut entry.copy else {
            return self.remove(id).map_or_else(Vec::new, |mut entry| entry.release(failed));
        };
        copy.confirmed = Some(copy.current_at(now));
        (entry.is_fetching, entry.is_failing) = (false, true);
        self.due.set(id, now + RETRY);
        let waiting = std::mem::take(&mut entry.waiting).into_iter();
        let mut outcomes: Vec<_> = waiting
            .map(|(ticket, freshness)| (ticket, entry.fallback(now, freshness).unwrap_or_else(failed)))
            .collect();
        outcomes.extend(entry.release(|| Outcome::Block));
        outcomes
    }

    /// Evicts the least recently used responses until there is space for another `bytes` bytes. Returns whether enough
    /// space was freed. Entries with open calls are never evicted.
    fn evict_for(&mut self, cx: &mut Context, bytes: usize) -> bool {
        while bytes <= MAX_BYTES && (self.bytes + bytes > MAX_BYTES || self.copies >= MAX_RESPONSES) {
            let is_unused =
                |entry: &Entry| entry.copy.is_some() && entry.waiting.is_empty() && entry.blocked.is_empty();
            let unused = self.entries.iter().filter(|(_, entry)| is_unused(entry));
            let Some(id) = unused.min_by_key(|(_, entry)| entry.used).map(|(id, _)| *id) else { return false };
            cx.act(Action::Cancel(InternalCall::Cache(id)));
            self.remove(id);
        }
        bytes <= MAX_BYTES
    }

    fn drop_response(&mut self, id: u64) {
        if let Some(copy) = self.entries.get_mut(&id).and_then(|entry| entry.copy.take()) {
            (self.bytes, self.copies) = (self.bytes - copy.bytes, self.copies - 1);
        }
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        self.drop_response(id);
        self.due.clear(&id);
        let entry = self.entries.remove(&id)?;
        self.ids.remove(&entry.key);
        Some(entry)
    }

    /// Refreshes the entries that are due. Unused entries stop being refreshed and are eventually dropped.
    pub(super) fn poll(&mut self, cx: &mut Context) {
        while let Some(id) = self.due.pop_due(cx.now) {
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            match &mut entry.copy {
                Some(copy) if cx.now < entry.used + REFRESHED_FOR => {
                    // After a failure, use a non-blocking call, which shows immediately whether the servers are back.
                    let index = if copy.confirmed.is_none() { copy.index } else { Index(0) };
                    entry.ask(cx, id, index);
                }
                Some(copy) if cx.now < entry.used + KEPT_FOR => {
                    copy.confirmed.get_or_insert(cx.now);
                    (copy.was_idle, entry.is_failing) = (true, false);
                    self.due.set(id, entry.used + KEPT_FOR);
                }
                _ => drop(self.remove(id)),
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due.next()
    }
}

/// Returns whether an error is a definitive answer from the servers, rather than a failure to reach them.
const fn is_refusal(error: &Error) -> bool {
    error.is_permission_denied()
        || matches!(error, Error::UnknownToken | Error::RootToken | Error::NoSuchQuery | Error::BadQuery(_))
}

/// Returns the refresh interval for a cached request that does not support blocking, such as a prepared query.
///
/// The interval depends on the ACL token TTL, because a prepared query can store its own token. If that token is
/// revoked, the cached response is still served until the next refresh.
fn poll_period(acl: &Acl) -> Duration {
    (acl.ttl.unwrap_or(Acl::TTL) / 2).clamp(POLL_PERIOD.1, POLL_PERIOD.0)
}
