//! Tests that an error says only what the agent knows.

use lictor_core::api::acl::{NewToken, Permission, Request as Acl};
use lictor_core::api::event::{self, Event};
use lictor_core::api::{Consistency, Error, ReadOptions, Request, cached, kv};
use lictor_core::config::DownPolicy;
use lictor_core::dns::{Caching, Code};
use lictor_core::time::Duration;
use lictor_sim::Cluster;

use super::client_agents::{ME, with_client};
use super::guarded::{CLIENT, READ_ALL, ROOT, TTL, guarded, health_of, register, set_token};
use crate::support::{ClusterExt as _, DONE, SECOND, dns_code, get};

/// Creates a token, and returns as soon as the leader has acknowledged it.
fn create_token(cluster: &mut Cluster, id: &str) {
    let rules = format!(r#"{READ_ALL} agent "" {{ policy = "write" }} event "" {{ policy = "write" }}"#);
    let token = NewToken { id: id.to_owned(), kind: "client".to_owned(), rules, ..NewToken::default() };
    cluster.ask_as(cluster.leader().unwrap(), ROOT, Acl::Set(token)).unwrap();
}

#[test]
#[ignore = "slow"]
fn blocking_queries_of_every_age_survive_an_election() {
    let mut cluster = with_client(1);
    cluster.put("k", "1").unwrap();
    let leader = cluster.leader().unwrap();
    let read = ReadOptions { index: cluster.last_index(), wait: Some(SECOND * 100), ..ReadOptions::default() };
    let mut calls = Vec::new();
    for _ in 0..180 {
        calls.push(cluster.call(ME, kv::Request::Get { key: "k".into(), read: read.clone() }));
        cluster.run(SECOND / 20);
    }

    let followers: Vec<u64> = (1..=3).filter(|n| *n != leader).collect();
    cluster.partition(&[leader], &followers);
    cluster.run(SECOND * 10);
    assert!(calls.iter().all(|call| !cluster.has_reply(*call)));
}

#[test]
fn new_token_works_at_once_on_every_agent() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    let requests: [Request; 3] = [
        Acl::Permit(Permission::WriteAgent).into(),
        event::Request::Fire(Event { name: "deploy".to_owned(), ..Event::default() }).into(),
        cached::Request::new(health_of("web", ReadOptions::default())).into(),
    ];
    for host in [1, 2, 3, CLIENT] {
        for (number, request) in requests.iter().enumerate() {
            let token = format!("new-{host}-{number}");
            create_token(&mut cluster, &token);
            let reply = cluster.ask_as(host, &token, request.clone());
            assert!(reply.is_ok(), "{request:?} at {host}: {reply:?}");
        }
    }
}

#[test]
fn token_that_was_tried_before_its_creation_works_at_once() {
    let mut cluster = guarded(2, DownPolicy::ExtendCache);
    let permit = || Acl::Permit(Permission::WriteAgent);
    assert_eq!(cluster.ask_as(CLIENT, "early", permit()), Err(Error::UnknownToken));
    create_token(&mut cluster, "early");
    assert_eq!(cluster.ask_as(CLIENT, "early", permit()), DONE);
}

#[test]
fn follower_without_a_leader_does_not_call_a_token_unknown() {
    let mut cluster = guarded(3, DownPolicy::ExtendCache);
    let follower = cluster.follower();
    cluster.isolate(follower);
    create_token(&mut cluster, "new");
    assert_eq!(cluster.ask_as(follower, "new", Acl::Permit(Permission::WriteAgent)), Err(Error::NoLeader));
    assert_eq!(cluster.ask_as(follower, "new", get("k", Consistency::Stale)), Err(Error::UnknownToken));
}

#[test]
fn dns_cache_fails_while_its_token_cannot_be_resolved() {
    let mut cluster = guarded(4, DownPolicy::Deny);
    set_token(&mut cluster, "dns", READ_ALL);
    register(&mut cluster, "a", "web");
    let caching = Some(Caching::new(Duration::ZERO));
    assert_eq!(dns_code(&mut cluster, CLIENT, "web.service.consul", "dns", caching), Code::Found);

    cluster.isolate(CLIENT);
    cluster.run(TTL);
    assert_eq!(dns_code(&mut cluster, CLIENT, "web.service.consul", "dns", caching), Code::Failed);
}

#[test]
#[ignore = "slow"]
fn overloaded_link_is_not_reported_as_a_missing_leader() {
    let mut cluster = with_client(1);
    cluster.put("big", &"x".repeat(10 << 10)).unwrap();
    cluster.run(SECOND);
    cluster.limit_bandwidth(ME, Some(100_000));
    let calls: Vec<_> = (0..100).map(|_| cluster.call(ME, get("big", Consistency::Default))).collect();
    cluster.run(SECOND * 90);

    let errors: Vec<_> = calls.into_iter().filter_map(|call| cluster.take_reply(call).unwrap().1.err()).collect();
    assert!(!errors.is_empty() && errors.iter().all(|error| *error == Error::NoAnswer), "{errors:?}");
}
