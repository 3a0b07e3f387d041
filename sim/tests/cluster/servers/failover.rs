//! Tests that forwarding agents hide failed, outdated and slow servers.

use lictor_core::api::{Consistency, Error, ReadOptions, Response, kv};
use lictor_core::id::{CallId, Index};
use lictor_core::io::Input;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, peer_id};
use lictor_tests::sweep;

use super::client_agents::{ME, with_client};
use crate::support::{ClusterExt as _, DONE, SECOND, create, get, value};

fn others(server: u64) -> Vec<u64> {
    (1..=3).filter(|n| *n != server).collect()
}

fn count_sent(cluster: &mut Cluster, is_wanted: impl Fn(&Body) -> bool) -> usize {
    let sent = cluster.take_messages();
    sent.iter().filter(|(_, it)| [it.from, it.to].contains(&peer_id(ME)) && is_wanted(&it.body)).count()
}

fn watch(cluster: &mut Cluster, consistency: Consistency) -> CallId {
    let read = ReadOptions { consistency, index: cluster.last_index(), wait: Some(SECOND * 100) };
    cluster.call(ME, kv::Request::Get { key: "k".into(), read })
}

/// Returns the server that answers the client agent's stale reads.
fn chosen_server(cluster: &mut Cluster) -> u64 {
    let call = watch(cluster, Consistency::Stale);
    cluster.run(SECOND / 10);
    let server = (1..=3).find(|n| cluster.agent(*n).open_calls().0 > 0).unwrap();
    cluster.hang_up(call);
    server
}

#[test]
fn writes_in_flight_succeed_once_and_soon_after_the_leader_is_killed() {
    for seed in 0..sweep(1, 4) {
        let mut cluster = with_client(seed);
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        let mut calls = Vec::new();
        for n in 0..60 {
            calls.push(cluster.call([ME, follower][n % 2], create(n)));
            cluster.run(Duration::from_micros(300));
        }
        cluster.kill(leader);
        let killed = cluster.now();
        calls.into_iter().for_each(|call| assert_eq!(cluster.wait_for_reply(call), DONE, "seed {seed}"));
        let pause = cluster.now().since(killed);
        assert!(pause > SECOND / 2 && pause < SECOND * 13 / 10, "seed {seed}: {pause:?}");
    }
}

#[test]
fn write_whose_reply_is_lost_gets_its_result_through_another_server() {
    let mut cluster = with_client(1);
    assert_eq!(cluster.ask(ME, create(0)), DONE);
    cluster.cut(cluster.leader().unwrap(), ME);
    let calls = [cluster.call(ME, create(0)), cluster.call(ME, create(1))];
    cluster.run(SECOND);
    assert_eq!(calls.map(|call| cluster.take_reply(call).unwrap().1), [Ok(Response::Done(false)), DONE]);
}

#[test]
fn cancelled_write_is_refused_when_it_arrives_late() {
    let mut cluster = with_client(1);
    assert_eq!(cluster.ask(ME, create(0)), DONE);
    let leader = cluster.leader().unwrap();
    cluster.set_latency(SECOND * 3..SECOND * 3);
    let call = cluster.call(ME, create(1));
    cluster.run(Duration::from_micros(200));
    cluster.set_latency(SECOND / 1000..SECOND / 1000);
    cluster.cut(ME, leader);
    assert_eq!(cluster.wait_for_reply(call), DONE);
    cluster.heal();
    assert_eq!(cluster.ask(leader, kv::Request::Delete { key: "new/1".into(), cas: None }), DONE);
    cluster.run(SECOND * 4);
    assert_eq!(cluster.get("new/1"), Ok(None));
}

#[test]
#[ignore = "slow"]
fn outcome_stays_unknown_without_a_quorum() {
    let mut cluster = with_client(1);
    assert_eq!(cluster.ask(ME, create(0)), DONE);
    (1..=3).for_each(|server| cluster.cut(server, ME));
    let (write, read) = (cluster.call(ME, create(1)), cluster.call(ME, get("k", Consistency::Default)));
    assert_eq!(cluster.wait_for_reply(write), Err(Error::LeaderUnreachable));
    assert!(!cluster.wait_for_reply(read).unwrap_err().is_outcome_unknown());
}

#[test]
fn reset_does_not_depose_a_live_leader() {
    let mut cluster = with_client(1);
    let (leader, term) = (cluster.leader().unwrap(), cluster.leading_agent().raft_status().term);
    cluster.partition(&[leader], &others(leader));
    others(leader)
        .into_iter()
        .for_each(|n| cluster.input(n, Input::Disconnected { to: address(leader), unsent: vec![] }));
    cluster.run(SECOND * 7 / 10);
    cluster.heal();
    cluster.run(SECOND * 3);
    assert_eq!(cluster.leading_agent().raft_status().term, term);
}

#[test]
#[ignore = "slow"]
fn idle_queries_share_one_probe_and_survive_a_lost_reply() {
    let mut cluster = with_client(1);
    let calls: Vec<CallId> = (0..100).map(|_| watch(&mut cluster, Consistency::Default)).collect();
    cluster.run(SECOND);
    cluster.record_messages();
    cluster.run(SECOND * 10);
    assert!(count_sent(&mut cluster, |_| true) < 30);
    let leader = cluster.leader().unwrap();
    cluster.cut(leader, ME);
    assert_eq!(cluster.put_at(leader, "k", "1"), DONE);
    cluster.run(SECOND / 20);
    cluster.heal();
    cluster.run(SECOND * 3);
    calls.into_iter().for_each(|call| assert_eq!(value(&cluster.take_reply(call).unwrap().1).as_deref(), Some("1")));
}

#[test]
#[ignore = "slow"]
fn reads_and_waiting_queries_leave_an_outdated_server() {
    for is_waiting in [false, true] {
        let mut cluster = with_client(2);
        let server = chosen_server(&mut cluster);
        let waiting = is_waiting.then(|| watch(&mut cluster, Consistency::Stale));
        cluster.partition(&[server], &others(server));
        cluster.run(SECOND * 3);
        assert_eq!(cluster.put_at(others(server)[0], "k", "1"), DONE);
        cluster.run(SECOND / 5);
        let call = waiting.unwrap_or_else(|| cluster.call(ME, get("k", Consistency::Stale)));
        cluster.run(SECOND * 3 / 2);
        assert_eq!(value(&cluster.take_reply(call).unwrap().1).as_deref(), Some("1"));

        others(server).into_iter().for_each(|n| cluster.kill(n));
        assert_eq!(value(&cluster.ask(ME, get("k", Consistency::Stale))), None, "only the outdated server is left");
    }
}

#[test]
#[ignore = "slow"]
fn large_reply_crosses_a_slow_link_once_and_can_be_cancelled() {
    let mut cluster = with_client(1);
    (0..8).for_each(|n| cluster.put(&format!("big/{n}"), &"x".repeat(256 << 10)).unwrap());
    cluster.run(SECOND);
    cluster.limit_bandwidth(ME, Some(200_000));
    cluster.record_messages();
    for consistency in [Consistency::Default, Consistency::Stale] {
        let read = ReadOptions { consistency, index: Index(0), wait: None };
        let list = kv::Request::List { prefix: "big/".into(), read };
        let call = cluster.call(ME, list.clone());
        cluster.run(SECOND * 12);
        assert!(matches!(cluster.take_reply(call), Some((_, Ok(Response::KvEntries(read)))) if read.value.len() == 8));
        assert!(count_sent(&mut cluster, Body::is_reply) < 128 * 6 / 5);

        let call = cluster.call(ME, list);
        cluster.run(SECOND / 5);
        cluster.hang_up(call);
        cluster.run(SECOND * 5);
        assert!(count_sent(&mut cluster, Body::is_reply) < 40);
    }
}
