//! Tests how long a change of an agent's services and checks waits for the catalog.

use lictor_core::api::agent::Request;
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::time::Duration;
use lictor_sim::Cluster;

use super::guarded::{ME, NODE, ROOT, checked, in_catalog, register, start_cluster};
use crate::support::{DONE, SECOND};

const CHECK: &str = "service:web";
const QUICK: Duration = Duration::from_millis(100);
const MAX_WAIT: Duration = Duration::from_millis(500);

fn update(status: &str, output: &str) -> Request {
    Request::UpdateCheck { id: CHECK.into(), status: status.into(), output: output.into() }
}

/// Returns how long a successful request takes.
fn time(cluster: &mut Cluster, request: Request) -> Duration {
    let start = cluster.now();
    assert_eq!(cluster.ask_as(ME, ROOT, request), DONE);
    cluster.now().since(start)
}

fn status(cluster: &Cluster, check: &str) -> Option<String> {
    cluster.agent(1).store().check(NODE, check).map(|check| check.status.clone())
}

#[test]
fn acknowledged_changes_are_in_the_catalog() {
    let mut cluster = start_cluster(|_| {});
    cluster.set_latency(QUICK / 4..QUICK / 2);
    assert!(time(&mut cluster, register(checked("", "web"))) < MAX_WAIT);
    assert_eq!(in_catalog(&cluster), ["web"]);

    for wanted in [PASSING, CRITICAL] {
        time(&mut cluster, update(wanted, ""));
        assert_eq!(status(&cluster, CHECK).unwrap(), wanted);
    }
    for enable in [true, false] {
        time(&mut cluster, Request::NodeMaintenance { enable, reason: String::new() });
        assert_eq!(status(&cluster, "_node_maintenance").is_some(), enable);
    }

    assert!(time(&mut cluster, Request::DeregisterService { id: "web".into() }) < MAX_WAIT);
    assert!(in_catalog(&cluster).is_empty());
}

#[test]
fn each_outage_delays_only_the_first_real_change() {
    let mut cluster = start_cluster(|_| {});
    time(&mut cluster, register(checked("", "web")));
    for _ in 0..2 {
        cluster.pause(1, SECOND * 2);
        assert!(time(&mut cluster, register(checked("", "web"))) < QUICK);
        assert!(time(&mut cluster, update(CRITICAL, "new output")) < QUICK);
        assert!((MAX_WAIT..MAX_WAIT + QUICK).contains(&time(&mut cluster, update(PASSING, ""))));
        assert!(time(&mut cluster, update(WARNING, "")) < QUICK);

        // A quick write makes calls wait again.
        cluster.run(SECOND * 5);
        time(&mut cluster, update(CRITICAL, ""));
        assert_eq!(status(&cluster, CHECK).unwrap(), CRITICAL);
    }
}

#[test]
fn refused_change_succeeds_and_suspends_waiting() {
    let mut cluster = start_cluster(|_| {});
    let mut service = checked("", "web");
    service.token = "pay".into();
    assert!(time(&mut cluster, register(service)) < QUICK);
    cluster.run(SECOND * 2);

    cluster.pause(1, SECOND * 2);
    assert!(time(&mut cluster, register(checked("", "pay"))) < QUICK);
}
