//! Tests the nodes and sessions that a snapshot brings back after their machines have gone.

use lictor_core::api::{agent, session};
use lictor_core::id::SessionId;
use lictor_core::status::{Kind, Level, Warning};
use lictor_sim::Cluster;
use uuid::Uuid;

use super::absent_agents::{start_namesake, with_holder};
use super::restores::{restore, save};
use crate::quiet::{client, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND, run_inspected, warnings};

/// Starts three servers, the client agent `n9` with a session, and the client agent `n7`.
fn with_two_agents() -> (Cluster, SessionId) {
    let (mut cluster, id) = with_holder(1);
    cluster.start(client(7));
    cluster.join(7, 1);
    cluster.run(SECOND * 3);
    (cluster, id)
}

fn session_warnings(cluster: &Cluster) -> Vec<Warning> {
    warnings(cluster, 1).into_iter().filter(|warning| warning.kind == Kind::RestoredSessions).collect()
}

#[test]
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
fn restore_onto_new_servers_keeps_its_longer_grace() {
    let (mut old, id) = with_two_agents();
    let steps = save(&mut old);
    let mut cluster = three_servers(2);
    assert_eq!(restore(&mut cluster, Uuid::from_u128(1), &steps), DONE);
    cluster.run(SECOND * 55);
    assert!(!cluster.session_is_gone(id));
}

#[test]
fn status_names_a_restored_session_of_a_replaced_machine_until_it_ends() {
    let (mut cluster, id) = with_holder(1);
    let steps = save(&mut cluster);
    assert_eq!(restore(&mut cluster, Uuid::from_u128(1), &steps), DONE);
    run_inspected(&mut cluster, 15);
    assert_eq!(session_warnings(&cluster), []);

    cluster.wipe(9);
    start_namesake(&mut cluster, 9);
    cluster.run(SECOND * 20);
    // A new process does not remember who held the name.
    (1..=3).for_each(|host| cluster.restart(host));
    cluster.run_until_leader();
    assert_eq!(restore(&mut cluster, Uuid::from_u128(2), &steps), DONE);
    run_inspected(&mut cluster, 30);
    assert!(!cluster.session_is_gone(id));
    let found = session_warnings(&cluster);
    assert!(matches!(&found[..], [it] if it.level == Level::Warning && it.text.contains("Node n9")), "{found:?}");

    assert_eq!(cluster.ask(1, session::Request::Destroy { id: id.to_string() }), DONE);
    run_inspected(&mut cluster, 30);
    assert_eq!(session_warnings(&cluster), []);
}
