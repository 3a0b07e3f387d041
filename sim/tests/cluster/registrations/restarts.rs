//! Tests what the catalog says about the checks of an agent that restarts.

use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID};
use lictor_core::io::{CheckResult, Input};
use lictor_sim::Cluster;

use super::guarded::{ME, NODE, client_config, register, start_cluster};
use super::service;
use crate::support::{DONE, SECOND};

const CHECK: &str = "service:web";

/// The agent's tokens. Only the first can read the service's check.
const TOKENS: [&str; 2] = ["agent", "node"];

fn has_status(cluster: &Cluster, id: &str, status: &str) -> bool {
    cluster.agent(1).store().check(NODE, id).is_some_and(|check| check.status == status)
}

fn is_discoverable(cluster: &Cluster) -> bool {
    has_status(cluster, SERF_CHECK_ID, PASSING) && has_status(cluster, CHECK, PASSING)
}

fn finish_run(cluster: &mut Cluster, finding: CheckResult) {
    let (_, run) = cluster.take_check_runs().pop().expect("a check is running");
    cluster.input(ME, Input::CheckDone { id: run.id, finding });
}

/// Starts a cluster whose client agent has a passing TCP check.
fn with_healthy_service(token: &str) -> Cluster {
    let mut cluster = start_cluster(|config| config.acl.agent_token = Some(token.into()));
    let check = CheckDefinition {
        tcp: "h:1".into(),
        interval: SECOND * 10,
        timeout: SECOND * 60,
        ..CheckDefinition::default()
    };
    let web = ServiceDefinition { checks: vec![check], ..service("web", "web") };
    assert_eq!(cluster.ask_as(ME, "web", register(web)), DONE);
    cluster.run(SECOND * 10);
    finish_run(&mut cluster, CheckResult::Connected);
    assert!(cluster.run_until(SECOND, is_discoverable));
    cluster
}

fn start_again(cluster: &mut Cluster, token: &str) {
    let mut config = client_config();
    config.acl.agent_token = Some(token.into());
    cluster.start(config);
    cluster.join(ME, 1);
}

#[test]
fn service_stays_in_discovery_until_its_first_result() {
    for token in TOKENS {
        let mut cluster = with_healthy_service(token);
        cluster.kill(ME);
        start_again(&mut cluster, token);
        assert!(!cluster.run_until(SECOND * 20, |cluster| !is_discoverable(cluster)), "{token}");
        finish_run(&mut cluster, CheckResult::TimedOut);
        assert!(cluster.run_until(SECOND, |cluster| has_status(cluster, CHECK, CRITICAL)), "{token}");
    }
}

#[test]
fn failed_node_does_not_return_with_its_old_results() {
    for token in TOKENS {
        let mut cluster = with_healthy_service(token);
        cluster.kill(ME);
        assert!(cluster.run_until(SECOND * 60, |cluster| has_status(cluster, SERF_CHECK_ID, CRITICAL)));
        start_again(&mut cluster, token);
        assert!(!cluster.run_until(SECOND * 20, is_discoverable), "{token}");
        assert!(has_status(&cluster, SERF_CHECK_ID, PASSING), "the node returns without waiting for the result");
        finish_run(&mut cluster, CheckResult::Connected);
        assert!(cluster.run_until(SECOND, is_discoverable), "{token}");
    }
}
