//! Tests a machine that returns after another one has taken its name.

use lictor_core::api::agent::{Request, ServiceDefinition};
use lictor_core::api::catalog::{self, Deregistration};
use lictor_core::id::SessionId;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;
use lictor_tests::sweep;

use super::absent_agents::{create_session, start_namesake, with_holder, write_node_id};
use crate::support::{ClusterExt as _, DONE, SECOND};

fn register(cluster: &mut Cluster, host: u64, name: &str) {
    let service = ServiceDefinition { name: name.into(), ..ServiceDefinition::default() };
    assert_eq!(cluster.ask(host, Request::RegisterService(Box::new(service))), DONE);
}

/// Returns whether the node `n9` has the ID of this host and exactly this service.
fn belongs_to(cluster: &Cluster, host: u64, service: &str) -> bool {
    let store = cluster.leading_agent().store();
    store.node("n9").is_some_and(|node| node.id == peer_id(host).0.to_string())
        && store.services_of("n9").map(|it| it.name.as_str()).eq([service])
}

/// Cuts off host 9 with the service `old`, and replaces it with host 8, which has the service `new`.
fn replaced(seed: u64) -> Cluster {
    let (mut cluster, _) = with_holder(seed);
    register(&mut cluster, 9, "old");
    cluster.isolate(9);
    cluster.run(SECOND * 15);

    start_namesake(&mut cluster, 8);
    cluster.partition(&[8], &[9]);
    register(&mut cluster, 8, "new");
    cluster.wait_for("the replacement is registered", SECOND * 3, |cluster| belongs_to(cluster, 8, "new"));
    cluster.run(SECOND * 5);
    cluster
}

#[test]
#[ignore = "slow"]
fn returned_machine_changes_nothing_of_its_replacement() {
    for seed in 0..sweep(1, 12) {
        let mut cluster = replaced(seed);
        let session = create_session(&mut cluster, 8);
        cluster.heal();
        cluster.partition(&[8], &[9]);
        cluster.call(9, Request::DeregisterService { id: "old".into() });
        assert!(!cluster.run_until(SECOND * 70, |cluster| !belongs_to(cluster, 8, "new")), "seed {seed}");
        assert!(!cluster.session_is_gone(session), "seed {seed}");
    }
}

#[test]
fn returned_machine_passes_on_the_writes_of_its_clients() {
    let mut cluster = replaced(1);
    cluster.heal();
    cluster.partition(&[8], &[9]);
    let removal = Deregistration { node: "n9".into(), service_id: "new".into(), ..Deregistration::default() };
    assert_eq!(cluster.ask(9, catalog::Request::Deregister(removal)), DONE);
}

#[test]
#[ignore = "slow"]
fn returned_machine_gets_its_name_back_once_the_replacement_is_gone() {
    let mut cluster = replaced(1);
    cluster.heal();
    cluster.partition(&[8], &[9]);
    cluster.run(SECOND * 5);
    cluster.power_off(8);
    cluster.wait_for("the old machine is registered", SECOND * 120, |cluster| belongs_to(cluster, 9, "old"));
}

/// Cuts off host 9, and lets host 8 take its node before gossip has failed host 9. Returns a session of host 8.
fn replaced_early(seed: u64) -> (Cluster, SessionId) {
    let (mut cluster, _) = with_holder(seed);
    register(&mut cluster, 9, "old");
    cluster.isolate(9);
    start_namesake(&mut cluster, 8);
    cluster.partition(&[8], &[9]);
    register(&mut cluster, 8, "new");
    let session = create_session(&mut cluster, 8);
    (cluster, session)
}

#[test]
#[ignore = "slow"]
fn replacement_that_gossip_never_admits_loses_its_sessions() {
    for seed in 0..sweep(2, 12) {
        let (mut cluster, orphan) = replaced_early(seed);
        cluster.power_off(8);
        cluster.heal();
        cluster.wait_for("the old machine is registered", SECOND * 120, |cluster| belongs_to(cluster, 9, "old"));
        assert!(cluster.session_is_gone(orphan), "seed {seed}");

        let session = create_session(&mut cluster, 9);
        cluster.run(SECOND * 70);
        assert!(!cluster.session_is_gone(session), "seed {seed}");
    }
}

#[test]
fn client_that_writes_the_previous_id_ends_no_session_of_the_replacement() {
    let (mut cluster, session) = replaced_early(1);
    write_node_id(&mut cluster, peer_id(9).0.to_string());
    assert!(!cluster.session_is_gone(session));
}
