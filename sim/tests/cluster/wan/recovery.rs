//! Tests that routing between datacenters and keyring operations still work after a server restarts or refutes a claim
//! that it has left.

use lictor_core::api::agent::Request;
use lictor_core::api::keyring;
use lictor_core::api::{Reply, Response};
use lictor_core::config::Config;
use lictor_core::gossip::Key;
use lictor_sim::cluster::in_datacenter;
use lictor_tests::sweep;

use super::{Datacenters as _, joined_datacenters};
use crate::quiet::expecting_server;
use crate::support::SECOND;

fn encrypt(config: &mut Config) {
    config.gossip.encryption.key = Some(Key::new(&[1; 16]).unwrap());
}

fn is_success(reply: &Reply) -> bool {
    matches!(reply, Ok(Response::Keyrings(rings)) if rings.iter().all(|ring| ring.error().is_none()))
}

#[test]
#[ignore = "slow"]
fn server_that_refutes_a_forced_leave_gets_calls_again() {
    let mut cluster = joined_datacenters(1, |_| {});
    cluster.run(SECOND * sweep(10, 60));
    // Pruning server 13 makes server 1 recompute its routes before server 12 can refute the leave.
    cluster.power_off(13);
    cluster.wait_for("server 13 has failed", SECOND * 300, |cluster| cluster.live_servers(1) == 5);
    for (node, prune) in [("n12.dc2", false), ("n13.dc2", true)] {
        cluster.ask(1, Request::ForceLeave { node: node.to_owned(), prune }).unwrap();
    }
    assert_eq!(cluster.agent(1).servers_of("dc2").len(), 1);
    cluster.wait_for("server 12 gets calls", SECOND * 120, |cluster| cluster.agent(1).servers_of("dc2").len() == 2);
}

#[test]
#[ignore = "slow"]
fn keyring_operation_includes_datacenters_discovered_after_it_began() {
    let mut cluster = joined_datacenters(1, encrypt);
    cluster.run(SECOND * 30);
    cluster.restart(1);
    let reply = cluster.ask(1, keyring::Request::List);
    let Ok(Response::Keyrings(rings)) = &reply else { panic!("{reply:?}") };
    assert!(rings.iter().any(|ring| ring.datacenter == "dc2"), "{rings:?}");
}

#[test]
fn keyring_operation_fails_while_a_datacenter_of_the_previous_run_is_missing() {
    let mut cluster = lictor_sim::Cluster::new(1);
    for (host, datacenter) in [(1, "dc1"), (2, "dc2"), (3, "dc3")] {
        let mut config = in_datacenter(datacenter, expecting_server(host, 1));
        encrypt(&mut config);
        cluster.start(config);
    }
    (2..=3).for_each(|host| assert_eq!(cluster.join_wan(host, 1), Ok(Response::Joined(1))));
    cluster.run(SECOND * 120);
    assert!(is_success(&cluster.ask(1, keyring::Request::List)));
    (1..=3).for_each(|host| cluster.power_off(host));
    (1..=2).for_each(|host| cluster.power_on(host));
    cluster.run(SECOND * 30);
    let reply = cluster.ask(1, keyring::Request::List);
    assert!(!is_success(&reply), "{reply:?}");
}
