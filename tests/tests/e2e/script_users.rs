//! Tests which users of the agent's machine may run commands through the HTTP API by default.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use lictor_tests::agent::{Signal, server_options};
use lictor_tests::{Agent, binary, require, require_program, until};
use serde_json::json;

const REGISTER: &str = "/v1/agent/check/register";
const SCRIPT: &str = r#"{"Name": "script", "Args": ["true"], "Interval": "1h"}"#;
const OTHER_USER: u32 = 4242;

fn can_switch_user() -> bool {
    require_program("curl") && require("root", Command::new("true").uid(OTHER_USER).status()).is_some()
}

/// Sends a PUT request as another user. Returns the response's body, followed by its status.
fn put_as_other_user(agent: &Agent, path: &str, body: &str, options: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.uid(OTHER_USER).args(["-qs", "--noproxy", "*", "-w", " %{http_code}", "-X", "PUT", "-d", body]).args(options);
    String::from_utf8(curl.arg(format!("http://{}{path}", agent.address())).output().unwrap().stdout).unwrap()
}

fn assert_refused(answer: &str, setting: &str) {
    assert!(answer.ends_with(" 403") && answer.contains(setting), "{answer}");
}

fn has_script(agent: &Agent) -> bool {
    agent.get("/v1/agent/checks").json()["script"].is_object()
}

#[test]
fn new_directory_refuses_other_users_and_an_old_one_warns() {
    if !can_switch_user() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let options = server_options(directory.path());
    for _ in 0..2 {
        let agent = Agent::start(&options);
        agent.wait_for_leader();
        assert_refused(&put_as_other_user(&agent, REGISTER, SCRIPT, &[]), "enable_script_checks");
        assert_eq!(put_as_other_user(&agent, REGISTER, r#"{"Name": "ttl", "TTL": "1h"}"#, &[]), " 200");
        assert_eq!(agent.ask("PUT", REGISTER, SCRIPT.as_bytes()).status, 200);
        agent.end(Signal::KILL);
    }

    // Another user's script runs only as long as the setting allows it.
    let agent = Agent::start(&[&options[..], &["-enable-script-checks".to_owned()]].concat());
    assert_eq!(put_as_other_user(&agent, REGISTER, SCRIPT, &[]), " 200");
    agent.end(Signal::KILL);
    let agent = Agent::start(&options);
    let checks = agent.get("/v1/agent/checks").json();
    assert_eq!(checks["script"]["Status"], "critical");
    assert!(checks["script"]["Output"].as_str().unwrap().contains("enable_script_checks"));
    agent.end(Signal::KILL);

    // Earlier releases did not write this file.
    fs::remove_file(directory.path().join("agent/strict-scripts")).unwrap();
    let agent = Agent::start(&options);
    assert_eq!(put_as_other_user(&agent, REGISTER, SCRIPT, &[]), " 200");
    let warning = "Every local user can run commands";
    until("the log warns", || agent.output().contains(warning).then_some(()));
    until("the status warns", || {
        let address = format!("-http-addr={}", agent.address());
        let status = Command::new(binary::lictor()).args(["status", &address]).output().unwrap();
        String::from_utf8_lossy(&status.stdout).contains(warning).then_some(())
    });
}

#[test]
fn development_mode_runs_commands_only_for_its_own_user() {
    if !can_switch_user() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let socket = directory.path().join("http.sock").display().to_string();
    let listeners =
        format!(r#"-hcl=addresses {{ http = "127.0.0.1 unix://{socket}" }} unix_sockets {{ mode = "777" }}"#);
    let agent = Agent::start(&["-dev", &listeners]);
    agent.wait_for_leader();

    for options in [&[][..], &["--unix-socket", &socket]] {
        assert_refused(&put_as_other_user(&agent, REGISTER, SCRIPT, options), "enable_script_checks");
        assert_refused(
            &put_as_other_user(&agent, "/v1/exec", r#"{"Command": "true"}"#, options),
            "disable_remote_exec",
        );
        assert_refused(&put_as_other_user(&agent, "/v1/event/fire/_rexec", "{}", options), "disable_remote_exec");
    }
    assert!(!has_script(&agent));
}

#[test]
fn http_check_does_not_count_as_the_agents_own_user() {
    let agent = Agent::dev();
    let url = format!("http://{}{REGISTER}", agent.address());
    let check = json!({ "Name": "relay", "HTTP": url, "Method": "PUT", "Body": SCRIPT, "Interval": "1s" });
    assert_eq!(agent.ask("PUT", REGISTER, check.to_string().as_bytes()).status, 200);
    until("the agent refuses its own check", || {
        let checks = agent.get("/v1/agent/checks").json();
        checks["relay"]["Output"].as_str()?.contains("cannot identify the caller").then_some(())
    });
    assert!(!has_script(&agent));
}
