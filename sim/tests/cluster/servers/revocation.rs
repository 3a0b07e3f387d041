//! Tests that a change to a token affects calls that are already blocked.

use lictor_core::api::acl::{Permission, Request as Acl};
use lictor_core::api::event::{self, Event};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::config::DownPolicy;
use lictor_sim::Cluster;

use super::guarded::{
    CLIENT, READ_ALL, ROOT, TTL, blocking, destroy_token, guarded, health_of, nodes_in, register, set_token,
};
use crate::support::SECOND;

fn list_events(index: u64) -> event::Request {
    let [name, node_filter, service_filter, tag_filter] = [const { String::new() }; 4];
    event::Request::List { name, node_filter, service_filter, tag_filter, index, wait: None }
}

fn fire(cluster: &mut Cluster, name: &str) {
    cluster.ask_as(1, ROOT, event::Request::Fire(Event { name: name.to_owned(), ..Event::default() })).unwrap();
    cluster.run(SECOND);
}

#[test]
fn deleted_token_ends_its_streams_and_event_lists() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    set_token(&mut cluster, "t", r#"agent "" { policy = "read" } event "" { policy = "read" } exec = "write""#);
    let leader = cluster.leader().unwrap();
    let open = |cluster: &mut Cluster, at| {
        let holds =
            [Permission::ReadAgent, Permission::WriteExec].map(|held| cluster.call_as(at, "t", Acl::Hold(held)));
        [holds[0], holds[1], cluster.call_as(at, "t", list_events(1))]
    };
    let (at_leader, at_client) = (open(&mut cluster, leader), open(&mut cluster, CLIENT));
    let recovery = cluster.call_as(CLIENT, "recovery", Acl::Hold(Permission::ReadAgent));
    cluster.run(TTL * 3);
    assert!(at_leader.iter().chain(&at_client).all(|call| !cluster.has_reply(*call)));

    destroy_token(&mut cluster, "t");
    assert_eq!(at_leader.map(|call| cluster.take_reply(call).unwrap().1), [const { Err(Error::UnknownToken) }; 3]);
    cluster.run(TTL + SECOND / 2);
    assert_eq!(at_client.map(|call| cluster.take_reply(call).unwrap().1), [const { Err(Error::UnknownToken) }; 3]);
    assert!(!cluster.has_reply(recovery));
}

#[test]
#[ignore = "slow"]
fn stream_follows_the_down_policy() {
    for (when_down, ends) in [(DownPolicy::Deny, true), (DownPolicy::ExtendCache, false)] {
        let mut cluster = guarded(2, when_down);
        set_token(&mut cluster, "t", r#"agent "" { policy = "read" }"#);
        let stream = cluster.call_as(CLIENT, "t", Acl::Hold(Permission::ReadAgent));
        cluster.run(SECOND);
        cluster.isolate(CLIENT);
        cluster.run(TTL + SECOND * 4);
        assert_eq!(cluster.has_reply(stream), ends, "{when_down:?}");
    }
}

#[test]
fn hidden_event_changes_neither_the_list_nor_its_index() {
    let mut cluster = guarded(3, DownPolicy::ExtendCache);
    set_token(&mut cluster, "t", r#"event "open" { policy = "read" }"#);
    fire(&mut cluster, "open");
    let Ok(Response::Events(before)) = cluster.ask_as(CLIENT, "t", list_events(0)) else { panic!("no events") };
    fire(&mut cluster, "secret");
    assert_eq!(cluster.ask_as(CLIENT, "t", list_events(0)), Ok(Response::Events(before.clone())));
    let waiting = cluster.call_as(CLIENT, "t", list_events(before.index));
    fire(&mut cluster, "secret");
    assert!(!cluster.has_reply(waiting));
    fire(&mut cluster, "open");
    assert!(matches!(cluster.take_reply(waiting), Some((_, Ok(Response::Events(list)))) if list.events.len() == 2));
}

#[test]
fn blocked_query_wakes_with_a_higher_index_when_its_rules_change_the_result() {
    let mut cluster = guarded(4, DownPolicy::ExtendCache);
    set_token(&mut cluster, "t", "");
    register(&mut cluster, "x", "db");
    let (_, mut index) = nodes_in(&cluster.ask_as(CLIENT, "t", health_of("db", ReadOptions::default())));
    for (rules, expected) in [(READ_ALL, vec!["x"]), ("", vec![])] {
        let waiting = cluster.call_as(CLIENT, "t", health_of("db", blocking(index)));
        cluster.run(SECOND);
        let before = cluster.agent(1).store().token("t").unwrap().rules.clone();
        set_token(&mut cluster, "t", &format!(r#"{before} key "unrelated{}" {{ policy = "read" }}"#, index.0));
        assert!(!cluster.has_reply(waiting), "the result is the same");
        set_token(&mut cluster, "t", rules);
        let (nodes, newer) = nodes_in(&cluster.take_reply(waiting).expect("it wakes").1);
        assert!(nodes == expected && newer > index, "{nodes:?} at {newer} after {index}");
        index = newer;
    }
}
