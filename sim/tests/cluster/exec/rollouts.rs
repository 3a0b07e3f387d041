//! Tests of node selection by service and metadata, dry runs, and rollouts that wait for health checks.

use lictor_core::api::agent::{self, CheckDefinition, ServiceDefinition};
use lictor_core::api::kv;
use lictor_core::exec::coordinator::Canary;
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
#[ignore = "slow"]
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

/// Expects the command to start on `host`, and lets it succeed.
#[track_caller]
fn succeed(job: &mut Job, cluster: &mut Cluster, host: u64) {
    let run = job.next_start(cluster);
    assert_eq!(run.0, host);
    exit(cluster, run, 0);
    update(cluster, host, "passing");
}

#[test]
#[ignore = "slow"]
fn finished_node_that_turns_unhealthy_counts_as_a_failure() {
    for (max_failures, canary, continues) in [(0, None, false), (1, Some(Canary::Nodes(1)), false), (1, None, true)] {
        let mut cluster = with_web(6);
        let mut job = Job::new(shell(), Options { canary, ..gated(max_failures) });
        succeed(&mut job, &mut cluster, 7);
        let second = job.next_start(&mut cluster);
        // The node recovers before the next step, as in a crash loop.
        update(&mut cluster, 7, "critical");
        job.assert_nothing_starts(&mut cluster, SECOND * 2);
        update(&mut cluster, 7, "passing");
        exit(&mut cluster, second, 0);
        update(&mut cluster, 8, "passing");
        if continues {
            succeed(&mut job, &mut cluster, 9);
        }
        assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
        assert_eq!(job.statuses()[..2], [("n7", NodeStatus::Unhealthy), ("n8", NodeStatus::Succeeded)]);
        assert!(!job.summary().is_success() && !has_started(&cluster));
    }
}

#[test]
fn unhealthy_nodes_go_first_even_beyond_the_bound() {
    let mut cluster = with_web(7);
    update(&mut cluster, 8, "warning");
    update(&mut cluster, 9, "critical");
    let mut job = Job::new(shell(), gated(0));
    for host in [9, 8, 7] {
        succeed(&mut job, &mut cluster, host);
    }
    assert_eq!(job.finish(&mut cluster), Outcome::Success);
}

#[test]
fn unhealthy_node_outside_the_targets_counts_against_the_bound() {
    let mut cluster = with_web(8);
    update(&mut cluster, 9, "critical");
    let only_first = |max_failures| Job::new(shell(), Options { node: "n7".to_owned(), ..gated(max_failures) });
    let mut job = only_first(0);
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert_eq!(job.skipped(), [("n7", "too many unhealthy")]);
    assert!(job.summary().skipped[0].detail().contains("(n9)") && !has_started(&cluster));

    let mut job = only_first(1);
    succeed(&mut job, &mut cluster, 7);
    assert_eq!(job.finish(&mut cluster), Outcome::Success);

    let mut job = only_first(0);
    job.assert_nothing_starts(&mut cluster, SECOND * 5);
    update(&mut cluster, 9, "passing");
    succeed(&mut job, &mut cluster, 7);
    assert_eq!(job.finish(&mut cluster), Outcome::Success);
}

#[test]
fn dead_agent_counts_against_the_bound() {
    let mut cluster = with_web(9);
    cluster.kill(9);
    cluster.run(SECOND * 40);
    let mut job = Job::new(shell(), gated(0));
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert_eq!(job.skipped(), [("n7", "too many unhealthy"), ("n8", "too many unhealthy"), ("n9", "down")]);
}

#[test]
fn node_check_that_was_already_failing_does_not_fail_the_node() {
    let mut cluster = with_web(10);
    let disk = CheckDefinition {
        id: "disk".to_owned(),
        name: "disk".to_owned(),
        status: "warning".to_owned(),
        token: ROOT.to_owned(),
        ..ttl_check()
    };
    cluster.ask_as(9, ROOT, agent::Request::RegisterCheck(Box::new(disk))).unwrap();
    let mut job = Job::new(shell(), gated(1));
    for host in [9, 7, 8] {
        succeed(&mut job, &mut cluster, host);
    }
    assert_eq!(job.finish(&mut cluster), Outcome::Success);
}

#[test]
#[ignore = "slow"]
fn every_node_must_stay_healthy_for_the_minimum_time() {
    let mut cluster = with_web(11);
    let mut job = Job::new(shell(), gated(0));
    job.coordinator = job.coordinator.with_min_healthy_time(SECOND * 25).unwrap();
    for host in NODES {
        succeed(&mut job, &mut cluster, host);
        job.assert_nothing_starts(&mut cluster, SECOND * 23);
    }
    update(&mut cluster, 9, "critical");
    assert_eq!((job.finish(&mut cluster), job.summary().succeeded()), (Outcome::Unsuccessful, 2));
}

#[test]
#[ignore = "slow"]
fn minimum_healthy_time_waits_for_the_catalog_after_an_outage() {
    for status in ["passing", "critical"] {
        let mut cluster = with_web(11);
        let mut job = Job::new(shell(), gated(0));
        job.coordinator = job.coordinator.with_min_healthy_time(SECOND * 3).unwrap();
        succeed(&mut job, &mut cluster, 7);
        job.assert_nothing_starts(&mut cluster, SECOND * 2);
        cluster.pause(1, SECOND * 2);
        job.assert_nothing_starts(&mut cluster, SECOND * 4);
        update(&mut cluster, 7, status);
        let continues = job.run_until(&mut cluster, SECOND * 5, |_, cluster| has_started(cluster));
        assert_eq!(continues, status == "passing", "{:?}", job.events);
    }
}

#[test]
#[ignore = "slow"]
fn rollouts_with_unrelated_tokens_exclude_each_other_until_the_session_ends() {
    let mut cluster = with_web(12);
    let mut caller = |rules: &[&str]| {
        let rules: Vec<String> = rules.iter().map(|rule| format!("{rule} {{ policy = \"write\" }}")).collect();
        Options { token: Some(token(&mut cluster, &rules.join("\n"))), ..gated(0) }
    };
    let deployer = caller(&[r#"command "deploy""#]);
    let reboot = CommandSpec::Named { name: "reboot".to_owned(), params: [].into() };
    let shell_user = caller(&[r#"key_prefix "jobs""#, r#"event "_rexec""#, r#"session_prefix """#]);
    let rivals = [
        (deploy("2"), deployer.clone()),
        (reboot, caller(&[r#"command "reboot""#])),
        (shell(), Options { prefix: "jobs".to_owned(), ..shell_user }),
        (shell(), Options { service_name: "WEB".to_owned(), ..gated(0) }),
    ];
    Job::new(deploy("1"), deployer.clone()).next_start(&mut cluster);
    for (command, options) in rivals {
        let mut rival = Job::new(command, options);
        assert_eq!(rival.finish(&mut cluster), Outcome::Failed);
        assert!(format!("{:?}", rival.events).contains("another rollout"), "{:?}", rival.events);
    }
    // The first coordinator is gone, and has not cleaned up.
    cluster.run(SECOND * 31);
    Job::new(deploy("2"), deployer).next_start(&mut cluster);
}

#[test]
fn command_rule_grants_only_the_acquisition_of_a_readable_service() {
    let mut cluster = with_web(13);
    let secret = token(&mut cluster, "command \"deploy\" { policy = \"write\" }\nservice \"db\" { policy = \"deny\" }");
    let reader = token(&mut cluster, "");
    let denied = token(
        &mut cluster,
        "command \"deploy\" { policy = \"write\" }\nkey_prefix \"_rexec/rollouts/\" { policy = \"deny\" }",
    );
    let mut job = Job::new(deploy("1"), Options { token: Some(secret.clone()), ..gated(0) });
    job.next_start(&mut cluster);
    let session = job.events.iter().find_map(|event| match event {
        CoordinatorEvent::Session(id) => Some(id.to_string()),
        _ => None,
    });
    let session = session.unwrap();
    let acquire = || kv::PutMode::Acquire(session.clone());
    for (secret, service, value, mode, is_allowed) in [
        (&secret, "web", "", acquire(), true),
        (&reader, "web", "", acquire(), false),
        (&denied, "web", "", acquire(), false),
        (&secret, "db", "", acquire(), false),
        (&secret, "web", "data", acquire(), false),
        (&secret, "web", "", kv::PutMode::Set, false),
        (&secret, "web", "", kv::PutMode::Release(session.clone()), false),
    ] {
        let key = format!("_rexec/rollouts/{service}/lock").into();
        let put = kv::Request::Put { key, value: value.into(), flags: 0, mode };
        assert_eq!(cluster.ask_as(1, secret, put.clone()).is_ok(), is_allowed, "{put:?}");
    }
}
