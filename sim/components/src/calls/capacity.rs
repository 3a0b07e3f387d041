//! Tests an agent's limits on open calls, blocking queries, uncommitted writes and long reads.

use lictor_core::agent::Operation;
use lictor_core::api::filter::Criteria;
use lictor_core::api::txn::Verb;
use lictor_core::api::{
    Call, Error, ReadOptions, Request, Response, agent, catalog, event, health, kv, operator, refined,
};
use lictor_core::error::Busy;
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::raft::Payload;
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::{blocking, bytes, get, index_of, list, op, put, transaction};
use crate::harness::{CheckOutcome, RngExt as _};

/// Checks the limits on open calls and blocked queries. The test stalls a server's disk, and then starts and ends
/// writes and blocking queries at random.
pub(super) fn open_calls(rng: &mut Rng) -> CheckOutcome {
    let (most_open, most_blocked) = (rng.between(1, 5) as usize, rng.between(1, 5) as usize);
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| {
        (config.limits.open_calls, config.limits.blocked_queries) = (most_open, most_blocked);
    })?;
    cluster.must(0, put("watched", 1))?;
    let index = index_of(cluster.must(0, get("watched", ReadOptions::default()))?);
    let none = String::new;
    let events = event::Request::List {
        name: none(),
        node_filter: none(),
        service_filter: none(),
        tag_filter: none(),
        index: 1,
        wait: None,
    };
    let queries: [Request; 2] = [blocking(get("watched", ReadOptions::default()), index, None), events.into()];
    let (mut writes, mut blocked) = (Vec::<CallId>::new(), Vec::<CallId>::new());
    for _ in 0..60 {
        cluster.is_holding = true;
        cluster.operations(0);
        match rng.below(10) {
            0 => {
                cluster.release();
                for id in writes.drain(..) {
                    same!(
                        "limits/accepted",
                        cluster.take(id),
                        Some((cluster.now, Ok(Response::Done(true)))),
                        "an admitted write"
                    );
                }
            }
            1 | 2 => {
                let calls = if rng.one_in(3) { &mut writes } else { &mut blocked };
                calls.pop().into_iter().for_each(|id| cluster.feed(0, Input::Hangup { id }));
            }
            choice => {
                let is_write = choice < 6;
                let busy = |what, limit: usize| Some(Err(Error::Busy { what, limit: limit as u64 }));
                let expected = match (writes.len() == most_open, !is_write && blocked.len() == most_blocked) {
                    (true, _) => busy(Busy::OpenCalls, most_open),
                    (false, true) => busy(Busy::BlockedQueries, most_blocked),
                    (false, false) => None,
                };
                let id = cluster.send(0, Call::new(if is_write { put("k", 1) } else { rng.pick(&queries).clone() }));
                same!(
                    "limits/open-calls",
                    cluster.take(id).map(|(_, reply)| reply),
                    expected,
                    "the reply to a new call"
                );
                if expected.is_none() {
                    if is_write { &mut writes } else { &mut blocked }.push(id);
                } else if writes.len() < most_open {
                    same!("metrics/operations", cluster.operations(0), [Operation::RpcExceeded], "a rejected query");
                }
            }
        }
        let agent = &cluster.agents[0];
        same!("metrics/open-calls", agent.open_calls(), (blocked.len(), writes.len()), "the blocked and open calls");
        same!("shutdown/unfinished", agent.has_unfinished(), !writes.is_empty(), "whether writes are unfinished");
        for (ids, error) in [(&writes, Error::LeaderUnreachable), (&blocked, Error::ShuttingDown)] {
            for id in ids {
                same!("shutdown/error", agent.shutdown_error(*id), error.clone(), "the error of an open call");
            }
        }
    }
    cluster.release();
    cluster.is_holding = true;
    cluster.send(0, Call::new(put("k", 1)));
    let write = cluster.last_write;
    same!("shutdown/log-mark", cluster.agents[0].has_marked(write), false, "whether a pending write is marked");
    cluster.release();
    cluster.run(millis(100));
    same!("shutdown/log-mark", cluster.agents[0].has_marked(write), true, "whether a durable write is marked");
    let reply = cluster.must(0, agent::Request::StepDown)?;
    same!("shutdown/step-down", reply, Response::Done(false), "the only server's reply to a step-down");
    Ok(())
}

/// Checks that large blocking queries from any agent fill a server's memory budget, that anonymous queries leave the
/// budget of valid tokens untouched, and that an answered query frees its memory.
pub(super) fn read_memory(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| {
        config.acl.datacenter = Some("dc1".to_owned());
        config.acl.master_token = Some("root".to_owned());
    })?;
    let read = ReadOptions::default();
    // A client agent forwards a query that sorts by distance. It would keep any other, and wait for its copy.
    let filter = catalog::Filter { near: Some("n1".to_owned()), ..catalog::Filter::default() };
    let instances = health::Request::Service { name: "none".to_owned(), tag: None, passing: false, filter, read };
    let mut criteria = Criteria::default();
    // Each of these patterns is charged 3 MiB.
    criteria.expression = [r"Node.Node matches `\pL{16}`"; 5].join(" or ");
    for _ in 0..2 {
        let index = index_of(cluster.must(0, instances.clone())?);
        let query = blocking(instances.clone().into(), index, Some(millis(2000)));
        let query = refined::Request::new(query).with_filter(criteria.clone());
        let mut admitted = Vec::new();
        for (token, limit) in [(None, 4), (Some("root"), 8)] {
            for number in 0..=limit {
                let host = cluster.any_host(rng);
                let id = cluster.send(host, Call { token: token.map(str::to_owned), ..Call::new(query.clone()) });
                let expected = (number == limit).then_some(Err(Error::Busy { what: Busy::BlockedQueries, limit }));
                same!(
                    "limits/open-calls",
                    cluster.take(id).map(|(_, reply)| reply),
                    expected,
                    "the reply to a large query"
                );
                admitted.extend(expected.is_none().then_some(id));
            }
        }
        cluster.run(millis(3000));
        for id in admitted {
            same!("limits/accepted", cluster.take(id).map(|(_, reply)| reply.is_ok()), Some(true), "an admitted query");
        }
    }
    Ok(())
}

/// Checks the leader's limit on uncommitted bytes. The leader must accept every write that fits within the limit, and
/// reject the rest.
pub(super) fn uncommitted_bytes(rng: &mut Rng) -> CheckOutcome {
    let write = put("k", rng.between(2_000, 3_000) as usize);
    let mut probe = Cluster::start(rng, Shape::LONE, |_| {})?;
    // The first command of a term is larger, because it begins an epoch.
    probe.must(0, put("k", 0))?;
    probe.must(0, write.clone())?;
    let log = probe.agents[0].raft().log();
    let sizes = log.from(log.last().index).find_map(|entry| match &entry.payload {
        Payload::Command(command) => Some((entry.size(), command.len())),
        _ => None,
    });
    let (entry, command) = sizes.expect("the log should end with the write");
    let (earlier, lack) = (rng.between(1, 4) as usize, rng.below(2) as usize);
    let limit = earlier * entry + command - lack;
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| config.limits.uncommitted_bytes = limit)?;
    cluster.must(0, put("k", 0))?;
    for _ in 0..2 {
        cluster.is_holding = true;
        for number in 0..earlier + 2 {
            let id = cluster.send(0, Call::new(write.clone()));
            let busy = Error::Busy { what: Busy::UncommittedBytes, limit: limit as u64 };
            let expected = (number + lack > earlier).then_some((cluster.now, Err(busy)));
            same!("limits/uncommitted-bytes", cluster.take(id), expected, "the reply to write {number}");
        }
        cluster.release();
    }
    Ok(())
}

/// Checks which reads are classified as expensive. Also checks that background tasks are used to evaluate large reads
/// and to free their results.
pub(super) fn long_reads(rng: &mut Rng) -> CheckOutcome {
    const LONG: usize = 4096;
    let (keys, size) = *rng.pick(&[(LONG - 1, 0), (LONG, 0), (4, 1 << 18), (4, (1 << 18) - 1), (300, 1), (9, 1)]);
    let threshold = *rng.pick(&[None, Some(keys), Some(keys), Some(keys + 1)]);
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| {
        (config.limits.offload_rows, config.limits.txn_ops) = (threshold, LONG);
    })?;
    cluster.must(0, transaction((0..keys).map(|number| op(Verb::Set, &format!("p/{number}"), size))))?;
    let read = ReadOptions::default;
    let filtered = |expression: &str, request: Request| {
        let mut criteria = Criteria::default();
        expression.clone_into(&mut criteria.expression);
        Request::Refined(Box::new(refined::Request::new(request).with_filter(criteria)))
    };
    let nodes = || Request::from(catalog::Request::Nodes { filter: catalog::Filter::default(), read: read() });
    let page = Box::new(kv::PageRequest::entries(bytes("p/"), 1));
    for (request, is_long) in [
        (list("p/", read()), keys == LONG),
        (list("q/", read()), false),
        (kv::Request::Keys { prefix: bytes("p/"), separator: bytes(""), read: read() }.into(), keys == LONG),
        (kv::Request::Page { page, read: read() }.into(), keys == LONG),
        (transaction([op(Verb::GetTree, "p/", 0)]), keys > 300),
        (operator::Request::Usage { read: read() }.into(), true),
        (filtered("Node == n1", nodes()), true),
        (filtered("", nodes()), false),
        (filtered("", list("p/", read())), keys == LONG),
    ] {
        same!(
            "reads/takes-long",
            cluster.agents[0].view().takes_long(&request),
            is_long,
            "{request:?} with {keys} keys"
        );
    }

    let is_offloaded = threshold == Some(keys);
    cluster.is_holding = true;
    let calls = [(); 3].map(|()| cluster.send(0, Call::new(list("p/", read()))));
    let waiting = if is_offloaded { (3, 1) } else { (0, 0) };
    same!(
        "reads/background",
        (cluster.agents[0].open_calls().0, cluster.background_reads),
        waiting,
        "queued reads and tasks"
    );
    let is_abandoned = is_offloaded && rng.one_in(2);
    if is_abandoned {
        cluster.feed(0, Input::Hangup { id: calls[0] });
    }
    cluster.release();
    for (number, id) in calls.into_iter().enumerate() {
        let rows = cluster.take(id).map(|(_, reply)| match reply {
            Ok(Response::KvEntries(read)) => read.value.len(),
            _ => 0,
        });
        same!("reads/background", rows, (number > 0 || !is_abandoned).then_some(keys), "the rows of read {number}");
    }
    // Tasks free the result that the last two reads shared if it is large, and the result of an abandoned read.
    let is_large = keys == LONG || keys * size >= 1 << 20;
    let tasks = if is_offloaded { (3, usize::from(is_large) + usize::from(is_abandoned)) } else { (0, 0) };
    same!("reads/background", (cluster.background_reads, cluster.other_tasks), tasks, "the tasks for {keys} keys");
    Ok(())
}
