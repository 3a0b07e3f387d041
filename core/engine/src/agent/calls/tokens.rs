//! Token resolution for client agents, and for servers in secondary datacenters. These agents do not hold the
//! authoritative copy of the ACL tokens.
//!
//! An answer from the primary datacenter is cached for `acl.token_ttl`. The TTL starts when the answer was last known
//! to be current in the primary datacenter, not when it arrives. Passing through a lagging server or another agent's
//! cache therefore cannot extend an answer's lifetime.
//!
//! If no server responds, `acl.down_policy` applies. The `extend-cache` policy uses the cached answer or the locally
//! replicated token, whichever is newer. During such an outage the agent probes the servers continuously, and accepts
//! known tokens without waiting.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::token_cache::TokenCache;
use crate::api::acl::{ANONYMOUS, Request, Token};
use crate::api::{Call, Consistency, Error, Read, ReadMeta, ReadOptions, Reply, Response};
use crate::config::{Acl, Config, DownPolicy};
use crate::id::Index;
use crate::peers::wire;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::store::Store;
use crate::state::store::acl::{ReplicaMark, authority_of};
use crate::time::{Duration, Instant};

/// How long a call waits for its token to be resolved.
const WAIT: Duration = Duration::from_secs(3);

/// How long a call waits for the leader to confirm a token, if the server that has answered has long been without a
/// leader. A later answer from the leader still replaces the cached one.
pub(crate) const LEADERLESS_WAIT: Duration = Duration::from_millis(600);

/// The token resolution timeout on a client agent in a secondary datacenter. The agent asks a local server, which waits
/// up to [`WAIT`] for the primary datacenter before it falls back to its replicated tokens. This timeout must therefore
/// be longer than `WAIT`.
const RELAYED_WAIT: Duration = Duration::from_secs(4);

/// The minimum interval between two attempts to resolve the same token. It also limits how often the agent probes the
/// servers during an outage.
const RETRY: Duration = Duration::from_secs(1);

/// The minimum delay before the agent probes whether token lookups work again. The delay is not zero, because the agent
/// may already have sent the outgoing calls of its current batch.
const SOON: Duration = Duration::from_millis(1);

/// A sentinel value for `last_contact` in the reply to a token lookup. It means that a server in a secondary datacenter
/// could not reach the primary datacenter, and answered from its local data.
pub(crate) const FALLBACK_AGE: Duration = Duration::from_secs(365 * 24 * 3600);

/// The maximum entry count and byte size of the cache of known tokens. A token is known if it exists or once existed.
const MAX_KNOWN: usize = 16_384;
const MAX_KNOWN_BYTES: usize = 64 << 20;

/// The maximum number of entries in each of two caches: one for tokens that do not exist, and one for tokens whose
/// lookup failed. Any client can fill these caches by sending made-up tokens.
const MAX_UNKNOWN: usize = 1024;
const MAX_UNKNOWN_BYTES: usize = 1 << 20;

/// Returns how long a call waits for its token to be resolved.
pub(crate) fn wait(config: &Config) -> Duration {
    if config.server || authorize::keeps_tokens(config) { WAIT } else { RELAYED_WAIT }
}

/// The inputs of token resolution.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) now: Instant,
    pub(crate) config: &'a Config,
    /// The store that holds the replicated tokens. It is set only on a server that replicates tokens, and only once
    /// that server has applied its log.
    pub(crate) replica: Option<&'a Store>,
}

impl Sources<'_> {
    fn ttl(&self) -> Duration {
        self.config.acl.ttl.unwrap_or(Acl::TTL)
    }

    fn extends_cache(&self) -> bool {
        self.config.acl.when_down == DownPolicy::ExtendCache
    }
}

/// A pending request to resolve a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) id: String,
    /// Whether only the leader may answer.
    of_leader: bool,
    asked: Instant,
    /// The state of this server's replicated tokens when the request was sent.
    mark: ReplicaMark,
    /// The fingerprint of the cached token. If it still matches, the server need not send the token again.
    known: Option<u64>,
}

impl Question {
    pub(crate) fn call(&self) -> Call {
        let consistency = if self.of_leader { Consistency::Default } else { Consistency::Stale };
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        Call::new(Request::Resolve { id: self.id.clone(), known: self.known, read })
    }
}

/// A server's answer about one token.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    /// The token, or `None` if it does not exist.
    pub(crate) token: Option<Arc<Token>>,
    authority: Result<Authority, Error>,
    /// The primary datacenter's log index at the time of the answer, or 0 if it is unknown.
    index: Index,
    known_leader: bool,
    /// The time at which the answer was known to be current.
    valid_at: Instant,
    /// The time at which the token lookup's answer arrived. The answer is always valid at this instant, even if it has
    /// already expired. This lets the waiting calls proceed.
    received_at: Instant,
    /// The state of this server's replicated tokens when the request was sent. The answer is outdated if replication
    /// has changed the token since then.
    mark: ReplicaMark,
    /// Whether a server has reported the token as unknown after this answer was cached. If so, the cached answer is
    /// treated as expired.
    is_disputed: bool,
}

impl Answer {
    fn is_current(&self, sources: Sources<'_>) -> bool {
        !self.is_disputed && sources.now < self.valid_at + sources.ttl() || sources.now == self.received_at
    }

    /// Converts this token lookup result into a reply for another agent.
    pub(crate) fn relayed(&self, now: Instant) -> Read<Vec<Arc<Token>>> {
        let meta =
            ReadMeta { index: self.index, known_leader: self.known_leader, last_contact: now.since(self.valid_at) };
        Read { meta, value: self.token.iter().cloned().collect() }
    }
}

/// The newest local information about a token. It is available without contacting the primary datacenter.
pub(crate) enum Knowledge<'a> {
    Cached(&'a Answer),
    Replica(&'a Store),
    Nothing,
}

/// A period in which no server answers.
#[derive(Debug)]
struct Outage {
    /// When to check next whether a server responds again. `None` while such a check is in flight.
    probe_at: Option<Instant>,
}

/// A cache of ACL token lookup results, keyed by the token's secret.
#[derive(Debug, Default)]
pub(crate) struct KnownTokens {
    known: TokenCache<Answer, MAX_KNOWN, MAX_KNOWN_BYTES>,
    unknown: TokenCache<Answer, MAX_UNKNOWN, MAX_UNKNOWN_BYTES>,
    /// The tokens that could not be resolved, with the time of the failure.
    unresolved: TokenCache<Instant, MAX_UNKNOWN, MAX_UNKNOWN_BYTES>,
    /// The tokens whose lookup is being repeated on the leader. Each token maps to the answer from its first lookup, or
    /// to `None` if that answer is unusable. The first answer is the fallback in case the leader does not respond.
    awaiting_leader: BTreeMap<String, Option<Answer>>,
    outage: Option<Outage>,
    last_answer: Option<Instant>,
    /// The log index from which this server's replicated tokens can be trusted. After startup, the server must apply
    /// this index before it uses those tokens. This is `None` until the server knows a leader.
    pub(crate) replica_valid_from: Option<Index>,
}

impl KnownTokens {
    /// Returns a token's permissions, or `None` if a server must be queried first.
    pub(crate) fn get(&self, sources: Sources<'_>, id: &str) -> Option<Result<Authority, Error>> {
        let current = self.cached(id).filter(|answer| answer.is_current(sources));
        let is_outdated = |answer: &Answer| {
            sources.now != answer.received_at
                && sources.replica.is_some_and(|store| store.replica_changed(id, answer.mark))
        };
        if let Some(answer) = current.filter(|answer| !is_outdated(answer)) {
            return Some(answer.authority.clone());
        }
        if !self.is_unreachable(sources, id) {
            return None;
        }
        let extended = if sources.extends_cache() || current.is_some() { self.extended(sources, id) } else { None };
        Some(extended.unwrap_or_else(|| Ok(authorize::while_down(&sources.config.acl))))
    }

    /// Returns a token's cached permissions, no matter how old the cache entry is.
    pub(crate) fn latest(&self, id: &str) -> Option<Result<Authority, Error>> {
        self.cached(id).map(|answer| answer.authority.clone())
    }

    /// Returns whether a token that has never been seen was found missing before `time`, and a new lookup is possible.
    pub(crate) fn was_unknown_before(&self, sources: Sources<'_>, id: &str, time: Instant) -> bool {
        self.unknown.get(id).is_some_and(|answer| answer.received_at < time && answer.is_current(sources))
            && self.outage.is_none()
            && !self.is_unreachable(sources, id)
    }

    /// Returns the cached result of a token lookup, but only if that result was received exactly at `now`.
    pub(crate) fn just_learned(&self, now: Instant, id: &str) -> Option<&Answer> {
        self.cached(id).filter(|answer| answer.received_at == now)
    }

    /// Returns whether to skip the lookup of this token because the servers appear to be unreachable.
    ///
    /// Even during an outage, the agent attempts one lookup before it rejects a token or applies the down policy, in
    /// case the servers have just come back.
    pub(crate) fn is_unreachable(&self, sources: Sources<'_>, id: &str) -> bool {
        let has_failed = self.unresolved.get(id).is_some_and(|at| self.outage.is_some() || sources.now < *at + RETRY);
        has_failed
            || self.outage.is_some() && sources.extends_cache() && matches!(self.extended(sources, id), Some(Ok(_)))
    }

    /// Returns the newest source of information about the token `id`: either a cached lookup result or this server's
    /// replicated tokens.
    pub(crate) fn knowledge<'a>(&'a self, sources: Sources<'a>, id: &str) -> Knowledge<'a> {
        match (self.cached(id), sources.replica) {
            (Some(answer), Some(store)) if store.replica_supersedes(id, answer.mark, answer.index) => {
                Knowledge::Replica(store)
            }
            (Some(answer), _) => Knowledge::Cached(answer),
            (None, Some(store)) if store.has_complete_replica() => Knowledge::Replica(store),
            (None, _) => Knowledge::Nothing,
        }
    }

    /// Returns the last result of a lookup of the token `id`, however old it is.
    pub(crate) fn cached(&self, id: &str) -> Option<&Answer> {
        self.known.get(id).or_else(|| self.unknown.get(id))
    }

    /// Returns the permissions that the `extend-cache` down policy gives to a token. Uses either the token cache or the
    /// replicated tokens, whichever is newer (see [`knowledge`](Self::knowledge)).
    fn extended(&self, sources: Sources<'_>, id: &str) -> Option<Result<Authority, Error>> {
        let config = sources.config;
        match self.knowledge(sources, id) {
            Knowledge::Cached(answer) => Some(answer.authority.clone()),
            Knowledge::Replica(store) => {
                let authority = store.authority_in(authorize::scope(config), Some(id));
                // Consul 0.7 applies the down policy to a token that it has never seen.
                let is_decided = authority.is_ok() || config.acl.refuses_openly || self.cached(id).is_some();
                is_decided.then(|| authority.map(|authority| authority.enforcing(config.acl.enforced)))
            }
            Knowledge::Nothing => None,
        }
    }

    /// Builds a request to resolve a token. If `of_leader` is set, the leader must answer. Otherwise any server may
    /// answer.
    pub(crate) fn question(&self, sources: Sources<'_>, id: String, of_leader: bool) -> Question {
        let mark = sources.replica.map_or_default(Store::replica_mark);
        // Omit the fingerprint if the replica has changed. With a fingerprint, the server could reply "unchanged". That
        // reply has no index, so the agent could not tell whether it is newer than the replica.
        let known = self.cached(&id).filter(|answer| answer.mark == mark).and_then(|answer| answer.token.as_ref());
        Question { known: known.map(|token| token.fingerprint()), id, of_leader, asked: sources.now, mark }
    }

    /// Returns the time of the next probe.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.outage.as_ref()?.probe_at
    }

    /// Returns a token to look up, if an outage probe is due. The lookup only tests whether the servers respond again.
    pub(crate) fn poll_probe(&mut self, now: Instant) -> Option<String> {
        self.outage.as_mut()?.probe_at.take_if(|due| *due <= now).map(|_| ANONYMOUS.to_owned())
    }

    /// Handles a server's reply to a token lookup. Returns `true` if the lookup must be repeated on the leader to
    /// confirm the answer.
    pub(crate) fn handle_reply(&mut self, sources: Sources<'_>, question: &Question, reply: &Reply) -> bool {
        let id = question.id.as_str();
        let cached = self.cached(id);
        let (token, meta) = match (reply, cached) {
            (Ok(Response::Tokens(read)), _) => (read.value.first().cloned(), read.meta),
            (Ok(Response::TokenUnchanged), Some(answer))
                if answer.token.as_ref().map(|token| token.fingerprint()) == question.known =>
            {
                (answer.token.clone(), ReadMeta { index: answer.index, known_leader: true, ..ReadMeta::default() })
            }
            (Ok(Response::TokenUnchanged), _) if !question.of_leader => return true,
            _ => {
                self.handle_failure(sources, question);
                return false;
            }
        };
        let is_fallback = meta.last_contact >= FALLBACK_AGE;
        if is_fallback && !sources.extends_cache() {
            self.handle_failure(sources, question);
            return false;
        }
        let is_behind = is_behind(sources, cached, token.as_ref(), meta.index);
        let is_revocation = token.is_none() && self.is_known(sources, id);
        let mut answer = answer_of(sources, question, token, meta);
        if is_fallback {
            answer.valid_at = question.asked;
            // The server's data may be older than this agent's cached answer. If the reply has no index to compare, a
            // token that is cached as revoked stays revoked.
            let is_newer = |old: &&Answer| is_behind && (meta.index > Index(0) || old.token.is_none());
            if let Some(newer) = cached.filter(is_newer) {
                answer = Answer {
                    valid_at: answer.valid_at,
                    received_at: answer.received_at,
                    is_disputed: false,
                    ..newer.clone()
                };
            }
        }
        self.last_answer = Some(sources.now);
        if self.outage.take().is_some() {
            self.unresolved = TokenCache::default();
        }
        let is_old = meta.last_contact >= sources.ttl().max(RETRY);
        // Only the leader is certain to know a token that was just created.
        if !question.of_leader && !is_fallback && (answer.token.is_none() || is_behind || is_old) {
            let is_usable = !is_behind && (answer.token.is_some() || is_revocation);
            self.awaiting_leader.insert(id.to_owned(), is_usable.then_some(answer));
            return true;
        }
        self.awaiting_leader.remove(id);
        self.insert(sources, id, answer);
        false
    }

    /// Returns whether only its age keeps a local server's answer about a token from being accepted, and that server knows
    /// no leader.
    pub(crate) fn expects_no_leader(&self, config: &Config, id: &str) -> bool {
        let answer = self.awaiting_leader.get(id).and_then(Option::as_ref);
        authorize::keeps_tokens(config) && answer.is_some_and(|answer| answer.token.is_some() && !answer.known_leader)
    }

    /// Caches a token as deleted after a logout. Evicting the token from the cache would not be enough, because the
    /// next lookup could reach a lagging server that still considers the token valid.
    pub(crate) fn handle_logout(&mut self, sources: Sources<'_>, id: &str) {
        // The deletion is newer than the cached answer.
        let index = Index(self.cached(id).map_or(0, |answer| answer.index.0.saturating_add(1)));
        let meta = ReadMeta { index, known_leader: true, ..ReadMeta::default() };
        let answer = answer_of(sources, &self.question(sources, id.to_owned(), true), None, meta);
        if let Some(unconfirmed) = self.awaiting_leader.get_mut(id) {
            *unconfirmed = Some(answer.clone());
        }
        self.insert(sources, id, answer);
    }

    /// Marks a cached token as disputed after a server has reported it as unknown. The next call with this token must
    /// resolve it again. The token is not treated as deleted, because that server may be lagging.
    pub(crate) fn dispute(&mut self, id: &str) {
        if let Some(answer) = self.known.get_mut(id).filter(|answer| answer.token.is_some()) {
            answer.is_disputed = true;
        }
    }

    /// Records that the lookup of token `id` timed out. If the answer still arrives, subsequent calls can use it.
    pub(crate) fn handle_timeout(&mut self, sources: Sources<'_>, id: &str) {
        let is_silent = self.last_answer.is_none_or(|at| sources.now.since(at) >= wait(sources.config));
        if is_silent && !self.awaiting_leader.contains_key(id) {
            self.outage.get_or_insert(Outage { probe_at: Some(sources.now + SOON) });
        }
        self.give_up(sources, id);
    }

    fn handle_failure(&mut self, sources: Sources<'_>, question: &Question) {
        let probe_at = Some((question.asked + RETRY).max(sources.now + SOON));
        match &mut self.outage {
            Some(outage) if question.id == ANONYMOUS => outage.probe_at = probe_at,
            None if !question.of_leader && self.last_answer.is_none_or(|at| at < question.asked) => {
                self.outage = Some(Outage { probe_at });
            }
            _ => {}
        }
        self.give_up(sources, &question.id);
        if question.of_leader {
            self.awaiting_leader.remove(&question.id);
        }
    }

    /// Stops waiting for a token lookup. If a server has already sent a usable answer, that answer is accepted without
    /// the leader's confirmation. Otherwise `acl_down_policy` applies to the token.
    fn give_up(&mut self, sources: Sources<'_>, id: &str) {
        match self.awaiting_leader.get(id).cloned().flatten() {
            Some(answer) => {
                self.insert(sources, id, Answer { valid_at: sources.now, received_at: sources.now, ..answer });
            }
            None => self.unresolved.insert(id, sources.now, 0),
        }
    }

    /// Returns whether a token exists or has existed, as far as this agent knows.
    fn is_known(&self, sources: Sources<'_>, id: &str) -> bool {
        id == ANONYMOUS
            || self.known.get(id).is_some()
            || sources.replica.is_some_and(|store| store.token(id).is_some())
    }

    fn insert(&mut self, sources: Sources<'_>, id: &str, answer: Answer) {
        self.unresolved.remove(id);
        // Store revoked tokens in the cache of known tokens. In the other cache, a flood of unknown tokens could evict
        // the revocation, and a lagging replica could then revive the token.
        if answer.token.is_some() || self.is_known(sources, id) {
            self.unknown.remove(id);
            let bytes = answer.token.as_ref().map_or(0, |token| wire::size(&**token));
            self.known.insert(id, answer, bytes);
        } else {
            self.unknown.insert(id, answer, 0);
        }
    }
}

/// Returns whether the reply to a token lookup may be older than the data in the agent's cache or replica. `token` and
/// `index` come from that reply.
fn is_behind(sources: Sources<'_>, cached: Option<&Answer>, token: Option<&Arc<Token>>, index: Index) -> bool {
    // The index of a secondary datacenter's local token cannot be compared with an index from the primary datacenter.
    let is_local = |token: Option<&Arc<Token>>| {
        token.is_some_and(|token| token.is_stored_locally()) && !authorize::keeps_tokens(sources.config)
    };
    match cached {
        Some(answer) if is_local(answer.token.as_ref()) != is_local(token) => is_local(token),
        Some(answer) if index < answer.index => true,
        _ => sources.replica.is_some_and(|store| index < store.replicated_index()),
    }
}

fn answer_of(sources: Sources<'_>, question: &Question, token: Option<Arc<Token>>, meta: ReadMeta) -> Answer {
    let scope = authorize::scope(sources.config);
    let authority = match &token {
        Some(token) => authority_of(token, scope).and_then(|caller| authorize::unless_withheld(token, caller)),
        None if question.id == ANONYMOUS => Ok(Authority::limited(Arc::default(), scope.allows_by_default)),
        None => Err(Error::UnknownToken),
    };
    let age = u64::try_from(meta.last_contact.as_nanos()).unwrap_or(u64::MAX);
    Answer {
        token,
        authority: authority.map(|authority| authority.enforcing(sources.config.acl.enforced)),
        index: meta.index,
        known_leader: meta.known_leader,
        valid_at: Instant::from_nanos(question.asked.as_nanos().saturating_sub(age)),
        received_at: sources.now,
        mark: question.mark,
        is_disputed: false,
    }
}

#[cfg(test)]
#[path = "tokens_tests.rs"]
mod tests;
