//! Tests agents of two releases in one cluster. An agent of the earlier release is simulated by limiting its protocol
//! version. `floor.rs` has the agents that are too old.

use bytes::Bytes;
use lictor_core::api::Error;
use lictor_core::api::snapshot::{self, Step};
use lictor_core::config::Config;
use lictor_core::io::ServerEvent;
use lictor_core::protocol::Protocol;
use lictor_core::store::Store;
use lictor_core::store::image::Encoder;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;
use uuid::Uuid;

use crate::quiet::{client, expecting_server, servers_with, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND};

fn earlier(mut config: Config) -> Config {
    config.protocol = Protocol::FLOOR;
    config
}

/// Starts the agent on host `n` with the new release.
fn upgrade(cluster: &mut Cluster, n: u64) {
    cluster.start(expecting_server(n, 3));
}

fn active_versions(cluster: &Cluster) -> Vec<Protocol> {
    cluster.agents().map(|(_, agent)| agent.store().protocol()).collect()
}

#[test]
fn upgrading_the_last_server_activates_the_new_version() {
    let mut cluster = servers_with(1, 3, |config| config.protocol = Protocol::FLOOR);
    for n in [1, 2] {
        upgrade(&mut cluster, n);
        cluster.run(SECOND * 5);
        assert_eq!(cluster.put_at(n, "k", "v"), DONE);
        assert_eq!(active_versions(&cluster), [Protocol::FLOOR; 3]);
    }
    upgrade(&mut cluster, 3);
    assert!(
        cluster.run_until(SECOND * 5, |cluster| active_versions(cluster) == [Protocol::NEWEST; 3]),
        "{:?}",
        active_versions(&cluster)
    );
    assert_eq!(cluster.put_at(2, "k", "w"), DONE);
}

#[test]
#[ignore = "slow"]
fn missing_server_blocks_the_upgrade_until_it_is_removed() {
    let mut cluster = servers_with(2, 3, |config| config.protocol = Protocol::FLOOR);
    cluster.power_off(3);
    for n in [1, 2] {
        upgrade(&mut cluster, n);
        cluster.run(SECOND * 5);
    }
    assert_eq!(active_versions(&cluster), [Protocol::FLOOR; 2]);
    let remove =
        lictor_core::api::operator::Request::RemovePeer(lictor_core::api::operator::Peer::Id(peer_id(3).0.to_string()));
    assert_eq!(cluster.ask(1, remove), DONE);
    assert!(
        cluster.run_until(SECOND * 5, |cluster| active_versions(cluster) == [Protocol::NEWEST; 2]),
        "{:?}",
        active_versions(&cluster)
    );
    // The removed server restarts with the earlier release.
    cluster.restart(3);
    cluster.run(SECOND * 20);
    assert!(!cluster.members().0.contains(&3) && !cluster.members().1.contains(&3));
    let too_old = ServerEvent::TooOld { name: "n3".into(), knows: Protocol::FLOOR, needed: Protocol::NEWEST };
    assert!(cluster.server_events().any(|(_, event)| *event == too_old));
    upgrade(&mut cluster, 3);
    assert!(
        cluster.run_until(SECOND * 60, |cluster| active_versions(cluster) == [Protocol::NEWEST; 3]),
        "{:?}",
        active_versions(&cluster)
    );
}

#[test]
#[ignore = "slow"]
fn clients_of_a_new_cluster_never_see_the_earlier_version() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed);
        (1..=3).for_each(|n| cluster.start(expecting_server(n, 3)));
        cluster.join(2, 1);
        cluster.join(3, 1);
        assert_eq!(cluster.put_at(1, "k", "v"), DONE);
        assert_eq!(cluster.leading_agent().store().protocol(), Protocol::NEWEST);
    }
}

#[test]
fn client_agent_of_the_earlier_release_keeps_working() {
    let mut cluster = three_servers(3);
    cluster.start(earlier(client(9)));
    cluster.join(9, 1);
    cluster.run(SECOND * 3);
    assert_eq!(active_versions(&cluster)[..3], [Protocol::NEWEST; 3]);
    assert_eq!(cluster.put_at(9, "k", "v"), DONE);
}

#[test]
fn restore_rejects_a_newer_archive_and_never_changes_the_active_version() {
    let image_of = |protocol| {
        let mut store = Store::default();
        store.note_applied(lictor_core::id::Index(1));
        store.apply(lictor_core::id::Index(2), lictor_core::store::Command::Upgrade { to: protocol });
        Encoder::new(Bytes::new(), store, 1000).collect::<Vec<_>>()
    };
    let restore = |cluster: &mut Cluster, image: Vec<Bytes>| {
        let (id, pieces) = (Uuid::from_u128(cluster.rng().u64().into()), u32::try_from(image.len()).unwrap());
        let steps = (0..).zip(image).map(|(number, bytes)| Step::Piece { number, bytes });
        steps
            .chain([Step::Finish { pieces }])
            .map(|step| cluster.ask(1, snapshot::Request::Restore { id, step }))
            .find(Result::is_err)
            .unwrap_or(DONE)
    };
    let mut cluster = servers_with(4, 3, |config| config.protocol = Protocol::FLOOR);
    // The new release must reject the same archives as the earlier release.
    upgrade(&mut cluster, 1);
    cluster.run(SECOND * 5);
    let refused = restore(&mut cluster, image_of(Protocol::NEWEST));
    let newest = format!("protocol version {}", Protocol::NEWEST);
    assert!(matches!(&refused, Err(Error::MalformedImage(why)) if why.contains(&newest)), "{refused:?}");
    assert_eq!(restore(&mut cluster, image_of(Protocol::FLOOR)), DONE);
    for n in [2, 3] {
        upgrade(&mut cluster, n);
        cluster.run(SECOND * 5);
    }
    assert_eq!(active_versions(&cluster), [Protocol::NEWEST; 3]);
    assert_eq!(restore(&mut cluster, image_of(Protocol::FLOOR)), DONE);
    assert_eq!(active_versions(&cluster), [Protocol::NEWEST; 3]);
}
