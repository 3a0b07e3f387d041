//! Tests agents whose newest protocol is below the floor. Such a client agent is simulated by limiting its protocol.

use lictor_core::api::health::{CRITICAL, PASSING};
use lictor_core::api::{Consistency, Error, operator};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::identity::NotReady;
use lictor_core::protocol::Protocol;
use lictor_core::status::{Kind, Level};
use lictor_sim::Cluster;
use lictor_sim::cluster::{client, expecting_server, peer_id};

use crate::support::{ClusterExt as _, DONE, SECOND, get, readiness, three_servers, value, warnings};

const OLD: u64 = 9;

fn start_old_client(cluster: &mut Cluster) {
    cluster.start(Config { protocol: Protocol::V13, ..client(OLD) });
    cluster.join(OLD, 1);
    cluster.run(SECOND * 3);
}

/// Makes a server advertise the release and the protocol of 0.7.0.
fn previous_release(config: &mut Config) {
    config.protocol = Protocol::FLOOR;
    "0.7.0".clone_into(&mut config.settings.version);
}

fn status_of_old_node(cluster: &Cluster) -> String {
    cluster.catalog().remove("n9").unwrap_or_default().0
}

#[test]
fn old_agent_is_refused_named_and_failed_until_it_is_upgraded() {
    let mut cluster = three_servers(1);
    start_old_client(&mut cluster);

    let reply = cluster.put_at(OLD, "k", "v");
    assert!(matches!(&reply, Err(Error::BadQuery(text)) if text.contains("Upgrade to Lictor 0.7.0")), "{reply:?}");
    assert_eq!(value(&cluster.ask(1, get("k", Consistency::Default))), None);
    let [warning] = &warnings(&cluster, 1)[..] else { panic!("{:?}", warnings(&cluster, 1)) };
    assert_eq!((warning.level, warning.kind, &warning.nodes[..]), (Level::Failing, Kind::OldAgent, &["n9".into()][..]));
    cluster.wait_for("the node fails", SECOND * 12, |cluster| status_of_old_node(cluster) == CRITICAL);
    assert_eq!([1, 2, 3].map(|host| readiness(&cluster, host)), [Ok(()), Ok(()), Ok(())]);

    cluster.start(Config { protocol: Protocol::FLOOR, ..client(OLD) });
    cluster.wait_for("the node passes", SECOND * 10, |cluster| status_of_old_node(cluster) == PASSING);
    assert_eq!(cluster.put_at(OLD, "k", "v"), DONE);
    assert_eq!(warnings(&cluster, 1), []);
}

#[test]
#[ignore = "slow"]
fn upgraded_server_is_not_ready_while_an_old_agent_depends_on_the_previous_release() {
    let mut cluster = Cluster::servers_with(2, 3, previous_release);
    start_old_client(&mut cluster);

    // The server must not be ready even before gossip has told it of the old agent.
    cluster.start(expecting_server(1, 3));
    for _ in 0..100 {
        cluster.run(SECOND / 10);
        assert!(matches!(readiness(&cluster, 1), Err(NotReady::OldAgents(_) | NotReady::UnseenOldAgents)));
    }
    assert_eq!(readiness(&cluster, 1), Err(NotReady::OldAgents("n9".to_owned())));

    if cluster.leader() != Some(1) {
        let _ = cluster.ask(2, operator::Request::TransferLeader { to: Some(peer_id(1)) });
    }
    cluster.run(SECOND * 3);
    assert!(matches!(cluster.leader(), Some(2 | 3)), "the upgraded server has kept the leadership");

    cluster.start(client(OLD));
    cluster.wait_for("the server is ready", SECOND * 5, |cluster| readiness(cluster, 1).is_ok());
}

#[test]
#[ignore = "slow"]
fn dead_old_agent_does_not_hold_back_the_upgrade() {
    let mut cluster = Cluster::servers_with(3, 3, previous_release);
    start_old_client(&mut cluster);
    cluster.power_off(OLD);
    cluster.start(expecting_server(1, 3));
    cluster.wait_for("the server is ready", SECOND * 40, |cluster| readiness(cluster, 1).is_ok());
}

#[test]
#[ignore = "slow"]
fn readiness_names_no_node_under_default_deny() {
    let deny = |config: &mut Config| {
        config.acl.datacenter = Some("dc1".to_owned());
        config.acl.by_default = DefaultPolicy::Deny;
    };
    let mut cluster = Cluster::servers_with(4, 3, |config| {
        deny(config);
        if config.id != peer_id(1) {
            previous_release(config);
        }
    });
    let mut config = Config { protocol: Protocol::V13, ..client(OLD) };
    config.gossip.retry_join = vec![lictor_sim::cluster::gossip_address(1).to_string()];
    cluster.start(config);
    cluster.run(SECOND * 3);
    assert!(matches!(readiness(&cluster, 1), Err(NotReady::OldAgents(names)) if !names.contains("n9")));
}

#[test]
fn new_leader_activates_the_floor_although_a_server_is_silent() {
    let mut cluster = Cluster::new(5);
    lictor_sim::cluster::initial_servers(3).into_iter().take(2).for_each(|config| cluster.start(config));
    cluster.run_until_leader();
    assert_eq!(cluster.put_at(1, "k", "v"), DONE);
    assert_eq!(cluster.leading_agent().store().protocol(), Protocol::FLOOR);
}
