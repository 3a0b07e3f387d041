//! A server that has restarted does not fail the writes of idle client agents.

use lictor_core::api::Consistency;
use lictor_core::config::DownPolicy;
use lictor_core::io::Input;
use lictor_sim::cluster::address;

use super::guarded::{CLIENT, ROOT, guarded};
use crate::support::{ClusterExt as _, DONE, SECOND, get, put, three_servers};

#[test]
fn first_write_after_a_restart_of_the_leader_succeeds() {
    for seed in 0..6 {
        let mut cluster = guarded(seed, DownPolicy::ExtendCache);
        assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "1")), DONE);
        let leader = cluster.leader().unwrap();
        cluster.power_off(leader);
        cluster.restart(leader);
        cluster.run(SECOND * 3);
        if seed % 2 == 0 {
            // A read does not show that the term has changed.
            cluster.ask_as(CLIENT, ROOT, get("k", Consistency::Default)).unwrap();
        }
        assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "2")), DONE, "seed {seed}");
    }
}

#[test]
fn write_waits_for_the_successor_of_a_leader_that_died_unnoticed() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "1")), DONE);
    cluster.run(SECOND);
    cluster.power_off(cluster.leader().unwrap());
    assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "2")), DONE);
}

#[test]
fn follower_holds_writes_once_its_connection_to_the_leader_has_ended() {
    for seed in 0..4 {
        let mut cluster = three_servers(seed);
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        assert_eq!(cluster.put_at(follower, "k", "1"), DONE);
        cluster.power_off(leader);
        // The leader's last messages arrive before the end of its connection.
        cluster.run(SECOND / 100);
        cluster.input(follower, Input::Disconnected { to: address(leader), unsent: Vec::new() });
        assert_eq!(cluster.put_at(follower, "k", "2"), DONE, "seed {seed}");
    }
}
