//! Checks the ages, refresh times and capacity of the cache for `?cached` reads.

use std::collections::BTreeSet;

use lictor_core::api::cached::{self, Freshness};
use lictor_core::api::{Call, Error, ReadOptions, Request, Response, catalog, prepared};
use lictor_core::error::Busy;
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{blocking, instances, reads_closed, registration, stale};
use crate::harness::{CheckOutcome, RngExt as _, brief};

/// The error that a server returns when its read rate limit is zero. The tests set that limit to make a cache refresh
/// fail at a known time.
const CLOSED: Error = Error::Busy { what: Busy::ServerRate, limit: 0 };

/// The result of a cached read: the age of the response on a hit, `None` on a miss, or an error.
type Age = Result<Option<Duration>, Error>;

fn look_up(cluster: &mut Cluster, host: usize, request: &Request, freshness: Freshness) -> Result<Age, String> {
    match cluster.ask(host, cached::Request::new(request.clone()).with_freshness(freshness))? {
        Ok(Response::Cached(answer)) => Ok(Ok(answer.age)),
        Ok(other) => Err(violation!("cache/used", "a cached read bypassed the cache: {}", brief(&other))),
        Err(error) => Ok(Err(error)),
    }
}

fn freshness(max_age: Option<Duration>, stale_if_error: Duration) -> Freshness {
    let mut freshness = Freshness::default();
    (freshness.max_age, freshness.stale_if_error) = (max_age, stale_if_error);
    freshness
}

/// Creates a prepared query with one instance, and returns the request that executes it.
fn create_query(cluster: &mut Cluster) -> Result<Request, String> {
    cluster.must(0, catalog::Request::Register(registration("external", "192.0.2.1", "web")))?;
    let service = prepared::Service { service: "web".to_owned(), ..prepared::Service::default() };
    let query = prepared::Query { name: "q".to_owned(), service, ..prepared::Query::default() };
    cluster.must(0, prepared::Request::Create(Box::new(query)))?;
    let (name, agent, read) = ("q".to_owned(), String::new(), ReadOptions::default());
    Ok(prepared::Request::Execute { name, limit: 0, near: None, agent, client: None, read }.into())
}

/// The model of an entry that the cache refreshes by polling.
#[derive(Debug)]
struct Polled {
    period: Duration,
    confirmed: Instant,
    /// The earliest and the latest time of the next call. They differ after a failure, because of the jitter.
    due: (Instant, Instant),
    /// The backoff after the last call, or `None` if that call succeeded.
    backoff: Option<Duration>,
}

impl Polled {
    fn fetch(&mut self, now: Instant, fails: bool) {
        let longest = self.period.max(millis(1_000));
        self.backoff = fails.then(|| self.backoff.map_or(millis(1_000), |last| longest.min(last * 2)));
        if let Some(backoff) = self.backoff {
            self.due = (now + backoff / 2, now + backoff);
        } else {
            self.confirmed = now;
            self.due = (now + self.period, now + self.period);
        }
    }

    /// Returns the result of a read, and whether the read calls the server.
    fn look_up(&mut self, now: Instant, freshness: Freshness, fails: bool) -> (Age, bool) {
        let age = now.since(self.confirmed);
        let is_tolerated = age < freshness.stale_if_error;
        if freshness.max_age.is_none_or(|limit| age < limit) || self.backoff.is_some() && is_tolerated {
            return (Ok(Some(age)), false);
        }
        self.fetch(now, fails);
        match (fails, is_tolerated) {
            (false, _) => (Ok(None), true),
            (true, true) => (Ok(Some(age)), true),
            (true, false) => (Err(CLOSED), true),
        }
    }
}

/// Executes a prepared query through the cache of a client agent, while the server fails from time to time.
pub(super) fn polled(rng: &mut Rng) -> CheckOutcome {
    let (ttl, period) = *rng.pick(&[(None, 5_000), (Some(200), 500), (Some(1_400), 700), (Some(6_000), 3_000)]);
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| config.acl.ttl = ttl.map(millis))?;
    let request = create_query(&mut cluster)?;
    same!("cache/age", look_up(&mut cluster, 1, &request, Freshness::default())?, Ok(None), "the first read");
    let due = cluster.now + millis(period);
    let mut model = Polled { period: millis(period), confirmed: cluster.now, due: (due, due), backoff: None };

    let mut fails = false;
    for _ in 0..40 {
        if rng.one_in(4) {
            fails = !fails;
            cluster.set_rates(0, reads_closed(fails))?;
        }
        let left = model.due.1.since(cluster.now);
        cluster.sent.clear();
        cluster.run(*rng.pick(&[left, left - TICK, millis(300), millis(1_100)]));
        for (sent, _) in cluster.forwards() {
            let (earliest, latest) = model.due;
            same!("cache/refresh", sent.at, sent.at.clamp(earliest, latest), "the time of a refresh");
            model.fetch(sent.at, fails);
        }
        same!("cache/refresh", model.due.1 <= cluster.now, false, "whether a refresh is overdue");

        let age = cluster.now.since(model.confirmed);
        let limits = [Duration::ZERO, age, age + TICK];
        let freshness = freshness((!rng.one_in(4)).then(|| *rng.pick(&limits)), *rng.pick(&limits));
        let expected = model.look_up(cluster.now, freshness, fails);
        cluster.sent.clear();
        let result = look_up(&mut cluster, 1, &request, freshness)?;
        same!("cache/age", (result, cluster.forwards().count() > 0), expected, "a read with {freshness:?}");
    }
    Ok(())
}

/// Checks how a client agent uses blocking queries to refresh a cached list of service instances.
pub(super) fn watched(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    let register = |cluster: &mut Cluster, id| {
        cluster
            .must(0, catalog::Request::Register(registration("external", "192.0.2.1", id)))
            .map(|_| cluster.agents[0].store().index())
    };
    // Returns the start, the index and the wait time in whole seconds of each new call to the server.
    let mut known = BTreeSet::new();
    let mut calls = |cluster: &Cluster| -> Vec<(Instant, Index, u64)> {
        let new = cluster.forwards().filter(|(_, forward)| known.insert(forward.id));
        let reads = new.filter_map(|(sent, forward)| Some((sent.at, forward.call.request.read_options()?)));
        // The jitter makes a wait time of 30 s up to 1.9 s longer.
        reads.map(|(at, read)| (at, read.index, read.wait.unwrap_or_default().as_secs().min(30))).collect()
    };
    // A read that sorts by distance bypasses the copies, so the cache's own calls reach the server.
    let request = instances(Some("n1".to_owned()), stale());
    let first = register(&mut cluster, "a")?;
    let start = cluster.now;
    let strict = freshness(Some(TICK), Duration::ZERO);
    same!("cache/age", look_up(&mut cluster, 1, &request, strict)?, Ok(None), "the first read");
    cluster.run(millis(rng.between(50, 99)));
    let second = register(&mut cluster, "b")?;
    cluster.run(millis(rng.between(100, 900)));
    let expected = [(start, Index(0), 30), (start + millis(50), first, 30), (start + millis(100), second, 30)];
    same!("cache/refresh", calls(&cluster), expected, "the calls to the server");
    same!("cache/age", look_up(&mut cluster, 1, &request, strict)?, Ok(Some(Duration::ZERO)), "a watched response");

    // A client that is ahead of the cache shortens the wait time of the refresh, but only while it is ahead.
    let query = |index| Call::new(cached::Request::new(blocking(request.clone(), index, Some(millis(400)))));
    for (index, is_ahead) in [(second, false), (second.next(), true)] {
        let (start, id) = (cluster.now, cluster.send(1, query(index)));
        same!(
            "cache/refresh",
            calls(&cluster),
            Vec::from_iter(is_ahead.then_some((start, second, 1))),
            "the new calls"
        );
        let (took, reply) = cluster.wait(id)?;
        let is_timely = (millis(400)..=millis(425)).contains(&took) && matches!(reply, Ok(Response::Cached(_)));
        same!("cache/blocks", is_timely, true, "whether a query ends on time, after {took:?} with {reply:?}");
    }
    cluster.run(millis(3_000));
    same!(
        "cache/refresh",
        calls(&cluster).last().map(|(_, _, wait)| *wait),
        Some(30),
        "the wait time of the last call"
    );

    // While the refresh fails, the response ages. The retry does not block, so that it shows when the server is back.
    cluster.set_rates(0, reads_closed(true))?;
    let third = register(&mut cluster, "c")?;
    let age = millis(rng.between(1, 499));
    cluster.run(age);
    same!("cache/age", look_up(&mut cluster, 1, &request, strict)?, Ok(Some(age)), "a response during a failure");
    cluster.set_rates(0, reads_closed(false))?;
    cluster.run(millis(1_050) - age);
    let indexes: Vec<Index> = calls(&cluster).into_iter().map(|(_, index, _)| index).collect();
    same!("cache/refresh", indexes, [third, Index(0), third], "the indexes of the retries");
    same!("cache/age", look_up(&mut cluster, 1, &request, strict)?, Ok(Some(Duration::ZERO)), "a refreshed response");
    Ok(())
}

/// Checks that the cache stops refreshing an entry after ten minutes without use, and evicts the entry after three days
/// without use.
pub(super) fn idle(rng: &mut Rng) -> CheckOutcome {
    let (refreshed, kept) = (Duration::from_secs(600), Duration::from_secs(72 * 3_600));
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    let (request, any) = (create_query(&mut cluster)?, Freshness::default());
    same!("cache/age", look_up(&mut cluster, 0, &request, any)?, Ok(None), "the first read");
    for (pause, fails, expected) in [
        (refreshed - TICK, false, Ok(Some(Duration::ZERO))),
        (refreshed, false, Ok(None)),
        (kept - TICK, true, Ok(Some(kept - TICK))),
        (kept, true, Err(CLOSED)),
    ] {
        cluster.set_rates(0, reads_closed(fails))?;
        let first = if rng.one_in(2) { pause.min(refreshed) } else { pause };
        cluster.skip(first);
        cluster.skip(pause - first);
        same!("cache/idle", look_up(&mut cluster, 0, &request, any)?, expected, "a read after {pause:?}");
    }
    Ok(())
}

/// Checks the cache's capacity and eviction order by filling the cache with large responses. All service instances in a
/// response share one large node record, so the test needs little memory.
pub(super) fn full(rng: &mut Rng) -> CheckOutcome {
    const CAPACITY: usize = 64 << 20;
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    cluster.must(0, catalog::Request::Register(registration("external", &"x".repeat(400_000), "0")))?;
    for number in 1..*rng.pick(&[20, 35, 50, 70, 90, 170]) {
        cluster.must(0, catalog::Request::RegisterKeepingNode(registration("external", "-", &number.to_string())))?;
    }
    let request = |number: usize| instances(Some(format!("near-{number}")), stale());
    // No drawn size is so close to a boundary that the size of the request matters.
    let room = CAPACITY / wire::size(&cluster.must(0, request(0))?);
    let mut recent: Vec<usize> = Vec::new();
    for _ in 0..30 {
        cluster.run(TICK);
        let number = rng.below(room as u64 + 2) as usize;
        let expected = Ok(recent.contains(&number).then_some(Duration::ZERO));
        let age = look_up(&mut cluster, 0, &request(number), Freshness::default())?;
        same!("cache/capacity", age, expected, "read {number}, with room for {room} and the entries {recent:?}");
        recent.retain(|other| *other != number);
        recent.insert(0, number);
        recent.truncate(room);
    }
    let query = cached::Request::new(blocking(request(99), Index(1), None));
    let is_cached = matches!(cluster.must(0, query)?, Response::Cached(_));
    same!("cache/capacity", is_cached, room > 0, "whether the cache answers a blocking query, with room for {room}");
    Ok(())
}
