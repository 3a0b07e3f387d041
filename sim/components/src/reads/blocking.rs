//! Checks when blocking queries return.

use std::collections::BTreeSet;

use lictor_core::api::changes::{self, Selection};
use lictor_core::api::{Call, Consistency, Error, ReadOptions, Request, Response, catalog, event, kv};
use lictor_core::error::Busy;
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Sent, Shape, millis};
use crate::harness::requests::{blocking, bytes, get, index_of, list, put, registration, stale};
use crate::harness::{CheckOutcome, RngExt as _};

/// Checks that a blocking query returns after its wait time if nothing changes. The agent may add a jitter of up to
/// 1/16 of the wait time.
pub(super) fn wait_times(rng: &mut Rng) -> CheckOutcome {
    check_wait_times(rng, false)?;
    check_wait_times(rng, true)
}

/// Checks the wait times of queries that all watch one key if `is_shared`, and otherwise different keys.
fn check_wait_times(rng: &mut Rng, is_shared: bool) -> CheckOutcome {
    const CLIENT: usize = 3;
    let (longest, patience) = (millis(rng.between(1_000, 4_000)), millis(rng.between(100, 2_000)));
    let mut cluster = Cluster::start(rng, Shape::of(3, 1), |config| {
        (config.limits.max_wait, config.limits.forward_wait) = (longest, patience);
    })?;
    cluster.must(0, put("k", 1))?;
    cluster.run(millis(300));
    let (index, start) = (index_of(cluster.must(0, get("k", stale()))?), cluster.now);
    let mut calls = Vec::new();
    cluster.sent.clear();
    for number in 0..160 {
        let drawn = millis(rng.between(1, 4_000));
        let wait = *rng.pick(&[None, Some(Duration::ZERO), Some(longest * 2), Some(drawn), Some(drawn)]);
        let none = String::new;
        let key = if is_shared { "k".to_owned() } else { format!("k{number}") };
        let request = match number % 3 {
            0 => blocking(get(&key, ReadOptions::default()), index, wait),
            1 => blocking(get(&key, stale()), index, wait),
            _ => event::Request::List {
                name: none(),
                node_filter: none(),
                service_filter: none(),
                tag_filter: none(),
                index: 1,
                wait,
            }
            .into(),
        };
        let host = cluster.any_host(rng);
        let wait = wait.filter(|wait| !wait.is_zero() && *wait < longest).unwrap_or(longest);
        calls.push((cluster.send(host, Call::new(request)), host, wait));
    }
    cluster.run(longest + longest / 16);
    // The chance that none of the queries gets more than half of the jitter is negligible.
    let mut has_jitter = false;
    for (id, host, wait) in calls {
        let reply = cluster.take(id);
        let took = reply.as_ref().filter(|(_, reply)| reply.is_ok()).map(|(at, _)| at.since(start));
        require!(
            took.is_some_and(|took| wait <= took && took <= wait + wait / 16),
            "blocking/wait-time",
            "a query with the wait time {wait:?} on host {host} ended after {took:?} with {reply:?}"
        );
        has_jitter |= took > Some(wait + wait / 32);
    }
    same!("blocking/jitter", has_jitter, true, "whether any query waited more than 1/32 longer");

    // A client agent times the queries of a copy itself.
    for (sent, forward) in cluster.forwards().filter(|(sent, _)| !is_shared || sent.from != CLIENT) {
        let deadline = forward.call.request.read_options().and_then(|read| read.wait).map(|wait| sent.at + wait);
        let is_reply = |other: &&Sent| {
            matches!(other.envelope.body, Body::ForwardReply { id, .. } if id == forward.id) && other.to == sent.from
        };
        let answered = cluster.sent.iter().find(is_reply).map(|reply| reply.at);
        same!("blocking/forwarded-wait-time", answered, deadline, "the time of the server's reply");
    }
    for (host, agent) in cluster.agents.values().enumerate() {
        same!("metrics/open-calls", agent.open_calls(), (0, 0), "the calls that remain on host {host}");
    }
    Ok(())
}

const NAMES: [&str; 7] = ["a", "a/", "a/b", "a/b/c", "a/c", "ab", "b"];

/// A blocking query for a key or a prefix.
#[derive(Debug)]
struct Watcher {
    id: CallId,
    name: &'static str,
    is_prefix: bool,
}

impl Watcher {
    fn covers(&self, key: &str) -> bool {
        if self.is_prefix { key.starts_with(self.name) } else { key == self.name }
    }

    fn start(rng: &mut Rng, cluster: &mut Cluster) -> Result<Self, String> {
        let (name, kind) = (*rng.pick(&NAMES), rng.below(5));
        let read = if rng.one_in(2) { stale() } else { ReadOptions::default() };
        let request: Request = match kind {
            0 => get(name, read),
            1 => kv::Request::GetWithTtl { key: bytes(name), read }.into(),
            2 => list(name, read),
            3 => kv::Request::Keys { prefix: bytes(name), separator: bytes(""), read }.into(),
            _ => kv::Request::Page { page: Box::new(kv::PageRequest::entries(bytes(name), 10)), read }.into(),
        };
        let index = index_of(cluster.must(0, request.clone())?);
        Ok(Self { id: cluster.send(0, Call::new(blocking(request, index, None))), name, is_prefix: kind > 1 })
    }
}

/// Checks that a write wakes the blocking queries for the changed keys, but does not wake queries for unrelated keys.
pub(super) fn wake_ups(rng: &mut Rng) -> CheckOutcome {
    let threshold = *rng.pick(&[None, None, Some(1), Some(2)]);
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| config.limits.offload_rows = threshold)?;
    cluster.must(0, put("first", 1))?;
    let (mut keys, mut watchers) = (BTreeSet::<&str>::new(), Vec::new());
    for size in 0..60 {
        while watchers.len() < 12 {
            watchers.push(Watcher::start(rng, &mut cluster)?);
        }
        let (name, kind) = (*rng.pick(&NAMES), rng.below(5));
        let (request, changed): (Request, Vec<&str>) = match kind {
            0 => (
                kv::Request::DeleteTree { prefix: bytes(name) }.into(),
                keys.extract_if(.., |key| key.starts_with(name)).collect(),
            ),
            1 => (kv::Request::Delete { key: bytes(name), cas: None }.into(), keys.take(name).into_iter().collect()),
            _ => {
                keys.insert(name);
                (put(name, size), vec![name])
            }
        };
        cluster.must(0, request.clone())?;
        for watcher in std::mem::take(&mut watchers) {
            let reply = cluster.take(watcher.id);
            let must_wake = changed.iter().any(|key| watcher.covers(key));
            // The deletion of a tree may also wake a query that overlaps the tree.
            let may_wake = watcher.covers(name) || kind == 0 && watcher.name.starts_with(name);
            let Some((_, reply)) = reply else {
                require!(!must_wake, "blocking/wakes", "{request:?} did not wake {watcher:?}");
                watchers.push(watcher);
                continue;
            };
            require!(may_wake, "blocking/stays-blocked", "{request:?} woke {watcher:?}");
            let found: Option<Vec<_>> = match reply {
                Ok(Response::KvEntries(read)) => Some(read.value.iter().map(|entry| entry.key.clone()).collect()),
                Ok(Response::KvKeys(read)) => Some(read.value),
                Ok(Response::KvPage(read)) => Some(read.value.names().cloned().collect()),
                _ => None,
            };
            let expected: Vec<_> = keys.iter().filter(|key| watcher.covers(key)).map(|key| bytes(key)).collect();
            same!("blocking/result", found, Some(expected), "the keys for {watcher:?} after {request:?}");
        }
        same!("metrics/open-calls", cluster.agents[0].open_calls(), (watchers.len(), 0), "the blocked and open calls");
    }
    Ok(())
}

/// Checks that a change stream wakes only for its selected keys and services, using both small and large selections.
/// Also checks that the stream counts towards the limit on blocking queries.
pub(super) fn streams(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| config.limits.blocked_queries = 1)?;
    let count = *rng.pick(&[3, 16, 17, 40]);
    // The stream selects the even numbers.
    let names: Vec<String> = (0..count).map(|number| format!("s{}", number * 2)).collect();
    let selection = Selection::new(names.iter().map(|name| bytes(name)).collect(), Vec::new(), &names);
    let mut request = changes::Request::new(selection.map_err(|why| why.to_string())?, None, Consistency::Default);
    let call = |request: &changes::Request| Call::new(Request::Changes(Box::new(request.clone())));
    let mut id = cluster.send(0, call(&request));
    let mut is_due = true;
    for port in 0..30 {
        let batch = cluster.take(id).and_then(|(_, reply)| match reply {
            Ok(Response::Changes(read)) => Some(read.value),
            _ => None,
        });
        same!("blocking/stream", batch.is_some(), is_due, "whether a stream with {count} names has a batch");
        if let Some(batch) = batch {
            request.continue_after(&batch, millis(10_000));
            id = cluster.send(0, call(&request));
        }
        let busy = Err(Error::Busy { what: Busy::BlockedQueries, limit: 1 });
        same!("limits/open-calls", cluster.call(0, call(&request))?, busy, "the reply to a second stream");
        let number = rng.below(count * 2);
        let name = format!("s{number}");
        let mut instance = registration("external", "192.0.2.1", &name);
        instance.service.iter_mut().for_each(|service| (service.name, service.port) = (name.clone(), port));
        let register = catalog::Request::Register(instance).into();
        cluster.must(0, if rng.one_in(2) { put(&name, port as usize) } else { register })?;
        is_due = number.is_multiple_of(2);
    }
    Ok(())
}
