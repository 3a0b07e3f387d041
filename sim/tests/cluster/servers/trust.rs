//! Tests of a lone server under default deny, which has no reason to trust another server.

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

/// Starts a lone server, a client agent, and a second server that joins the client agent.
fn with_stranger(peer_tls: Enforcement) -> (Cluster, Config) {
    let root = Some(ROOT.to_owned());
    let acl = Acl {
        datacenter: Some("dc1".to_owned()),
        by_default: DefaultPolicy::Deny,
        master_token: root.clone(),
        token: root,
        ..Acl::default()
    };
    let lone = Config {
        acl: acl.clone(),
        bootstrap: Some(Configuration::new([(peer_id(LONE), address(LONE))])),
        networks: AllowedNetworks::default(),
        peer_tls,
        ..expecting_server(LONE, 0)
    };

    let mut cluster = Cluster::new(1);
    cluster.start(lone.clone());
    cluster.start(Config { acl, ..client(CLIENT) });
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
fn enforcing_tls_by_a_reload_admits_the_server() {
    let (mut cluster, mut lone) = with_stranger(Enforcement::Pending);
    cluster.run(SECOND * 10);
    lone.peer_tls = Enforcement::On;
    cluster.ask(LONE, Request::Reconfigure(Box::new(Reloadable::of(&lone)))).unwrap();
    assert!(cluster.run_until(SECOND * 90, has_data));
}
