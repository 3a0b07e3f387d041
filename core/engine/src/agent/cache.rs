//! The agent's cache for DNS and `?cached` reads.
//!
//! The agent keeps one cache entry for each token and subject, such as a service, and refreshes the entry with internal
//! calls. The servers therefore see only one query, however many clients read that subject. While no server is
//! reachable, clients get the last cached response.
//!
//! | file | subject |
//! |---|---|
//! | `cache.rs` | lookups, replies and eviction |
//! | `cache/entry.rs` | when an entry may answer, and when it is refreshed |
//! | `cache/selection.rs` | which reads share an entry, and the result of each |
//!
//! The cache makes no access decisions. The agent resolves the caller's token for every lookup, as for any other call.
//! An entry is valid only while the token has the same permissions as when the entry was fetched.

mod entry;
mod selection;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use entry::{Blocked, CachedResponse, Entry, Pending, Reader};
use selection::Selection;

use super::context::Context;
use crate::api::cached::{self, Answer, Refresh};
use crate::api::caveat::Caveat;
use crate::api::{Call, Error, Reply, Request, Response, catalog};
use crate::id::{Index, Ticket};
use crate::peers::wire;
use crate::rng::Rng;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::view::staleness_limit;
use crate::time::{Deadlines, Duration, Instant};

/// The maximum total encoded size of the cached responses and their requests.
const MAX_BYTES: usize = 64 << 20;

/// The maximum number of cached responses. Each one may keep a call to the servers open.
const MAX_RESPONSES: usize = 4096;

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

/// The cache for DNS and `?cached` reads.
#[derive(Debug, Default)]
pub(super) struct ReadCache {
    ids: BTreeMap<Bytes, u64>,
    entries: BTreeMap<u64, Entry>,
    last_id: u64,
    /// The entry of each waiting or blocked call.
    by_call: BTreeMap<Ticket, u64>,
    /// When the refresh of each entry starts or stops, or the entry expires.
    due: Deadlines<u64>,
    /// The number of cached responses, and their total size.
    responses: usize,
    bytes: usize,
}

impl ReadCache {
    /// Decides how to answer a cached read, and queries the servers if necessary.
    pub(super) fn look_up(&mut self, cx: &mut Context, rng: &mut Rng, lookup: Lookup<'_>) -> Outcome {
        let Lookup { ticket, request, token, authority, may_block, contact_lost_at } = lookup;
        let Some(refresh) = request.refresh() else { return Outcome::Bypass };
        let blocked_at = self.remove_call(ticket);

        // Always pass the token explicitly, because an internal call without one would use the agent's token.
        let token = cx.config.acl.is_on().then(|| token.to_owned());
        let mut call = Call { datacenter: request.datacenter.clone(), token, request: request.request.clone() };
        let read = call.request.read_options_mut().map_or_default(std::mem::take);
        let known = blocked_at.unwrap_or(read.index);
        let selection = Selection::take(&mut call.request, request.is_dns());
        let reader = Reader { selection, freshness: request.freshness, is_dns: request.is_dns() };
        let key = Bytes::from(wire::encode(&call));

        let authority = match authority {
            Ok(authority) => authority,
            Err(error) if self.ids.contains_key(&key) => return Outcome::Reply(Err(error)),
            // Bypass the cache. The token may be a local token of another datacenter, or the request may not need a
            // token.
            Err(_) if call.datacenter.is_some() || refresh == Refresh::Poll => return Outcome::Bypass,
            Err(error) => return Outcome::Reply(Err(error)),
        };
        let id = match self.ids.get(&key) {
            Some(id) => *id,
            None => self.insert(cx, Entry::new(cx.now, key, call, refresh, authority.clone())),
        };
        if let Err(error) = self.update_authority(cx, id, authority) {
            return Outcome::Reply(Err(error));
        }

        let now = cx.now;
        let entry = self.entry_mut(id);
        entry.note_use(now, contact_lost_at);
        let blocks = may_block && refresh == Refresh::Watch && known > Index(0);
        if blocks && entry.cached.as_ref().is_none_or(|cached| cached.index <= known) {
            entry.blocked.insert(ticket, Blocked { selection: reader.selection, known });
            self.by_call.insert(ticket, id);
            self.resume_refresh(cx, id);
            self.catch_up(cx, id, known);
            return Outcome::Block;
        }

        let fresh = entry.cached.as_ref().filter(|cached| cached.is_fresh(now, reader.freshness));
        let hit = fresh.map(|cached| cached.answer(&reader.selection, Some(cached.age(now)), rng));
        let is_failing = entry.failure.is_some();
        if hit.is_none() || is_failing {
            self.resume_refresh(cx, id);
        }
        let may_fall_back = is_failing || request.is_fallback_due();
        if let Some(reply) = hit.or_else(|| may_fall_back.then(|| self.fallback(now, id, &reader, rng))?) {
            return reply;
        }

        self.entry_mut(id).waiting.insert(ticket, reader);
        self.by_call.insert(ticket, id);
        self.fetch(cx, id);
        Outcome::Wait
    }

    /// Forgets a call that has ended, or that repeats its lookup. If the call was blocked, returns the last index at
    /// which its result was current.
    pub(super) fn remove_call(&mut self, ticket: Ticket) -> Option<Index> {
        let id = self.by_call.remove(&ticket)?;
        let entry = self.entries.get_mut(&id)?;
        entry.waiting.remove(&ticket);
        let blocked = entry.blocked.remove(&ticket)?;
        if entry.blocked.is_empty() && entry.pending == Some(Pending::Watch) {
            // The next poll decides whether the watch is still needed.
            self.due.set(id, Instant::ZERO);
        }
        Some(blocked.known)
    }

    /// Forgets the blocked calls of an entry that have ended without another lookup, for example with a token error.
    pub(super) fn retain_calls(&mut self, id: u64, is_open: impl Fn(Ticket) -> bool) {
        let blocked = self.entries.get(&id).into_iter().flat_map(|entry| entry.blocked.keys().copied());
        let ended: Vec<Ticket> = blocked.filter(|ticket| !is_open(*ticket)).collect();
        for ticket in ended {
            self.remove_call(ticket);
        }
    }

    fn entry_mut(&mut self, id: u64) -> &mut Entry {
        self.entries.get_mut(&id).expect("the caller has found or inserted the cache entry")
    }

    /// Adds an entry, starts fetching its response, and returns its ID.
    fn insert(&mut self, cx: &mut Context, mut entry: Entry) -> u64 {
        self.last_id += 1;
        entry.ask(cx, self.last_id, Index(0));
        self.ids.insert(entry.key.clone(), self.last_id);
        self.entries.insert(self.last_id, entry);
        self.last_id
    }

    /// Returns the reply to a read while the servers are failing, if the cache has an acceptable one.
    fn fallback(&self, now: Instant, id: u64, reader: &Reader, rng: &mut Rng) -> Option<Outcome> {
        let entry = self.entries.get(&id)?;
        match &entry.call.request {
            Request::Catalog(catalog::Request::Node { name, .. }) if entry.cached.is_none() => {
                self.node_of_instance(now, entry, name)
            }
            _ => entry.fallback(now, reader, rng),
        }
    }

    /// Answers the DNS lookup of a node from the newest cached service that runs there. The targets of a cached SRV
    /// answer therefore resolve during an outage.
    fn node_of_instance(&self, now: Instant, entry: &Entry, name: &str) -> Option<Outcome> {
        let is_related = |other: &&Entry| {
            other.call.token == entry.call.token
                && other.call.datacenter == entry.call.datacenter
                && other.authority == entry.authority
        };
        let related = self.entries.values().filter(is_related).filter_map(|other| other.cached.as_ref());
        let found = related.filter_map(|cached| Some((cached.age(now), selection::find_node(&cached.response, name)?)));
        let (age, response) = found.min_by_key(|(age, _)| *age)?;

        // A prepared query's own token may have revealed the node.
        let Response::NodeServices(read) = &response else { return None };
        let may_read = read.value.as_ref().is_some_and(|found| entry.authority.may_read_node(&found.node.name));
        may_read.then(|| Outcome::Reply(Ok(Response::Cached(Answer::new(Arc::new(response), Some(age))))))
    }

    /// Refreshes an idle entry after a lookup. A failing entry waits for the end of its backoff.
    fn resume_refresh(&mut self, cx: &mut Context, id: u64) {
        let entry = self.entry_mut(id);
        let is_idle = entry.cached.as_ref().is_some_and(|cached| cached.is_idle);
        match (entry.pending, entry.failure) {
            (None, Some(failure)) if cx.now < failure.retry_at => self.due.set(id, failure.retry_at),
            (None, failure) if is_idle || failure.is_some() => self.fetch(cx, id),
            _ => {}
        }
    }

    /// Speeds up the refresh of a cache entry that lags behind a client. `known` is the index from the client's
    /// blocking query. If it exceeds the cached index, the entry's refresh query uses a shorter wait time.
    fn catch_up(&mut self, cx: &mut Context, id: u64, known: Index) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| !entry.is_behind_client) else { return };
        let Some(index) = entry.cached.as_ref().map(|it| it.index).filter(|index| *index < known) else { return };
        entry.is_behind_client = true;
        if entry.pending == Some(Pending::Watch) {
            entry.ask(cx, id, index);
        }
    }

    /// Drops and refetches an entry's response if the caller's permissions have changed.
    ///
    /// # Errors
    /// Fails if no server can resolve the token and the down policy does not allow access.
    fn update_authority(&mut self, cx: &mut Context, id: u64, authority: Authority) -> Result<(), Error> {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.authority != authority) else { return Ok(()) };
        if authority.is_unresolved() && !entry.authority.is_unresolved() {
            let is_blind = authorize::is_blind(&cx.config, &authority);
            return if is_blind { Err(authorize::unresolved_error(&cx.config)) } else { Ok(()) };
        }

        lictor_base::reached!("a cached response is dropped because its token's rules have changed");
        entry.authority = authority;
        entry.has_new_rules = true;
        // A pending fetch may have been authorized with the old rules.
        entry.cancel(cx, id);
        self.take_response(id);
        self.fetch(cx, id);
        Ok(())
    }

    /// Sends a non-blocking query to the servers, unless one is pending.
    fn fetch(&mut self, cx: &mut Context, id: u64) {
        self.due.clear(&id);
        let entry = self.entry_mut(id);
        if entry.pending != Some(Pending::Fetch) {
            entry.ask(cx, id, Index(0));
        }
    }

    /// Returns the datacenter that an entry's request names.
    pub(super) fn datacenter_of(&self, id: u64) -> Option<&str> {
        self.entries.get(&id)?.call.datacenter.as_deref()
    }

    /// Records when the agent lost contact with current data for an entry. Call this before `handle_reply`.
    pub(super) fn note_contact(&mut self, id: u64, lost_at: Option<Instant>) {
        if let Some(cached) = self.entries.get_mut(&id).and_then(|entry| entry.cached.as_mut()) {
            cached.contact_lost_at = lost_at;
        }
    }

    /// Handles a server's reply for the cache entry `id`. Returns an outcome for each call that the reply wakes. If the
    /// outcome is [`Outcome::Block`], the caller must repeat the cache lookup.
    pub(super) fn handle_reply(
        &mut self,
        cx: &mut Context,
        rng: &mut Rng,
        id: u64,
        mut reply: Reply,
    ) -> Vec<(Ticket, Outcome)> {
        let Some(entry) = self.entries.get_mut(&id) else { return Vec::new() };
        entry.pending = None;

        let outcomes = match (Caveat::detach(&mut reply), reply) {
            // An uncertain result is never cached.
            (Some(Caveat::FailoverFailed(error)), Ok(response)) => {
                let answer = Response::Cached(Answer::new(Arc::new(response), None));
                let reply = Ok(Caveat::FailoverFailed(error.clone()).attach(answer));
                self.handle_failure(cx, rng, id, &error, &reply)
            }
            (caveat, Ok(response)) => self.handle_answer(cx, rng, id, response, caveat),
            // A lagging server may not know about a new token or prepared query yet. Bypass the cache, so that a normal
            // read gives the final answer.
            (_, Err(error)) if is_refusal(&error) => {
                self.remove(cx, id).map_or_else(Vec::new, |mut entry| entry.release(|| Outcome::Bypass))
            }
            (_, Err(error)) => self.handle_failure(cx, rng, id, &error, &Err(error.clone())),
        };
        for (ticket, _) in &outcomes {
            self.by_call.remove(ticket);
        }
        outcomes
    }

    fn handle_answer(
        &mut self,
        cx: &mut Context,
        rng: &mut Rng,
        id: u64,
        response: Response,
        caveat: Option<Caveat>,
    ) -> Vec<(Ticket, Outcome)> {
        let old = self.take_response(id);
        let new = CachedResponse { caveat, ..to_cached(cx, &self.entries[&id], response) };
        let has_space = self.evict_for(cx, &new);

        let entry = self.entry_mut(id);
        entry.failure = None;
        entry.is_behind_client = entry.blocked.values().any(|blocked| blocked.known > new.index);
        let has_new_rules = std::mem::take(&mut entry.has_new_rules);
        let waiting = std::mem::take(&mut entry.waiting).into_iter();
        let mut outcomes: Vec<_> = waiting.map(|(ticket, it)| (ticket, new.answer(&it.selection, None, rng))).collect();
        entry.blocked.retain(|ticket, Blocked { selection, known }| {
            // The index also advances on changes that a selection or filter hides.
            let is_unchanged =
                |old: &CachedResponse| old.index == *known && selection.has_same_result(&old.response, &new.response);
            let outcome = match (has_new_rules, has_space) {
                (true, _) => new.answer(selection, None, rng),
                (false, false) => Outcome::Bypass,
                (false, true) if old.as_ref().is_some_and(is_unchanged) => {
                    *known = new.index;
                    return true;
                }
                (false, true) => Outcome::Block,
            };
            outcomes.push((*ticket, outcome));
            false
        });
        if !has_space {
            self.remove(cx, id);
            return outcomes;
        }

        let next = entry.next_refresh(cx, new.is_empty());
        let bytes = new.bytes;
        entry.cached = Some(new);
        self.bytes += bytes;
        self.responses += 1;
        self.due.set(id, next);
        outcomes
    }

    /// Handles a failed refresh. The calls for which the cache has no acceptable response get `reply`.
    fn handle_failure(
        &mut self,
        cx: &mut Context,
        rng: &mut Rng,
        id: u64,
        error: &Error,
        reply: &Reply,
    ) -> Vec<(Ticket, Outcome)> {
        let now = cx.now;
        let failed = || Outcome::Reply(reply.clone());

        // A prepared query fails over only if its local instances are gone, so they must not be served any longer.
        let entry = self.entry_mut(id);
        let is_local_query = entry.refresh == Refresh::Poll && entry.call.datacenter.is_none();
        if is_local_query && matches!(error, Error::DatacenterUnreachable(_)) {
            self.take_response(id);
        }

        let entry = self.entry_mut(id);
        if let Some(cached) = &mut entry.cached {
            cached.confirmed = Some(cached.current_at(now));
        }
        let waiting = std::mem::take(&mut entry.waiting).into_iter();
        let mut outcomes: Vec<_> = waiting
            .map(|(ticket, reader)| (ticket, self.fallback(now, id, &reader, rng).unwrap_or_else(failed)))
            .collect();

        let entry = self.entry_mut(id);
        if entry.cached.is_some() {
            outcomes.extend(entry.release(|| Outcome::Block));
            let retry_at = entry.back_off(cx, rng, error);
            self.due.set(id, retry_at);
        } else {
            outcomes.extend(entry.release(failed));
            self.remove(cx, id);
        }
        outcomes
    }

    /// Evicts responses until there is space for `new`, and returns whether there is. Empty results go first, and then
    /// the least recently used ones. An empty result never evicts one with rows, and entries with open calls stay.
    fn evict_for(&mut self, cx: &mut Context, new: &CachedResponse) -> bool {
        if new.bytes > MAX_BYTES {
            return false;
        }
        while self.bytes + new.bytes > MAX_BYTES || self.responses >= MAX_RESPONSES {
            let unused = self.entries.iter().filter(|(_, entry)| entry.waiting.is_empty() && entry.blocked.is_empty());
            let ranked = unused.filter_map(|(id, entry)| Some((!entry.cached.as_ref()?.is_empty(), entry.used, *id)));
            let Some((has_rows, _, id)) = ranked.min() else { return false };
            if has_rows && new.is_empty() {
                return false;
            }
            self.remove(cx, id);
        }
        true
    }

    fn take_response(&mut self, id: u64) -> Option<CachedResponse> {
        let cached = self.entries.get_mut(&id)?.cached.take()?;
        self.bytes -= cached.bytes;
        self.responses -= 1;
        Some(cached)
    }

    fn remove(&mut self, cx: &mut Context, id: u64) -> Option<Entry> {
        self.take_response(id);
        self.due.clear(&id);
        let mut entry = self.entries.remove(&id)?;
        entry.cancel(cx, id);
        self.ids.remove(&entry.key);
        Some(entry)
    }

    /// Refreshes the entries that are due. Empty and unused entries stop being refreshed, and are eventually dropped.
    pub(super) fn poll(&mut self, cx: &mut Context) {
        let now = cx.now;
        while let Some(id) = self.due.pop_due(now) {
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            let needs_refresh = entry.needs_refresh(now);
            match &mut entry.cached {
                Some(_) if needs_refresh && entry.pending.is_some() => {}
                Some(cached) if needs_refresh => {
                    // After a failure, use a non-blocking call, which shows immediately whether the servers are back.
                    let index = if cached.confirmed.is_none() { cached.index } else { Index(0) };
                    entry.ask(cx, id, index);
                }
                Some(cached) if now < entry.used + KEPT_FOR => {
                    let current_at = if entry.pending.is_some() { cached.current_at(now) } else { cached.received };
                    cached.confirmed.get_or_insert(current_at);
                    cached.is_idle = true;
                    entry.cancel(cx, id);
                    self.due.set(id, entry.used + KEPT_FOR);
                }
                _ => drop(self.remove(cx, id)),
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due.next()
    }
}

/// Converts a server's response for `entry` to its cached form.
fn to_cached(cx: &Context, entry: &Entry, response: Response) -> CachedResponse {
    let (mut response, ties) = match response {
        Response::Cached(answer) => (Arc::unwrap_or_clone(answer.response), answer.ties),
        response => (response, Vec::new()),
    };
    let meta = response.meta_mut().copied().unwrap_or_default();
    CachedResponse {
        bytes: wire::size(&response) + 2 * entry.key.len() + entry.call.request.compiled_size(),
        response: Arc::new(response),
        ties,
        caveat: None,
        index: meta.index,
        confirmed: (entry.refresh == Refresh::Poll).then_some(cx.now),
        contact_lost_at: None,
        received: cx.now,
        staleness: Some(meta.last_contact).filter(|it| *it > staleness_limit(&cx.config)).unwrap_or_default(),
        is_idle: false,
    }
}

/// Returns whether an error is a definitive answer from the servers, rather than a failure to reach them.
const fn is_refusal(error: &Error) -> bool {
    error.is_permission_denied()
        || matches!(error, Error::UnknownToken | Error::RootToken | Error::NoSuchQuery | Error::BadQuery(_))
}
