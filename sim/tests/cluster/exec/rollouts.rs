//! Tests of node selection by service and metadata, dry runs, and rollouts that wait for health checks.

use lictor_core::api::agent::{self, CheckDefinition, ServiceDefinition};
use lictor_core::io::CheckResult;

use super::*;
use crate::support::DONE;

fn ttl_check() -> CheckDefinition {
    CheckDefinition {
        id: "up".to_owned(),
        ttl: SECOND * 3600,
        status: "passing".to_owned(),
        ..CheckDefinition::default()
    }
}

fn register(cluster: &mut Cluster, host: u64, name: &str, checks: Vec<CheckDefinition>) {
    let (id, name, tags) = (format!("{name}-1"), name.to_owned(), Some(vec![format!("tag-{host}")]));
    let service = ServiceDefinition { id, name, tags, checks, token: ROOT.to_owned(), ..ServiceDefinition::default() };
    cluster.ask_as(host, ROOT, agent::Request::RegisterService(Box::new(service))).unwrap();
    cluster.run(SECOND * 2);
}

fn update(cluster: &mut Cluster, host: u64, status: &str) {
    cluster.run(SECOND / 100);
    let update = agent::Request::UpdateCheck { id: "up".to_owned(), status: status.to_owned(), output: String::new() };
    assert_eq!(cluster.ask_as(host, ROOT, update), DONE);
}

fn gated(max_failures: usize) -> Options {
    Options { service_name: "web".to_owned(), wait_healthy: Some(SECOND * 20), max_failures, ..as_root() }
}

fn with_web(seed: u64) -> Cluster {
    let mut cluster = cluster_with(seed, |_, _| {});
    for host in NODES {
        register(&mut cluster, host, "web", vec![ttl_check()]);
        update(&mut cluster, host, "passing");
    }
    cluster
}

#[test]
fn dry_run_lists_the_selected_nodes_and_writes_nothing() {
    let mut cluster =
        cluster_with(1, |host, config| config.local.node_meta = [("rack".to_owned(), (host % 2).to_string())].into());
    for (host, name) in [(7, "web"), (8, "web"), (9, "webhooks")] {
        register(&mut cluster, host, name, Vec::new());
    }
    let web = || Options { service_name: "web".to_owned(), ..as_root() };
    for (options, expected) in [
        (web(), &["n7", "n8"][..]),
        (Options { tag: "-8$".to_owned(), ..web() }, &["n8"]),
        (Options { filter: "Node.Meta.rack == \"1\"".to_owned(), ..web() }, &["n7"]),
        (Options { node_meta: [("rack".to_owned(), "1".to_owned())].into(), ..as_root() }, &["n7", "n9"]),
        (Options { filter: "Meta.rack == \"1\"".to_owned(), node: "9".to_owned(), ..as_root() }, &["n9"]),
    ] {
        let mut job = Job::new(shell(), Options { dry_run: true, ..options });
        assert_eq!(job.finish(&mut cluster), Outcome::Success);
        assert!(
            matches!(&job.events[0], CoordinatorEvent::Expected { nodes, .. } if nodes == expected),
            "{:?}",
            job.events
        );
        assert_eq!(job.requests.len(), 3, "the agent, the members and the selection: {:?}", job.requests);
    }
    assert_eq!(
        Job::new(shell(), Options { service_name: "wbe".to_owned(), ..as_root() }).finish(&mut cluster),
        Outcome::Failed
    );
}

#[test]
fn next_node_waits_for_a_check_result_after_the_command() {
    let mut cluster = with_web(2);
    let mut job = Job::new(deploy("1"), gated(0));
    for host in NODES {
        let run = job.next_start(&mut cluster);
        assert_eq!(run.0, host);
        update(&mut cluster, host, "passing");
        exit(&mut cluster, run, 0);
        job.assert_nothing_starts(&mut cluster, SECOND * 6);
        update(&mut cluster, host, "warning");
        job.assert_nothing_starts(&mut cluster, SECOND * 6);
        update(&mut cluster, host, "passing");
    }
    assert_eq!((job.finish(&mut cluster), job.summary().succeeded()), (Outcome::Success, 3));
}

#[test]
fn check_run_that_began_before_the_command_ended_does_not_count() {
    let mut cluster = cluster_with(3, |_, _| {});
    let check = CheckDefinition { tcp: "localhost:80".to_owned(), interval: SECOND, ..CheckDefinition::default() };
    register(&mut cluster, 7, "web", vec![check]);
    let pass = |cluster: &mut Cluster| {
        let (_, run) = cluster.take_check_runs().pop().expect("a check is running");
        cluster.input(7, Input::CheckDone { id: run.id, finding: CheckResult::Connected });
    };
    let mut job = Job::new(shell(), gated(0));
    let run = job.next_start(&mut cluster);
    exit(&mut cluster, run, 0);
    pass(&mut cluster);
    assert!(!job.run_until(&mut cluster, SECOND * 3, |job, _| job.coordinator.outcome().is_some()), "{:?}", job.events);
    pass(&mut cluster);
    assert_eq!(job.finish(&mut cluster), Outcome::Success);
}

#[test]
fn rollout_stops_after_exceeding_max_failures() {
    let mut cluster = with_web(4);
    let mut job = Job::new(shell(), gated(1));
    let first = job.next_start(&mut cluster);
    exit(&mut cluster, first, 0);
    update(&mut cluster, 7, "critical");
    job.assert_nothing_starts(&mut cluster, SECOND * 19);
    let second = job.next_start(&mut cluster);
    exit(&mut cluster, second, 3);
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert_eq!(job.statuses(), [("n7", NodeStatus::Unhealthy), ("n8", NodeStatus::Failed)]);
    assert!(job.summary().results[0].reason.ends_with("the check \"up\" is critical"), "{:?}", job.summary());
    assert_eq!(job.skipped(), [("n9", "rollout stopped")]);
    assert!(!has_started(&cluster));
}

#[test]
fn service_without_checks_is_not_restarted() {
    let mut cluster = cluster_with(5, |_, _| {});
    register(&mut cluster, 7, "web", Vec::new());
    let mut job = Job::new(shell(), gated(0));
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert!(job.summary().results[0].reason.contains("has no health check"), "{:?}", job.summary());
    assert!(!has_started(&cluster));
}
