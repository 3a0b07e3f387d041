//! Tests the nodes and sessions that a snapshot brings back after their machines have gone.

use lictor_core::api::agent;
use lictor_core::config::Config;
use lictor_core::id::{PeerId, SessionId};
use lictor_core::protocol::Protocol;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;
use uuid::Uuid;

use super::absent_agents::{create_session, start_namesake, with_holder, write_node_id};
use super::restores::{restore, save};
use crate::quiet::{client, servers_with, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND};

/// Starts three servers, the client agent `n9` with a session, and the client agent `n7`.
fn with_two_agents() -> (Cluster, SessionId) {
    let (mut cluster, id) = with_holder(1);
    cluster.start(client(7));
    cluster.join(7, 1);
    cluster.run(SECOND * 3);
    (cluster, id)
}

/// Replaces the machine `n9` with one that has another ID, and returns a session of the new machine.
fn replace_holder(cluster: &mut Cluster) -> SessionId {
    cluster.wipe(9);
    start_namesake(cluster, 9);
    cluster.run(SECOND * 20);
    create_session(cluster, 9)
}

/// Restarts the servers, so that none remembers who has held a name.
fn restart_servers(cluster: &mut Cluster) {
    (1..=3).for_each(|host| cluster.restart(host));
    cluster.run_until_leader();
}

fn agent_of(cluster: &Cluster, id: SessionId) -> Option<PeerId> {
    cluster.leading_agent().store().session(id).and_then(|session| session.agent)
}

#[test]
#[ignore = "slow"]
fn removed_machine_fails_soon_after_a_restore() {
    let (mut cluster, id) = with_two_agents();
    let steps = save(&mut cluster);
    cluster.power_off(9);
    cluster.run(SECOND * 15);
    assert_eq!(cluster.ask(1, agent::Request::ForceLeave { node: "n9".into(), prune: true }), DONE);
    cluster.run(SECOND * 15);

    assert_eq!(restore(&mut cluster, Uuid::from_u128(1), &steps), DONE);
    cluster.run(SECOND * 20);
    assert!(!cluster.session_is_gone(id), "the machine may be booting");
    cluster.wait_for("the session ends", SECOND * 25, |cluster| cluster.session_is_gone(id));
    assert_eq!(["n7", "n9"].map(|node| cluster.catalog()[node].0.clone()), ["passing", "critical"]);
}

#[test]
#[ignore = "slow"]
fn restore_onto_new_servers_keeps_its_longer_grace() {
    let (mut old, id) = with_two_agents();
    let steps = save(&mut old);
    let mut cluster = three_servers(2);
    assert_eq!(restore(&mut cluster, Uuid::from_u128(1), &steps), DONE);
    cluster.run(SECOND * 55);
    assert!(!cluster.session_is_gone(id));
}

#[test]
#[ignore = "slow"]
fn restore_ends_only_the_sessions_of_replaced_machines() {
    let (mut cluster, replaced) = with_two_agents();
    let restarted = create_session(&mut cluster, 7);
    let healthy = create_session(&mut cluster, 2);
    let steps = save(&mut cluster);

    replace_holder(&mut cluster);
    cluster.restart(7);
    restart_servers(&mut cluster);
    cluster.run(SECOND * 5);
    assert_eq!(restore(&mut cluster, Uuid::from_u128(1), &steps), DONE);
    cluster.wait_for("the replaced machine's session ends", SECOND * 5, |cluster| cluster.session_is_gone(replaced));

    let new = create_session(&mut cluster, 9);
    cluster.run(SECOND * 70);
    assert_eq!([restarted, healthy, new].map(|id| agent_of(&cluster, id)), [7, 2, 8].map(|it| Some(peer_id(it))));
}

#[test]
#[ignore = "slow"]
fn session_survives_the_restore_of_a_node_id_that_a_client_wrote() {
    let (mut cluster, id) = with_holder(1);
    write_node_id(&mut cluster, peer_id(7).0.to_string());
    let later = create_session(&mut cluster, 9);
    let steps = save(&mut cluster);

    restart_servers(&mut cluster);
    assert_eq!(restore(&mut cluster, Uuid::from_u128(1), &steps), DONE);
    cluster.run(SECOND * 70);
    assert_eq!([id, later].map(|id| agent_of(&cluster, id)), [Some(peer_id(9)); 2]);
}

#[test]
fn session_from_protocol_14_gets_its_agent_at_the_upgrade() {
    let mut cluster = servers_with(1, 3, |config| config.protocol = Protocol::V14);
    cluster.start(client(9));
    cluster.join(9, 1);
    cluster.run(SECOND * 3);
    let id = create_session(&mut cluster, 9);
    assert_eq!(agent_of(&cluster, id), None);

    for host in 1..=3 {
        let config = Config::clone(cluster.agent(host).view().config());
        cluster.power_off(host);
        cluster.start(Config { protocol: Protocol::NEWEST, ..config });
    }
    cluster.run_until_leader();
    cluster.wait_for("the session gets its agent", SECOND * 15, |cluster| agent_of(cluster, id) == Some(peer_id(9)));

    let steps = save(&mut cluster);
    replace_holder(&mut cluster);
    restart_servers(&mut cluster);
    cluster.run(SECOND * 5);
    assert_eq!(restore(&mut cluster, Uuid::from_u128(1), &steps), DONE);
    cluster.wait_for("the session ends", SECOND * 5, |cluster| cluster.session_is_gone(id));
}
