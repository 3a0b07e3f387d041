//! Tests cached reads: cache entries, outages, limits and tokens.

use lictor_core::api::cached::{Freshness, Request as Cached};
use lictor_core::api::catalog::{self, Check, Node, Registration, Service};
use lictor_core::api::rate_limit::Rate;
use lictor_core::api::{Error, ReadOptions, Reply, Response};
use lictor_core::config::DownPolicy;
use lictor_core::dns::{self, Caching, Kind, Lookup, Question};
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_tests::sweep;

use super::guarded::{
    CLIENT, READ_ALL, ROOT, TTL, blocking, create_query, destroy_token, execute, guarded, guarded_servers, health_of,
    nodes_in, register, set_token,
};
use crate::support::SECOND;

fn health(name: &str) -> Cached {
    Cached::new(health_of(name, ReadOptions::default()))
}

fn is_hit(reply: &Reply) -> bool {
    matches!(reply, Ok(Response::Cached(answer)) if answer.age.is_some())
}

/// Returns a cluster with one instance of the service `db`. The cluster also has a prepared query `q` for that service,
/// and a token `t` that may read the service.
fn with_db(seed: u64, when_down: DownPolicy) -> Cluster {
    add_db(guarded(seed, when_down))
}

/// Returns the cluster of [`with_db`] for a test that isolates the client agent, where one server is enough.
fn with_db_for_outage(seed: u64) -> Cluster {
    add_db(guarded_servers(sweep(1, 3), seed, DownPolicy::ExtendCache))
}

fn add_db(mut cluster: Cluster) -> Cluster {
    set_token(&mut cluster, "t", READ_ALL);
    register(&mut cluster, "x", "db");
    create_query(&mut cluster, "db", "");
    cluster
}

#[test]
#[ignore = "slow"]
fn cache_entry_tracks_the_catalog_and_wakes_blocked_reads() {
    let mut cluster = with_db(1, DownPolicy::ExtendCache);
    let first = cluster.ask_as(CLIENT, "t", health("db"));
    let (nodes, index) = nodes_in(&first);
    assert!(nodes == ["x"] && !is_hit(&first) && is_hit(&cluster.ask_as(CLIENT, "t", health("db"))));
    let waiting = cluster.call_as(CLIENT, "t", Cached::new(health_of("db", blocking(index))));
    cluster.run(SECOND * 45);
    assert!(!cluster.has_reply(waiting));
    register(&mut cluster, "y", "db");
    assert_eq!(nodes_in(&cluster.wait_for_reply(waiting)).0, ["x", "y"]);
    assert!(
        nodes_in(&cluster.ask(CLIENT, health("db"))).0.is_empty(),
        "a caller without a token gets neither copy nor agent token"
    );
}

#[test]
#[ignore = "slow"]
fn cache_answers_during_an_outage_even_after_a_long_idle_period() {
    for pause in [SECOND, SECOND * 700] {
        let mut cluster = with_db_for_outage(2);
        for request in [health("db"), Cached::new(execute(0))] {
            cluster.ask_as(CLIENT, "t", request).unwrap();
        }
        cluster.run(pause);
        cluster.isolate(CLIENT);
        cluster.run(SECOND * 60);
        let mut young = Freshness::default();
        young.max_age = Some(SECOND);
        for request in [health("db"), health("db").with_freshness(young), Cached::new(execute(0))] {
            let reply = cluster.ask_as(CLIENT, "t", request);
            assert!(is_hit(&reply) && nodes_in(&reply).0 == ["x"], "{reply:?}");
        }
        assert!(cluster.ask_as(CLIENT, "t", Cached::new(execute(0)).with_freshness(young)).is_err());
        young.stale_if_error = Duration::from_secs(3600);
        assert!(is_hit(&cluster.ask_as(CLIENT, "t", Cached::new(execute(0)).with_freshness(young))));
    }
}

#[test]
#[ignore = "slow"]
fn age_counts_from_the_last_contact() {
    let mut cluster = with_db(2, DownPolicy::ExtendCache);
    let age = |cluster: &mut Cluster| match cluster.ask_as(CLIENT, "t", health("db")) {
        Ok(Response::Cached(answer)) => answer.age,
        other => panic!("no cached answer: {other:?}"),
    };
    assert_eq!(age(&mut cluster), None);
    cluster.run(SECOND * 20);
    assert_eq!(age(&mut cluster), Some(Duration::ZERO));

    cluster.isolate(CLIENT);
    let cut = cluster.now();
    for _ in 0..6 {
        cluster.run(SECOND * 4);
        let age = age(&mut cluster).unwrap();
        let outage = cluster.now().since(cut);
        assert!(outage <= age && age <= outage + SECOND * 3, "{age:?} after {outage:?}");
    }
}

#[test]
fn age_includes_the_staleness_of_a_restarted_server() {
    let mut cluster = with_db(7, DownPolicy::ExtendCache);
    cluster.run(SECOND * 10);
    (1..=3).for_each(|server| cluster.kill(server));
    cluster.power_on(1);
    let age = |cluster: &mut Cluster| match cluster.ask_as(1, ROOT, health("db")) {
        Ok(Response::Cached(answer)) => answer.age,
        other => panic!("no cached answer: {other:?}"),
    };
    assert_eq!(age(&mut cluster), None);
    cluster.run(SECOND * 5);
    let without_leader = age(&mut cluster).unwrap();
    assert!(without_leader >= Duration::from_hours(24), "{without_leader:?}");

    cluster.power_on(2);
    cluster.wait_for("the age is zero again", SECOND * 60, |cluster| age(cluster) == Some(Duration::ZERO));
}

#[test]
fn cache_entry_reflects_changes_to_its_token() {
    let mut cluster = with_db(3, DownPolicy::ExtendCache);
    let leader = cluster.leader().unwrap();
    for (at, delay) in [(leader, Duration::ZERO), (CLIENT, TTL)] {
        for (rules, expected) in [(READ_ALL, 1), ("", 0), (READ_ALL, 1)] {
            set_token(&mut cluster, "t", rules);
            cluster.run(delay);
            for request in [health("db"), Cached::new(execute(0))] {
                assert_eq!(nodes_in(&cluster.ask_as(at, "t", request)).0.len(), expected, "{at} {rules}");
            }
        }
        destroy_token(&mut cluster, "t");
        cluster.run(delay);
        for request in [health("db"), Cached::new(execute(0))] {
            assert_eq!(cluster.ask_as(at, "t", request), Err(Error::UnknownToken), "{at}");
        }
    }
}

#[test]
fn cached_query_fails_after_its_stored_token_is_deleted() {
    let mut cluster = guarded(4, DownPolicy::ExtendCache);
    set_token(&mut cluster, "stored", READ_ALL);
    register(&mut cluster, "x", "db");
    create_query(&mut cluster, "db", "stored");
    let leader = cluster.leader().unwrap();
    for at in [leader, CLIENT] {
        assert_eq!(nodes_in(&cluster.ask(at, Cached::new(execute(0)))).0, ["x"]);
    }
    destroy_token(&mut cluster, "stored");
    assert_eq!(cluster.ask(leader, Cached::new(execute(0))), Err(Error::UnknownToken));
    cluster.run(TTL);
    assert_eq!(cluster.ask(CLIENT, Cached::new(execute(0))), Err(Error::UnknownToken));
}

#[test]
#[ignore = "slow"]
fn down_policy_decides_whether_a_cache_entry_is_served() {
    for (when_down, is_served) in [(DownPolicy::Deny, false), (DownPolicy::Allow, true)] {
        let mut cluster = with_db(5, when_down);
        cluster.ask_as(CLIENT, "t", health("db")).unwrap();
        cluster.isolate(CLIENT);
        cluster.run(TTL);
        let reply = cluster.ask_as(CLIENT, "t", health("db"));
        assert_eq!(is_hit(&reply), is_served, "{reply:?}");
        assert!(is_served || matches!(reply, Err(Error::DatacenterUnreachable(_))), "{reply:?}");
    }
}

#[test]
fn large_cache_entries_are_evicted_by_total_size() {
    let mut cluster = guarded(6, DownPolicy::ExtendCache);
    let leader = cluster.leader().unwrap();
    for number in 0..4 {
        let node = Node { name: format!("x{number}"), address: "10.0.0.1".to_owned(), ..Node::default() };
        let service = Some(Service { name: "big".to_owned(), ..Service::default() });
        let check = Check { id: "c".to_owned(), output: "x".repeat(256 << 10), ..Check::default() };
        let registration = Registration { node, service, checks: vec![check] };
        cluster.ask_as(leader, ROOT, catalog::Request::Register(Box::new(registration))).unwrap();
    }
    // Each response is a little over 1 MiB, and each sort order is a separate cache entry.
    let mut ask = |order: usize| {
        let mut request = health_of("big", ReadOptions::default());
        if let lictor_core::api::health::Request::Service { filter, .. } = &mut request {
            filter.near = Some(order.to_string());
        }
        cluster.run(Duration::from_millis(1));
        is_hit(&cluster.ask_as(leader, ROOT, Cached::new(request)))
    };
    assert!((0..63).all(|order| !ask(order)) && ask(0));
    assert!(!ask(63) && ask(63) && ask(0) && !ask(1), "the least recently used copy has made room");
}

#[test]
fn known_names_resolve_within_a_second_throughout_an_outage() {
    let options = dns::Options::default();
    let resolve = |cluster: &mut Cluster| {
        for name in ["db.service.consul", "x.node.consul", "q.query.consul"] {
            let question = Question { name: name.to_owned(), kind: Kind::A, time: 0, client: None };
            let Lookup::Ask(query) = dns::look_up(&options, question) else { panic!("{name} needs no call") };
            let began = cluster.now();
            let call = cluster
                .call_with(CLIENT, Caching::new(Duration::ZERO).apply(query.call_with_token(&options, Some("t"))));
            let lookup = query.answer(&options, cluster.wait_for_reply(call), cluster.rng());
            assert!(matches!(&lookup, Lookup::Answer(it) if it.answers.len() == 1), "{name}: {lookup:?}");
            assert!(cluster.now().since(began) < SECOND, "{name}");
        }
    };
    for pause in sweep(vec![SECOND], vec![SECOND, SECOND * 700]) {
        let mut cluster = with_db_for_outage(8);
        resolve(&mut cluster);
        cluster.run(pause);
        cluster.isolate(CLIENT);
        for _ in 0..30 {
            resolve(&mut cluster);
            cluster.run(SECOND);
        }
    }
}

#[test]
fn refreshes_leave_the_rate_limit_to_other_reads() {
    let mut cluster = Cluster::servers_with(9, 1, |config| config.limits.rates.reads = Some(Rate::new(1.0, 2)));
    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        register(&mut cluster, "w", name);
        cluster.ask(1, health(name)).unwrap();
        cluster.run(SECOND * 2);
    }
    for name in names {
        register(&mut cluster, "x", name);
    }
    for _ in 0..10 {
        cluster.ask(1, health_of("a", ReadOptions::default())).unwrap();
        cluster.run(SECOND * 2);
    }
    assert!(names.iter().all(|name| nodes_in(&cluster.ask(1, health(name))).0 == ["w", "x"]));
}
