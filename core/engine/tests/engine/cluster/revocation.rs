//! A change of a token reaches the calls that are already waiting.

use lictor_core::api::acl::{Permission, Request as Acl};
use lictor_core::api::event::{self, Event};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::config::DownPolicy;

use super::guarded::{
    CLIENT, READ_ALL, ROOT, TTL, blocking, destroy_token, guarded, health_of, nodes_in, register, set_token,
};
use crate::world::{SECOND, World};

fn list_events(index: u64) -> event::Request {
    let [name, node_filter, service_filter, tag_filter] = [const { String::new() }; 4];
    event::Request::List { name, node_filter, service_filter, tag_filter, index, wait: None }
}

fn fire(world: &mut World, name: &str) {
    world.ask_as(1, ROOT, event::Request::Fire(Event { name: name.to_owned(), ..Event::default() })).unwrap();
    world.run(SECOND);
}

#[test]
fn deleted_token_ends_its_streams_and_event_lists() {
    let mut world = guarded(1, DownPolicy::ExtendCache);
    set_token(&mut world, "t", r#"agent "" { policy = "read" } event "" { policy = "read" } exec = "write""#);
    let leader = world.leader().unwrap();
    let open = |world: &mut World, at| {
        let holds = [Permission::ReadAgent, Permission::WriteExec].map(|held| world.call_as(at, "t", Acl::Hold(held)));
        [holds[0], holds[1], world.call_as(at, "t", list_events(1))]
    };
    let (at_leader, at_client) = (open(&mut world, leader), open(&mut world, CLIENT));
    let recovery = world.call_as(CLIENT, "recovery", Acl::Hold(Permission::ReadAgent));
    world.run(TTL * 3);
    assert!(at_leader.iter().chain(&at_client).all(|call| !world.has_reply(*call)));

    destroy_token(&mut world, "t");
    assert_eq!(at_leader.map(|call| world.take_reply(call).unwrap().1), [const { Err(Error::UnknownToken) }; 3]);
    world.run(TTL + SECOND / 2);
    assert_eq!(at_client.map(|call| world.take_reply(call).unwrap().1), [const { Err(Error::UnknownToken) }; 3]);
    assert!(!world.has_reply(recovery));
}

#[test]
fn stream_follows_the_down_policy() {
    for (when_down, ends) in [(DownPolicy::Deny, true), (DownPolicy::ExtendCache, false)] {
        let mut world = guarded(2, when_down);
        set_token(&mut world, "t", r#"agent "" { policy = "read" }"#);
        let stream = world.call_as(CLIENT, "t", Acl::Hold(Permission::ReadAgent));
        world.run(SECOND);
        world.isolate(CLIENT);
        world.run(TTL + SECOND * 4);
        assert_eq!(world.has_reply(stream), ends, "{when_down:?}");
    }
}

#[test]
fn hidden_event_changes_neither_the_list_nor_its_index() {
    let mut world = guarded(3, DownPolicy::ExtendCache);
    set_token(&mut world, "t", r#"event "open" { policy = "read" }"#);
    fire(&mut world, "open");
    let Ok(Response::Events(before)) = world.ask_as(CLIENT, "t", list_events(0)) else { panic!("no events") };
    fire(&mut world, "secret");
    assert_eq!(world.ask_as(CLIENT, "t", list_events(0)), Ok(Response::Events(before.clone())));
    let waiting = world.call_as(CLIENT, "t", list_events(before.index));
    fire(&mut world, "secret");
    assert!(!world.has_reply(waiting));
    fire(&mut world, "open");
    assert!(matches!(world.take_reply(waiting), Some((_, Ok(Response::Events(list)))) if list.events.len() == 2));
}

#[test]
fn blocked_query_wakes_with_a_higher_index_when_its_rules_change_the_result() {
    let mut world = guarded(4, DownPolicy::ExtendCache);
    set_token(&mut world, "t", "");
    register(&mut world, "x", "db");
    let (_, mut index) = nodes_in(&world.ask_as(CLIENT, "t", health_of("db", ReadOptions::default())));
    for (rules, expected) in [(READ_ALL, vec!["x"]), ("", vec![])] {
        let waiting = world.call_as(CLIENT, "t", health_of("db", blocking(index)));
        world.run(SECOND);
        let before = world.agent(1).store().token("t").unwrap().rules.clone();
        set_token(&mut world, "t", &format!(r#"{before} key "unrelated{}" {{ policy = "read" }}"#, index.0));
        assert!(!world.has_reply(waiting), "the result is the same");
        set_token(&mut world, "t", rules);
        let (nodes, newer) = nodes_in(&world.take_reply(waiting).expect("it wakes").1);
        assert!(nodes == expected && newer > index, "{nodes:?} at {newer} after {index}");
        index = newer;
    }
}
