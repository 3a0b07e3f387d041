//! Tests filters and `max_stale`: when a filtered query wakes, and which server answers a query.

use lictor_core::api::filter::Criteria;
use lictor_core::api::{Consistency, ReadOptions, Reply, Request, Response, cached, catalog, health, refined};
use lictor_core::config::DownPolicy;
use lictor_core::id::Index;
use lictor_sim::Cluster;

use super::guarded::{CLIENT, READ_ALL, ROOT, blocking, guarded, health_of, instance, nodes_in, register, set_token};
use crate::support::SECOND;

/// Returns a request for the instances of `db` whose node name starts with `x`.
fn filtered(read: ReadOptions) -> Request {
    let mut criteria = Criteria::default();
    criteria.expression = r#"Node.Node matches "^x""#.to_owned();
    refined::Request::new(health_of("db", read)).with_filter(criteria).into()
}

fn passing(read: ReadOptions) -> Request {
    health::Request::Service { name: "db".into(), tag: None, passing: true, filter: Default::default(), read }.into()
}

/// Registers an instance of `db` that both [`filtered`] and [`passing`] exclude.
fn register_hidden(cluster: &mut Cluster, node: &str) {
    let catalog::Request::Register(mut registration) = instance(node, "db", "db") else { unreachable!() };
    registration.checks[0].status = "critical".to_owned();
    cluster.ask_as(1, ROOT, catalog::Request::Register(registration)).unwrap();
}

#[test]
#[ignore = "slow"]
fn query_wakes_only_when_its_filtered_result_changes() {
    let requests: [fn(ReadOptions) -> Request; 4] = [
        filtered,
        passing,
        |read| cached::Request::new(filtered(read)).into(),
        |read| cached::Request::new(passing(read)).into(),
    ];
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    register(&mut cluster, "x1", "db");
    register_hidden(&mut cluster, "y1");
    cluster.run(SECOND);
    let mut calls = Vec::new();
    for at in [1, 2, 3, CLIENT] {
        for request in requests {
            let (nodes, index) = nodes_in(&cluster.ask_as(at, ROOT, request(ReadOptions::default())));
            assert_eq!(nodes, ["x1"]);
            calls.push(cluster.call_as(at, ROOT, request(blocking(index))));
        }
    }
    cluster.run(SECOND);
    register_hidden(&mut cluster, "y2");
    // The cache's background query times out during this wait, and returns a newer index.
    cluster.run(SECOND * 45);
    assert_eq!(calls.iter().position(|call| cluster.has_reply(*call)), None);

    register(&mut cluster, "x2", "db");
    for call in calls {
        assert!(cluster.has_reply(call));
        assert_eq!(nodes_in(&cluster.wait_for_reply(call)).0, ["x1", "x2"]);
    }
}

/// Returns a request for the names of the services that have an instance on port 80.
fn names_on_port_80(read: ReadOptions) -> Request {
    let mut criteria = Criteria::default();
    "ServicePort == 80".clone_into(&mut criteria.expression);
    refined::Request::new(catalog::Request::Services { node_meta: [].into(), read }).with_filter(criteria).into()
}

fn register_on_port(cluster: &mut Cluster, node: &str, name: &str, port: i64) {
    let catalog::Request::Register(mut registration) = instance(node, name, name) else { unreachable!() };
    registration.service.as_mut().unwrap().port = port;
    cluster.ask_as(1, ROOT, catalog::Request::Register(registration)).unwrap();
    cluster.run(SECOND);
}

fn names_in(reply: &Reply) -> (Vec<String>, Index) {
    match reply {
        Ok(Response::ServiceNames(read)) => (read.value.keys().cloned().collect(), read.meta.index),
        Ok(Response::Cached(answer)) => names_in(&Ok(Response::clone(&answer.response))),
        other => panic!("unexpected: {other:?}"),
    }
}

#[test]
fn filtered_service_list_follows_the_instances_that_the_token_can_read() {
    let requests: [fn(ReadOptions) -> Request; 3] = [
        names_on_port_80,
        |read| names_on_port_80(ReadOptions { consistency: Consistency::Stale, ..read }),
        |read| cached::Request::new(names_on_port_80(read)).into(),
    ];
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    set_token(&mut cluster, "t", r#"service "" { policy = "read" } node "x" { policy = "read" }"#);
    register_on_port(&mut cluster, "x1", "web", 80);
    register_on_port(&mut cluster, "x1", "db", 1);
    register_on_port(&mut cluster, "y1", "admin", 80);
    assert_eq!(names_in(&cluster.ask_as(CLIENT, ROOT, names_on_port_80(ReadOptions::default()))).0, ["admin", "web"]);

    let mut calls = Vec::new();
    for at in [1, 2, 3, CLIENT] {
        for request in requests {
            let (names, index) = names_in(&cluster.ask_as(at, "t", request(ReadOptions::default())));
            assert_eq!(names, ["web"]);
            calls.push(cluster.call_as(at, "t", request(blocking(index))));
        }
    }
    cluster.run(SECOND);
    register_on_port(&mut cluster, "x1", "db", 2);
    register_on_port(&mut cluster, "y1", "db", 80);
    assert_eq!(calls.iter().position(|call| cluster.has_reply(*call)), None);

    // A new port changes neither the names nor the tags of the unfiltered list.
    register_on_port(&mut cluster, "x1", "db", 80);
    for call in calls {
        assert!(cluster.has_reply(call));
        assert_eq!(names_in(&cluster.wait_for_reply(call)).0, ["db", "web"]);
    }
}

#[test]
fn filtered_service_list_needs_node_read_only_for_fields_that_the_plain_list_hides() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    set_token(&mut cluster, "t", r#"service "web" { policy = "read" }"#);
    register_on_port(&mut cluster, "x1", "web", 80);
    register_on_port(&mut cluster, "x1", "db", 80);

    let cases = [
        ("ServiceName != consul", true),
        (r#"not (prod in ServiceTags) and ServiceKind == "" and ServiceName != consul"#, true),
        ("ServicePort == 80", false),
        ("ServiceMeta is empty", false),
        ("ServiceName == web or Node == x1", false),
    ];
    for (at, (expression, is_shown)) in [1, CLIENT].into_iter().flat_map(|at| cases.map(|case| (at, case))) {
        let mut criteria = Criteria::default();
        expression.clone_into(&mut criteria.expression);
        let request = catalog::Request::Services { node_meta: [].into(), read: ReadOptions::default() };
        let (names, _) = names_in(&cluster.ask_as(at, "t", refined::Request::new(request).with_filter(criteria)));
        assert_eq!(names, if is_shown { &["web"][..] } else { &[] }, "{expression} at {at}");
    }
}

#[test]
fn filtered_service_list_wakes_when_only_a_port_has_changed() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    register_on_port(&mut cluster, "x1", "web", 80);
    register_on_port(&mut cluster, "x1", "db", 1);
    let (names, index) = names_in(&cluster.ask_as(1, ROOT, names_on_port_80(ReadOptions::default())));
    assert_eq!(names, ["web"]);

    let call = cluster.call_as(1, ROOT, names_on_port_80(blocking(index)));
    cluster.run(SECOND);
    assert!(!cluster.has_reply(call));

    // The index of the unfiltered list stays at or below the client's index.
    register_on_port(&mut cluster, "x1", "db", 80);
    assert!(cluster.has_reply(call));
    assert_eq!(names_in(&cluster.wait_for_reply(call)).0, ["db", "web"]);
}

#[test]
fn lagging_server_does_not_mistake_its_older_result_for_the_clients() {
    let mut cluster = guarded(2, DownPolicy::ExtendCache);
    register(&mut cluster, "x1", "db");
    let leader = cluster.run_until_leader();
    let follower = leader % 3 + 1;
    cluster.isolate(follower);
    cluster.ask_as(leader, ROOT, instance("x2", "db", "db")).unwrap();
    let (nodes, index) = nodes_in(&cluster.ask_as(leader, ROOT, passing(ReadOptions::default())));
    assert_eq!(nodes, ["x1", "x2"]);
    let call =
        cluster.call_as(follower, ROOT, passing(ReadOptions { consistency: Consistency::Stale, ..blocking(index) }));
    let gone = catalog::Deregistration { node: "x2".to_owned(), ..Default::default() };
    cluster.ask_as(leader, ROOT, catalog::Request::Deregister(gone)).unwrap();

    cluster.heal();
    cluster.run(SECOND * 10);
    assert!(cluster.has_reply(call), "the client still lists x2");
    assert_eq!(nodes_in(&cluster.wait_for_reply(call)).0, ["x1"]);
}

#[test]
fn lagging_server_wakes_cached_queries_and_queries_with_restricted_tokens() {
    let unfiltered: fn(ReadOptions) -> Request = |read| health_of("db", read).into();
    let mut cluster = guarded(4, DownPolicy::ExtendCache);
    set_token(&mut cluster, "t", READ_ALL);
    register(&mut cluster, "x1", "db");
    let leader = cluster.run_until_leader();
    let follower = leader % 3 + 1;
    cluster.isolate(follower);
    cluster.ask_as(leader, ROOT, instance("x2", "db", "db")).unwrap();
    let (nodes, index) = nodes_in(&cluster.ask_as(leader, ROOT, passing(ReadOptions::default())));
    assert_eq!(nodes, ["x1", "x2"]);
    let stale = || ReadOptions { consistency: Consistency::Stale, ..blocking(index) };
    let calls = [
        cluster.call_as(follower, "t", unfiltered(stale())),
        cluster.call_as(follower, "t", cached::Request::new(unfiltered(blocking(index)))),
        cluster.call_as(follower, ROOT, cached::Request::new(passing(blocking(index)))),
    ];
    let gone = catalog::Deregistration { node: "x2".to_owned(), ..Default::default() };
    cluster.ask_as(leader, ROOT, catalog::Request::Deregister(gone)).unwrap();
    cluster.run(SECOND);

    cluster.heal();
    cluster.run(SECOND * 10);
    assert_eq!(calls.iter().position(|call| !cluster.has_reply(*call)), None, "a client still lists x2");
    for call in calls {
        assert_eq!(nodes_in(&cluster.wait_for_reply(call)).0, ["x1"]);
    }
}

#[test]
#[ignore = "slow"]
fn cached_query_ahead_of_its_cache_entry_is_not_woken_by_hidden_changes() {
    let mut cluster = guarded(5, DownPolicy::ExtendCache);
    register(&mut cluster, "x1", "db");
    let leader = cluster.run_until_leader();
    cluster.ask_as(leader, ROOT, cached::Request::new(passing(ReadOptions::default()))).unwrap();
    cluster.run(SECOND);
    register_hidden(&mut cluster, "y1");
    let (_, index) = nodes_in(&cluster.ask_as(leader, ROOT, passing(ReadOptions::default())));

    // The cache entry catches up with the client's index, so the next hidden change does not wake the query.
    let call = cluster.call_as(leader, ROOT, cached::Request::new(passing(blocking(index))));
    cluster.run(SECOND * 3);
    register_hidden(&mut cluster, "y2");
    cluster.run(SECOND * 45);
    assert!(!cluster.has_reply(call));
    register(&mut cluster, "x2", "db");
    assert_eq!(nodes_in(&cluster.wait_for_reply(call)).0, ["x1", "x2"]);
}

#[test]
fn leader_answers_when_the_follower_is_too_stale() {
    let mut cluster = guarded(3, DownPolicy::ExtendCache);
    register(&mut cluster, "x1", "db");
    let follower = cluster.run_until_leader() % 3 + 1;
    let within = |bound| refined::Request::new(health_of("db", ReadOptions::default())).with_max_stale(bound);
    cluster.isolate(follower);
    cluster.run(SECOND * 3);
    assert_eq!(nodes_in(&cluster.ask_as(follower, ROOT, within(SECOND * 60))).0, ["x1"]);

    let call = cluster.call_as(follower, ROOT, within(SECOND));
    cluster.run(SECOND);
    assert!(!cluster.has_reply(call), "the follower must wait for the leader");
    cluster.heal();
    let Ok(Response::Refetched(response)) = cluster.wait_for_reply(call) else { panic!("the leader did not answer") };
    assert_eq!(nodes_in(&Ok(*response)).0, ["x1"]);
}
