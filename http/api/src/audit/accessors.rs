//! Finds the accessor of a token.
//!
//! The lookup precedes the request, because the request may delete its own token. It is a linearizable read, so a token that was
//! just created is found at any agent. While no server answers, the last known accessor is used. If there is
//! none, any server may answer.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_core::api::{Call, Consistency, ReadOptions, Reply, Response, acl};
use lictor_core::time::Instant;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

/// The time after which a driver gives up on a call.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The same for the last resort. A secondary datacenter answers from its replica only after it has waited for the primary one.
const LAST_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for which an answer is reused. It is short, because a secret can be given to a new token.
const FRESH: Duration = Duration::from_secs(1);

/// The pause after a failed lookup, so that requests that need no server stay fast during an outage.
const BACKOFF: Duration = Duration::from_secs(10);

/// The maximum number of cached tokens.
const CAPACITY: usize = 16_384;

/// The hash of a datacenter's name and a secret.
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
    /// No server has answered. The value is the last known accessor.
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

/// The cache of one agent's lookups. It holds no secrets.
#[derive(Debug, Default)]
pub struct Accessors {
    /// The results, each with the time until which it is reused.
    results: BTreeMap<Key, (Found, Instant)>,
}

impl Accessors {
    fn insert(&mut self, key: Key, found: Found, until: Instant) {
        if self.results.len() >= CAPACITY && !self.results.contains_key(&key) {
            // The keys are hashes, so this evicts an arbitrary token.
            self.results.pop_first();
        }
        self.results.insert(key, (found, until));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The cache is consulted next.
    Cache,
    /// The datacenter that the request names is asked next. It may store a local token with this secret.
    Remote,
    /// The agent's own datacenter is asked next.
    Own,
    /// Any server is asked next, because the leader has not answered.
    AnyServer,
    Done,
}

/// The search for one token's accessor.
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

    /// Searches again, past the cache, unless an accessor is known.
    pub(super) fn retry(&mut self) {
        if self.found.accessor().is_none() {
            self.stage = self.first_question();
        }
    }

    /// Returns the timeout of the next call. A request that needs no server is not held up for long.
    pub(super) fn timeout(&self, is_local: bool) -> Duration {
        if self.stage == Stage::AnyServer && !is_local { LAST_TIMEOUT } else { TIMEOUT }
    }

    fn first_question(&self) -> Stage {
        if self.datacenter.is_some() { Stage::Remote } else { Stage::Own }
    }

    fn key(&self) -> Key {
        key(self.datacenter.as_deref(), &self.secret)
    }

    /// Returns the next call to make, or `None` once the search has ended.
    pub(super) fn poll(&mut self, cache: &Accessors, now: Instant) -> Option<Call> {
        if self.stage == Stage::Cache {
            (self.found, self.stage) = match cache.results.get(&self.key()) {
                Some((found, until)) if now < *until => (*found, Stage::Done),
                cached => (Found::Unconfirmed(cached.and_then(|(found, _)| found.accessor())), self.first_question()),
            };
        }
        let consistency = if self.stage == Stage::AnyServer { Consistency::Stale } else { Consistency::Default };
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        (!self.is_done()).then(|| Call {
            datacenter: self.datacenter.clone().filter(|_| self.stage == Stage::Remote),
            ..Call::new(acl::Request::Resolve { id: self.secret.clone(), known: None, read })
        })
    }

    /// Handles the reply to the call of [`poll`](Self::poll). `None` stands for a timeout.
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
                cache.insert(self.key(), self.found, now + FRESH);
            }
            // A deleted token keeps its last known accessor in the record, which shows who still uses it.
            Some(None) if self.found.accessor().is_some() => {}
            Some(None) => self.found = Found::Nothing,
            None => cache.insert(self.key(), Found::Unconfirmed(self.found.accessor()), now + BACKOFF),
        }
    }
}
