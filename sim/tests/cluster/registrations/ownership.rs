//! Tests that a check stays with its service. The random clients cover the requests to an agent and to the catalog.

use lictor_core::api::agent::{CheckDefinition, Definitions, Request, ServiceDefinition};
use lictor_core::api::{Error, Reply};
use lictor_sim::Cluster;

use super::guarded::{ME, NODE, register, start_client, start_cluster};
use super::{service, ttl};
use crate::support::{DONE, SECOND};

/// Returns an instance of `web` with these checks.
fn web(id: &str, checks: &[&str]) -> ServiceDefinition {
    let checks = checks.iter().map(|id| CheckDefinition { id: (*id).to_owned(), ..ttl("alive", 3_600) }).collect();
    ServiceDefinition { token: "web".into(), checks, ..service(id, "web") }
}

fn files(services: impl Into<Vec<ServiceDefinition>>) -> Definitions {
    Definitions { services: services.into(), checks: Vec::new() }
}

fn reload(cluster: &mut Cluster, definitions: Definitions) -> Reply {
    cluster.ask(ME, Request::Redefine(Box::new(definitions)))
}

/// Returns the service under which the catalog lists a check.
fn owner(cluster: &Cluster, check: &str) -> Option<String> {
    cluster.agent(1).store().check(NODE, check).map(|check| check.service_id.clone())
}

#[track_caller]
fn assert_refused(reply: &Reply, part: &str) {
    assert!(matches!(reply, Err(Error::BadDefinition(text)) if text.contains(part)), "{reply:?}");
}

#[test]
fn check_moves_only_after_its_deregistration() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(web("a", &["health"]))), DONE);
    for id in ["health", "HEALTH"] {
        assert_refused(&cluster.ask_as(ME, "web", register(web("b", &[id]))), "already belongs to another service");
    }
    assert_eq!(cluster.agent(ME).local().service("b"), None);

    // The registration supersedes the deregistration before the agent can write the latter to the catalog.
    cluster.stall(ME, SECOND / 10);
    cluster.call_as(ME, "web", Request::DeregisterCheck { id: "health".into() });
    cluster.call_as(ME, "web", register(web("b", &["health"])));
    assert!(cluster.run_until(SECOND * 2, |cluster| owner(cluster, "health").is_some_and(|owner| owner == "b")));
}

#[test]
fn reload_swaps_the_checks_of_two_services_at_once() {
    let mut cluster = start_cluster(|config| config.local.definitions = files([web("a", &["x"]), web("b", &["y"])]));
    assert_eq!(reload(&mut cluster, files([web("a", &["y"]), web("b", &["x"])])), DONE);
    cluster.run(SECOND);
    assert_eq!(["x", "y"].map(|check| owner(&cluster, check).unwrap()), ["b", "a"]);
    assert!(cluster.agent(ME).local().is_in_sync());
}

#[test]
fn reload_refuses_repeated_ids_and_the_id_of_a_clients_check() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(web("client", &["taken"]))), DONE);
    for (services, part) in [
        ([web("a", &[]), web("A", &[])], r#"two services have the ID "A""#),
        ([web("a", &["x"]), web("b", &["X"])], r#"two checks of service "a" and service "b" have the ID "X""#),
        ([web("a", &["x", "x"]), web("b", &[])], r#"two checks of service "a" have the ID "x""#),
        ([web("a", &["taken"]), web("b", &[])], r#""taken" already belongs to another service"#),
    ] {
        assert_refused(&reload(&mut cluster, files(services)), part);
        assert_eq!(cluster.agent(ME).local().services().count(), 1);
    }
    assert_eq!(reload(&mut cluster, files([web("client", &["taken"])])), DONE);
}

#[test]
fn start_renames_a_stored_check_whose_id_the_files_have_taken() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(web("client", &["health"]))), DONE);
    for _ in 0..2 {
        cluster.kill(ME);
        start_client(&mut cluster, |config| config.local.definitions = files([web("file", &["health"])]));
        let owners = ["health", "service:client:health"].map(|check| owner(&cluster, check).unwrap());
        assert_eq!(owners, ["file", "client"]);
        assert_eq!(cluster.agent(ME).local().checks().count(), 2);
    }
}
