//! Tests that a server refuses to start after an operator's mistake, and that an abandoned restore has no effect.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use lictor_tests::agent::{Process, Signal, server_options};
use lictor_tests::{Agent, binary, until};

use super::releases::PROTOCOL;

/// Starts a server that must refuse to run, and returns its output.
fn refusal(directory: &Path, more: &[&str]) -> String {
    let mut options = server_options(directory);
    options.extend(more.iter().map(|option| (*option).to_owned()));
    let mut process = Process::agent(&options);
    assert!(!process.wait().success());
    process.output()
}

#[test]
fn max_protocol_below_the_active_version_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::on(directory.path());
    until("the newest protocol is active", || {
        (agent.get("/v1/agent/self").json()["Stats"]["raft"]["protocol_in_force"] == PROTOCOL).then_some(())
    });
    agent.end(Signal::KILL);
    let output = refusal(directory.path(), &["-max-protocol=14"]);
    let expected = format!("already needs protocol {PROTOCOL}. Set max_protocol to {PROTOCOL} or higher, or remove");
    assert!(output.contains(&expected), "{output}");
    Agent::on(directory.path()).wait_for_leader();
}

#[test]
fn recovery_needs_the_servers_own_id_and_the_command_writes_it() {
    let directory = tempfile::tempdir().unwrap();
    let (path, peers) = (directory.path(), directory.path().join("raft/peers.json"));
    let recover = || {
        let mut command = Command::new(binary::lictor());
        command.args(["operator", "raft", "recover", &format!("-data-dir={}", path.display())]).output().unwrap()
    };
    let agent = Agent::on(path);
    agent.wait_for_leader();
    agent.put("/v1/kv/a", b"1");
    assert!(!recover().status.success() && !peers.exists(), "the server is running");
    agent.end(Signal::KILL);

    fs::write(&peers, r#"[{"id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e", "address": "10.1.0.1:8300"}]"#).unwrap();
    let id = fs::read_to_string(path.join("node-id")).unwrap();
    let output = refusal(path, &[]);
    assert!(output.contains(&format!("does not list this server. This server's node-id is {}", id.trim())), "{output}");

    fs::remove_file(&peers).unwrap();
    let said = String::from_utf8(recover().stdout).unwrap();
    assert!(said.contains("are lost") && fs::read_to_string(&peers).unwrap().contains(id.trim()), "{said}");
    let agent = Agent::on(path);
    agent.wait_for_leader();
    assert_eq!(agent.get("/v1/kv/a?raw").text(), "1");
}

#[test]
fn abandoned_or_superseded_restore_has_no_effect() {
    let agent = Agent::dev_with_leader();
    let saved = agent.get("/v1/snapshot");
    let target = format!("/v1/snapshot?generation={}", saved.header("x-consul-index").unwrap());
    assert_eq!(agent.ask("PUT", &target, &saved.body).status, 200);
    agent.put("/v1/kv/after", b"1");

    // Pause the agent so that it reads the request only after the client has disconnected.
    agent.signal(Signal::STOP);
    let mut client = TcpStream::connect(agent.address()).unwrap();
    let head = format!("PUT /v1/snapshot HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", saved.body.len());
    client.write_all(&[head.as_bytes(), &saved.body].concat()).unwrap();
    drop(client);
    agent.signal(Signal::CONT);

    for _ in 0..20 {
        let overtaken = agent.ask("PUT", &target, &saved.body);
        assert!(overtaken.text().contains("another restore has completed"), "{}", overtaken.text());
    }
    assert_eq!(agent.get("/v1/kv/after?raw").text(), "1");
}
