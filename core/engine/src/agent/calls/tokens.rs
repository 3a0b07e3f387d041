//! Token resolution for agents that do not own the tokens: client agents, and servers of secondary datacenters.
//!
//! An answer of the primary datacenter is valid for `acl.token_ttl`, counted from the moment at which the primary knew it to be
//! true. So the time that an answer spends in a lagging server or in another agent's cache is not added to the TTL.
//!
//! If no server answers, the down policy decides. `extend-cache` uses the cached answer or the local replica, whichever is newer.
//! During such an outage the agent probes the servers continuously, and known tokens are accepted without waiting.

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

/// The time for which a call waits for its token to be resolved.
const WAIT: Duration = Duration::from_secs(3);

/// The same for a client agent of a secondary datacenter. Its server falls back to the replica after [`WAIT`].
const RELAYED_WAIT: Duration = Duration::from_secs(4);

/// The shortest time between two probes, and between two attempts to resolve one token.
const RETRY: Duration = Duration::from_secs(1);

/// The delay of a probe that is due at once. The batch that schedules it may already have sent its calls.
const SOON: Duration = Duration::from_millis(1);

/// The age that marks an answer which a secondary's server gives from its own knowledge, as the primary is unreachable.
pub(crate) const FALLBACK_AGE: Duration = Duration::from_secs(365 * 24 * 3600);

/// The limits of the cache for tokens that exist or have existed.
const MAX_KNOWN: usize = 16_384;
const MAX_KNOWN_BYTES: usize = 64 << 20;

/// The limits of each of the caches for unknown and for unresolved tokens, which anybody can fill.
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
    /// The store, if this is a server that replicates tokens and has applied its log.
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

/// An open request to resolve a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) id: String,
    /// Whether only the leader may answer.
    of_leader: bool,
    asked: Instant,
    /// The state of the replica at that time.
    mark: ReplicaMark,
    /// The fingerprint of the cached token, which the server need not send again.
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
    /// The token; `None` if it does not exist.
    pub(crate) token: Option<Arc<Token>>,
    authority: Result<Authority, Error>,
    /// The primary's index that the answer reflects; 0 if it is unknown.
    index: Index,
    known_leader: bool,
    /// The time at which the answer was true.
    dated: Instant,
    /// The time at which it arrived. It is valid at that instant even if it has expired, so that waiting calls proceed.
    learned: Instant,
    /// The state of the replica when the question was asked.
    mark: ReplicaMark,
    /// Whether a server has since refused a call because it does not know the token. The answer then counts as expired.
    is_disputed: bool,
}

impl Answer {
    fn is_current(&self, sources: Sources<'_>) -> bool {
        !self.is_disputed && sources.now < self.dated + sources.ttl() || sources.now == self.learned
    }

    /// Returns the answer as a reply to another agent.
    pub(crate) fn relayed(&self, now: Instant) -> Read<Vec<Arc<Token>>> {
        let meta = ReadMeta { index: self.index, known_leader: self.known_leader, last_contact: now.since(self.dated) };
        Read { meta, value: self.token.iter().cloned().collect() }
    }
}

/// The newest information about a token that is available without the primary.
pub(crate) enum Knowledge<'a> {
    Cached(&'a Answer),
    Replica(&'a Store),
    Nothing,
}

/// A period in which no server answers.
#[derive(Debug)]
struct Outage {
    /// The time of the next probe; `None` while one is open.
    probe_at: Option<Instant>,
}

/// The cached answers, by secret.
#[derive(Debug, Default)]
pub(crate) struct KnownTokens {
    known: TokenCache<Answer, MAX_KNOWN, MAX_KNOWN_BYTES>,
    unknown: TokenCache<Answer, MAX_UNKNOWN, MAX_UNKNOWN_BYTES>,
    /// The tokens that could not be resolved, with the time of the failure.
    unresolved: TokenCache<Instant, MAX_UNKNOWN, MAX_UNKNOWN_BYTES>,
    /// The tokens that the leader is being asked about, each with the answer to use if the leader stays silent.
    doubted: BTreeMap<String, Option<Answer>>,
    outage: Option<Outage>,
    last_answer: Option<Instant>,
    /// The log index that this server must apply after its start before it uses its replica; `None` until it knows a leader.
    pub(crate) replica_valid_from: Option<Index>,
}

impl KnownTokens {
    /// Returns what a token allows; `None` if a server must be asked first.
    pub(crate) fn get(&self, sources: Sources<'_>, id: &str) -> Option<Result<Authority, Error>> {
        let current = self.cached(id).filter(|answer| answer.is_current(sources));
        let is_outdated = |answer: &Answer| {
            sources.now != answer.learned && sources.replica.is_some_and(|store| store.replica_changed(id, answer.mark))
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

    /// Returns what a token allowed according to the last answer, however old.
    pub(crate) fn latest(&self, id: &str) -> Option<Result<Authority, Error>> {
        self.cached(id).map(|answer| answer.authority.clone())
    }

    /// Returns the answer about a token if it has arrived at this instant.
    pub(crate) fn just_learned(&self, now: Instant, id: &str) -> Option<&Answer> {
        self.cached(id).filter(|answer| answer.learned == now)
    }

    /// Returns whether a call with this token proceeds without asking the servers, as they do not answer.
    ///
    /// A token is never refused or given the down policy without an attempt of its own: the outage may just have ended.
    pub(crate) fn is_unreachable(&self, sources: Sources<'_>, id: &str) -> bool {
        let has_failed = self.unresolved.get(id).is_some_and(|at| self.outage.is_some() || sources.now < *at + RETRY);
        has_failed
            || self.outage.is_some() && sources.extends_cache() && matches!(self.extended(sources, id), Some(Ok(_)))
    }

    /// Returns the cached answer or the replica, whichever is newer.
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

    fn cached(&self, id: &str) -> Option<&Answer> {
        self.known.get(id).or_else(|| self.unknown.get(id))
    }

    /// Returns what a token allows according to [`knowledge`](Self::knowledge).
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

    /// Returns a question about a token, for any server or for the leader.
    pub(crate) fn question(&self, sources: Sources<'_>, id: String, of_leader: bool) -> Question {
        let mark = sources.replica.map(Store::replica_mark).unwrap_or_default();
        // "Unchanged" has no index, so it could not be compared with a replica that has moved on.
        let known = self.cached(&id).filter(|answer| answer.mark == mark).and_then(|answer| answer.token.as_ref());
        Question { known: known.map(|token| token.fingerprint()), id, of_leader, asked: sources.now, mark }
    }

    /// Returns the time of the next probe.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.outage.as_ref()?.probe_at
    }

    /// Returns the token to ask about in order to notice the end of an outage, if a probe is due.
    pub(crate) fn poll_probe(&mut self, now: Instant) -> Option<String> {
        self.outage.as_mut()?.probe_at.take_if(|due| *due <= now).map(|_| ANONYMOUS.to_owned())
    }

    /// Handles the reply to a question. Returns whether the leader must confirm it.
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
            answer.dated = question.asked;
            // The server may know less than this agent. Without indexes, a token that was seen revoked stays revoked.
            let is_newer = |old: &&Answer| is_behind && (meta.index > Index(0) || old.token.is_none());
            if let Some(newer) = cached.filter(is_newer) {
                answer = Answer { dated: answer.dated, learned: answer.learned, is_disputed: false, ..newer.clone() };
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
            self.doubted.insert(id.to_owned(), is_usable.then_some(answer));
            return true;
        }
        self.doubted.remove(id);
        self.insert(sources, id, answer);
        false
    }

    /// Records that a logout has deleted a token. Merely forgetting the token would let a lagging server confirm it again.
    pub(crate) fn handle_logout(&mut self, sources: Sources<'_>, id: &str) {
        // The deletion is newer than the cached answer.
        let index = Index(self.cached(id).map_or(0, |answer| answer.index.0.saturating_add(1)));
        let meta = ReadMeta { index, known_leader: true, ..ReadMeta::default() };
        let answer = answer_of(sources, &self.question(sources, id.to_owned(), true), None, meta);
        if let Some(unconfirmed) = self.doubted.get_mut(id) {
            *unconfirmed = Some(answer.clone());
        }
        self.insert(sources, id, answer);
    }

    /// Makes the next call resolve a token again, because a server does not know it. That server may lag, so its refusal
    /// does not prove a deletion.
    pub(crate) fn dispute(&mut self, id: &str) {
        if let Some(answer) = self.known.get_mut(id).filter(|answer| answer.token.is_some()) {
            answer.is_disputed = true;
        }
    }

    /// Records that a call has waited in vain for its token. A late answer still counts for later calls.
    pub(crate) fn handle_timeout(&mut self, sources: Sources<'_>, id: &str) {
        let is_silent = self.last_answer.is_none_or(|at| sources.now.since(at) >= wait(sources.config));
        if is_silent && !self.doubted.contains_key(id) {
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
            self.doubted.remove(&question.id);
        }
    }

    /// Accepts the answer that the leader has not confirmed, or else leaves the token to the down policy.
    fn give_up(&mut self, sources: Sources<'_>, id: &str) {
        match self.doubted.get(id).cloned().flatten() {
            Some(answer) => self.insert(sources, id, Answer { dated: sources.now, learned: sources.now, ..answer }),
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
        // A revocation stays with the known tokens: if a flood evicted it, a lagging replica would bring the token back.
        if answer.token.is_some() || self.is_known(sources, id) {
            self.unknown.remove(id);
            let bytes = answer.token.as_ref().map_or(0, |token| wire::size(&**token));
            self.known.insert(id, answer, bytes);
        } else {
            self.unknown.insert(id, answer, 0);
        }
    }
}

/// Returns whether an answer with this token and index may be older than what the agent knows.
fn is_behind(sources: Sources<'_>, cached: Option<&Answer>, token: Option<&Arc<Token>>, index: Index) -> bool {
    // The index of a secondary datacenter's own token cannot be compared with an index of the primary datacenter.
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
        Some(token) => authority_of(token, scope),
        None if question.id == ANONYMOUS => Ok(Authority::limited(Arc::default(), scope.allows_by_default)),
        None => Err(Error::UnknownToken),
    };
    let age = u64::try_from(meta.last_contact.as_nanos()).unwrap_or(u64::MAX);
    Answer {
        token,
        authority: authority.map(|authority| authority.enforcing(sources.config.acl.enforced)),
        index: meta.index,
        known_leader: meta.known_leader,
        dated: Instant::from_nanos(question.asked.as_nanos().saturating_sub(age)),
        learned: sources.now,
        mark: question.mark,
        is_disputed: false,
    }
}

#[cfg(test)]
#[path = "tokens_tests.rs"]
mod tests;
