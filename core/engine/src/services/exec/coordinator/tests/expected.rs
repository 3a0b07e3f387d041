//! Tests of jobs that select nodes by service, and of jobs that match no node.

use super::*;

fn by_service(service: &str) -> Options {
    Options { service: service.into(), ..Options::default() }
}

#[test]
fn services_are_looked_up_in_the_catalog() {
    let world = World::new("uptime", by_service("^web-b$")).run();
    assert!(
        world.has_reported(&CoordinatorEvent::Expected { nodes: vec!["b".into()], certain: true }),
        "{:?}",
        world.events
    );
}

/// Checks that the coordinator waits for a node that ACLs hide from the service lookup. The token cannot read the
/// service on node `b`, and `b` acknowledges the job late.
#[test]
fn list_by_service_is_uncertain_under_access_control() {
    let late = [(900, Action::Acknowledge), (950, Action::Exit(3))];
    let mut world = World::new("uptime", by_service("^web")).plain("a", 50, 0).node("b", &late);
    (world.acl_datacenter, world.hidden) = ("dc1", vec!["b"]);
    let world = world.run();
    let expected = CoordinatorEvent::Expected { nodes: vec!["a".into()], certain: false };
    assert!(world.has_reported(&expected), "{:?}", world.events);
    assert_eq!((world.summary().completed, world.coordinator.outcome()), (2, Some(Outcome::Unsuccessful)));

    let mut world = World::new("uptime", Options::default()).plain("a", 50, 0).plain("b", 50, 0);
    world.acl_datacenter = "dc1";
    assert_eq!(ms(world.run().ended), 350, "without a filter by service, the members are the list");
}

#[test]
fn unresponsive_node_is_reported_in_a_large_service_selection() {
    let mut world = World::new("uptime", by_service("^web(|-a|-n599)$")).plain("a", 50, 0);
    world.members.extend((0..600).map(|number| &*format!("n{number}").leak()));
    world.counted = world.members.len();
    world.exec_tags = BTreeMap::from([("a", true), ("n599", true)]);
    let world = world.run();
    assert_eq!(world.summary().silent, ["n599"]);
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Unsuccessful));
}

#[test]
fn failed_lookup_of_services_keeps_the_nodes_that_were_found() {
    let failing = |options| {
        let mut world = World::new("uptime", options).plain("b", 50, 0);
        world.exec_tags = BTreeMap::from([("a", true), ("b", true)]);
        world.failing = Some(("Node { name: \"b\"", true));
        world.run()
    };
    let world = failing(by_service("^web"));
    let expected = CoordinatorEvent::Expected { nodes: vec!["a".into()], certain: false };
    assert!(world.has_reported(&expected), "{:?}", world.events);
    assert_eq!((world.summary().silent, world.coordinator.outcome()), (vec!["a".into()], Some(Outcome::Unsuccessful)));
    let world = failing(Options { max_parallel: Some(1), ..by_service("^web") });
    assert!(world.failure().starts_with("cannot list the target nodes"), "{}", world.failure());
}

#[test]
fn rollout_without_matching_nodes_fails() {
    let rollout = |options: Options| {
        let mut world = World::new("uptime", Options { max_parallel: Some(1), ..options });
        (world.acl_datacenter, world.hidden) = ("dc1", vec!["a", "b"]);
        world
    };
    let named = rollout(Options { node: "nosuch".into(), ..Options::default() });
    let mut disabled = rollout(Options::default());
    disabled.exec_tags = BTreeMap::from([("a", false), ("b", false)]);
    for (world, problem, needed) in [
        (named, "matches the filters", "node:read"),
        (disabled, "was found", "node:read"),
        (rollout(by_service("^web")), "matches the filters", "node:read and service:read"),
    ] {
        let world = world.run();
        let why = format!("no live node with remote exec enabled {problem}; with ACLs, the token needs {needed}");
        assert_eq!((world.failure(), world.coordinator.outcome()), (&*why, Some(Outcome::Failed)));
        assert!(world.fired.is_empty(), "{:?}", world.fired);
    }
}
