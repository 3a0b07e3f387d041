//! Tests of `lictor agent -ports=auto -ready-file=FILE`, which starts an agent as a test fixture.

use std::fs;
use std::net::TcpListener;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::installed::{Installed, ask, ready_file};
use lictor_tests::until;
use serde_json::Value;

fn start(installed: &Installed, file: &str, options: &[&str]) -> Process {
    let common = ["agent", "-bind=127.0.0.1", "-ports=auto", "-ready-file", file];
    installed.start("lictor", &[&common[..], options].concat())
}

fn ready(installed: &Installed, file: &str, options: &[&str]) -> (Process, Value) {
    let agent = start(installed, file, options);
    let ready = ready_file(&agent, &installed.path(file));
    (agent, ready)
}

#[test]
fn agents_run_side_by_side_and_serve_sessions_as_soon_as_their_files_exist() {
    let installed = Installed::create();
    let acl = r#"-hcl=acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;
    let agents = ["a", "b"].map(|file| {
        let (agent, ready) = ready(&installed, file, &["-dev", acl]);
        let session = ask(&ready, "PUT", "/v1/session/create?token=root", b"");
        assert_eq!(session.status, 200, "{}", session.text());
        assert!(ready["dns"].as_str().unwrap().starts_with("127.0.0.1:") && ready["https"].is_null(), "{ready}");
        (file, agent)
    });
    for (file, mut agent) in agents {
        agent.signal(Signal::TERM);
        agent.wait();
        assert!(!installed.path(file).exists());
    }
}

#[test]
fn second_agent_does_not_overwrite_a_running_agents_ready_file() {
    let installed = Installed::create();
    let (first, before) = ready(&installed, "ready", &["-dev"]);
    let mut second = start(&installed, "ready", &["-dev"]);
    assert_eq!(second.wait().code(), Some(1));
    let expected = format!("belongs to the running process {}", first.id());
    assert!(second.output().contains(&expected), "{}", second.output());
    assert_eq!(ready_file(&first, &installed.path("ready")), before);
}

#[test]
fn ready_file_is_written_only_once_there_is_a_leader() {
    let installed = Installed::create();
    let server = |name: &str, more: &[&str]| {
        let common = ["-server", "-bootstrap-expect=2", "-hcl=performance { raft_multiplier = 1 }"];
        start(&installed, &format!("{name}.json"), &[&common[..], &["-node", name, "-data-dir", name], more].concat())
    };
    let first = server("s1", &[]);
    let port: String = until("the banner", || {
        Some(first.output().split_once("(LAN: ")?.1.chars().take_while(char::is_ascii_digit).collect())
    });
    assert!(!installed.path("s1.json").exists());
    let _second = server("s2", &[&format!("-join=127.0.0.1:{port}")]);
    assert_eq!(ask(&ready_file(&first, &installed.path("s1.json")), "PUT", "/v1/kv/a", b"1").text(), "true");
}

#[test]
fn killed_server_restarts_with_its_data_and_replaces_the_stale_ready_file() {
    let installed = Installed::create();
    let options = ["-server", "-bootstrap", "-data-dir=data"];
    let (agent, before) = ready(&installed, "ready", &options);
    assert_eq!(ask(&before, "PUT", "/v1/kv/a", b"1").text(), "true");
    drop(agent);
    assert!(installed.path("ready").exists());
    let (_agent, after) = ready(&installed, "ready", &options);
    assert_eq!(ask(&after, "GET", "/v1/kv/a?raw", b"").text(), "1");
}

#[test]
fn invalid_options_stop_the_agent_without_overwriting_files() {
    let installed = Installed::create();
    fs::write(installed.path("notes"), "important").unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    for (file, option, expected) in [
        ("notes", "-dev", "notes exists and is not a ready file"),
        ("tmp", "-dev", "tmp exists and is not a ready file"),
        ("missing/ready", "-dev", "cannot write the ready file missing/ready"),
        ("ready", "-ports=all", "all"),
        ("ready", &format!("-http-port={port}"), &port),
    ] {
        let mut agent = start(&installed, file, &["-dev", option]);
        assert_eq!(agent.wait().code(), Some(1));
        assert!(agent.output().contains(expected), "{}", agent.output());
    }
    assert_eq!(fs::read_to_string(installed.path("notes")).unwrap(), "important");
    assert!(!installed.path("ready").exists());
}
