//! Tests of servers under default deny that have no reason to trust another server.

use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::config::{Acl, AllowedNetworks, Config, DefaultPolicy};
use lictor_core::raft::Configuration;
use lictor_core::trust::Enforcement;
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, peer_id};

use super::guarded::ROOT;
use crate::quiet::{client, expecting_server};
use crate::support::{ClusterExt as _, SECOND};

const LONE: u64 = 1;
const CLIENT: u64 = 2;
const STRANGER: u64 = 3;

/// Returns a server under default deny that lists no networks.
fn guarded_server(host: u64, expect: u32, peer_tls: Enforcement) -> Config {
    let root = Some(ROOT.to_owned());
    let acl = Acl {
        datacenter: Some("dc1".to_owned()),
        by_default: DefaultPolicy::Deny,
        master_token: root.clone(),
        token: root,
        ..Acl::default()
    };
    Config { acl, networks: AllowedNetworks::default(), peer_tls, ..expecting_server(host, expect) }
}

/// Starts a lone server, a client agent, and a second server that joins the client agent.
fn with_stranger(peer_tls: Enforcement) -> (Cluster, Config) {
    let bootstrap = Some(Configuration::new([(peer_id(LONE), address(LONE))]));
    let lone = Config { bootstrap, ..guarded_server(LONE, 0, peer_tls) };

    let mut cluster = Cluster::new(1);
    cluster.start(lone.clone());
    cluster.start(Config { acl: lone.acl.clone(), ..client(CLIENT) });
    cluster.start(expecting_server(STRANGER, 0));
    cluster.run_until_leader();
    cluster.join(CLIENT, LONE);
    cluster.join(STRANGER, CLIENT);
    (cluster, lone)
}

fn has_data(cluster: &Cluster) -> bool {
    cluster.agent(STRANGER).store().index().0 > 0
}

#[test]
#[ignore = "slow"]
fn lone_server_ignores_a_server_that_its_client_agent_knows() {
    // A certificate that is not required of peers protects nothing.
    for peer_tls in [Enforcement::Off, Enforcement::Pending] {
        let (mut cluster, _) = with_stranger(peer_tls);
        assert!(!cluster.run_until(SECOND * 90, has_data));
        assert_eq!([LONE, CLIENT].map(|host| cluster.agent(host).gossip().live()), [2, 3]);
        assert!(cluster.agent(LONE).store().node("n3").is_none());
        assert!(cluster.put_at(CLIENT, "a", "1").is_ok());
    }
}

#[test]
fn client_agent_sends_no_call_to_a_server_that_is_shut_out() {
    let (mut cluster, _) = with_stranger(Enforcement::Off);
    cluster.run(SECOND * 10);
    cluster.power_off(LONE);
    cluster.record_messages();
    for _ in 0..2 {
        assert!(cluster.put_at(CLIENT, "a", "1").is_err());
        cluster.run(SECOND * 60);
        cluster.restart(CLIENT);
    }
    let messages = cluster.take_messages();
    assert!(messages.iter().any(|(_, envelope)| envelope.from == peer_id(CLIENT)));
    assert!(messages.iter().all(|(_, envelope)| envelope.to != peer_id(STRANGER)));
}

#[test]
fn cluster_adds_no_server_until_its_tls_is_enforced() {
    let mut cluster = Cluster::new(1);
    let pending = |host| guarded_server(host, 2, Enforcement::Pending);
    [1, 2].into_iter().for_each(|host| cluster.start(pending(host)));
    cluster.join(2, 1);
    cluster.run_until_leader();
    cluster.start(expecting_server(STRANGER, 0));
    cluster.join(STRANGER, 1);
    assert!(!cluster.run_until(SECOND * 90, has_data));

    for host in [1, 2] {
        let enforced = Config { peer_tls: Enforcement::On, ..pending(host) };
        cluster.ask(host, Request::Reconfigure(Box::new(Reloadable::of(&enforced)))).unwrap();
    }
    assert!(cluster.run_until(SECOND * 90, has_data));
}

#[test]
fn enforcing_tls_by_a_reload_admits_the_server() {
    let (mut cluster, mut lone) = with_stranger(Enforcement::Pending);
    cluster.run(SECOND * 10);
    lone.peer_tls = Enforcement::On;
    cluster.ask(LONE, Request::Reconfigure(Box::new(Reloadable::of(&lone)))).unwrap();
    assert!(cluster.run_until(SECOND * 90, has_data));
}
