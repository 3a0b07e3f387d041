//! Checks which calls a published view answers, and how filters and staleness bounds affect a read. If a view wrongly
//! leaves a call to the agent's thread, the client still gets the right reply, so these tests ask the view directly.

use std::collections::BTreeSet;
use std::sync::Arc;

use lictor_core::api::filter::Criteria;
use lictor_core::api::txn::Verb;
use lictor_core::api::{
    Call, Consistency, ReadOptions, Request, Response, acl, agent, catalog, health, history, operator, prepared,
    refined, snapshot, status,
};
use lictor_core::config::DefaultPolicy;
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{
    blocking, get, index_of, instances, op, put, reads_closed, registration, stale, transaction,
};
use crate::harness::{CheckOutcome, RngExt as _};

const SERVER: usize = 0;
const CLIENT: usize = 1;
const REMOTE: usize = 2;

fn create_query(name: &str, service: &str, near: &str) -> prepared::Request {
    let service = prepared::Service { service: service.to_owned(), near: near.to_owned(), ..Default::default() };
    prepared::Request::Create(Box::new(prepared::Query { name: name.to_owned(), service, ..Default::default() }))
}

fn execute(name: &str) -> Request {
    let (name, agent) = (name.to_owned(), String::new());
    prepared::Request::Execute { name, limit: 0, near: None, agent, client: None, read: stale() }.into()
}

fn register(node: &str) -> catalog::Request {
    catalog::Request::Register(registration(node, "192.0.2.1", "web"))
}

/// Checks that a view answers exactly the calls that need neither waiting nor another agent. The view's reply must
/// equal the reply from the agent's thread.
pub(super) fn answers(rng: &mut Rng) -> CheckOutcome {
    let has_acl = rng.one_in(2);
    let mut cluster = Cluster::start(rng, Shape::of(1, 1).with_remote(), |config| {
        let acl = &mut config.acl;
        (acl.datacenter, acl.by_default) = (has_acl.then(|| "dc1".to_owned()), DefaultPolicy::Deny);
        (acl.master_token, acl.token, acl.enforced.version_8) =
            (Some("root".to_owned()), Some("root".to_owned()), true);
    })?;
    for write in [put("k", 1), put("later", 1), register("x").into(), create_query("empty", "none", "").into()] {
        cluster.must(SERVER, write)?;
    }
    cluster.must(SERVER, create_query("q", "web", ""))?;
    let created = cluster.agents[SERVER].store().visible_index();
    let (key, leader) = (|| get("k", stale()), || Request::from(status::Request::Leader));
    let index = index_of(cluster.must(SERVER, key())?);
    let to = |name: &str, request: Request| Call { datacenter: Some(name.to_owned()), ..Call::new(request) };
    let with = |token: &str, request: Request| Call { token: Some(token.to_owned()), ..Call::new(request) };
    let own =
        |secret: &str| Call::new(acl::Request::Query { query: acl::Query::Own(secret.to_owned()), read: stale() });
    let consistent = ReadOptions { consistency: Consistency::Consistent, ..stale() };
    let cases = vec![
        (SERVER, Call::new(get("k", consistent)), true),
        (CLIENT, Call::new(key()), false),
        (REMOTE, Call::new(key()), !has_acl),
        (SERVER, to("dc1", key()), true),
        (SERVER, to("dc2", key()), false),
        (SERVER, to("dc9", key()), false),
        (SERVER, with("", key()), true),
        (SERVER, with("unknown", key()), true),
        (SERVER, Call::new(blocking(key(), Index(index.0 - 1), None)), true),
        (SERVER, Call::new(blocking(key(), index, None)), false),
        (SERVER, Call::new(blocking(key(), created, None)), false),
        (SERVER, Call::new(refined::Request::new(key()).with_max_stale(TICK)), true),
        (SERVER, Call::new(instances(Some("_agent".to_owned()), stale())), true),
        (SERVER, Call::new(put("k", 2)), false),
        (SERVER, to("dc1", leader()), true),
        (SERVER, to("dc2", leader()), false),
        (CLIENT, Call::new(leader()), false),
        (SERVER, Call::new(status::Request::Peers), true),
        (CLIENT, Call::new(agent::Request::AgentInfo), true),
        (SERVER, with("root", agent::Request::AgentInfo.into()), !has_acl),
        (SERVER, own(""), false),
        (SERVER, own("root"), true),
        (REMOTE, own("root"), !has_acl),
        (SERVER, Call::new(operator::Request::Usage { read: stale() }), true),
        (SERVER, with("anonymous", operator::Request::RaftConfiguration { read: stale() }.into()), !has_acl),
        (SERVER, Call::new(operator::Request::AutopilotConfiguration { read: stale() }), true),
        (SERVER, Call::new(snapshot::Request::Save { read: stale() }), true),
        (SERVER, with("", execute("q")), true),
        (SERVER, with("anonymous", execute("q")), !has_acl),
        (SERVER, to("dc1", execute("q")), true),
        (SERVER, to("dc2", execute("q")), false),
        (SERVER, Call::new(execute("empty")), false),
        (SERVER, Call::new(execute("missing")), true),
        (CLIENT, Call::new(execute("missing")), false),
        (REMOTE, Call::new(execute("missing")), !has_acl),
    ];
    for (host, call, is_answered) in cases {
        let view = Arc::clone(cluster.agents[host].view());
        let reply = view.answer(cluster.now, &call).or_else(|| view.execute(cluster.now, &call, rng));
        same!("view/answers", reply.is_some(), is_answered, "whether the view of host {host} answers {call:?}");
        if let Some(Ok(Response::Executed(read))) = &reply {
            same!("view/query-index", read.meta.index, created, "the index of a prepared query's result");
        }
        // The statistics in a view may be outdated.
        if let Some(reply) = reply.filter(|reply| !matches!(reply, Ok(Response::AgentInfo(_)))) {
            same!("view/same-reply", reply, cluster.call(host, call.clone())?, "the reply of a view to {call:?}");
            // The other hosts have not run at this instant, so their gossip statistics may be due for a refresh.
            let is_kept = host != SERVER || Arc::ptr_eq(&view, cluster.agents[host].view());
            same!("view/reused", is_kept, true, "whether a read keeps the view");
        }
    }
    cluster.set_rates(SERVER, reads_closed(true))?;
    let reply = cluster.agents[SERVER].view().execute(cluster.now, &Call::new(execute("q")), rng);
    same!("view/answers", reply.is_some(), false, "whether a view executes a query despite a rate limit");
    Ok(())
}

/// Checks that a prepared query returns its instances in every possible order, and counts as expensive once it scans
/// 256 instances or nodes.
pub(super) fn prepared_queries(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    for (name, service, near) in [("all", "web", ""), ("near", "none", "_ip"), ("empty", "none", "")] {
        cluster.must(0, create_query(name, service, near))?;
    }
    let reads = [execute("all"), instances(None, stale()), execute("near"), execute("empty"), execute("missing")];
    for count in 1..=if rng.one_in(3) { 256 } else { 3 } {
        cluster.must(0, register(&format!("x{count}")))?;
        let view = cluster.agents[0].view();
        // The server has a node too.
        let expected = [count == 256, count == 256, count >= 255, false, false];
        let found = reads.each_ref().map(|request| view.goes_through_much(request));
        same!("view/expensive", found, expected, "the expensive reads with {count} instances");
        if count == 3 {
            // The chance of missing an order is below 1e-11.
            let mut orders: BTreeSet<String> = BTreeSet::new();
            for _ in 0..150 {
                if let Some(Ok(Response::Executed(read))) = view.execute(cluster.now, &Call::new(execute("all")), rng) {
                    orders.insert(read.value.instances.iter().map(|it| it.node.name.as_str()).collect());
                }
            }
            same!("queries/shuffled", orders.len(), 6, "the number of orders of three instances");
        }
    }
    Ok(())
}

/// Checks that a follower repeats a read on the leader if and only if its last contact exceeds the staleness bound.
pub(super) fn staleness(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(2, 0), |_| {})?;
    let follower = 1 - cluster.leader();
    cluster.must(cluster.leader(), create_query("q", "consul", ""))?;
    cluster.run(millis(500));
    for (request, is_for_view) in [
        (get("k", ReadOptions::default()), true),
        (transaction([op(Verb::GetTree, "k", 0)]), true),
        (operator::Request::Usage { read: stale() }.into(), true),
        (history::Request::Prefixes { read: stale() }.into(), true),
        (execute("q"), false),
        (prepared::Request::Explain { name: "q".to_owned(), agent: String::new(), read: stale() }.into(), false),
    ] {
        for excess in [0, 1] {
            cluster.run(millis(rng.between(1, 20)));
            let age = cluster.now.since(cluster.agents[follower].raft().last_contact());
            let bound = age.saturating_sub(TICK * excess);
            let call = Call::new(refined::Request::new(request.clone()).with_max_stale(bound));
            let is_answered = cluster.agents[follower].view().answer(cluster.now, &call).is_some();
            same!("reads/max-stale", is_answered, is_for_view && age == bound, "whether a view answers {call:?}");
            let is_repeated = matches!(cluster.must(follower, call.request)?, Response::Refetched(_));
            same!("reads/max-stale", is_repeated, age > bound, "whether {request:?} is repeated on the leader");
        }
    }
    Ok(())
}

/// Checks that a filtered blocking query ignores a registration that its filter hides, and wakes for one that matches.
/// A client agent must leave the filtering to the server.
pub(super) fn filtered_waits(rng: &mut Rng) -> CheckOutcome {
    let threshold = *rng.pick(&[None, Some(1)]);
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| config.limits.offload_rows = threshold)?;
    let node_meta = catalog::Meta::from([("rack".to_owned(), "a".to_owned())]);
    let (name, tag, any) = (|| "web".to_owned(), || Some("a".to_owned()), catalog::Filter::default);
    let rack = || catalog::Filter { node_meta: node_meta.clone(), near: None };
    let mut criteria = Criteria::default();
    criteria.tags = vec!["A".to_owned()];
    let reads: Vec<Request> = vec![
        catalog::Request::Nodes { filter: rack(), read: stale() }.into(),
        catalog::Request::Services { node_meta: node_meta.clone(), read: stale() }.into(),
        catalog::Request::Service { name: name(), tag: tag(), filter: any(), read: stale() }.into(),
        health::Request::Service { name: name(), tag: tag(), passing: false, filter: any(), read: stale() }.into(),
        health::Request::Service { name: name(), tag: None, passing: true, filter: any(), read: stale() }.into(),
        health::Request::State { state: "any".to_owned(), filter: rack(), read: stale() }.into(),
        refined::Request::new(instances(None, stale())).with_filter(criteria).into(),
    ];
    let (index, host) = (cluster.agents[0].store().visible_index(), cluster.any_host(rng));
    let calls: Vec<_> =
        reads.iter().map(|it| cluster.send(host, Call::new(blocking(it.clone(), index, None)))).collect();
    for (label, status) in [("b", "critical"), ("a", "passing")] {
        let mut what = registration(label, "192.0.2.1", "web");
        what.node.meta.insert("rack".to_owned(), label.to_owned());
        what.service.iter_mut().for_each(|service| service.tags = Some(vec![label.to_owned()]));
        what.checks.push(catalog::Check { name: "c".to_owned(), status: status.to_owned(), ..Default::default() });
        cluster.must(0, catalog::Request::Register(what))?;
        cluster.run(millis(100));
        for (id, request) in calls.iter().zip(&reads) {
            let outcome = cluster.take(*id).map(|(_, reply)| reply.is_ok());
            same!("blocking/filtered", outcome, (label == "a").then_some(true), "{request:?} after node {label}");
        }
    }
    Ok(())
}
