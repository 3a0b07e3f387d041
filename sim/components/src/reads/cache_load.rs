//! Checks that the cache bounds its load on the servers: shared entries, empty results, eviction and backoff.

use std::collections::BTreeSet;

use lictor_core::api::cached::{self, Freshness};
use lictor_core::api::catalog::{self, Check, Filter};
use lictor_core::api::{Call, ReadOptions, Request, Response, health, prepared};
use lictor_core::dns::{self, Caching, Code, Kind, Lookup, Question};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{blocking, index_of, instances, reads_closed, registration, stale};
use crate::harness::{CheckOutcome, RngExt as _, brief};

const SERVER: usize = 0;
const CLIENT: usize = 1;

/// Registers an instance of `web` on the node `x<number>`.
fn register(cluster: &mut Cluster, number: u64, tag: &str, status: &str) -> CheckOutcome {
    let mut instance = registration(&format!("x{number}"), &format!("192.0.2.{number}"), "web");
    instance.service.iter_mut().for_each(|service| service.tags = Some(vec![tag.to_owned()]));
    instance.checks = vec![Check { id: "alive".to_owned(), status: status.to_owned(), ..Check::default() }];
    cluster.must(SERVER, catalog::Request::Register(instance)).map(drop)
}

fn health_of(name: &str, tag: Option<&str>, passing: bool) -> Request {
    let tag = tag.map(str::to_owned);
    health::Request::Service { name: name.to_owned(), tag, passing, filter: Filter::default(), read: stale() }.into()
}

/// Creates the prepared query `q` for the service `web`.
fn create_query(cluster: &mut Cluster, near: &str) -> CheckOutcome {
    let service = prepared::Service { service: "web".to_owned(), near: near.to_owned(), ..Default::default() };
    let query = prepared::Query { name: "q".to_owned(), service, ..prepared::Query::default() };
    cluster.must(SERVER, prepared::Request::Create(Box::new(query))).map(drop)
}

fn execute(limit: usize, near: Option<&str>) -> Request {
    let near = near.map(str::to_owned);
    let read = ReadOptions::default();
    prepared::Request::Execute { name: "q".to_owned(), limit, near, agent: String::new(), client: None, read }.into()
}

fn read_cached(cluster: &mut Cluster, host: usize, request: Request) -> Result<cached::Answer, String> {
    match cluster.must(host, cached::Request::new(request))? {
        Response::Cached(answer) => Ok(answer),
        other => Err(violation!("cache/used", "a cached read bypassed the cache: {}", brief(&other))),
    }
}

fn is_hit(cluster: &mut Cluster, host: usize, request: Request) -> Result<bool, String> {
    Ok(read_cached(cluster, host, request)?.age.is_some())
}

/// Returns the nodes of the instances in a response, in their order.
fn nodes(response: &Response) -> Vec<String> {
    let instances = match response {
        Response::HealthOf(read) => &read.value,
        Response::Executed(read) => &read.value.instances,
        Response::Cached(answer) => return nodes(&answer.response),
        _ => return Vec::new(),
    };
    instances.iter().map(|instance| instance.node.name.clone()).collect()
}

/// Resolves a name below `consul` as the DNS server does. Returns the response code and the addresses.
fn resolve(
    cluster: &mut Cluster,
    host: usize,
    name: &str,
    uses_cache: bool,
) -> Result<(Code, BTreeSet<dns::Data>), String> {
    let options = dns::Options::default();
    let question = Question { name: format!("{name}.consul"), kind: Kind::A, time: 0, client: None };
    let mut lookup = dns::look_up(&options, question);
    loop {
        let query = match lookup {
            Lookup::Ask(query) => query,
            Lookup::Answer(found) | Lookup::Elsewhere(found) => {
                return Ok((found.code, found.answers.into_iter().map(|record| record.data).collect()));
            }
        };
        let call = query.call(&options);
        let id = cluster.send(host, if uses_cache { Caching::new(Duration::ZERO).apply(call) } else { call });
        lookup = query.answer(&options, cluster.wait(id)?.1, &mut Rng::seeded(0));
    }
}

/// Makes the reads of `host` fail.
fn begin_outage(cluster: &mut Cluster, host: usize) -> CheckOutcome {
    cluster.silent = (host == CLIENT).then_some(SERVER);
    cluster.set_rates(SERVER, reads_closed(true))
}

/// Checks that one DNS lookup caches a service for every tag, and the nodes of its instances.
pub(super) fn shared_entry(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "cache/shared-entry";
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    let host = cluster.any_host(rng);
    for number in 1..=6 {
        let tag = *rng.pick(&["a", "B", "v1.2"]);
        let status = *rng.pick(&["passing", "warning", "critical"]);
        register(&mut cluster, number, tag, status)?;
    }
    let names = ["web.service", "a.web.service", "b.WEB.service", "2.web.service", "none.web.service", "x1.node"];
    let expected = names.map(|name| resolve(&mut cluster, SERVER, name, false));

    let first = *rng.pick(&names[..5]);
    resolve(&mut cluster, host, first, true)?;
    for (name, tag, passing) in [("web", None, true), ("Web", Some("b"), false), ("web", Some("none"), true)] {
        let request = health_of(name, tag, passing);
        let answer = read_cached(&mut cluster, host, request.clone())?;
        let uncached = nodes(&cluster.must(SERVER, request.clone())?);
        same!(RULE, (nodes(&answer.response), answer.age), (uncached, Some(Duration::ZERO)), "the hit for {request:?}");
    }
    cluster.run(millis(100));
    same!(RULE, cluster.agents[SERVER].open_calls(), (1, 0), "the server's calls for one service");

    begin_outage(&mut cluster, host)?;
    for (name, expected) in names.into_iter().zip(expected) {
        same!(RULE, resolve(&mut cluster, host, name, true)?, expected?, "the answer for {name} during an outage");
    }
    same!(RULE, resolve(&mut cluster, host, "x9.node", true)?.0, Code::Failed, "the code for a node without instances");
    Ok(())
}

/// Checks that an empty result is not refreshed, and answers reads for one second.
pub(super) fn empty_results(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "cache/empty-results";
    const FRESH_FOR: Duration = Duration::from_secs(1);
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    let host = cluster.any_host(rng);
    create_query(&mut cluster, "")?;
    let requests = [health_of("web", None, false), instances(None, stale()), execute(0, None)];

    for (pause, expected) in [(Duration::ZERO, false), (FRESH_FOR - TICK, true), (TICK, false)] {
        cluster.run(pause);
        for request in &requests {
            same!(RULE, is_hit(&mut cluster, host, request.clone())?, expected, "the hit after {pause:?}: {request:?}");
        }
    }
    same!(RULE, resolve(&mut cluster, host, "x1.node", true)?.0, Code::NoSuchName, "the code for an unknown node");
    cluster.sent.clear();
    cluster.run(millis(rng.between(1_000, 40_000)));
    let load = (cluster.forwards().count(), cluster.agents[SERVER].open_calls());
    same!(RULE, load, (0, (0, 0)), "the refreshes and the server's calls");

    // The names now exist, and the cache must not deny them even if it cannot find out.
    register(&mut cluster, 1, "a", "critical")?;
    if rng.one_in(2) {
        begin_outage(&mut cluster, host)?;
        same!(RULE, resolve(&mut cluster, host, "web.service", true)?.0, Code::Failed, "the code during an outage");
        return Ok(());
    }
    same!(RULE, resolve(&mut cluster, host, "x1.node", true)?.0, Code::Found, "the code for a new node");

    // A service without healthy instances is not empty.
    same!(RULE, resolve(&mut cluster, host, "web.service", true)?.0, Code::NoSuchName, "the code without instances");
    cluster.run(FRESH_FOR * 2);
    register(&mut cluster, 1, "a", "passing")?;
    begin_outage(&mut cluster, host)?;
    same!(RULE, resolve(&mut cluster, host, "web.service", true)?.0, Code::Found, "the code after a recovery");
    Ok(())
}

/// Checks that an empty result is watched exactly while a client blocks on it.
pub(super) fn empty_watch(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "cache/empty-watch";
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    let request = health_of("web", None, rng.one_in(2));
    let index = index_of(cluster.must(SERVER, request.clone())?);
    let query = |wait| Call::new(cached::Request::new(blocking(request.clone(), index, wait)));

    for disconnects in [true, false] {
        let id = cluster.send(CLIENT, query(Some(millis(50_000))));
        cluster.run(millis(rng.between(100, 49_000)));
        same!(RULE, cluster.take_reply(id).is_some(), false, "whether the query has returned");
        same!(RULE, cluster.agents[SERVER].open_calls(), (1, 0), "the server's calls while a client blocks");

        if disconnects {
            cluster.feed(CLIENT, Input::Hangup { id });
        } else {
            cluster.run(millis(54_000));
        }
        same!(RULE, cluster.agents[SERVER].open_calls(), (0, 0), "the server's calls after the query has ended");
    }

    let id = cluster.send(CLIENT, query(None));
    cluster.run(millis(rng.between(50, 5_000)));
    register(&mut cluster, 1, "a", "passing")?;
    let found = cluster.reply(id, "a query for a new service")?.map(|response| nodes(&response));
    same!(RULE, found, Ok(vec!["x1".to_owned()]), "the instances of a new service");
    Ok(())
}

/// Checks the number of responses in the cache, and that empty results yield to all others.
pub(super) fn eviction(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "cache/eviction";
    const CAPACITY: usize = 4096;
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    register(&mut cluster, 1, "a", "passing")?;
    let known = |number: usize| instances(Some(number.to_string()), stale());
    let unknown = |number: usize| health_of(&format!("typo-{number}"), None, false);
    let mut check = |request: Request, expected: bool| -> CheckOutcome {
        cluster.run(TICK);
        same!(RULE, is_hit(&mut cluster, SERVER, request.clone())?, expected, "the hit for {request:?}");
        Ok(())
    };

    (0..CAPACITY - 1).try_for_each(|number| check(known(number), false))?;
    for number in [0, 1, 0] {
        check(unknown(number), false)?;
        check(unknown(number), true)?;
    }
    check(known(CAPACITY - 1), false)?;
    check(unknown(0), false)?;
    check(unknown(0), false)?;

    check(known(0), true)?;
    check(known(CAPACITY), false)?;
    check(known(2), true)?;
    check(known(1), false)
}

/// Checks that failed refreshes back off with jitter, and that a lookup shortens a long backoff.
pub(super) fn backoff(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "cache/backoff";
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    register(&mut cluster, 1, "a", "passing")?;
    let request = instances(Some("x1".to_owned()), stale());
    read_cached(&mut cluster, CLIENT, request.clone())?;

    cluster.set_rates(SERVER, reads_closed(true))?;
    cluster.sent.clear();
    let mut freshness = Freshness::default();
    freshness.max_age = Some(Duration::ZERO);
    cluster.must(CLIENT, cached::Request::new(request.clone()).with_freshness(freshness))?;
    cluster.run(millis(121_000));

    let calls = |cluster: &Cluster| -> Vec<Instant> { cluster.forwards().map(|(sent, _)| sent.at).collect() };
    let gaps: Vec<Duration> = calls(&cluster).windows(2).map(|pair| pair[1].since(pair[0])).collect();
    let longest = [1, 2, 4, 8, 16, 30, 30, 30].map(Duration::from_secs);
    let fits = longest.iter().zip(&gaps).filter(|(limit, gap)| (**limit / 2..=**limit).contains(*gap)).count();
    same!(RULE, fits, longest.len(), "the number of correct pauses in {gaps:?}");
    same!(RULE, gaps[5] == gaps[6] && gaps[6] == gaps[7], false, "whether the pauses {gaps:?} lack jitter");

    let count = calls(&cluster).len();
    cluster.wait_until("the next retry", |cluster| cluster.forwards().count() > count)?;
    cluster.set_rates(SERVER, reads_closed(false))?;
    read_cached(&mut cluster, CLIENT, request.clone())?;
    cluster.run(millis(2_499));
    same!(RULE, calls(&cluster).len(), count + 1, "the number of calls soon after a lookup");
    cluster.run(millis(2_501));
    same!(RULE, read_cached(&mut cluster, CLIENT, request)?.age, Some(Duration::ZERO), "the age after a recovery");
    Ok(())
}

/// Checks that each answer for a cached prepared query has a new random order, within its order by distance and limit.
pub(super) fn query_order(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "cache/query-order";
    const INSTANCES: usize = 4;
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    let host = cluster.any_host(rng);
    (1..=INSTANCES as u64).try_for_each(|number| register(&mut cluster, number, "a", "passing"))?;
    let stored = *rng.pick(&["", "x2", "_agent"]);
    let near = rng.one_in(3).then_some("x3");
    let nearest = near.or((stored == "x2").then_some(stored));
    create_query(&mut cluster, stored)?;

    read_cached(&mut cluster, host, execute(1, near))?;
    for (limit, length) in [(0, INSTANCES), (2, 2), (9, INSTANCES)] {
        let mut last = BTreeSet::new();
        for _ in 0..100 {
            let answer = read_cached(&mut cluster, host, execute(limit, near))?;
            let found = nodes(&answer.response);
            let is_sorted = nearest.is_none_or(|nearest| found[0] == nearest);
            let distinct = found.iter().collect::<BTreeSet<_>>().len();
            same!(RULE, (answer.age.is_some(), is_sorted, distinct), (true, true, length), "the hit {found:?}");
            last.extend(found.last().cloned());
        }
        let expected = INSTANCES - usize::from(nearest.is_some());
        same!(RULE, last.len(), expected, "the number of instances that came last, with the limit {limit}");
    }
    Ok(())
}
