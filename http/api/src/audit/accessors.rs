//! Looks up and caches the accessors (public IDs) of ACL tokens. Audit records contain accessors instead of token
//! secrets.
//!
//! A lookup is the fallback for a request that ends without an attribution: the request is rejected before it is
//! authorized, or its client disconnects. Rate limits do not apply to lookups.
//!
//! The lookup runs before the request, because the request may delete its own token. The lookup is a linearizable read,
//! so any agent finds a newly created token. If the read fails, the last known accessor is used. If no accessor is
//! known, the lookup falls back to a stale read from any server.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_core::api::{Call, Consistency, ReadOptions, Reply, Response, acl};
use lictor_core::time::Instant;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

/// The timeout of a lookup call.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of the stale read that a lookup uses as its last resort. It exceeds `TIMEOUT`, because a secondary
/// datacenter waits for the primary before it answers from its own replica.
const STALE_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a successful lookup is cached. The time is short because a secret can be reassigned to a new token.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// The backoff after a failed lookup. Without the backoff, lookups during an outage would slow down even the requests
/// that need no server.
const BACKOFF: Duration = Duration::from_secs(10);

/// The maximum number of cached tokens.
const CAPACITY: usize = 16_384;

/// The maximum number of cached secrets that belong to no token.
const UNKNOWN_CAPACITY: usize = 1024;

/// A cache key: the hash of a datacenter name and a token secret.
pub(super) type Key = [u8; 32];

pub(super) fn key(datacenter: Option<&str>, secret: &str) -> Key {
    let datacenter = Sha256::digest(datacenter.unwrap_or_default());
    Sha256::new().chain_update(datacenter).chain_update(secret).finalize().into()
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// The token exists.
    Token(Uuid),
    /// The token does not exist.
    Nothing,
    /// No server has answered the token lookup. The field holds the token's last known accessor ID, if any.
    Unconfirmed(Option<Uuid>),
}

impl Found {
    pub(super) const fn accessor(self) -> Option<Uuid> {
        match self {
            Self::Token(accessor) => Some(accessor),
            Self::Nothing => None,
            Self::Unconfirmed(accessor) => accessor,
        }
    }
}

/// An agent's cache of the accessor IDs that it has looked up for ACL tokens. The cache contains no token secrets.
#[derive(Debug, Default)]
pub struct Accessors {
    /// The lookup results and their expiry times.
    results: BTreeMap<Key, (Found, Instant)>,
    /// The results for secrets that belong to no token. They are kept apart, so that made-up secrets evict no accessor.
    unknown: BTreeMap<Key, (Found, Instant)>,
}

impl Accessors {
    fn insert(&mut self, key: Key, found: Found, until: Instant) {
        let (results, capacity) = match found {
            Found::Nothing => {
                self.results.remove(&key);
                (&mut self.unknown, UNKNOWN_CAPACITY)
            }
            _ => (&mut self.results, CAPACITY),
        };
        if results.len() >= capacity && !results.contains_key(&key) {
            // The keys are hashes, so this evicts an arbitrary token.
            results.pop_first();
        }
        results.insert(key, (found, until));
    }

    fn get(&self, key: &Key) -> Option<&(Found, Instant)> {
        self.results.get(key).or_else(|| self.unknown.get(key))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The next step is to check the cache.
    Cache,
    /// The next lookup goes to the request's target datacenter, because the secret may belong to a token that is local
    /// to that datacenter.
    Remote,
    /// The next step is to query the agent's own datacenter.
    Own,
    /// The next step is a stale read from any server, because the leader has not answered.
    AnyServer,
    Done,
}

/// The lookup of one token's accessor.
pub(super) struct Lookup {
    secret: String,
    datacenter: Option<String>,
    stage: Stage,
    pub(super) found: Found,
}

impl Lookup {
    pub(super) fn new(secret: &str, datacenter: Option<&str>) -> Self {
        let (secret, datacenter) = (secret.to_owned(), datacenter.map(str::to_owned));
        Self { secret, datacenter, stage: Stage::Cache, found: Found::Unconfirmed(None) }
    }

    pub(super) fn is_for(&self, secret: &str) -> bool {
        self.secret == secret
    }

    pub(super) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// Ends the lookup with the accessor from an authorization decision.
    pub(super) const fn settle(&mut self, accessor: Uuid) {
        self.found = Found::Token(accessor);
        self.stage = Stage::Done;
    }

    /// Restarts the lookup of the token's accessor ID, bypassing the cache. Does nothing if the accessor ID is already
    /// known.
    pub(super) fn retry(&mut self) {
        if self.found.accessor().is_none() {
            self.stage = self.first_query_stage();
        }
    }

    /// Returns the timeout for the next token lookup. `is_local` means that the agent can serve the audited request
    /// without a server. The lookup then always uses the short timeout, to avoid holding up that request.
    pub(super) fn timeout(&self, is_local: bool) -> Duration {
        if self.stage == Stage::AnyServer && !is_local { STALE_READ_TIMEOUT } else { TIMEOUT }
    }

    fn first_query_stage(&self) -> Stage {
        if self.datacenter.is_some() { Stage::Remote } else { Stage::Own }
    }

    fn key(&self) -> Key {
        key(self.datacenter.as_deref(), &self.secret)
    }

    /// Returns the next call to make, or `None` if the lookup has finished.
    pub(super) fn poll(&mut self, cache: &Accessors, now: Instant) -> Option<Call> {
        if self.stage == Stage::Cache {
            (self.found, self.stage) = match cache.get(&self.key()) {
                Some((found, until)) if now < *until => (*found, Stage::Done),
                cached => {
                    (Found::Unconfirmed(cached.and_then(|(found, _)| found.accessor())), self.first_query_stage())
                }
            };
        }
        let consistency = if self.stage == Stage::AnyServer { Consistency::Stale } else { Consistency::Default };
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        (!self.is_done()).then(|| Call {
            datacenter: self.datacenter.clone().filter(|_| self.stage == Stage::Remote),
            ..Call::new(acl::Request::Resolve { id: self.secret.clone(), known: None, read })
        })
    }

    /// Handles the reply to the call that [`poll`](Self::poll) returned. `None` means that the call timed out.
    pub(super) fn handle_reply(&mut self, cache: &mut Accessors, now: Instant, reply: Option<&Reply>) {
        let answer = match reply {
            Some(Ok(Response::Tokens(read))) => Some(read.value.first().map(|token| token.accessor())),
            _ => None,
        };
        if self.stage == Stage::Remote && answer.flatten().is_none() {
            self.stage = Stage::Own;
            return;
        }
        if self.stage == Stage::Own && answer.is_none() && self.found.accessor().is_none() {
            self.stage = Stage::AnyServer;
            return;
        }
        self.stage = Stage::Done;
        match answer {
            Some(Some(accessor)) => {
                self.found = Found::Token(accessor);
                cache.insert(self.key(), self.found, now + CACHE_TTL);
            }
            // Keep the last known accessor of a deleted token, so that the record shows who still uses the token.
            Some(None) if self.found.accessor().is_some() => cache.insert(self.key(), self.found, now + CACHE_TTL),
            Some(None) => {
                self.found = Found::Nothing;
                cache.insert(self.key(), self.found, now + CACHE_TTL);
            }
            None => cache.insert(self.key(), Found::Unconfirmed(self.found.accessor()), now + BACKOFF),
        }
    }
}
