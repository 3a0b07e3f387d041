//! Client agents, which forward calls to servers.

use lictor_core::api::{Call, Consistency, Error, ReadOptions, Response, agent, kv, snapshot, status};
use lictor_core::id::{Index, Round, Term};
use lictor_core::io::Input;
use lictor_core::raft::{MessageKind, Position};
use lictor_core::time::Duration;

use crate::world::{DONE, SECOND, World, address, client, get, peer_id, put, value};

const ME: u64 = 9;

fn with_client(seed: u64) -> World {
    let mut world = World::three_servers(seed);
    world.start(client(ME));
    world.join(ME, 1);
    world.run(SECOND * 2);
    world
}

#[test]
fn calls_are_forwarded_to_servers() {
    let mut world = with_client(1);
    assert_eq!(world.put(ME, "a", "1"), DONE);
    for consistency in [Consistency::Default, Consistency::Consistent] {
        assert_eq!(value(&world.ask(ME, get("a", consistency))).as_deref(), Some("1"));
    }
    world.run(SECOND);
    let Ok(Response::KvEntries(read)) = world.ask(ME, get("a", Consistency::Stale)) else { panic!("no entries") };
    assert!(read.meta.known_leader && read.value.len() == 1);
    let leader = format!("10.0.0.{}:8300", world.leader().unwrap()).parse().unwrap();
    assert_eq!(world.ask(ME, status::Request::Leader), Ok(Response::Leader(Some(leader))));
    assert!(matches!(world.ask(ME, status::Request::Peers), Ok(Response::Peers(peers)) if peers.len() == 3));
    for consistency in [Consistency::Default, Consistency::Stale] {
        let read = ReadOptions { consistency, index: read.meta.index, wait: Some(SECOND * 60) };
        let blocked = world.call(ME, kv::Request::Get { key: "a".into(), read });
        world.run(SECOND * 20);
        assert!(world.take_reply(blocked).is_none(), "nothing has changed");
        let text = if consistency == Consistency::Stale { "3" } else { "2" };
        assert_eq!(world.put(1, "a", text), DONE);
        world.run(Duration::from_millis(500));
        let (_, reply) = world.take_reply(blocked).expect("it has changed");
        assert_eq!(value(&reply).as_deref(), Some(text));
        let index = ReadOptions { consistency: Consistency::Default, index: Index(0), wait: None };
        let Ok(Response::KvEntries(_)) = world.ask(ME, kv::Request::Get { key: "a".into(), read: index }) else {
            panic!("no entries")
        };
        if consistency == Consistency::Default {
            break;
        }
    }
    let me = world.agent(ME);
    assert_eq!((world.log_writes(ME), me.store().index(), me.open_calls()), (0, Index(0), (0, 0)));
}

#[test]
fn snapshot_request_is_refused_naming_a_server() {
    let mut world = with_client(1);
    let read = ReadOptions::default();
    let refused = world.ask(ME, snapshot::Request::Save { read });
    let leader = format!("10.0.0.{}", world.leader().unwrap()).parse().unwrap();
    assert_eq!(refused, Err(Error::NoStateHere(leader)));
}

#[test]
fn follower_saves_a_snapshot_once_caught_up() {
    let mut world = World::three_servers(1);
    assert_eq!(world.put(1, "a", "1"), DONE);
    let follower = world.follower();
    let saved = world.ask(follower, snapshot::Request::Save { read: ReadOptions::default() });
    let Ok(Response::Snapshot(read)) = saved else { panic!("not saved: {saved:?}") };
    assert!(read.meta.index >= world.last_index(), "{:?}", read.meta);
}

#[test]
fn calls_without_servers_fail_after_a_timeout() {
    let mut world = World::new(1);
    world.start(client(ME));
    let began = world.now;
    for request in [put("a", "1"), get("a", Consistency::Default), get("a", Consistency::Stale)] {
        let (began, refused) = (world.now, world.ask(ME, request));
        assert_eq!(refused, Err(Error::NoServers));
        assert!(world.now.since(began) >= SECOND * 7);
    }
    assert!(world.now.since(began) >= SECOND * 21);
    let mut world = World::three_servers(1);
    world.start(client(ME));
    let write = world.call(ME, put("a", "1"));
    world.run(SECOND * 3);
    world.join(ME, 1);
    world.run(SECOND);
    assert_eq!(world.take_reply(write).map(|(_, reply)| reply), Some(DONE));
}

/// Servers elect a new leader before gossip notices that the old one failed.
#[test]
fn writes_resume_soon_after_leader_loss() {
    for seed in 0..6 {
        let mut world = with_client(seed);
        assert_eq!(world.put(ME, "a", "0"), DONE);
        world.crash(world.leader().unwrap());
        let lost = world.now;
        let mut calls = Vec::new();
        while world.now < lost + SECOND * 10 {
            calls.push((world.now, world.call(ME, put("a", "1"))));
            world.run(Duration::from_millis(50));
        }
        world.run(SECOND * 10);
        let mut first = None;
        for (begun, call) in calls {
            let (at, reply) = world.take_reply(call).expect("an answer");
            match reply {
                Ok(_) => {
                    first = Some(first.unwrap_or(at).min(at));
                    assert!(at.since(begun) < SECOND * 3, "seed {seed}: {:?}", at.since(begun));
                }
                // Only calls that were in flight fail.
                Err(error) => {
                    assert_eq!(error, Error::LeaderUnreachable);
                    assert!(begun.since(lost) <= Duration::from_millis(600), "seed {seed}: {:?}", begun.since(lost));
                }
            }
        }
        let pause = first.expect("writes go on").since(lost);
        assert!(pause < SECOND * 3, "seed {seed}: a pause of {pause:?}");
        assert_eq!(world.agent(ME).open_calls(), (0, 0));
    }
}

#[test]
fn loss_of_any_server_is_survived() {
    for lost in 1..=3 {
        let mut world = with_client(lost);
        assert_eq!(world.put(ME, "a", "1"), DONE);
        world.run(SECOND);
        let read = ReadOptions { consistency: Consistency::Stale, index: Index(10_000), wait: Some(SECOND * 30) };
        let blocked = world.call(ME, kv::Request::Get { key: "a".into(), read });
        world.run(SECOND);
        world.crash(lost);
        for _ in 0..5 {
            let began = world.now;
            assert_eq!(value(&world.ask(ME, get("a", Consistency::Stale))).as_deref(), Some("1"));
            assert!(world.now.since(began) < SECOND, "server {lost}: {:?}", world.now.since(began));
        }
        assert_eq!(value(&world.ask(ME, get("a", Consistency::Default))).as_deref(), Some("1"));
        world.run(SECOND * 45);
        assert!(matches!(world.take_reply(blocked), Some((_, Ok(_)))), "server {lost}: the query waits for ever");
        assert_eq!(world.agent(ME).open_calls(), (0, 0));
    }
}

#[test]
fn client_agent_takes_no_part_in_raft() {
    let mut world = with_client(1);
    let envelope = |kind| lictor_core::rpc::Envelope {
        from: peer_id(1),
        to: peer_id(ME),
        address: address(1),
        cluster: lictor_core::wire::cluster_tag("dc1"),
        body: lictor_core::rpc::Body::Raft(lictor_core::raft::Message { term: Term(90), kind }),
        knows: lictor_core::protocol::Protocol::default(),
        reads: lictor_core::protocol::Protocol::default(),
    };
    let last = Position { index: Index(9), term: Term(9) };
    for kind in [
        MessageKind::PreVote { last },
        MessageKind::Vote { last, transfer: true },
        MessageKind::Heartbeat { commit: Index(0), round: Round(1) },
        MessageKind::TimeoutNow,
    ] {
        world.input(ME, Input::Message(envelope(kind)));
        let agent = world.agent(ME);
        let status = agent.raft_status();
        assert_eq!((status.term, status.vote, status.leader, status.role), (Term(0), None, None, "follower"));
        assert_eq!(agent.raft().poll_timeout(), None);
    }
}

#[test]
fn blocking_query_stays_with_its_server() {
    let mut world = with_client(1);
    assert_eq!(world.put(ME, "a", "1"), DONE);
    let read = ReadOptions { consistency: Consistency::Stale, index: Index(10_000), wait: Some(SECOND * 120) };
    world.call(ME, kv::Request::Get { key: "a".into(), read });
    world.run(SECOND);
    let holders = |world: &World| -> Vec<u64> { (1..=3).filter(|n| world.agent(*n).open_calls().0 > 0).collect() };
    let first = holders(&world);
    assert_eq!(first.len(), 1);
    for _ in 0..100 {
        world.run(SECOND);
        assert_eq!(holders(&world), first, "nothing is wrong with it");
    }
}

/// Servers reach each other, so that there is no reason for another leader.
#[test]
fn leader_out_of_reach_is_asked_through_others() {
    for seed in 0..4 {
        let mut world = with_client(seed);
        let leader = world.leader().unwrap();
        world.network.partition(&[ME], &[leader]);
        let cut = world.now;
        let mut calls = Vec::new();
        while world.now < cut + SECOND * 60 {
            calls.push((world.now, world.call(ME, put("a", "1"))));
            world.run(Duration::from_millis(50));
        }
        world.run(SECOND * 10);
        for (begun, call) in calls {
            let (at, reply) = world.take_reply(call).expect("an answer");
            let (begun, took) = (begun.since(cut), at.since(begun));
            // What the leader was asked directly has an unknown fate.
            let may_fail = begun < Duration::from_millis(600);
            assert!(
                reply == DONE || may_fail && reply == Err(Error::LeaderUnreachable),
                "seed {seed}, {begun:?}: {reply:?}"
            );
            assert!(may_fail || took < SECOND * 3, "seed {seed}, {begun:?}: {took:?}");
            assert!(begun < SECOND * 3 || took < Duration::from_millis(50), "seed {seed}, {begun:?}: {took:?}");
        }
        assert_eq!(world.leader(), Some(leader));
    }
}

/// An agent that stops tells its clients the truth: that a write may have taken place, and that another call can be tried again.
#[test]
fn stopping_agent_tells_what_may_have_happened() {
    let mut world = World::three_servers(3);
    let (leader, follower) = (world.leader().unwrap(), world.follower());
    assert_eq!(world.put(follower, "a", "1"), DONE);
    world.network.cut(leader, follower);
    let write = world.call(follower, put("a", "2"));
    let read = world.call(follower, get("a", Consistency::Default));
    world.run(SECOND / 50);
    let agent = world.agent(follower);
    assert!(agent.has_unfinished());
    assert_eq!(
        (agent.shutdown_error(write), agent.shutdown_error(read)),
        (Error::LeaderUnreachable, Error::ShuttingDown)
    );
    assert_eq!(world.wait_for_reply(write), Err(Error::LeaderUnreachable));
    assert!(!world.agent(follower).has_unfinished());
}

/// A server whose agent is stuck goes on answering from what it published last.
#[test]
fn old_view_of_a_leader_names_it_no_more() {
    let world = World::three_servers(4);
    let (leader, follower) = (world.leader().unwrap(), world.follower());
    let soon = world.now + SECOND / 100;
    let leader_at = |n: u64, now| world.agent(n).view().answer(now, &Call::new(status::Request::Leader));
    assert_eq!(leader_at(leader, soon), Some(Ok(Response::Leader(Some(address(leader))))));
    assert_eq!(leader_at(leader, soon + SECOND * 10), Some(Ok(Response::Leader(None))));
    let contact = |n: u64, now| match world.agent(n).view().answer(now, &Call::new(agent::Request::AgentInfo)) {
        Some(Ok(Response::AgentInfo(info))) => info.stats["raft"]["last_contact"].clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(contact(leader, soon), "0");
    assert!(contact(follower, soon + SECOND * 10).starts_with("10."), "{}", contact(follower, soon + SECOND * 10));
}
