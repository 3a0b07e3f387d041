//! Tests client agents, which forward calls to servers.

use lictor_core::api::{Call, Consistency, Error, ReadOptions, Response, agent, event, kv, snapshot, status};
use lictor_core::config::DownPolicy;
use lictor_core::id::{Index, Round, Term};
use lictor_core::io::Input;
use lictor_core::raft::{MessageKind, Position};
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, client, peer_id};
use lictor_tests::sweep;

use super::guarded::{CLIENT, guarded, set_token};
use crate::support::{ClusterExt as _, DONE, SECOND, get, put, three_servers, value};

pub(super) const ME: u64 = 9;

pub(super) fn with_client(seed: u64) -> Cluster {
    let mut cluster = three_servers(seed);
    cluster.start(client(ME));
    cluster.join(ME, 1);
    cluster.run(SECOND * 2);
    cluster
}

#[test]
#[ignore = "slow"]
fn calls_are_forwarded_to_servers() {
    let mut cluster = with_client(1);
    assert_eq!(cluster.put_at(ME, "a", "1"), DONE);
    for consistency in [Consistency::Default, Consistency::Consistent] {
        assert_eq!(value(&cluster.ask(ME, get("a", consistency))).as_deref(), Some("1"));
    }
    cluster.run(SECOND);
    let Ok(Response::KvEntries(read)) = cluster.ask(ME, get("a", Consistency::Stale)) else { panic!("no entries") };
    assert!(read.meta.known_leader && read.value.len() == 1);
    let leader = format!("10.0.0.{}:8300", cluster.leader().unwrap()).parse().unwrap();
    assert_eq!(cluster.ask(ME, status::Request::Leader), Ok(Response::Leader(Some(leader))));
    assert!(matches!(cluster.ask(ME, status::Request::Peers), Ok(Response::Peers(peers)) if peers.len() == 3));
    for consistency in [Consistency::Default, Consistency::Stale] {
        let read = ReadOptions { consistency, index: read.meta.index, wait: Some(SECOND * 60) };
        let blocked = cluster.call(ME, kv::Request::Get { key: "a".into(), read });
        cluster.run(SECOND * 20);
        assert!(cluster.take_reply(blocked).is_none(), "nothing has changed");
        let text = if consistency == Consistency::Stale { "3" } else { "2" };
        assert_eq!(cluster.put_at(1, "a", text), DONE);
        cluster.run(Duration::from_millis(500));
        let (_, reply) = cluster.take_reply(blocked).expect("it has changed");
        assert_eq!(value(&reply).as_deref(), Some(text));
        let index = ReadOptions { consistency: Consistency::Default, index: Index(0), wait: None };
        let Ok(Response::KvEntries(_)) = cluster.ask(ME, kv::Request::Get { key: "a".into(), read: index }) else {
            panic!("no entries")
        };
        if consistency == Consistency::Default {
            break;
        }
    }
    let me = cluster.agent(ME);
    assert_eq!((cluster.log_writes(ME), me.store().index(), me.open_calls()), (0, Index(0), (0, 0)));
}

#[test]
fn snapshot_request_is_rejected_with_a_server_address() {
    let mut cluster = with_client(1);
    let read = ReadOptions::default();
    let refused = cluster.ask(ME, snapshot::Request::Save { read });
    let leader = format!("10.0.0.{}", cluster.leader().unwrap()).parse().unwrap();
    assert_eq!(refused, Err(Error::NoStateHere(leader)));
}

#[test]
fn follower_saves_a_snapshot_once_caught_up() {
    let mut cluster = three_servers(1);
    assert_eq!(cluster.put_at(1, "a", "1"), DONE);
    let follower = cluster.follower();
    let saved = cluster.ask(follower, snapshot::Request::Save { read: ReadOptions::default() });
    let Ok(Response::Snapshot(read)) = saved else { panic!("not saved: {saved:?}") };
    assert!(read.meta.index >= cluster.last_index(), "{:?}", read.meta);
}

#[test]
fn calls_without_servers_fail_after_a_timeout() {
    let mut cluster = Cluster::new(1);
    cluster.start(client(ME));
    let began = cluster.now();
    for request in [put("a", "1"), get("a", Consistency::Default), get("a", Consistency::Stale)] {
        let (began, refused) = (cluster.now(), cluster.ask(ME, request));
        assert_eq!(refused, Err(Error::NoServers));
        assert!(cluster.now().since(began) >= SECOND * 7);
    }
    assert!(cluster.now().since(began) >= SECOND * 21);
    let mut cluster = three_servers(1);
    cluster.start(client(ME));
    let write = cluster.call(ME, put("a", "1"));
    cluster.run(SECOND * 3);
    cluster.join(ME, 1);
    cluster.run(SECOND);
    assert_eq!(cluster.take_reply(write).map(|(_, reply)| reply), Some(DONE));
}

/// Checks that a client agent's writes resume soon after the leader fails. The servers elect a new leader before gossip
/// detects the failure, so the client agent must not wait for gossip.
#[test]
#[ignore = "slow"]
fn writes_resume_soon_after_leader_loss() {
    for seed in 0..sweep(1, 6) {
        let mut cluster = with_client(seed);
        assert_eq!(cluster.put_at(ME, "a", "0"), DONE);
        cluster.power_off(cluster.leader().unwrap());
        let lost = cluster.now();
        let mut calls = Vec::new();
        while cluster.now() < lost + SECOND * sweep(4, 10) {
            calls.push((cluster.now(), cluster.call(ME, put("a", "1"))));
            cluster.run(Duration::from_millis(50));
        }
        cluster.run(SECOND * 10);
        let mut first = None;
        for (begun, call) in calls {
            let (at, reply) = cluster.take_reply(call).expect("an answer");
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
        assert_eq!(cluster.agent(ME).open_calls(), (0, 0));
    }
}

#[test]
#[ignore = "slow"]
fn client_agent_survives_the_loss_of_any_server() {
    let wait = SECOND * sweep(5, 30);
    for lost in 1..=3 {
        let mut cluster = with_client(lost);
        assert_eq!(cluster.put_at(ME, "a", "1"), DONE);
        cluster.run(SECOND);
        let read = ReadOptions { consistency: Consistency::Stale, index: Index(10_000), wait: Some(wait) };
        let blocked = cluster.call(ME, kv::Request::Get { key: "a".into(), read });
        cluster.run(SECOND);
        cluster.power_off(lost);
        for _ in 0..5 {
            let began = cluster.now();
            assert_eq!(value(&cluster.ask(ME, get("a", Consistency::Stale))).as_deref(), Some("1"));
            assert!(cluster.now().since(began) < SECOND, "server {lost}: {:?}", cluster.now().since(began));
        }
        assert_eq!(value(&cluster.ask(ME, get("a", Consistency::Default))).as_deref(), Some("1"));
        cluster.run(wait + SECOND * 15);
        assert!(matches!(cluster.take_reply(blocked), Some((_, Ok(_)))), "server {lost}: the query waits for ever");
        assert_eq!(cluster.agent(ME).open_calls(), (0, 0));
    }
}

#[test]
fn client_agent_takes_no_part_in_raft() {
    let mut cluster = with_client(1);
    let envelope = |kind| lictor_core::rpc::Envelope {
        from: peer_id(1),
        to: peer_id(ME),
        address: address(1),
        cluster: lictor_core::wire::cluster_tag("dc1"),
        body: lictor_core::rpc::Body::Raft(lictor_core::raft::Message { term: Term(90), kind }),
        knows: lictor_core::protocol::Protocol::NEWEST,
        reads: lictor_core::protocol::Protocol::NEWEST,
    };
    let last = Position { index: Index(9), term: Term(9) };
    for kind in [
        MessageKind::PreVote { last },
        MessageKind::Vote { last, transfer: true },
        MessageKind::Heartbeat { commit: Index(0), round: Round(1) },
        MessageKind::TimeoutNow,
    ] {
        cluster.input(ME, Input::Packet(envelope(kind).into()));
        let agent = cluster.agent(ME);
        let status = agent.raft_status();
        assert_eq!((status.term, status.vote, status.leader, status.role), (Term(0), None, None, "follower"));
        assert_eq!(agent.raft().poll_timeout(), None);
    }
}

#[test]
#[ignore = "slow"]
fn blocking_query_stays_with_its_server() {
    let mut cluster = with_client(1);
    assert_eq!(cluster.put_at(ME, "a", "1"), DONE);
    let read = ReadOptions { consistency: Consistency::Stale, index: Index(10_000), wait: Some(SECOND * 120) };
    cluster.call(ME, kv::Request::Get { key: "a".into(), read });
    cluster.run(SECOND);
    let holders =
        |cluster: &Cluster| -> Vec<u64> { (1..=3).filter(|n| cluster.agent(*n).open_calls().0 > 0).collect() };
    let first = holders(&cluster);
    assert_eq!(first.len(), 1);
    for _ in 0..sweep(25, 100) {
        cluster.run(SECOND);
        assert_eq!(holders(&cluster), first, "nothing is wrong with it");
    }
}

/// Cuts a client agent off from the leader, and checks that the agent's calls go through other servers. The servers
/// still reach each other, so the leader does not change.
#[test]
#[ignore = "slow"]
fn unreachable_leader_is_called_through_other_servers() {
    for seed in 0..sweep(1, 2) {
        let mut cluster = with_client(seed);
        let leader = cluster.leader().unwrap();
        cluster.partition(&[ME], &[leader]);
        let cut = cluster.now();
        let mut calls = Vec::new();
        while cluster.now() < cut + SECOND * sweep(6, 60) {
            calls.push((cluster.now(), cluster.call(ME, put("a", "1"))));
            cluster.run(Duration::from_millis(50));
        }
        cluster.run(SECOND * 10);
        for (begun, call) in calls {
            let (at, reply) = cluster.take_reply(call).expect("an answer");
            let (begun, took) = (begun.since(cut), at.since(begun));
            // A write that was sent directly to the leader has an unknown outcome.
            let may_fail = begun < Duration::from_millis(600);
            assert!(
                reply == DONE || may_fail && reply == Err(Error::LeaderUnreachable),
                "seed {seed}, {begun:?}: {reply:?}"
            );
            assert!(may_fail || took < SECOND * 3, "seed {seed}, {begun:?}: {took:?}");
            assert!(begun < SECOND * 3 || took < Duration::from_millis(50), "seed {seed}, {begun:?}: {took:?}");
        }
        assert_eq!(cluster.leader(), Some(leader));
    }
}

/// During shutdown, an agent returns different errors for forwarded writes and reads. A write may have been applied,
/// while a read can be retried.
#[test]
fn shutdown_error_distinguishes_forwarded_writes_from_reads() {
    let mut cluster = three_servers(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    assert_eq!(cluster.put_at(follower, "a", "1"), DONE);
    cluster.cut(leader, follower);
    let write = cluster.call(follower, put("a", "2"));
    let read = cluster.call(follower, get("a", Consistency::Default));
    cluster.run(SECOND / 50);
    let agent = cluster.agent(follower);
    assert!(agent.has_unfinished());
    assert_eq!(
        (agent.shutdown_error(write), agent.shutdown_error(read)),
        (Error::LeaderUnreachable, Error::ShuttingDown)
    );
    assert_eq!(cluster.wait_for_reply(write), Err(Error::LeaderUnreachable));
    assert!(!cluster.agent(follower).has_unfinished());
}

/// Checks that a leader's published view stops claiming leadership once the view is outdated. This matters if the agent
/// thread is stuck, because the server then keeps answering from its last view.
#[test]
fn stale_view_stops_reporting_itself_as_leader() {
    let cluster = three_servers(4);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    let soon = cluster.now() + SECOND / 100;
    let leader_at = |n: u64, now| cluster.agent(n).view().answer(now, &Call::new(status::Request::Leader));
    assert_eq!(leader_at(leader, soon), Some(Ok(Response::Leader(Some(address(leader))))));
    assert_eq!(leader_at(leader, soon + SECOND * 10), Some(Ok(Response::Leader(None))));
    let contact = |n: u64, now| match cluster.agent(n).view().answer(now, &Call::new(agent::Request::AgentInfo)) {
        Some(Ok(Response::AgentInfo(info))) => info.stats["raft"]["last_contact"].clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(contact(leader, soon), "0");
    assert!(contact(follower, soon + SECOND * 10).starts_with("10."), "{}", contact(follower, soon + SECOND * 10));
}

/// Checks that a client agent can reach a single server right after the server's address has changed. The log lists the
/// old address until the change is committed, and a slow disk delays that commit in this test.
#[test]
fn single_server_is_reachable_right_after_an_address_change() {
    let mut cluster = Cluster::servers(1);
    cluster.delay_disk(1, SECOND);
    let moved = cluster.move_host(1);
    cluster.run_until_leader();
    cluster.start(client(ME));
    cluster.call(ME, agent::Request::Join { addresses: vec![moved.to_string()], wan: false });
    cluster.call(ME, get("a", Consistency::Default));
    cluster.run(SECOND * 10);
    assert_eq!(cluster.put_at(ME, "a", "1"), DONE);
}

#[test]
fn servers_that_all_change_address_elect_a_leader_after_rejoining() {
    let mut cluster = three_servers(1);
    assert_eq!(cluster.put_at(1, "a", "1"), DONE);
    (1..=3).for_each(|host| cluster.power_off(host));
    cluster.run(SECOND);
    let moved = [1, 2, 3].map(|host| cluster.move_host(host));
    cluster.run(SECOND * 10);
    assert_eq!(cluster.leader(), None);
    let addresses = moved[1..].iter().map(ToString::to_string).collect();
    cluster.call(1, agent::Request::Join { addresses, wan: false });
    cluster.run_until_leader();
    assert_eq!(cluster.get("a"), Ok(Some("1".to_owned())));
    assert_eq!(cluster.put_at(2, "a", "2"), DONE);
}

#[test]
fn event_that_waits_for_its_token_does_not_wait_for_gossip() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    let tokens = ["first", "second", "third"];
    for token in tokens {
        set_token(&mut cluster, token, r#"event "deploy" { policy = "write" }"#);
    }
    for token in tokens {
        let started = cluster.now();
        let fire = event::Request::Fire(event::Event { name: "deploy".to_owned(), ..event::Event::default() });
        cluster.ask_as(CLIENT, token, fire).unwrap();
        let waited = cluster.now().since(started);
        assert!(waited < Duration::from_millis(20), "the event of the {token} token took {waited:?}");
    }
}
