//! Tests that the next write of an idle client agent succeeds after a server restart.

use lictor_core::api::Consistency;
use lictor_core::config::DownPolicy;
use lictor_core::io::Input;
use lictor_sim::cluster::address;
use lictor_tests::sweep;

use super::guarded::{CLIENT, ROOT, guarded};
use crate::support::{ClusterExt as _, DONE, SECOND, get, put, three_servers};

#[test]
fn first_write_after_a_restart_of_the_leader_succeeds() {
    for seed in 0..sweep(2, 6) {
        let mut cluster = guarded(seed, DownPolicy::ExtendCache);
        assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "1")), DONE);
        let leader = cluster.leader().unwrap();
        cluster.power_off(leader);
        cluster.restart(leader);
        cluster.run(SECOND * 3);
        if seed % 2 == 0 {
            // The reply to a read does not tell the client agent that the term has changed.
            cluster.ask_as(CLIENT, ROOT, get("k", Consistency::Default)).unwrap();
        }
        assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "2")), DONE, "seed {seed}");
    }
}

#[test]
fn write_waits_for_a_new_leader_after_an_undetected_leader_crash() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "1")), DONE);
    cluster.run(SECOND);
    cluster.power_off(cluster.leader().unwrap());
    assert_eq!(cluster.ask_as(CLIENT, ROOT, put("k", "2")), DONE);
}

#[test]
#[ignore = "slow"]
fn follower_holds_writes_after_its_connection_to_the_leader_closes() {
    for seed in 0..4 {
        let mut cluster = three_servers(seed);
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        assert_eq!(cluster.put_at(follower, "k", "1"), DONE);
        cluster.power_off(leader);
        // The leader's last messages arrive before its connection closes.
        cluster.run(SECOND / 100);
        cluster.input(follower, Input::Disconnected { to: address(leader), unsent: Vec::new() });
        assert_eq!(cluster.put_at(follower, "k", "2"), DONE, "seed {seed}");
    }
}
