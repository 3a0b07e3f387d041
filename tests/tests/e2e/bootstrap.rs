//! Tests of `lictor snapshot bootstrap`. `.ci/moving` covers Consul's snapshots, and the simulator covers crashes.

use std::path::Path;
use std::process::Command;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{client, cluster_stat, joining, server_of};
use lictor_tests::{Agent, binary, until};

use super::ready::wait_until_ready;

/// Stores `value` in the key `owner`, and saves a snapshot in a file of that name.
fn save(agent: &Agent, root: &Path, value: &str) {
    agent.put("/v1/kv/owner", value.as_bytes());
    std::fs::write(root.join(value), agent.get("/v1/snapshot").body).unwrap();
}

/// Runs the command in `root` for the server `name`. Returns its error message if it fails.
fn bootstrap(root: &Path, name: &str, arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new(binary::lictor());
    command.current_dir(root).args(["snapshot", "bootstrap", "-data-dir", name]).args(arguments);
    let output = command.output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

/// Asserts that the first response that is not an error has `value`, and returns its index.
fn assert_owner(agent: &Agent, value: &str) -> u64 {
    let answer = until("a read succeeds", || Some(agent.get("/v1/kv/owner?raw&stale")).filter(|it| it.status < 500));
    assert_eq!(answer.text(), value);
    answer.index()
}

#[test]
fn lost_cluster_is_rebuilt_for_its_client_agents() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let lost = Agent::start(&server_of(1, "lost", root));
    wait_until_ready(&lost);
    let agent = Agent::start(&joining(client("c1", root), &lost));
    wait_until_ready(&agent);
    save(&agent, root, "saved");
    assert_eq!(agent.ask("PUT", "/v1/agent/service/register", br#"{"Name": "late"}"#).status, 200);
    let is_listed = || agent.get("/v1/catalog/services").text().contains("late").then_some(());
    until("the service is in the catalog", is_listed);
    let id = cluster_stat(&agent, "datacenter_id");
    assert!(bootstrap(root, "lost", &["saved"]).unwrap_err().contains("in use by another agent"));
    lost.end(Signal::KILL);
    assert!(bootstrap(root, "lost", &["saved"]).unwrap_err().contains("already belongs to a Lictor cluster"));

    bootstrap(root, "new", &["-datacenter-id", &id, "-bump-index=5000", "saved"]).unwrap();
    let server = Agent::start(&joining(server_of(1, "new", root), &agent));
    assert!(assert_owner(&server, "saved") > 5000);
    assert_owner(&agent, "saved");
    until("the agent has registered its service again", is_listed);
    until("the file is deleted", || (!root.join("new/agent/bootstrap").exists()).then_some(()));
    server.put("/v1/kv/owner", b"later");
    server.end(Signal::KILL);
    assert_eq!(Agent::start(&server_of(1, "new", root)).get("/v1/kv/owner?raw").text(), "later");
}

#[test]
fn datacenter_id_is_available_without_servers() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let stored_id = |name: &str| {
        let mut command = Command::new(binary::lictor());
        let output = command.current_dir(root).args(["operator", "datacenter-id", "-data-dir", name]).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    };

    let lost = Agent::start(&server_of(1, "lost", root));
    let agent = Agent::start(&joining(client("c1", root), &lost));
    let id = cluster_stat(&agent, "datacenter_id");
    lost.end(Signal::KILL);
    agent.wait_for_output(&format!("Datacenter ID: {id}"));
    assert_eq!(until("the running agent has stored the ID", || stored_id("c1").ok()).trim_end(), id);
    agent.end(Signal::KILL);
    assert_eq!(stored_id("c1").unwrap().trim_end(), id);

    let error = stored_id("lost").unwrap_err();
    assert!(error.contains("not the data directory of a client agent") && error.contains("`lictor status`"), "{error}");
    std::fs::write(root.join("c1/agent/cluster"), "damaged").unwrap();
    assert!(stored_id("c1").unwrap_err().contains("not a Lictor state file"));
}

#[test]
fn servers_never_mix_different_snapshots() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let source = Agent::dev();
    for (name, value) in [("s1", "right"), ("s2", "wrong")] {
        save(&source, root, value);
        bootstrap(root, name, &[value]).unwrap();
    }
    let first = Agent::start(&server_of(3, "s1", root));
    let start = |name| Agent::start(&joining(server_of(3, name, root), &first));
    let [second, unprepared] = ["s2", "s3"].map(start);
    unprepared.wait_for_output("the servers have different snapshots");
    second.end(Signal::KILL);
    bootstrap(root, "s2", &["right"]).unwrap();
    let second = start("s2");
    for server in [&unprepared, &second, &first] {
        assert_owner(server, "right");
    }

    bootstrap(root, "s4", &["wrong"]).unwrap();
    start("s4").wait_for_output("it did not start from this server's snapshot");
}

#[test]
fn snapshot_is_refused_if_consul_has_run_since() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    save(&Agent::dev(), root, "saved");
    for folder in ["s1/serf", "s1/raft"] {
        std::fs::create_dir_all(root.join(folder)).unwrap();
    }
    let run_consul = |clock| std::fs::write(root.join("s1/serf/local.snapshot"), format!("clock: {clock}\n")).unwrap();
    run_consul(1);
    let log = std::fs::File::create(root.join("s1/raft/raft.db")).unwrap();
    log.lock().unwrap();
    assert!(bootstrap(root, "s1", &["saved"]).unwrap_err().contains("in use by another agent"));
    log.unlock().unwrap();
    bootstrap(root, "s1", &["saved"]).unwrap();
    run_consul(2);
    let mut refused = Process::agent(&server_of(1, "s1", root));
    assert!(!refused.wait().success());
    refused.wait_for_output("may lack acknowledged writes");

    bootstrap(root, "s1", &["saved"]).unwrap();
    assert_owner(&Agent::start(&server_of(1, "s1", root)), "saved");
}

#[test]
fn another_datacenters_snapshot_needs_an_option() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let source = Agent::start(&["-dev", "-datacenter=dc2"]);
    source.wait_for_leader();
    save(&source, root, "saved");

    bootstrap(root, "s1", &["saved"]).unwrap();
    let mut refused = Process::agent(&server_of(1, "s1", root));
    assert!(!refused.wait().success());
    refused.wait_for_output("-from-datacenter=dc2");
    assert!(bootstrap(root, "s1", &["-from-datacenter=dc3", "saved"]).unwrap_err().contains(r#"datacenter "dc2""#));
    bootstrap(root, "s1", &["-from-datacenter=dc2", "saved"]).unwrap();
    assert_owner(&Agent::start(&server_of(1, "s1", root)), "saved");

    // Consul's format has no name, so the node ID in the directory decides.
    let nameless = root.join("nameless").display().to_string();
    assert_eq!(super::operator::run(&source, &["snapshot", "save", "-format=consul", &nameless]).0, 0);
    std::fs::create_dir(root.join("s2")).unwrap();
    std::fs::write(root.join("s2/node-id"), "47f9552f-3837-4775-8720-82689d563411").unwrap();
    assert!(bootstrap(root, "s2", &["nameless"]).unwrap_err().contains("no node with this server's ID"));
    assert!(!root.join("s2/agent").exists());
    bootstrap(root, "s2", &["-from-datacenter=dc2", "nameless"]).unwrap();
}

#[test]
fn bad_input_prepares_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    save(&Agent::dev(), root, "saved");
    let bytes = std::fs::read(root.join("saved")).unwrap();
    std::fs::write(root.join("cut"), &bytes[..bytes.len() / 2]).unwrap();
    assert!(bootstrap(root, "s1", &["cut"]).unwrap_err().starts_with("Error verifying snapshot"));
    assert!(bootstrap(root, "s1", &["-bump-index", &u64::MAX.to_string(), "saved"]).unwrap_err().contains("2^62"));
    assert!(!root.join("s1/agent").exists());
}
