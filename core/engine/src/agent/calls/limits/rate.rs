//! Rate limits: token buckets for the reads and writes of API clients.
//!
//! A call takes one token from the bucket when it is admitted, regardless of how long it blocks or how often it is
//! retried. Internal calls are exempt, because they keep the cluster running. Forwarded calls carry no "internal" flag,
//! so a server recognizes internal calls by their content.
//!
//! The further reads of an admitted change stream, copy or cache entry queue for a separate bucket of the same size.
//! They slow down instead of failing, and leave the tokens of other calls alone.
//!
//! With access control, each [`Class`] of calls has its own buckets. The class is a forecast, because the call may be
//! authorized later or on another agent. The reply corrects the charge if the forecast was wrong.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use crate::agent::calls::activity::Operation;
use crate::agent::calls::{Caller, Calls};
use crate::agent::context::Context;
use crate::api::changes::Purpose;
use crate::api::rate_limit::Rate;
use crate::api::{
    Call, Error, Kind, Reply, Request, Response, Source, acl, catalog, coordinate, health, load, session,
};
use crate::error::Busy;
use crate::gossip::Gossip;
use crate::raft::Raft;
use crate::state::authorize;
use crate::time::{Duration, Instant};

/// How long [`Recent`] remembers a key at most.
const RECENT_FOR: Duration = Duration::from_secs(1);

/// The maximum number of keys in [`Recent`].
const MAX_RECENT: usize = 1024;

/// The calls that share a rate. No class can use up the rate of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// The allowed calls with a valid token, or all calls if access control is disabled.
    Valid,
    /// The allowed calls without a token.
    Anonymous,
    /// The calls whose token this agent has not resolved yet.
    Unresolved,
    /// The denied calls, including those with an unknown token.
    Denied,
}

/// The kind of calls that a bucket counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Client,
    Reads,
    Writes,
    Admitted,
}

/// The rate limit that applies to a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    rate: Rate,
    lane: Lane,
    is_write: bool,
    what: Busy,
}

/// The token that a call has taken from a bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateCharge {
    rate: Rate,
    lane: Lane,
    class: Class,
}

/// The permission for a call to start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    pub(crate) start: Instant,
    /// The charge that the reply may have to correct.
    pub(crate) charge: Option<RateCharge>,
}

/// The token buckets of an agent.
#[derive(Debug, Default)]
pub(in crate::agent) struct Buckets {
    /// The buckets by [`Class`] and [`Lane`].
    buckets: [[Bucket; 4]; 4],
    /// The tokens and endpoints of calls that were denied against the forecast.
    denied: Recent,
    /// The tokens that were looked up in order to classify calls.
    looked_up: Recent,
}

impl Buckets {
    const fn bucket(&mut self, class: Class, lane: Lane) -> &mut Bucket {
        &mut self.buckets[class as usize][lane as usize]
    }

    /// Returns whether a call with the same token and endpoint has just been denied against the forecast.
    pub(in crate::agent) fn was_denied(&self, now: Instant, call: &Call) -> bool {
        self.denied.contains(now, source_of(call))
    }

    /// Returns whether `token` may be looked up now in order to classify calls, and records the lookup.
    pub(in crate::agent) fn begin_lookup(&mut self, now: Instant, token: &str) -> bool {
        self.looked_up.insert(now, token)
    }

    /// Corrects the charge of a call that arrived at `opened`, now that its reply is known.
    pub(in crate::agent::calls) fn correct(&mut self, charge: RateCharge, opened: Instant, call: &Call, reply: &Reply) {
        let RateCharge { rate, lane, class } = charge;
        let actual = match class {
            Class::Valid | Class::Anonymous if is_denial(reply) => {
                self.bucket(class, lane).give_back(rate);
                self.denied.insert(opened, source_of(call));
                Class::Denied
            }
            // The call also keeps its first charge, which limits the lookups of new tokens.
            Class::Unresolved if reply.is_ok() && !is_denial(reply) => Class::Valid,
            _ => return,
        };

        // The rate may have been reloaded since, and the old one would refill the bucket.
        let bucket = self.bucket(actual, lane);
        if bucket.rate.is_none_or(|current| current == rate) {
            bucket.take(opened, rate, Duration::ZERO);
        }
    }
}

/// Returns the token and the endpoint of a call.
fn source_of(call: &Call) -> (&str, &'static str) {
    (call.token.as_deref().unwrap_or_default(), load::endpoint_of(&call.request))
}

/// Returns whether access control has refused a call, or an operation of its transaction.
fn is_denial(reply: &Reply) -> bool {
    match reply {
        Ok(Response::Txn(outcome)) => outcome.faults.iter().any(|it| it.what == Error::PermissionDenied.to_string()),
        Ok(_) => false,
        Err(error) => error.is_permission_denied() || matches!(error, Error::UnknownToken | Error::RootToken),
    }
}

/// A bounded set of hashes that is emptied every [`RECENT_FOR`].
#[derive(Debug, Default)]
struct Recent {
    hashes: BTreeSet<u64>,
    expires: Instant,
}

impl Recent {
    fn hash(key: impl Hash) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
    }

    fn contains(&self, now: Instant, key: impl Hash) -> bool {
        now < self.expires && self.hashes.contains(&Self::hash(key))
    }

    /// Adds a key. Returns `false` if the set has the key already, or is full.
    fn insert(&mut self, now: Instant, key: impl Hash) -> bool {
        if self.expires <= now {
            self.hashes.clear();
            self.expires = now + RECENT_FOR;
        }
        self.hashes.len() < MAX_RECENT && self.hashes.insert(Self::hash(key))
    }
}

/// A token bucket. Instead of a token count, it stores the time at which it will be full again.
#[derive(Debug, Default)]
struct Bucket {
    /// The rate limit that applied when a token was last taken from the bucket. If a configuration reload changes the
    /// limit, the bucket is refilled.
    rate: Option<Rate>,
    /// The time at which the token bucket will be full again, in nanoseconds. The type is `u128` so that
    /// `interval * burst` cannot overflow.
    full_at: u128,
}

impl Bucket {
    /// Takes the next token, and returns the delay until it is available. Takes none if the delay exceeds `max_delay`.
    fn take(&mut self, now: Instant, rate: Rate, max_delay: Duration) -> Option<Duration> {
        if self.rate != Some(rate) {
            *self = Self { rate: Some(rate), full_at: 0 };
        }
        let (now, interval) = (u128::from(now.as_nanos()), rate.interval.as_nanos().max(1));
        let full_at = self.full_at.max(now) + interval;
        let delay = (full_at - now).saturating_sub(interval * u128::from(rate.burst));
        let delay = Duration::from_nanos(u64::try_from(delay).ok()?);
        (delay <= max_delay).then(|| {
            self.full_at = full_at;
            delay
        })
    }

    /// Returns a token that was taken at this rate.
    fn give_back(&mut self, rate: Rate) {
        if self.rate == Some(rate) {
            self.full_at = self.full_at.saturating_sub(rate.interval.as_nanos().max(1));
        }
    }
}

impl Calls {
    /// Returns the rate limit that applies to a new call, or `None` if the call is exempt or the rate is unlimited.
    pub(in crate::agent) fn rate_limit(
        &self,
        cx: &Context,
        raft: &Raft,
        gossip: &Gossip,
        caller: Caller,
        call: &Call,
    ) -> Option<Limit> {
        let is_write = match call.request.kind() {
            Kind::Read(Source::Table | Source::PreparedQuery, _) => false,
            // A restore consists of many writes, and must not fail halfway.
            Kind::Write if !matches!(call.request, Request::Snapshot(_) | Request::Operator(_)) => true,
            // The exempt requests include session renewals and the requests with which operators repair a cluster.
            _ => return None,
        };
        let is_exempt = match caller {
            // No HTTP route makes this request. The audit log and the memory budgets do, and a busy client must not be
            // able to make other clients look anonymous.
            Caller::Client(_) => matches!(call.request, Request::Acl(acl::Request::Resolve { .. })),
            // Calls from the read cache are not exempt, because the cache reads on behalf of API clients.
            Caller::Internal(id) => !self.internal.is_for_cache(id),
            Caller::Peer { .. } => is_agent_maintenance(gossip, &call.request),
        };
        if is_exempt || is_index_probe(&call.request) {
            return None;
        }
        let is_admitted = match &call.request {
            // This read stands for blocking queries that are still waiting.
            Request::Changes(read) if read.purpose == Purpose::AdmittedCopy && call.request.is_blocking() => {
                return None;
            }
            Request::Changes(read) => read.purpose == Purpose::AdmittedCopy || read.continues_stream(),
            request => matches!(caller, Caller::Internal(_)) && request.is_blocking(),
        };

        let limits = &cx.config.limits.rates;
        let (rate, lane, what) = match (cx.config.server, is_write) {
            (false, _) => (limits.client, Lane::Client, Busy::ClientRate),
            (true, false) => (limits.reads, Lane::Reads, Busy::ServerRate),
            (true, true) if raft.is_leader() => (limits.writes, Lane::Writes, Busy::LeaderRate),
            (true, true) => (limits.writes, Lane::Writes, Busy::ServerRate),
        };
        Some(Limit { rate: rate?, lane: if is_admitted { Lane::Admitted } else { lane }, is_write, what })
    }

    /// Counts a new call against its class's rate, and returns when the call may start.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] if the call exceeds a limit that is enforced.
    pub(in crate::agent) fn take_turn(
        &mut self,
        cx: &Context,
        limit: Limit,
        class: Class,
        call: &Call,
    ) -> Result<Turn, Error> {
        let Limit { rate, lane, is_write, what } = limit;
        let is_enforced = !cx.config.server || !cx.config.limits.rates.is_permissive;

        let max_delay = if lane == Lane::Admitted && is_enforced {
            let wait = call.request.read_options().and_then(|read| read.wait).filter(|_| call.request.is_blocking());
            // The reply must arrive before the forwarding agent gives up.
            wait.unwrap_or_default().min(cx.config.limits.max_wait) + cx.config.limits.forward_wait / 2
        } else {
            Duration::ZERO
        };
        if let Some(delay) = self.rates.bucket(class, lane).take(cx.now, rate, max_delay) {
            // A refused login says nothing about the next one, which brings its own credentials.
            let charge = authorize::needs_token(&cx.config, &call.request).then_some(RateCharge { rate, lane, class });
            return Ok(Turn { start: cx.now + delay, charge });
        }

        let operation =
            if cx.config.server { Operation::RateExceeded { is_write, is_enforced } } else { Operation::RpcExceeded };
        self.activity.note(operation, None);
        if is_enforced {
            return Err(Error::Busy { what, limit: rate.burst.into() });
        }
        Ok(Turn { start: cx.now, charge: None })
    }
}

/// Returns whether a forwarded request looks like an agent's internal call. Agents make such calls for anti-entropy,
/// alias checks, network coordinates, token resolution and token replication.
fn is_agent_maintenance(gossip: &Gossip, request: &Request) -> bool {
    match request {
        Request::Catalog(catalog::Request::Register(what) | catalog::Request::RegisterKeepingNode(what)) => {
            gossip.member(&what.node.name).is_some()
        }
        Request::Catalog(catalog::Request::Deregister(what)) => gossip.member(&what.node).is_some(),
        Request::Catalog(catalog::Request::Node { .. })
        | Request::Health(health::Request::Node { .. })
        | Request::Coordinate(coordinate::Request::Update(_)) => true,
        Request::Acl(_) => request.read_options().is_some(),
        _ => false,
    }
}

/// Returns whether a read only asks for the current index, without naming any object. The web UI makes such reads in
/// the background.
fn is_index_probe(request: &Request) -> bool {
    match request {
        Request::Txn(txn) => txn.ops.is_empty(),
        Request::Health(health::Request::Node { name, .. }) => name.is_empty(),
        Request::Session(session::Request::Info { id, .. }) => uuid::Uuid::try_parse(id).is_ok_and(|id| id.is_nil()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries to take 100 tokens from the bucket at time `millis`, and returns how many attempts succeeded.
    fn taken(bucket: &mut Bucket, millis: u64, rate: Rate) -> usize {
        (0..100).filter(|_| bucket.take(Instant::from_millis(millis), rate, Duration::ZERO).is_some()).count()
    }

    #[test]
    fn bucket_refills_at_its_rate_up_to_its_burst() {
        let (mut bucket, rate) = (Bucket::default(), Rate::new(4.0, 10));
        assert_eq!([0, 249, 250, 1250, 60_000].map(|millis| taken(&mut bucket, millis, rate)), [10, 0, 1, 4, 10]);
    }

    #[test]
    fn patient_callers_queue_for_the_next_tokens() {
        let (mut bucket, rate) = (Bucket::default(), Rate::new(4.0, 2));
        let delays = [(); 5].map(|()| Some(bucket.take(Instant::ZERO, rate, Duration::from_millis(600))?.as_millis()));
        assert_eq!(delays, [Some(0), Some(0), Some(250), Some(500), None]);
    }

    #[test]
    fn extreme_rates_do_not_overflow() {
        let mut bucket = Bucket::default();
        assert_eq!(taken(&mut bucket, 0, Rate::new(0.0, 0)), 0);
        assert_eq!(taken(&mut bucket, 0, Rate::new(1e-300, u32::MAX)), 100);
        assert_eq!(taken(&mut bucket, 0, Rate::new(1e-300, 3)), 3);
        assert_eq!(taken(&mut bucket, 0, Rate::new(1e300, u32::MAX)), 100);
    }
}
