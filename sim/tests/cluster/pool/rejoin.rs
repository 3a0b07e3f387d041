//! Tests that an agent at a new address finds its pool, although its first attempts to rejoin are lost.

use lictor_sim::Cluster;
use lictor_sim::cluster::client;

use crate::support::{ClusterExt as _, SECOND, three_servers};

/// Moves a host while the replies to its joins are lost, and checks that its node never fails.
fn move_during_partition(cluster: &mut Cluster, host: u64) {
    for other in (1..=3).filter(|other| *other != host) {
        cluster.cut(other, host);
    }
    let address = cluster.move_host(host);
    cluster.run(SECOND / 10);
    cluster.heal();

    let name = format!("n{host}");
    let has_failed = |cluster: &Cluster| cluster.catalog()[&name].0 != "passing";
    assert!(!cluster.run_until(SECOND * 9, has_failed), "the node of {name} has failed");
    assert_eq!(cluster.leading_agent().gossip().member(&name).unwrap().address, address);
}

#[test]
fn moved_server_keeps_its_node_after_a_lost_join() {
    let mut cluster = three_servers(1);
    let server = cluster.follower();
    move_during_partition(&mut cluster, server);
}

#[test]
#[ignore = "slow"]
fn moved_client_agent_keeps_its_node_after_a_lost_join() {
    let mut cluster = three_servers(1);
    cluster.start(client(4));
    cluster.join(4, 1);
    cluster.run(SECOND * 3);
    move_during_partition(&mut cluster, 4);
}
