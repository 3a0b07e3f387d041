//! Tests of `lictor status`, including on a cluster that loses its servers one at a time.

use std::process::Command;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, binary, until};
use serde_json::json;

use super::acl::{ask, configured};

/// Runs `lictor status`, and returns its exit status and its combined output.
fn status(address: &str, token: &str) -> (Option<i32>, String) {
    let options = [format!("-http-addr={address}"), format!("-token={token}")];
    let output = Command::new(binary::lictor()).arg("status").args(options).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn wait_for(agent: &Agent, token: &str, code: i32, texts: &[&str]) {
    let mut last = String::new();
    until(&format!("the status is {code}: {texts:?}"), || {
        let (found, screen) = status(&agent.address().to_string(), token);
        if screen != last {
            println!("{found:?}: {screen}");
        }
        last = screen;
        (found == Some(code) && texts.iter().all(|text| last.contains(text))).then_some(())
    });
}

#[test]
fn critical_node_makes_its_services_critical() {
    let agent = Agent::dev_with_leader();
    let node = r#"{"Node": "far away", "Address": "192.0.2.1", "Service": {"Service": "db"},
        "Check": {"Name": "disk", "Status": "critical", "Output": "it is full"}}"#;
    agent.put("/v1/catalog/register", node.as_bytes());
    wait_for(&agent, "", 0, &["1 service, 1 down; 1 node down:", "DOWN  node far away  affects db  it is full"]);
}

#[test]
fn exit_status_reflects_server_health() {
    let directory = tempfile::tempdir().unwrap();
    let first = Agent::start(&server_of(3, "s1", directory.path()));
    wait_for(&first, "", 2, &["dc1: NO LEADER", "has not joined a cluster yet"]);
    let [second, third] = ["s2", "s3"].map(|name| Agent::start(&joining(server_of(3, name, directory.path()), &first)));
    let other = Agent::start(&joining(client("c1", directory.path()), &first));
    other.ask("PUT", "/v1/agent/service/register", br#"{"Name": "pay", "Check": {"TTL": "1h"}}"#);
    other.ask("PUT", "/v1/agent/check/fail/service:pay?note=no%20database", b"");
    let services = "1 client agent, alive. 1 service, 1 down:\n  DOWN  pay on c1  0 of 1 available  no database\n";
    wait_for(
        &other,
        "",
        0,
        &["dc1: HEALTHY. All 3 servers are healthy.", "leader  healthy", env!("CARGO_PKG_VERSION"), services],
    );

    third.end(Signal::KILL);
    wait_for(
        &other,
        "",
        1,
        &[
            "dc1: DEGRADED. 1 of 3 servers is not responding. Writes work, but will stop if one more server fails.",
            "FAILED",
        ],
    );
    second.end(Signal::KILL);
    wait_for(&first, "", 2, &["dc1: NO LEADER. 1 of 3 voters is alive", "1 service, 1 down", "pay on c1"]);
    wait_for(&other, "", 2, &["dc1: NO LEADER", "1 service, 1 down", "pay on c1"]);
}

#[test]
fn health_is_unknown_if_it_cannot_be_read() {
    let directory = tempfile::tempdir().unwrap();
    let (code, said) = status(&format!("unix://{}/none", directory.path().display()), "");
    assert!(code == Some(3) && said.contains("Error connecting to Lictor agent"), "{said}");

    let config =
        json!({ "acl": { "enabled": true, "default_policy": "deny", "tokens": { "initial_management": "root" } } });
    let agent = Agent::start(&configured(directory.path(), vec!["-dev".to_owned()], &config));
    wait_for(&agent, "root", 0, &["The only server is healthy"]);
    wait_for(&agent, "", 3, &["Permission denied", "operator = \"read\""]);

    let catalog = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }"#;
    for (name, rules, is_filtered) in [("narrow", "", true), ("wide", catalog, false)] {
        let policy = json!({ "Name": name, "Rules": format!("operator = \"read\" {rules}") });
        ask(&agent, "root", "PUT", "/v1/acl/policy", &policy.to_string());
        let token = ask(&agent, "root", "PUT", "/v1/acl/token", &json!({ "Policies": [{ "Name": name }] }).to_string());
        let (code, said) = status(&agent.address().to_string(), token.json()["SecretID"].as_str().unwrap());
        assert_eq!((code, said.contains("counts are filtered")), (Some(0), is_filtered), "{said}");
    }
}

#[test]
fn client_agent_without_servers_has_no_leader() {
    let directory = tempfile::tempdir().unwrap();
    wait_for(
        &Agent::start(&client("c1", directory.path())),
        "",
        2,
        &["dc1: NO LEADER. This agent cannot reach any server"],
    );
}

#[test]
fn rate_limited_requests_are_retried() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&server_of(1, "s1", directory.path()));
    let limits = json!({ "limits": { "rpc_rate": 4, "rpc_max_burst": 1 } });
    let options = configured(directory.path(), joining(client("c1", directory.path()), &server), &limits);
    wait_for(&Agent::start(&options), "", 0, &["0 services, nothing critical."]);
}
