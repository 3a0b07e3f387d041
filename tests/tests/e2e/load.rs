//! Tests the features that reduce and explain the load of service discovery.

use std::process::Command;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, binary, require_program, until};
use serde_json::Value;

use crate::dns::{dig, register};

/// Starts a server with an instance of `web`, and a client agent with further options.
fn server_and_client(directory: &std::path::Path, options: &[&str]) -> (Agent, Agent) {
    let server = Agent::start(&server_of(1, "server", directory));
    server.wait_for_leader();
    register(&server, "web", 0, "passing");
    let mut all = joining(client("client", directory), &server);
    all.extend(options.iter().map(|option| (*option).to_owned()));
    let agent = Agent::start(&all);
    agent.wait_for_leader();
    (server, agent)
}

#[test]
fn top_and_the_log_name_the_callers() {
    let directory = tempfile::tempdir().unwrap();
    let (server, agent) = server_and_client(directory.path(), &["-log-level=debug"]);
    for _ in 0..100 {
        assert_eq!(agent.get("/v1/health/service/web").status, 200);
        assert_eq!(server.get("/v1/catalog/services").status, 200);
    }
    let mut top = Command::new(binary::lictor());
    let output =
        top.args(["operator", "top", "-format=json", &format!("-http-addr={}", agent.address())]).output().unwrap();
    let callers: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    for (name, endpoint) in [("client", "health/service"), ("server", "catalog/services")] {
        assert!(callers.iter().any(|it| it["Agent"] == name && it["Endpoint"] == endpoint), "{callers:?}");
    }
    until("the log names the source", || {
        agent
            .output()
            .lines()
            .any(|line| line.contains("/v1/health/service/web 200") && line.contains("from=127."))
            .then_some(())
    });
}

#[test]
fn cached_names_resolve_without_servers() {
    if !require_program("dig") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (server, agent) = server_and_client(directory.path(), &["-dns-port=0", "-hcl=dns_config { use_cache = true }"]);
    let resolves = || dig(&agent, "+short web.service.consul web-0.node.consul") == "10.1.0.1\n10.1.0.1\n";
    until("the names resolve", || resolves().then_some(()));
    server.end(Signal::KILL);
    assert!(resolves());
}
