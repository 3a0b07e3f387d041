//! Tests the races after which an agent compares its registrations with the catalog ahead of schedule.

use lictor_core::api::agent::{CheckDefinition, Request};
use lictor_core::gossip::Status;
use lictor_core::rpc::Body;
use lictor_sim::Cluster;

use super::guarded::{ME, NODE, client_config, register, start_cluster};
use super::{service, ttl};
use crate::support::{DONE, SECOND};

fn register_check(service: &str) -> Request {
    Request::RegisterCheck(Box::new(CheckDefinition { service_id: service.to_owned(), ..ttl("roaming", 600) }))
}

/// Starts a cluster whose client agent has the services `a` and `b`, and a check of `a`.
fn with_two_services() -> Cluster {
    let mut cluster = start_cluster(|_| {});
    for request in [register(service("a", "web")), register(service("b", "web")), register_check("a")] {
        assert_eq!(cluster.ask_as(ME, "web", request), DONE);
    }
    cluster.run(SECOND * 5);
    assert!(has_check(&cluster));
    cluster
}

fn has_check(cluster: &Cluster) -> bool {
    cluster.agent(1).store().check(NODE, "roaming").is_some()
}

/// Returns the number of requests that the client agent has sent since the last call.
fn requests(cluster: &mut Cluster) -> usize {
    cluster.take_messages().iter().filter(|(_, envelope)| matches!(envelope.body, Body::Forward(_))).count()
}

#[test]
fn check_that_moves_to_a_service_leaves_the_catalog_with_that_service() {
    let mut cluster = with_two_services();
    cluster.stall(ME, SECOND / 10);
    cluster.call_as(ME, "web", Request::DeregisterCheck { id: "roaming".to_owned() });
    cluster.call_as(ME, "web", register_check("b"));
    cluster.call_as(ME, "web", Request::DeregisterService { id: "b".to_owned() });
    assert!(cluster.run_until(SECOND * 2, |cluster| !has_check(cluster)));
}

#[test]
fn service_with_a_confirmed_check_is_removed_without_a_comparison() {
    let mut cluster = with_two_services();
    cluster.record_messages();
    assert_eq!(cluster.ask_as(ME, "web", Request::DeregisterService { id: "a".to_owned() }), DONE);
    cluster.run(SECOND * 3);
    assert!(!has_check(&cluster));
    assert_eq!(requests(&mut cluster), 1);
}

#[test]
fn agent_that_returns_before_its_leave_is_committed_registers_its_services_again() {
    let mut cluster = with_two_services();
    cluster.delay_disk(1, SECOND / 2);
    cluster.call_as(ME, "operator", Request::Leave);
    let has_left = |cluster: &Cluster| cluster.agent(1).gossip().member(NODE).unwrap().status() == Status::Left;
    assert!(cluster.run_until(SECOND * 10, has_left));
    cluster.kill(ME);
    cluster.start(client_config());
    cluster.join(ME, 1);

    let is_listed = |cluster: &Cluster| cluster.agent(1).store().service(NODE, "a").is_some();
    assert!(is_listed(&cluster));
    assert!(cluster.run_until(SECOND * 2, |cluster| !is_listed(cluster)));
    assert!(cluster.run_until(SECOND * 5, is_listed));
}
