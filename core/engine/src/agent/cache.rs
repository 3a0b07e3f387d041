//! The copies behind cached reads (`?cached`).
//!
//! The agent keeps one entry for each read and token, and refreshes it with calls of its own. Any number of clients therefore cost the
//! servers one query, and get the last answer while no server is reachable.
//!
//! The cache makes no decision about access by itself. The agent resolves the caller's token for every lookup, as for any other call,
//! and an entry is valid only for the permissions that it was fetched with.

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
use crate::time::{Deadlines, Duration, Instant};

/// The limit on the encoded size of all copies and their requests.
const MAX_BYTES: usize = 64 << 20;

/// The limit on the number of copies. Each of them keeps a call open.
const MAX_COPIES: usize = 4096;

/// The longest wait of the blocking query that refreshes a copy.
const WATCH_WAIT: Duration = Duration::from_secs(30);

/// The wait of that query while a blocked client has a newer index than the copy.
///
/// The query ignores changes that its filter or token hides, and compares results with the copy only. It therefore does not return if
/// the client's result differs from the copy and the current result does not. The timeout brings the current index in that case.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// The shortest time between two blocking queries for one copy, which coalesces bursts of changes.
const WATCH_PAUSE: Duration = Duration::from_millis(50);

/// The longest and the shortest interval at which a request that cannot block is repeated.
const POLL_PERIOD: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(500));

/// The pause after a refresh that failed.
const RETRY: Duration = Duration::from_secs(1);

/// The time without a lookup after which a copy is no longer refreshed.
const REFRESHED_FOR: Duration = Duration::from_secs(600);

/// The time without a lookup after which a copy is dropped.
const KEPT_FOR: Duration = Duration::from_secs(72 * 3600);

/// What the agent does with a cached read.
#[derive(Debug)]
pub(super) enum Outcome {
    /// Sends this reply.
    Reply(Reply),
    /// Leaves the call open until [`ReadCache::handle_reply`] returns its outcome.
    Wait,
    /// Blocks the call. A blocked call is looked up again when its copy is refreshed, and at its deadline.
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
    /// The permissions with which the servers would answer the read now.
    pub(super) authority: Result<Authority, Error>,
    /// Whether the call may still wait for a newer index.
    pub(super) may_block: bool,
}

/// All entries. Invariant: `bytes` and `copies` are the totals of the entries that have a copy.
#[derive(Debug, Default)]
pub(super) struct ReadCache {
    ids: BTreeMap<Bytes, u64>,
    entries: BTreeMap<u64, Entry>,
    last_id: u64,
    /// The next refresh or the expiry of each entry that has no open call.
    due: Deadlines<u64>,
    bytes: usize,
    copies: usize,
}

#[derive(Debug)]
struct Entry {
    /// The encoded `call`.
    key: Bytes,
    call: Call,
    refresh: Refresh,
    /// The permissions that the copy is valid for.
    authority: Authority,
    copy: Option<Kept>,
    /// The start of the last call to the servers.
    asked: Instant,
    /// Whether a call that does not block is open.
    is_fetching: bool,
    /// Whether the last call to the servers failed.
    is_failing: bool,
    /// Whether the permissions have changed since the last answer. The next answer may then differ under the same index.
    has_new_rules: bool,
    /// Whether a call has blocked at a newer index than that of the copy. The refresh then uses [`CATCH_UP_WAIT`].
    is_behind_client: bool,
    /// The time of the last lookup.
    used: Instant,
    /// The calls that wait for the next answer.
    waiting: Vec<(Ticket, Freshness)>,
    /// The calls that wait for a change, each with an index at which its client's result was current.
    blocked: BTreeMap<Ticket, Index>,
}

/// The copy of an answer.
#[derive(Debug)]
struct Kept {
    response: Arc<Response>,
    index: Index,
    bytes: usize,
    /// The last time at which the copy was known to be current; `None` while a blocking query follows it.
    confirmed: Option<Instant>,
    /// Whether refreshing has stopped since then, because nobody used the copy.
    was_idle: bool,
}

impl Kept {
    fn age(&self, now: Instant) -> Duration {
        self.confirmed.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// Returns whether a response differs from the copy in its metadata at most.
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
    /// Returns the copy, if a caller accepts it while the servers fail.
    fn fallback(&self, now: Instant, freshness: Freshness) -> Option<Outcome> {
        let limit = freshness.max_age.filter(|_| self.refresh == Refresh::Poll);
        let copy = self.copy.as_ref()?;
        limit.is_none_or(|limit| copy.age(now) < limit.max(freshness.stale_if_error)).then(|| copy.hit(now))
    }

    /// Replaces the open call to the servers with one that blocks at `index`, or does not block if that is 0.
    fn ask(&mut self, cx: &mut Context, id: u64, index: Index) {
        let mut call = self.call.clone();
        if let Some(read) = call.request.read_options_mut() {
            let wait = if self.is_behind_client { CATCH_UP_WAIT } else { WATCH_WAIT };
            *read = ReadOptions { consistency: Consistency::Stale, index, wait: Some(wait) };
        }
        (self.asked, self.is_fetching) = (cx.now, index == Index(0));
        cx.act(Action::Call(InternalCall::Cache(id), call));
    }

    /// Takes out all calls, each with the same outcome.
    fn release(&mut self, outcome: impl Fn() -> Outcome) -> Vec<(Ticket, Outcome)> {
        let waiting = self.waiting.drain(..).map(|(ticket, _)| ticket);
        waiting.chain(std::mem::take(&mut self.blocked).into_keys()).map(|ticket| (ticket, outcome())).collect()
    }
}

impl ReadCache {
    /// Decides how a cached read is answered, and asks the servers if that is necessary.
    pub(super) fn look_up(&mut self, cx: &mut Context, lookup: Lookup<'_>) -> Outcome {
        let Lookup { ticket, request: cached, token, authority, may_block } = lookup;
        let Some(refresh) = Refresh::of(&cached.request) else { return Outcome::Bypass };
        // The token is always named: an internal call without one would get the agent's own.
        let token = cx.config.acl.is_on().then(|| token.to_owned());
        let mut call = Call { datacenter: cached.datacenter.clone(), token, request: cached.request.clone() };
        let known = call.request.read_options_mut().map(std::mem::take).unwrap_or_default().index;
        let key = Bytes::from(wire::encode(&call));
        let authority = match authority {
            Ok(authority) => authority,
            Err(error) if self.ids.contains_key(&key) => return Outcome::Reply(Err(error)),
            // The token may be local to another datacenter, or the request may need none.
            Err(_) if call.datacenter.is_some() || refresh == Refresh::Poll => return Outcome::Bypass,
            Err(error) => return Outcome::Reply(Err(error)),
        };
        let id = self.entry_for(cx, key, call, refresh, &authority);
        if let Err(error) = self.follow_authority(cx, id, authority) {
            return Outcome::Reply(Err(error));
        }

        let (now, freshness) = (cx.now, cached.freshness);
        let entry = self.entries.get_mut(&id).expect("the cache entry was found or inserted above");
        entry.used = now;
        let blocks = may_block && refresh == Refresh::Watch && known > Index(0);
        let is_followed = entry.copy.as_ref().is_some_and(|copy| !copy.was_idle);
        let outcome = match &entry.copy {
            copy if blocks && copy.as_ref().is_none_or(|copy| copy.index <= known) => {
                entry.blocked.insert(ticket, known);
                Outcome::Block
            }
            Some(copy) if is_followed && freshness.max_age.is_none_or(|limit| copy.age(now) < limit) => copy.hit(now),
            _ => entry.fallback(now, freshness).filter(|_| entry.is_failing).unwrap_or_else(|| {
                entry.waiting.push((ticket, freshness));
                Outcome::Wait
            }),
        };
        if matches!(outcome, Outcome::Wait) || !is_followed && !entry.is_failing {
            self.fetch(cx, id, false);
        }
        if matches!(outcome, Outcome::Block) {
            self.catch_up(cx, id, known);
        }
        outcome
    }

    /// Shortens the wait of an entry's refresh if its copy is older than `known`, the index at which a call has blocked.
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

    /// Returns the ID of the entry for a call, which is made and filled if there is none.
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

    /// Replaces the copy of an entry if the caller's permissions have changed.
    ///
    /// # Errors
    /// Fails if no server can resolve the token, and the down policy allows nothing.
    fn follow_authority(&mut self, cx: &mut Context, id: u64, authority: Authority) -> Result<(), Error> {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.authority != authority) else { return Ok(()) };
        // Only the down policy gives permissions without a holder to a token that had one.
        if authority.holder().is_none() && entry.authority.holder().is_some() {
            return match cx.config.acl.when_down {
                DownPolicy::Allow => Ok(()),
                DownPolicy::Deny | DownPolicy::ExtendCache => {
                    Err(authorize::lacks(&authority, "read access to the cached result".to_owned()))
                }
            };
        }
        lictor_base::reached!("a cached response is dropped because its token's rules have changed");
        (entry.authority, entry.has_new_rules) = (authority, true);
        self.drop_copy(id);
        self.fetch(cx, id, true);
        Ok(())
    }

    /// Asks the servers without blocking. An open call of that kind is enough, unless the answer must be `newer` than it.
    fn fetch(&mut self, cx: &mut Context, id: u64, newer: bool) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| newer || !entry.is_fetching) else { return };
        if self.due.get(&id).is_none() {
            cx.act(Action::Cancel(InternalCall::Cache(id)));
        }
        self.due.clear(&id);
        entry.ask(cx, id, Index(0));
    }

    /// Handles the servers' reply for an entry. Returns the outcomes of its calls; those with [`Outcome::Block`] must be looked up again.
    pub(super) fn handle_reply(&mut self, cx: &mut Context, id: u64, reply: Reply) -> Vec<(Ticket, Outcome)> {
        match reply {
            Ok(response) => self.handle_answer(cx, id, response),
            // A lagging server may not know a new token or query yet, so the ordinary path gives the final answer.
            Err(error) if is_refusal(&error) => {
                self.remove(id).map_or_else(Vec::new, |mut entry| entry.release(|| Outcome::Bypass))
            }
            Err(error) => self.handle_failure(cx.now, id, &error),
        }
    }

    fn handle_answer(&mut self, cx: &mut Context, id: u64, mut response: Response) -> Vec<(Ticket, Outcome)> {
        let before = self.entries.get(&id).and_then(|entry| entry.copy.as_ref());
        let unchanged_since = before.filter(|copy| copy.has_same_result(&response)).map(|copy| copy.index);
        self.drop_copy(id);
        let Some(key_bytes) = self.entries.get(&id).map(|entry| entry.key.len()) else { return Vec::new() };
        let bytes = wire::size(&response) + 2 * key_bytes;
        let index = response.meta_mut().map(|meta| meta.index).unwrap_or_default();
        let response = Arc::new(response);
        let miss = || Outcome::Reply(Ok(Response::Cached(Answer { response: Arc::clone(&response), age: None })));
        let has_room = self.make_room(cx, bytes);

        let entry = self.entries.get_mut(&id).expect("only entries that hold a response are evicted");
        entry.is_behind_client = entry.blocked.values().any(|known| *known > index);
        let mut outcomes: Vec<_> = entry.waiting.drain(..).map(|(ticket, _)| (ticket, miss())).collect();
        let has_new_rules = std::mem::take(&mut entry.has_new_rules);
        // A change that the filter hides moves the index too. Clients that hold this very result stay blocked.
        let is_current = |_: &Ticket, known: &mut Index| has_room && !has_new_rules && unchanged_since == Some(*known);
        let current: Vec<_> = entry.blocked.extract_if(.., is_current).map(|(ticket, _)| (ticket, index)).collect();
        outcomes.extend(entry.release(|| match (has_new_rules, has_room) {
            (true, _) => miss(),
            (false, true) => Outcome::Block,
            (false, false) => Outcome::Bypass,
        }));
        entry.blocked.extend(current);
        if !has_room {
            self.remove(id);
            return outcomes;
        }
        let (confirmed, next) = match entry.refresh {
            Refresh::Watch => (None, entry.asked + WATCH_PAUSE),
            Refresh::Poll => (Some(cx.now), cx.now + poll_period(&cx.config.acl)),
        };
        entry.copy = Some(Kept { response, index, bytes, confirmed, was_idle: false });
        (entry.is_fetching, entry.is_failing) = (false, false);
        (self.bytes, self.copies) = (self.bytes + bytes, self.copies + 1);
        self.due.set(id, next);
        outcomes
    }

    fn handle_failure(&mut self, now: Instant, id: u64, error: &Error) -> Vec<(Ticket, Outcome)> {
        let failed = || Outcome::Reply(Err(error.clone()));
        let Some(entry) = self.entries.get_mut(&id) else { return Vec::new() };
        let Some(copy) = &mut entry.copy else {
            return self.remove(id).map_or_else(Vec::new, |mut entry| entry.release(failed));
        };
        copy.confirmed.get_or_insert(now);
        (entry.is_fetching, entry.is_failing) = (false, true);
        self.due.set(id, now + RETRY);
        let waiting = std::mem::take(&mut entry.waiting).into_iter();
        let mut outcomes: Vec<_> = waiting
            .map(|(ticket, freshness)| (ticket, entry.fallback(now, freshness).unwrap_or_else(failed)))
            .collect();
        outcomes.extend(entry.release(|| Outcome::Block));
        outcomes
    }

    /// Evicts the least recently used copies until one of this size fits, and returns whether it does. A copy with open calls stays.
    fn make_room(&mut self, cx: &mut Context, bytes: usize) -> bool {
        while bytes <= MAX_BYTES && (self.bytes + bytes > MAX_BYTES || self.copies >= MAX_COPIES) {
            let is_unused =
                |entry: &Entry| entry.copy.is_some() && entry.waiting.is_empty() && entry.blocked.is_empty();
            let unused = self.entries.iter().filter(|(_, entry)| is_unused(entry));
            let Some(id) = unused.min_by_key(|(_, entry)| entry.used).map(|(id, _)| *id) else { return false };
            cx.act(Action::Cancel(InternalCall::Cache(id)));
            self.remove(id);
        }
        bytes <= MAX_BYTES
    }

    fn drop_copy(&mut self, id: u64) {
        if let Some(copy) = self.entries.get_mut(&id).and_then(|entry| entry.copy.take()) {
            (self.bytes, self.copies) = (self.bytes - copy.bytes, self.copies - 1);
        }
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        self.drop_copy(id);
        self.due.clear(&id);
        let entry = self.entries.remove(&id)?;
        self.ids.remove(&entry.key);
        Some(entry)
    }

    /// Refreshes the copies that are due, and retires those that nobody uses.
    pub(super) fn poll(&mut self, cx: &mut Context) {
        while let Some(id) = self.due.pop_due(cx.now) {
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            match &mut entry.copy {
                Some(copy) if cx.now < entry.used + REFRESHED_FOR => {
                    // After a failure, a call that does not block shows at once that the servers are back.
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

/// Returns whether an error is the servers' answer, rather than a failure to get one.
const fn is_refusal(error: &Error) -> bool {
    error.is_permission_denied()
        || matches!(error, Error::UnknownToken | Error::RootToken | Error::NoSuchQuery | Error::BadQuery(_))
}

/// Returns the interval at which a request that cannot block is repeated. It also bounds how long a copy outlives the token that is
/// stored in a prepared query.
fn poll_period(acl: &Acl) -> Duration {
    (acl.ttl.unwrap_or(Acl::TTL) / 2).clamp(POLL_PERIOD.1, POLL_PERIOD.0)
}
