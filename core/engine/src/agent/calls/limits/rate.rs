//! Rate limits: token buckets for the reads and writes of API clients.
//!
//! A call takes one token from the bucket when it is admitted, regardless of how long it blocks or how often it is
//! retried. Internal calls are exempt, because they keep the cluster running. Forwarded calls carry no "internal" flag,
//! so a server recognizes internal calls by their content. This also works for calls from agents of earlier releases.
//!
//! The further reads of an admitted change stream, copy or cache entry queue for a separate bucket of the same size.
//! They slow down instead of failing, and leave the tokens of other calls alone.

use crate::agent::calls::activity::Operation;
use crate::agent::calls::{Caller, Calls};
use crate::agent::context::Context;
use crate::api::changes::Purpose;
use crate::api::rate_limit::Rate;
use crate::api::{Call, Error, Kind, Request, Source, acl, catalog, coordinate, health, session};
use crate::error::Busy;
use crate::gossip::Gossip;
use crate::raft::Raft;
use crate::time::{Duration, Instant};

/// The token buckets of an agent.
#[derive(Debug, Default)]
pub(in crate::agent::calls) struct Buckets {
    client: Bucket,
    reads: Bucket,
    writes: Bucket,
    admitted: Bucket,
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
}

impl Calls {
    /// Counts a new call against the rate limit that applies to it, and returns when the call may start.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] if the call exceeds a limit that is enforced.
    pub(in crate::agent) fn check_rate(
        &mut self,
        cx: &Context,
        (raft, gossip): (&Raft, &Gossip),
        caller: Caller,
        call: &Call,
    ) -> Result<Instant, Error> {
        let is_write = match call.request.kind() {
            Kind::Read(Source::Table | Source::PreparedQuery, _) => false,
            // A restore consists of many writes, and must not fail halfway.
            Kind::Write if !matches!(call.request, Request::Snapshot(_) | Request::Operator(_)) => true,
            // The exempt requests include session renewals and the requests with which operators repair a cluster.
            _ => return Ok(cx.now),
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
            return Ok(cx.now);
        }
        let is_admitted = match &call.request {
            // This read stands for blocking queries that are still waiting.
            Request::Changes(read) if read.purpose == Purpose::AdmittedCopy && call.request.is_blocking() => {
                return Ok(cx.now);
            }
            Request::Changes(read) => read.purpose == Purpose::AdmittedCopy || read.continues_stream(),
            request => matches!(caller, Caller::Internal(_)) && request.is_blocking(),
        };
        let limits = &cx.config.limits.rates;
        let (rate, bucket, what) = match (cx.config.server, is_write) {
            (false, _) => (limits.client, &mut self.rates.client, Busy::ClientRate),
            (true, false) => (limits.reads, &mut self.rates.reads, Busy::ServerRate),
            (true, true) if raft.is_leader() => (limits.writes, &mut self.rates.writes, Busy::LeaderRate),
            (true, true) => (limits.writes, &mut self.rates.writes, Busy::ServerRate),
        };
        let Some(rate) = rate else { return Ok(cx.now) };
        let is_enforced = !cx.config.server || !limits.is_permissive;
        let bucket = if is_admitted { &mut self.rates.admitted } else { bucket };
        let wait = call.request.read_options().and_then(|read| read.wait).filter(|_| call.request.is_blocking());
        // The reply must arrive before the forwarding agent gives up.
        let max_delay = wait.unwrap_or_default().min(cx.config.limits.max_wait) + cx.config.limits.forward_wait / 2;
        if let Some(delay) =
            bucket.take(cx.now, rate, if is_admitted && is_enforced { max_delay } else { Duration::ZERO })
        {
            return Ok(cx.now + delay);
        }
        let operation =
            if cx.config.server { Operation::RateExceeded { is_write, is_enforced } } else { Operation::RpcExceeded };
        self.activity.note(operation, None);
        if is_enforced { Err(Error::Busy { what, limit: rate.burst.into() }) } else { Ok(cx.now) }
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
