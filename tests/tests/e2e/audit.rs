//! The audit log: its records, its file, and what happens while the file cannot be written.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::{Agent, binary, until};
use serde_json::{Value, json};

use super::acl::ask;
use super::disk_full::SmallDisk;
use super::ui::{GUARDED, ROOT};

pub(super) const PROMETHEUS: &str = r#"-hcl=telemetry { prometheus_retention_time = "1m" }"#;

/// Returns the option for an audit log in a directory, with further settings of the log and of its sink.
fn audit(directory: &Path, settings: &str, sink: &str) -> String {
    format!(
        r#"-hcl=audit {{ enabled = true {settings} sink "My sink" {{ path = "{}/" {sink} }} }}"#,
        directory.display()
    )
}

/// Runs a command against an agent. Returns whether it succeeded, and its output.
pub(super) fn lictor(agent: &Agent, args: &[&str]) -> (bool, String) {
    let mut command = Command::new(binary::lictor());
    let output = command.args(args).env("CONSUL_HTTP_ADDR", agent.address().to_string()).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

pub(super) fn wait_for_status(agent: &Agent, text: &str) {
    until(&format!("the status says {text:?}"), || lictor(agent, &["status"]).1.contains(text).then_some(()));
}

pub(super) fn metric(agent: &Agent, name: &str) -> Option<f64> {
    let answer = agent.get("/v1/agent/metrics?format=prometheus");
    answer.text().lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Returns the content of all files of the log, oldest first.
fn text(directory: &Path) -> String {
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    paths.sort();
    paths.iter().map(|path| fs::read_to_string(path).unwrap_or_default()).collect()
}

fn records(directory: &Path) -> Vec<Value> {
    text(directory).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn summary(record: &Value) -> String {
    let fields = [&record["operation"], &record["objects"][0]["name"], &record["auth"], &record["outcome"]];
    fields.map(|field| field.as_str().unwrap_or("-")).join(" ")
}

#[test]
fn every_kind_of_write_is_recorded_without_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&["-dev", GUARDED, &audit(directory.path(), "", r#"type = "file" format = "json""#)]);
    let own = until("the token is valid", || {
        Some(ask(&agent, ROOT, "GET", "/v1/acl/token/self", "")).filter(|answer| answer.status == 200)
    });
    let snapshot = ask(&agent, ROOT, "GET", "/v1/snapshot", "").body;
    let job = r#"{"Command": "true classified", "Node": "^none$", "DryRun": true}"#;
    for (token, method, target, body) in [
        (ROOT, "PUT", "/v1/kv/a%0A%22b", "classified"),
        (ROOT, "PUT", "/v1/kv/a?cas=99", "classified"),
        ("", "DELETE", "/v1/kv/a?recurse", ""),
        ("", "PUT", "/v1/txn", r#"[{"KV": {"Verb": "delete", "Key": "t"}}]"#),
        ("classified", "PUT", "/v1/kv/a", ""),
        (ROOT, "PUT", "/v1/kv/a?flags=classified", ""),
        (ROOT, "PUT", "/v1/agent/service/register?dc=nowhere", r#"{"Name": "web", "Meta": {"a": "classified"}}"#),
        ("", "POST", "/v1/acl/login", r#"{"AuthMethod": "ci", "BearerToken": "classified"}"#),
        (ROOT, "PUT", "/v1/exec", job),
        (ROOT, "PUT", "/v1/snapshot", "classified"),
    ] {
        ask(&agent, token, method, target, body);
    }
    let mut browser = agent.http();
    let form = "key=ui&index=0&flags=0&crlf=0&value=classified";
    let head = format!("POST /ui/dc1/kv/ HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {ROOT}\r\nContent-Length:");
    browser.write(format!("{head} {}\r\n\r\n{form}", form.len()).as_bytes()).unwrap();
    assert_eq!(browser.read().unwrap().status, 303);
    assert_eq!(agent.ask("PUT", &format!("/v1/snapshot?token={ROOT}"), &snapshot).status, 200);
    agent.end(Signal::TERM);

    let (records, text) = (records(directory.path()), text(directory.path()));
    let expected = [
        "kv.put a\n\"b token success",
        "kv.put a token not-applied",
        "kv.delete_tree a anonymous denied",
        "txn t anonymous denied",
        "kv.put a unknown-token denied",
        "http a token failed",
        "agent.register_service web token success",
        "acl.auth.login ci anonymous denied",
        "start_job ^none$ token success",
        "restore_snapshot - token failed",
        "kv.put ui token success",
        "restore_snapshot - token success",
    ];
    assert_eq!(records.iter().map(summary).collect::<Vec<_>>(), expected);
    for record in &records {
        assert!(record["auth"] != "token" || record["accessor"] == own.json()["AccessorID"], "{record}");
        assert!(record["source"].as_str().unwrap().starts_with("127."), "{record}");
    }
    assert!(!text.contains("classified") && !text.contains(&ROOT[..8]), "{text}");
    assert_eq!(fs::metadata(directory.path().join("audit.json")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn reads_are_recorded_on_request_and_files_are_rotated() {
    let directory = tempfile::tempdir().unwrap();
    let agent =
        Agent::start(&["-dev", &audit(directory.path(), "reads = true", "rotate_bytes = 1 rotate_max_files = 2")]);
    agent.wait_for_leader();
    for target in ["/v1/kv/1", "/v1/kv/2", "/v1/kv/3", "/v1/snapshot"] {
        agent.get(target);
        let last = target.rsplit('/').next().unwrap();
        until("the read is recorded", || text(directory.path()).contains(&format!("{last}\"")).then_some(()));
    }
    agent.end(Signal::TERM);
    let expected = ["kv.get 2 disabled success", "kv.get 3 disabled success", "save_snapshot - disabled success"];
    assert_eq!(records(directory.path()).iter().map(summary).collect::<Vec<_>>(), expected);
}

#[test]
fn records_beyond_the_queue_are_counted_in_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let logs = directory.path().join("logs");
    fs::create_dir(&logs).unwrap();
    let agent = Agent::start(&["-dev", PROMETHEUS, &audit(&logs, "", "")]);
    agent.wait_for_leader();
    fs::remove_dir_all(&logs).unwrap();
    // JSON takes six bytes for each of these characters, so few requests fill the queue.
    let operation = json!({ "KV": { "Verb": "delete", "Key": "\u{1}".repeat(500) } });
    let (transaction, sent) = (json!(vec![operation; 128]).to_string(), 50);
    for _ in 0..sent {
        assert_eq!(agent.ask("PUT", "/v1/txn", transaction.as_bytes()).status, 200);
    }
    wait_for_status(&agent, "This agent's audit log is failing: cannot write");
    wait_for_status(&agent, "has lost records");
    let lost = metric(&agent, "lictor_audit_lost_records_total").unwrap();
    assert_eq!(metric(&agent, "lictor_audit_failing"), Some(1.0));

    fs::create_dir(&logs).unwrap();
    until("the queue is written", || (metric(&agent, "lictor_audit_queued_bytes") == Some(0.0)).then_some(()));
    agent.end(Signal::TERM);
    let text = text(&logs);
    let gap: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!((&gap["operation"], gap["count"].as_f64()), (&json!("audit.lost"), Some(lost)));
    assert_eq!(text.lines().count() - 1 + lost as usize, sent);
}

#[test]
fn full_disk_refuses_writes_on_request_and_loses_no_record() {
    let Some(disk) = SmallDisk::mount() else { return };
    let agent = Agent::start(&["-dev", &audit(disk.path(), "refuse_writes_on_failure = true", "")]);
    agent.wait_for_leader();
    assert_eq!(agent.ask("PUT", "/v1/agent/check/register", br#"{"Name": "alive", "TTL": "1h"}"#).status, 200);
    until("the file has a block", || (!text(disk.path()).is_empty()).then_some(()));
    disk.fill();
    let mut sent = 0;
    let mut put = || {
        sent += 1;
        agent.ask("PUT", &format!("/v1/kv/{}", "k".repeat(400)), b"").status
    };
    until("writes are refused", || (put() == 503).then_some(()));
    wait_for_status(&agent, "No space left on device");
    assert_eq!(agent.ask("PUT", "/v1/agent/check/pass/alive", b"").status, 200);
    assert_eq!(agent.get("/v1/kv/?keys").status, 200);
    disk.free();
    until("writes are accepted", || (put() == 200).then_some(()));
    agent.end(Signal::TERM);
    assert_eq!(records(disk.path()).iter().filter(|record| record["operation"] == "kv.put").count(), sent);
}

#[test]
fn settings_that_would_change_the_meaning_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (option, expected) in [
        ("-hcl=audit { enabled = true }".to_owned(), "needs exactly one sink"),
        (audit(directory.path(), "rpc_enabled = true", ""), "audit.rpc_enabled is not supported"),
        (audit(directory.path(), "", r#"delivery_guarantee = "enforced""#), "use \"best-effort\""),
        (audit(directory.path(), "", r#"mode = "0644""#), "this mode is not supported"),
        (audit(directory.path(), "", "rotate_size = 1"), "unknown key \"rotate_size\""),
        (audit(&directory.path().join("none"), "", ""), "cannot open the audit log"),
    ] {
        let mut agent = Process::agent(&["-dev", &option]);
        assert_eq!(agent.wait().code(), Some(1));
        assert!(agent.output().contains(expected), "{}", agent.output());
    }
}
