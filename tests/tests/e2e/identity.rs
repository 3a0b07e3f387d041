//! Tests that clusters of the same name stay apart, and that an operator can rebuild a cluster or move an agent.

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, cluster_stat, joining, server_of, status};
use lictor_tests::{Agent, until};
use serde_json::Value;

use super::audit::wait_for_status;
use super::ready::wait_until_ready;

/// Starts the only server of a cluster, and stores `value` in the key `owner`.
fn found(options: &[String], value: &str) -> Agent {
    let server = Agent::start(options);
    wait_until_ready(&server);
    server.put("/v1/kv/owner", value.as_bytes());
    server
}

fn wait_for_owner(agent: &Agent, value: &str) {
    until(&format!("the agent reads {value}"), || (agent.get("/v1/kv/owner?raw").text() == value).then_some(()));
}

fn with_id(mut options: Vec<String>, id: &str) -> Vec<String> {
    options.push(format!("-datacenter-id={id}"));
    options
}

/// Asserts that `agent` cannot join `other`, and that the error names both clusters.
fn assert_refused(agent: &Agent, other: &Agent) {
    let ids = [agent, other].map(|agent| cluster_stat(agent, "datacenter_id"));
    let (has_joined, output) = agent.run(&["join", &other.gossip().to_string()]);
    assert!(!has_joined && ids.iter().all(|id| output.contains(id)), "{output}");
}

#[test]
fn join_between_clusters_is_refused_and_reported() {
    let directory = tempfile::tempdir().unwrap();
    let [one, two] = ["one", "two"].map(|name| found(&server_of(1, name, directory.path()), name));
    assert_refused(&one, &two);
    for (agent, name, other) in [(&one, "one", "two"), (&two, "two", "one")] {
        wait_for_status(agent, "dc1: DEGRADED. Agents of another cluster were refused.");
        let shown: Value = serde_json::from_str(&agent.run(&["status", "-format=json"]).1).unwrap();
        assert_eq!(shown["DatacenterID"], cluster_stat(agent, "datacenter_id"));
        assert_eq!(shown["Refusals"][0], cluster_stat(agent, "refusal_1"));
        assert_eq!(status(agent, other), None);
        wait_for_owner(agent, name);
    }
}

#[test]
fn client_agent_moves_only_with_the_new_datacenter_id() {
    let directory = tempfile::tempdir().unwrap();
    let [one, two] = ["one", "two"].map(|name| found(&server_of(1, name, directory.path()), name));
    let options = || client("c1", directory.path());
    let agent = Agent::start(&joining(options(), &one));
    wait_for_owner(&agent, "one");
    assert_refused(&agent, &two);
    agent.end(Signal::TERM);

    let agent = Agent::start(&options());
    assert_refused(&agent, &two);
    wait_for_status(&agent, "\nREFUSED: ");
    agent.end(Signal::TERM);

    let agent = Agent::start(&joining(with_id(options(), &cluster_stat(&two, "datacenter_id")), &two));
    wait_for_owner(&agent, "two");
    assert_eq!(status(&two, "one"), None);
}

#[test]
fn client_agent_follows_a_rebuilt_cluster_that_gets_the_old_id() {
    let directory = tempfile::tempdir().unwrap();
    let options = |name| server_of(1, name, directory.path());
    let lost = found(&options("lost"), "restored");
    let agent = Agent::start(&joining(client("c1", directory.path()), &lost));
    wait_for_owner(&agent, "restored");
    let id = cluster_stat(&agent, "datacenter_id");
    let snapshot = lost.get("/v1/snapshot").body;
    lost.end(Signal::KILL);

    let rebuilt = found(&options("rebuilt"), "empty");
    assert_eq!(rebuilt.ask("PUT", "/v1/snapshot?from-datacenter=dc1", &snapshot).status, 200);
    assert_refused(&agent, &rebuilt);
    wait_for_status(&rebuilt, &format!("-datacenter-id={id}"));
    rebuilt.end(Signal::TERM);

    let rebuilt = Agent::start(&joining(with_id(options("rebuilt"), &id), &agent));
    wait_for_owner(&agent, "restored");
    wait_for_status(&rebuilt, &format!("Datacenter ID: {id}"));
    wait_for_status(&rebuilt, "dc1: HEALTHY");
}
