//! Tests that the warnings name lost large packets and wrong wall clocks, and blame neither for another fault.

use lictor_core::api::acl::{self, Change, TokenSpec};
use lictor_core::api::kv;
use lictor_core::config::{Acl, Config};
use lictor_core::io::{Input, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::status::Kind;
use lictor_core::time::Duration;
use lictor_sim::Cluster;

use crate::quiet::{client, servers_with};
use crate::support::{ClusterExt as _, SECOND, run_inspected, warnings};

const CLIENT: u64 = 6;
const HOUR_S: i64 = 3600;

fn with_client(servers: u32) -> Cluster {
    let mut cluster = servers_with(1, servers, |_| {});
    cluster.start(client(CLIENT));
    cluster.join(CLIENT, 1);
    run_inspected(&mut cluster, 10);
    cluster
}

fn write_large_value(cluster: &mut Cluster) {
    let put = kv::Request::Put { key: "large".into(), value: vec![0; 12_000].into(), flags: 0, mode: kv::PutMode::Set };
    cluster.call(cluster.leader().unwrap(), put);
}

fn step_clock(cluster: &mut Cluster, host: u64, seconds: i64) {
    let before = cluster.agent(host).time_of_day(cluster.clock_of(host)).unwrap().as_secs();
    cluster.input(host, Input::TimeOfDay(Duration::from_secs(before.saturating_add_signed(seconds))));
}

/// Returns the nodes that the warnings of one kind name at the first server.
fn named(cluster: &Cluster, kind: Kind) -> Vec<String> {
    warnings(cluster, 1).into_iter().filter(|warning| warning.kind == kind).flat_map(|warning| warning.nodes).collect()
}

#[test]
#[ignore = "slow"]
fn lost_large_packets_are_named_until_the_repair() {
    for mtu in [1400, 9000] {
        let mut cluster = with_client(3);
        let leader = cluster.leader().unwrap();
        cluster.drop_large_messages(leader, mtu);
        write_large_value(&mut cluster);
        run_inspected(&mut cluster, 15);
        let shown = warnings(&cluster, CLIENT);
        let expected = format!("Large packets from n{leader} to ");
        assert!(!shown.is_empty() && shown.iter().all(|warning| warning.text.starts_with(&expected)), "{shown:?}");

        cluster.heal();
        run_inspected(&mut cluster, 15);
        assert_eq!(warnings(&cluster, CLIENT), []);
    }
}

#[test]
#[ignore = "slow"]
fn other_faults_are_blamed_neither_on_packets_nor_on_clocks() {
    let faults: [fn(&mut Cluster, u64); 7] = [
        Cluster::kill,
        Cluster::isolate,
        Cluster::drop_rpc,
        |cluster, host| cluster.pause(host, SECOND * 70),
        |cluster, host| cluster.limit_bandwidth(host, Some(1000)),
        |cluster, host| cluster.delay_disk(host, SECOND * 20),
        |cluster, _| cluster.set_packet_delay(30),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut cluster = with_client(3);
        let follower = cluster.follower();
        fault(&mut cluster, follower);
        write_large_value(&mut cluster);
        for _ in 0..80 {
            run_inspected(&mut cluster, 1);
            let mut conditions = cluster.agents().flat_map(|(_, agent)| agent.conditions());
            let wrong = conditions.find(|condition| matches!(condition.kind, Kind::LargePackets | Kind::Clock));
            assert_eq!(wrong, None, "fault {number}");
        }
    }
}

#[test]
fn regained_leader_is_not_reported_as_elected() {
    let mut cluster = with_client(3);
    let follower = cluster.follower();
    let elections = |cluster: &Cluster| {
        cluster.server_events().filter(|(_, it)| matches!(it, ServerEvent::NewLeader { .. })).count()
    };
    let before = elections(&cluster);

    cluster.drop_rpc(follower);
    cluster.wait_for("the loss", SECOND * 10, |cluster| cluster.agent(follower).raft().leader().is_none());
    cluster.heal();
    cluster.wait_for("the contact", SECOND * 10, |cluster| cluster.agent(follower).raft().leader().is_some());
    assert_eq!(elections(&cluster), before);

    cluster.kill(cluster.leader().unwrap());
    cluster.wait_for("two reports", SECOND * 10, |cluster| elections(cluster) == before + 2);
}

#[test]
#[ignore = "slow"]
fn only_the_stepped_clock_is_named_until_its_correction() {
    for servers in 1..=3 {
        let mut cluster = with_client(servers);
        for host in (1..=u64::from(servers)).chain([CLIENT]) {
            for (seconds, words) in [(5 * HOUR_S, "5 hours ahead of"), (-5 * HOUR_S, "5 hours behind")] {
                let expected = format!("The clock of n{host} is {words}");
                step_clock(&mut cluster, host, seconds);
                for _ in 0..25 {
                    run_inspected(&mut cluster, 1);
                    let shown = warnings(&cluster, 1);
                    assert!(shown.iter().all(|warning| warning.text.starts_with(&expected)), "{servers}: {shown:?}");
                }
                assert_eq!(named(&cluster, Kind::Clock), [format!("n{host}")], "{servers} servers");

                step_clock(&mut cluster, host, -seconds);
                run_inspected(&mut cluster, 15);
                assert_eq!(warnings(&cluster, 1), [], "n{host} with {servers} servers");
            }
        }
    }
}

#[test]
fn clock_that_was_wrong_before_the_join_is_named() {
    let mut cluster = with_client(3);
    cluster.start(client(CLIENT + 1));
    step_clock(&mut cluster, CLIENT + 1, -100 * HOUR_S);
    cluster.join(CLIENT + 1, 1);
    run_inspected(&mut cluster, 10);
    assert_eq!(named(&cluster, Kind::Clock), ["n7"]);
}

#[test]
#[ignore = "slow"]
fn small_or_common_steps_cause_no_warning() {
    let mut cluster = with_client(3);
    step_clock(&mut cluster, 2, 30);
    for host in [1, 2, 3, CLIENT] {
        step_clock(&mut cluster, host, HOUR_S);
    }
    run_inspected(&mut cluster, 25);
    assert_eq!(warnings(&cluster, 1), []);
}

#[test]
#[ignore = "slow"]
fn agent_of_the_previous_protocol_takes_no_part() {
    let mut cluster = with_client(3);
    cluster.start(Config { protocol: Protocol::FLOOR, ..client(CLIENT + 1) });
    cluster.join(CLIENT + 1, 1);
    step_clock(&mut cluster, CLIENT + 1, HOUR_S);
    run_inspected(&mut cluster, 25);
    assert_eq!(warnings(&cluster, 1), []);
}

#[test]
#[ignore = "slow"]
fn leader_whose_clock_is_ahead_deletes_tokens_by_the_other_clocks() {
    const SECRET: &str = "5d1f3a52-7c0e-4b7a-9a43-0e6f2b8c9d11";
    let acl = Acl { datacenter: Some("dc1".to_owned()), master_token: Some("root".to_owned()), ..Acl::default() };
    let mut cluster = servers_with(7, 3, |config| config.acl = acl.clone());
    run_inspected(&mut cluster, 10);
    let token = TokenSpec { secret: SECRET.to_owned(), ttl: Some(SECOND * 60), ..TokenSpec::default() };
    cluster.ask_as(1, "root", acl::Request::Change(Box::new(Change::CreateToken(token)))).unwrap();

    let leader = cluster.leader().unwrap();
    step_clock(&mut cluster, leader, 5 * HOUR_S);
    run_inspected(&mut cluster, 50);
    assert!(cluster.leading_agent().store().token(SECRET).is_some());
    run_inspected(&mut cluster, 20);
    assert!(cluster.leading_agent().store().token(SECRET).is_none());
}
