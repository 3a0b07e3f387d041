//! Tests operator requests, on a single server and in a cluster.

use lictor_core::api::operator::{Autopilot, Health, Peer, Request};
use lictor_core::api::snapshot::Step;
use lictor_core::api::{Consistency, Error, ReadOptions, Response, agent, kv, snapshot};
use lictor_core::config::{Config, Snapshots};
use lictor_core::id::Index;
use lictor_core::io::ServerEvent;
use lictor_core::snapshot::{Decoder, Encoder, Snapshot};
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, initial_servers, peer_id, server};
use lictor_tests::sweep;
use uuid::Uuid;

use crate::quiet::reduce_heartbeats;
use crate::support::{ClusterExt as _, DONE, SECOND, put};

/// Configures a server to take snapshots often and to send them in many small chunks.
fn small_snapshots(config: Config) -> Config {
    let snapshots = Snapshots { entries: 40, trailing_entries: 10, piece_bytes: 100, ..Snapshots::default() };
    Config { snapshots, ..config }
}

/// Starts servers and runs until they have a leader.
fn start_cluster(servers: u64) -> Cluster {
    let mut cluster = Cluster::new(1);
    for mut config in initial_servers(servers) {
        reduce_heartbeats(&mut config);
        cluster.start(small_snapshots(config));
    }
    cluster.run(SECOND * 5);
    cluster
}

fn write(cluster: &mut Cluster, key: &str) {
    let (key, value) = (key.to_owned().into(), vec![1; 50].into());
    let put = kv::Request::Put { key, value, flags: 0, mode: kv::PutMode::Set };
    assert_eq!(cluster.ask(cluster.leader().unwrap(), put), DONE);
}

fn configure(cluster: &mut Cluster, change: impl FnOnce(&mut Autopilot)) {
    let mut settings = Autopilot::default();
    change(&mut settings);
    assert_eq!(
        cluster.ask(cluster.leader().unwrap(), Request::SetAutopilotConfiguration { settings, cas: None }),
        DONE
    );
}

fn health(cluster: &mut Cluster, n: u64) -> Health {
    match cluster.ask(n, Request::AutopilotHealth) {
        Ok(Response::Health(health)) => health,
        other => panic!("{other:?}"),
    }
}

fn save(cluster: &mut Cluster, n: u64, consistency: Consistency) -> Snapshot {
    let read = ReadOptions { consistency, ..ReadOptions::default() };
    let Ok(Response::Snapshot(image)) = cluster.ask(n, snapshot::Request::Save { read }) else { panic!("no image") };
    let mut decoder = Decoder::new();
    image.value.pieces().for_each(|piece| decoder.feed(&piece).unwrap());
    decoder.finish().unwrap()
}

fn remove(text: &str) -> Request {
    Request::RemovePeer(Peer::Id(text.to_owned()))
}

#[test]
fn single_server_rejects_impossible_requests() {
    let mut cluster = start_cluster(1);
    let one = peer_id(1);
    let nobody = peer_id(9).0.to_string();
    assert_eq!(cluster.ask(1, remove(&nobody)), Err(Error::NoSuchPeerId(nobody)));
    assert_eq!(cluster.ask(1, remove("rubbish")), Err(Error::NoSuchPeerId("rubbish".into())));
    for text in ["10.0.0.9:8300", "rubbish", ""] {
        let request = Request::RemovePeer(Peer::Address(text.into()));
        assert_eq!(cluster.ask(1, request), Err(Error::NoSuchPeerAddress(text.into())));
    }
    assert_eq!(cluster.ask(1, remove(&one.0.to_string())), Err(Error::LastVoter));
    assert_eq!(cluster.ask(1, Request::TransferLeader { to: None }), Err(Error::NoSuccessor));
    assert_eq!(cluster.ask(1, Request::TransferLeader { to: Some(peer_id(9)) }), Err(Error::NoSuccessor));
    assert_eq!(cluster.ask(1, Request::TransferLeader { to: Some(one) }), DONE);
    assert_eq!(cluster.ask(1, Request::AddPeer { id: one, address: address(1) }), DONE);
    let health = health(&mut cluster, 1);
    assert!(health.healthy && health.failure_tolerance == 0 && health.servers.len() == 1);
    assert_eq!(cluster.members(), (vec![1], vec![]));
    write(&mut cluster, "a");
}

#[test]
fn added_server_is_promoted_and_can_be_removed() {
    let mut cluster = start_cluster(1);
    // Write more entries than the log retains, so that the new server needs a snapshot.
    (0..100).for_each(|n| write(&mut cluster, &n.to_string()));
    cluster.start(small_snapshots(server(2)));
    assert_eq!(cluster.ask(1, Request::AddPeer { id: peer_id(2), address: address(2) }), DONE);
    cluster.run(SECOND * 3);
    assert_eq!(cluster.members(), (vec![1], vec![2]));
    assert!(*cluster.agent(2).store() == *cluster.agent(1).store());
    cluster.run(SECOND * 12);
    assert_eq!(cluster.members(), (vec![1, 2], vec![]), "it was stable for long enough");
    assert_eq!(health(&mut cluster, 2).failure_tolerance, 0);
    // Send the request through the other server. The request identifies the leader by its address.
    assert_eq!(cluster.ask(2, Request::RemovePeer(Peer::Address(address(1).to_string()))), DONE);
    cluster.run(SECOND * 5);
    assert_eq!((cluster.leader().unwrap(), cluster.members()), (2, (vec![2], vec![])));
    write(&mut cluster, "a");
}

#[test]
fn unresponsive_server_is_not_promoted() {
    let mut cluster = start_cluster(1);
    configure(&mut cluster, |settings| settings.server_stabilization_time = Duration::ZERO);
    write(&mut cluster, "a");
    assert_eq!(cluster.ask(1, Request::AddPeer { id: peer_id(2), address: address(2) }), DONE);
    cluster.run(SECOND * 5);
    assert_eq!(cluster.members(), (vec![1], vec![2]));
    write(&mut cluster, "a");
}

#[test]
fn extreme_autopilot_settings_do_no_harm() {
    let mut cluster = start_cluster(3);
    cluster.start(small_snapshots(server(4)));
    for (time, logs) in [(Duration::MAX, u64::MAX), (Duration::ZERO, 0)] {
        configure(&mut cluster, |settings| {
            settings.server_stabilization_time = time;
            settings.last_contact_threshold = time;
            settings.max_trailing_logs = logs;
        });
        let leader = cluster.leader().unwrap();
        assert_eq!(cluster.ask(leader, Request::AddPeer { id: peer_id(4), address: address(4) }), DONE);
        cluster.run(SECOND * 20);
        assert!(health(&mut cluster, leader).healthy);
        assert_eq!(cluster.members().1.is_empty(), time == Duration::ZERO);
        write(&mut cluster, "a");
    }
}

/// Suspends all servers while their clocks keep running, as SIGSTOP does. After resuming, the leader must not remove a
/// server for having been silent.
#[test]
fn suspended_leader_removes_no_servers() {
    let mut cluster = start_cluster(1);
    configure(&mut cluster, |settings| settings.server_stabilization_time = SECOND * 1000);
    cluster.start(small_snapshots(server(2)));
    assert_eq!(cluster.ask(1, Request::AddPeer { id: peer_id(2), address: address(2) }), DONE);
    cluster.run(SECOND * 5);
    (1..=2).for_each(|n| cluster.pause(n, SECOND * 100));
    cluster.run(SECOND * 105);
    assert_eq!(cluster.members(), (vec![1], vec![2]));
    // A server that is really unreachable is removed.
    cluster.isolate(2);
    cluster.run(SECOND * 32);
    assert_eq!(cluster.members(), (vec![1], vec![]));
}

#[test]
fn dead_voter_is_removed_once_replaced() {
    let mut cluster = start_cluster(3);
    let dead = cluster.follower();
    cluster.isolate(dead);
    cluster.run(SECOND * 60);
    assert_eq!(cluster.members().0.len(), 3, "a cluster does not shrink by itself");
    let leader = cluster.leader().unwrap();
    assert_eq!(health(&mut cluster, leader).failure_tolerance, 0);
    cluster.start(small_snapshots(server(4)));
    assert_eq!(cluster.ask(leader, Request::AddPeer { id: peer_id(4), address: address(4) }), DONE);
    cluster.run(SECOND * 20);
    let (voters, others) = cluster.members();
    assert!(voters.len() == 3 && voters.contains(&4) && others.is_empty(), "{voters:?} {others:?}");
    let health = health(&mut cluster, 4);
    assert!(health.healthy && health.failure_tolerance == 1);
    write(&mut cluster, "a");
}

#[test]
fn peer_with_an_address_in_use_is_rejected() {
    let mut cluster = start_cluster(3);
    let leader = cluster.leader().unwrap();
    let others: Vec<u64> = (1..=3).filter(|n| *n != leader).collect();
    let taken = address(others[0]);
    let wrong = Err(Error::AddressTaken(taken.to_string()));
    assert_eq!(cluster.ask(leader, Request::AddPeer { id: peer_id(others[1]), address: taken }), wrong);
    assert_eq!(cluster.ask(leader, Request::AddPeer { id: peer_id(9), address: taken }), wrong);
    // `Cluster` checks the address of every message.
    cluster.run(SECOND * 5);
    write(&mut cluster, "a");
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn leadership_is_transferred_to_the_target() {
    let mut cluster = start_cluster(3);
    for _ in 0..3 {
        let (to, old) = (cluster.follower(), cluster.leader().unwrap());
        let asked = (1..=3).find(|n| *n != to && *n != old).unwrap();
        assert_eq!(cluster.ask(asked, Request::TransferLeader { to: Some(peer_id(to)) }), DONE);
        cluster.run(SECOND);
        assert_eq!(cluster.leader(), Some(to));
        write(&mut cluster, "a");
    }
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.ask(leader, Request::TransferLeader { to: Some(peer_id(9)) }), Err(Error::NoSuccessor));
}

/// Writes until the leader has used up the preallocated space on its full disk.
fn exhaust_disk_space(cluster: &mut Cluster) {
    let leader = cluster.leader().unwrap();
    // Large writes are rejected while there is still space for smaller ones.
    for size in [200 << 10, 10 << 10, 500, 1] {
        let is_refused = |cluster: &mut Cluster| {
            let value = vec![1; size].into();
            let put = kv::Request::Put { key: "fill".into(), value, flags: 0, mode: kv::PutMode::Set };
            cluster.ask(leader, put) == Err(Error::DiskFull)
        };
        assert!((0..500).any(|_| is_refused(cluster)), "the disk is never full");
    }
}

#[test]
fn leader_with_a_full_disk_transfers_leadership_to_a_server_with_space() {
    let mut cluster = start_cluster(3);
    let (first, second) = (cluster.leader().unwrap(), cluster.follower());
    let third = (1..=3).find(|n| ![first, second].contains(n)).unwrap();
    cluster.fill_disk(first, true);
    cluster.fill_disk(second, true);
    exhaust_disk_space(&mut cluster);
    cluster.wait_for("the server with room leads", SECOND * 10, |cluster| cluster.leader() == Some(third));
    let from =
        cluster.server_events().filter(|(_, event)| matches!(event, ServerEvent::HandsOver { .. })).map(|(n, _)| n);
    assert_eq!(from.collect::<Vec<_>>(), [first], "once, and not by way of the other full disk");
    cluster.fill_disk(second, false);
    cluster.run(SECOND * 3);
    write(&mut cluster, "a");
}

/// Checks that a leader with a slow disk transfers leadership, even though clients notice no delay. The disk never
/// hangs, and the followers' fast disks hide its latency.
#[test]
#[ignore = "slow"]
fn leader_with_a_slow_disk_transfers_leadership() {
    let mut cluster = start_cluster(3);
    let leader = cluster.leader().unwrap();
    cluster.delay_disk(leader, Duration::from_millis(200));
    let led_on = (0..400).take_while(|n| {
        write(&mut cluster, &n.to_string());
        cluster.run(Duration::from_millis(20));
        cluster.leader() == Some(leader)
    });
    assert!(led_on.count() < 400, "it leads on");
    let hands_over = |(n, event): (u64, &ServerEvent)| matches!(event, ServerEvent::HandsOver { .. }).then_some(n);
    assert_eq!(cluster.server_events().find_map(hands_over), Some(leader));
    assert!(cluster.run_until(SECOND * 5, |cluster| cluster.leader().is_some_and(|other| other != leader)));
}

#[test]
fn leader_keeps_leadership_if_all_disks_are_full() {
    let mut cluster = start_cluster(3);
    let leader = cluster.leader();
    (1..=3).for_each(|n| cluster.fill_disk(n, true));
    exhaust_disk_space(&mut cluster);
    cluster.run(SECOND * 20);
    assert_eq!(cluster.leader(), leader);
    let health = health(&mut cluster, leader.unwrap());
    assert!(!health.healthy && health.servers.iter().all(|server| !server.healthy), "{health:?}");
}

#[test]
#[ignore = "slow"]
fn stopping_leader_transfers_leadership_without_failing_writes() {
    let mut cluster = start_cluster(3);
    let (leader, asked) = (cluster.leader().unwrap(), cluster.follower());
    let mut writes = Vec::new();
    for step in 0..sweep(80, 200) {
        if step == 50 {
            assert_eq!(cluster.ask(leader, agent::Request::StepDown), DONE);
            assert!(cluster.leader().is_some_and(|other| other != leader));
        }
        writes.push((cluster.now(), cluster.call(asked, put("a", "1"))));
        cluster.run(Duration::from_millis(10));
    }
    cluster.run(SECOND * 10);
    for (begun, write) in writes {
        let (at, reply) = cluster.take_reply(write).expect("an answer");
        assert_eq!(reply, DONE);
        assert!(at.since(begun) < Duration::from_millis(200), "nobody waits for an election: {:?}", at.since(begun));
    }
}

#[test]
fn transfer_fails_when_the_leader_is_isolated() {
    let mut cluster = start_cluster(3);
    let (leader, to) = (cluster.leader().unwrap(), cluster.follower());
    cluster.isolate(leader);
    let request = Request::TransferLeader { to: Some(peer_id(to)) };
    assert_eq!(cluster.ask(leader, request), Err(Error::NoSuccessor));
    assert_eq!(cluster.agent(leader).open_calls(), (0, 0));
}

#[test]
#[ignore = "slow"]
fn snapshot_is_saved_and_restored_through_any_server() {
    let mut cluster = start_cluster(3);
    (0..100).for_each(|n| write(&mut cluster, &n.to_string()));
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    let images =
        [(leader, Consistency::Default), (follower, Consistency::Default), (follower, Consistency::Consistent)]
            .map(|(at, consistency)| save(&mut cluster, at, consistency));
    for image in &images {
        assert_eq!(image.store.kv_len(), 100);
        assert_eq!(image.meta.configuration.voter_count(), 3);
    }
    write(&mut cluster, "late");
    let read = ReadOptions { index: Index(cluster.agent(leader).store().kv_changed().0), ..ReadOptions::default() };
    let blocked = cluster.call(follower, kv::Request::Get { key: "late".into(), read });
    cluster.run(SECOND);
    assert!(!cluster.has_reply(blocked));

    let step = |step| snapshot::Request::Restore { id: Uuid::from_u128(7), step };
    let meta = &images[0].meta;
    let encoder = Encoder::new(meta, images[0].store.clone(), 1000);
    let mut count = 0;
    for (number, bytes) in (0..).zip(encoder) {
        assert_eq!(cluster.ask(follower, step(Step::Piece { number, bytes })), DONE);
        count = number + 1;
    }
    assert_eq!(cluster.ask(follower, step(Step::Finish { pieces: count })), DONE);
    cluster.run(SECOND);
    for (_, agent) in cluster.agents() {
        assert_eq!((agent.store().kv_len(), agent.open_calls()), (100, (0, 0)));
        assert!(agent.store().visible_index() > images[0].store.visible_index());
    }
    let Some((_, Ok(Response::KvEntries(woken)))) = cluster.take_reply(blocked) else { panic!("it sleeps on") };
    assert!(woken.value.is_empty() && woken.meta.index > images[2].store.visible_index());
}

#[test]
fn stalled_restore_is_aborted() {
    let mut cluster = start_cluster(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    let step = |step| snapshot::Request::Restore { id: Uuid::from_u128(7), step };
    for at in [leader, follower] {
        let large = step(Step::Piece { number: 0, bytes: vec![0; (1 << 20) + 1].into() });
        assert!(matches!(cluster.ask(at, large), Err(Error::MalformedImage(text)) if text.contains("1048576")));
    }
    let first = save(&mut cluster, leader, Consistency::Default);
    let first = Encoder::new(&first.meta, first.store, 100).next().unwrap();
    assert_eq!(cluster.ask(follower, step(Step::Piece { number: 0, bytes: first })), DONE);
    cluster.run(SECOND);
    assert!(cluster.agents().all(|(_, agent)| agent.store().restoring().is_some()));
    cluster.run(SECOND * 70);
    assert!(cluster.agents().all(|(_, agent)| agent.store().restoring().is_none()));
    assert_eq!(cluster.ask(follower, step(Step::Finish { pieces: 1 })), Err(Error::RestoreInterrupted));
}

#[test]
#[ignore = "slow"]
fn lagging_server_catches_up_across_leaders() {
    let mut cluster = start_cluster(3);
    let away = cluster.follower();
    cluster.isolate(away);
    (0..200).for_each(|n| write(&mut cluster, &n.to_string()));
    cluster.heal();
    cluster.run(Duration::from_millis(30));
    let leader = cluster.leader().unwrap();
    let to = (1..=3).find(|n| *n != leader && *n != away).unwrap();
    let _ = cluster.ask(leader, Request::TransferLeader { to: Some(peer_id(to)) });
    cluster.run(SECOND * 10);
    assert_eq!(cluster.agent(away).store().kv_len(), 200);
    write(&mut cluster, "a");
    cluster.run(SECOND);
    assert_eq!(cluster.agent(away).store().kv_len(), 201);
    assert!(cluster.agents().all(|(_, agent)| agent.raft().log().base().index > Index(0)));
}

#[test]
fn servers_without_gossip_share_one_datacenter_id() {
    let mut cluster = start_cluster(2);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    // Without gossip, a leader draws the ID only while it is the sole member.
    assert_eq!(cluster.ask(leader, remove(&peer_id(follower).0.to_string())), DONE);
    cluster.run(SECOND);
    assert_eq!(cluster.ask(leader, Request::AddPeer { id: peer_id(follower), address: address(follower) }), DONE);
    cluster.run(SECOND);
    let id_of = |n: u64| {
        let own = cluster.agent(n).gossip().member(&format!("n{n}")).unwrap();
        own.tags.get(lictor_core::config::DATACENTER_ID_TAG).cloned()
    };
    assert!(id_of(leader).is_some());
    assert_eq!(id_of(follower), id_of(leader));
}
