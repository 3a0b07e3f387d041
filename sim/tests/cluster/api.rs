//! Tests of `Cluster` itself: faults take effect, runs are deterministic, and the checkers are enabled.

use lictor_core::api::{Consistency, Error};
use lictor_sim::Cluster;
use lictor_sim::cluster::{MAX_HOSTS, client, expecting_server};

use crate::support::{DONE, SECOND, get, put, three_servers, value};

#[test]
fn acknowledged_write_survives_a_power_loss_of_all_servers() {
    let mut cluster = Cluster::servers(3);
    cluster.disks().log_latency = SECOND / 1000..SECOND / 100;
    assert_eq!(cluster.put("a", "1"), Ok(()));
    (1..=3).for_each(|host| cluster.power_off(host));
    assert_eq!(cluster.leader(), None);
    (1..=3).for_each(|host| cluster.power_on(host));
    cluster.run_until_leader();
    assert_eq!((cluster.get("a"), cluster.get("b")), (Ok(Some("1".to_owned())), Ok(None)));
}

#[test]
#[ignore = "slow"]
fn minority_has_no_leader_until_the_partition_heals() {
    let mut cluster = Cluster::servers(3);
    cluster.partition(&[1], &[2, 3]);
    cluster.run(SECOND * 10);
    assert_eq!(cluster.put("a", "1"), Err(Error::NoLeader));
    assert_eq!(cluster.ask(2, put("a", "2")), DONE);
    cluster.heal();
    assert_eq!(cluster.get("a"), Ok(Some("2".to_owned())));
}

#[test]
fn paused_leader_is_replaced_and_answers_afterwards() {
    let mut cluster = Cluster::servers(3);
    let paused = cluster.run_until_leader();
    cluster.pause(paused, SECOND * 10);
    assert!(cluster.run_until(SECOND * 9, |cluster| cluster.leader() != Some(paused)));
    assert_eq!(cluster.ask(cluster.leader().unwrap(), put("a", "1")), DONE);
    let read = cluster.call(paused, get("a", Consistency::Default));
    assert_eq!(cluster.open_calls(), [read]);
    assert_eq!(value(&cluster.wait_for_reply(read)).as_deref(), Some("1"));
}

#[test]
fn call_to_a_killed_agent_gets_no_reply() {
    let mut cluster = Cluster::servers(3);
    let follower = cluster.follower();
    let write = cluster.call(follower, put("a", "1"));
    cluster.kill(follower);
    cluster.power_on(follower);
    cluster.run(SECOND * 10);
    assert_eq!((cluster.open_calls(), cluster.take_reply(write)), (vec![], None));
}

#[test]
#[ignore = "slow"]
fn same_seed_sends_the_same_messages() {
    let messages = |seed| {
        let mut cluster = three_servers(seed);
        cluster.record_messages();
        cluster.power_off(cluster.leader().unwrap());
        cluster.run_until_leader();
        format!("{:?}", cluster.take_messages())
    };
    assert_eq!(messages(7), messages(7));
    assert_ne!(messages(7), messages(8));
}

/// Checks that a violation panics with the name of the violated rule. To cause a violation, the test wipes all servers
/// but keeps their IDs. Raft assumes that disks keep their data, so the servers then commit a conflicting history.
#[test]
#[should_panic(expected = "violation of raft/")]
fn violation_panics_with_its_rule() {
    let mut cluster = Cluster::servers(3);
    assert_eq!(cluster.put("a", "1"), Ok(()));
    (1..=3).for_each(|host| cluster.wipe(host));
    (1..=3).for_each(|host| cluster.start(expecting_server(host, 3)));
    (2..=3).for_each(|host| cluster.join(host, 1));
    cluster.run(SECOND * 10);
}

#[test]
#[should_panic(expected = "there is no host 65")]
fn host_beyond_the_limit_is_refused() {
    Cluster::new(1).start(client(MAX_HOSTS + 1));
}
