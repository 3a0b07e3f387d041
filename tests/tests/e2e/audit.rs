//! Tests the audit log: its records, its files, and its behavior while the file cannot be written.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::server_of;
use lictor_tests::wait::{TIMEOUT, until_within};
use lictor_tests::{Agent, Answer, require_full_size, until};
use serde_json::{Value, json};

use super::acl::ask;
use super::disk_full::SmallDisk;
use super::ui::{GUARDED, ROOT, guard, write};
use super::ui_actions::post;

const EXEC: &str = "-hcl=disable_remote_exec=false";

pub(super) const PROMETHEUS: &str = r#"-hcl=telemetry { prometheus_retention_time = "1m" }"#;

/// Returns the option that enables an audit log in `directory`, with additional settings for the log and its sink.
fn audit(directory: &Path, settings: &str, sink: &str) -> String {
    format!(
        r#"-hcl=audit {{ enabled = true {settings} sink "My sink" {{ path = "{}/" {sink} }} }}"#,
        directory.display()
    )
}

pub(super) fn wait_for_status(agent: &Agent, text: &str) {
    until(&format!("the status says {text:?}"), || agent.run(&["status"]).1.contains(text).then_some(()));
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

/// Waits until `count` audit records contain `mark`, and then stops the agent. Stopping earlier could lose records: the
/// agent waits only one second for queued records at shutdown, and a sync on a busy disk can take longer.
fn stop_when_recorded(agent: Agent, directory: &Path, mark: &str, count: usize) {
    until(&format!("{mark} is recorded"), || {
        (text(directory).lines().filter(|line| line.contains(mark)).count() >= count).then_some(())
    });
    agent.end(Signal::TERM);
}

fn summary(record: &Value) -> String {
    let fields = [&record["operation"], &record["objects"][0]["name"], &record["auth"], &record["outcome"]];
    fields.map(|field| field.as_str().unwrap_or("-")).join(" ")
}

/// Formats an audit record as one line with its operation, its outcome and the objects involved.
fn details(record: &Value) -> String {
    let words =
        |value: &Value, keys: &[&str]| keys.iter().filter_map(|key| value[key].as_str()).collect::<Vec<_>>().join(" ");
    let objects = record["objects"].as_array().unwrap().iter().map(|object| words(object, &["verb", "type", "name"]));
    format!("{}: {}", words(record, &["operation", "outcome"]), objects.collect::<Vec<_>>().join(", "))
}

#[test]
fn every_kind_of_write_is_recorded_without_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let agent =
        Agent::start(&["-dev", GUARDED, EXEC, &audit(directory.path(), "", r#"type = "file" format = "json""#)]);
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
    stop_when_recorded(agent, directory.path(), "restore_snapshot", 2);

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
fn reads_are_recorded_if_enabled_and_files_are_rotated() {
    let directory = tempfile::tempdir().unwrap();
    let agent =
        Agent::start(&["-dev", &audit(directory.path(), "reads = true", "rotate_bytes = 1 rotate_max_files = 2")]);
    agent.wait_for_leader();
    // Wait for each record, so that it is written in a separate batch and to a separate file.
    for (target, mark) in
        [("kv/1", r#""name":"1""#), ("kv/2", r#""name":"2""#), ("kv/3", r#""name":"3""#), ("snapshot", "save_snapshot")]
    {
        agent.get(&format!("/v1/{target}"));
        until("the read is recorded", || text(directory.path()).contains(mark).then_some(()));
    }
    agent.end(Signal::TERM);
    let expected = ["kv.get 2 disabled success", "kv.get 3 disabled success", "save_snapshot - disabled success"];
    assert_eq!(records(directory.path()).iter().map(summary).collect::<Vec<_>>(), expected);
}

#[test]
fn records_dropped_from_a_full_queue_are_counted_in_the_log() {
    if !require_full_size("fills the queue of the audit log") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let logs = directory.path().join("logs");
    fs::create_dir(&logs).unwrap();
    let agent = Agent::start(&["-dev", PROMETHEUS, &audit(&logs, "", "")]);
    agent.wait_for_leader();
    until("the file is open", || logs.join("audit.json").exists().then_some(()));
    fs::remove_dir_all(&logs).unwrap();
    // JSON escapes each of these characters to six bytes, so a few requests fill the queue.
    let operation = json!({ "KV": { "Verb": "delete", "Key": "\u{1}".repeat(500) } });
    let (transaction, sent) = (json!(vec![operation; 128]).to_string(), 50);
    for _ in 0..sent {
        assert_eq!(agent.ask("PUT", "/v1/txn", transaction.as_bytes()).status, 200);
    }
    wait_for_status(&agent, "This agent's audit log is failing: cannot write");
    wait_for_status(&agent, "audit log has lost since startup");
    let lost = metric(&agent, "lictor_audit_lost_records_total").unwrap();
    assert_eq!(metric(&agent, "lictor_audit_failing"), Some(1.0));

    fs::create_dir(&logs).unwrap();
    // The queue holds about 40 large records, and each one needs its own disk sync.
    until_within(4 * TIMEOUT, "the queue is written", || {
        (metric(&agent, "lictor_audit_queued_bytes") == Some(0.0)).then_some(())
    });
    stop_when_recorded(agent, &logs, "audit.lost", 1);
    let text = text(&logs);
    let gap: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!((&gap["operation"], gap["count"].as_f64()), (&json!("audit.lost"), Some(lost)));
    assert_eq!(text.lines().count() - 1 + lost as usize, sent);
}

#[test]
fn full_disk_rejects_writes_if_configured_and_loses_no_record() {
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
    stop_when_recorded(agent, disk.path(), "kv.put", sent);
    assert_eq!(records(disk.path()).iter().filter(|record| record["operation"] == "kv.put").count(), sent);
}

#[test]
fn streams_rollbacks_and_purges_are_recorded_without_values() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&["-dev", GUARDED, &audit(directory.path(), "reads = true", "")]);
    until("history is enabled", || {
        (ask(&agent, ROOT, "PUT", "/v1/history/prefix/app/", "").status == 200).then_some(())
    });
    ask(&agent, ROOT, "PUT", "/v1/kv/app/a", "classified");
    let index = ask(&agent, ROOT, "GET", "/v1/kv/app/a", "").json()[0]["ModifyIndex"].clone();
    ask(&agent, ROOT, "PUT", "/v1/kv/app/a?ttl=1h", "classified too");
    ask(&agent, ROOT, "PUT", "/v1/kv/app/b", "classified");

    let mut stream = agent.http();
    let request = format!("GET /v1/changes?prefix=app/&service=web&token={ROOT} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.write(request.as_bytes()).unwrap();
    until("the open stream is recorded", || text(directory.path()).contains("/v1/changes").then_some(()));
    let rollback = format!("/v1/history/rollback/app/?recurse&to={index}");
    for (token, method, target) in [
        ("classified", "GET", "/v1/changes?key=app/a"),
        ("", "PUT", &rollback),
        (ROOT, "PUT", &format!("{rollback}&cas={index}")),
        (ROOT, "PUT", &rollback),
        (ROOT, "GET", "/v1/history/kv/app/a"),
        (ROOT, "DELETE", "/v1/history/kv/app/?recurse"),
        ("", "DELETE", "/v1/kv/app/a?purge"),
        (ROOT, "DELETE", "/v1/kv/app/a?purge"),
        (ROOT, "GET", "/v1/acl/token/adf4238a-882b-9ddc-4a9d-5b6758e4159e"),
        (ROOT, "PUT", "/v1/acl/token/adf4238a-882b-9ddc-4a9d-5b6758e4159e/clone"),
    ] {
        ask(&agent, token, method, target, "");
    }
    drop(stream);
    stop_when_recorded(agent, directory.path(), "clone_token", 1);

    let records: Vec<_> = records(directory.path()).iter().map(details).collect();
    let expected = [
        "kv.put_with_ttl success: set key app/a",
        "kv.put success: set key app/b",
        "changes success: key-or-prefix app/, service web",
        "changes denied: key-or-prefix app/a",
        &format!("history.rollback denied: prefix app/, index {index}"),
        &format!("history.rollback not-applied: prefix app/, index {index}"),
        &format!("history.rollback success: prefix app/, index {index}, set key app/a, delete key app/b"),
        "history.versions success: key app/a",
        "history.purge success: prefix app/",
        "history.purge denied: delete key app/a",
        "history.purge success: delete key app/a",
        "acl.query failed: token adf4238a-***",
        "acl.change.clone_token failed: token adf4238a-***",
    ];
    assert_eq!(records[records.len() - expected.len()..], expected);
    // Values would appear in Base64.
    let text = text(directory.path());
    assert!(["classified", "Y2xhc3NpZmll", &ROOT[..8]].iter().all(|secret| !text.contains(secret)), "{text}");
}

#[test]
fn actions_and_forms_of_the_web_ui_are_recorded_without_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&["-dev", "-node=s1", GUARDED, &audit(directory.path(), "", "")]);
    let reader = guard(&agent);
    let read = |path: &str| ask(&agent, ROOT, "GET", &format!("/v1/{path}"), "").json();
    let submit = |token: &str, page: &str, form: &str| post(&agent, page, &format!("X-Consul-Token: {token}"), form);
    let between = |answer: &Answer, start: &str, end: char| {
        let rest = answer.text().split_once(start).unwrap_or_else(|| panic!("{}", answer.text())).1;
        rest.split(end).next().unwrap().to_owned()
    };
    until("history is enabled", || {
        (ask(&agent, ROOT, "PUT", "/v1/history/prefix/app/", "").status == 200).then_some(())
    });
    until("the agent is in the catalog", || read("catalog/node/s1").is_object().then_some(()));
    let [first, second] = ["hidden", "hidden too"].map(|value| {
        ask(&agent, ROOT, "PUT", "/v1/kv/app/a", value);
        read("kv/app/a")[0]["ModifyIndex"].clone()
    });
    let (role, session) = (read("acl/role/name/support"), read("session/list")[0]["ID"].as_str().unwrap().to_owned());
    let (role_id, seen) = (role["ID"].as_str().unwrap(), &role["ModifyIndex"]);
    let reader_secret = reader["SecretID"].as_str().unwrap();

    submit(reader_secret, "acls/tokens/create", "seen=0&description=hidden");
    let secret = between(&submit(ROOT, "acls/tokens/create", "seen=0&description=hidden"), "new-secret\">", '<');
    let token = ask(&agent, &secret, "GET", "/v1/acl/token/self", "").json();
    let accessor = token["AccessorID"].as_str().unwrap();
    let data = r#"data=[{"key":"app/b","value":"aGlkZGVu"}]"#;
    let previewed = between(&submit(ROOT, "keys/import", data), "name=\"seen\" value=\"", '"');
    for (page, form) in [
        ("keys/import", &*format!("{data}&do=import&seen={previewed}")),
        ("keys/history?name=app/a", &format!("to={first}&index={second}")),
        ("nodes/s1", "do=pause&node=s1&service=&reason=hidden"),
        ("nodes/s1", "do=resume&node=s1&service="),
        ("nodes/c1", "do=pause&node=c1&service=&reason=hidden"),
        (&format!("locks/{session}"), "do=end"),
        ("services/web", "do=deregister&node=c1&service=web-c1"),
        ("acls/policies/create", "seen=0&title=new&description=hidden&rules=key+%22hidden%22+{+policy%3D%22read%22+}"),
        (&format!("acls/roles/{role_id}/edit"), &format!("seen={seen}&title=renamed&description=hidden")),
        (&format!("acls/tokens/{accessor}/edit"), &format!("seen={}&description=hidden+too", token["ModifyIndex"])),
        (&format!("acls/tokens/{accessor}"), "do=delete"),
    ] {
        let answer = submit(ROOT, page, form);
        assert!(answer.status < 400, "{page} {form}: {}", answer.text());
    }
    let (policy, own) = (read("acl/policy/name/new"), read("acl/token/self"));
    stop_when_recorded(agent, directory.path(), "delete_token", 1);

    let mut records = records(directory.path());
    records.retain(|record| record["endpoint"] == "POST /ui/");
    let expected = [
        "acl.change.create_token denied: ",
        &format!("acl.change.create_token success: token {accessor}"),
        "http success: page /ui/dc1/keys/import",
        "txn success: cas key app/b",
        &format!("history.rollback success: key app/a, index {first}, set key app/a"),
        "agent.node_maintenance success: maintenance on",
        "agent.node_maintenance success: maintenance off",
        "catalog.register_keeping_node success: node c1, check _node_maintenance",
        &format!("session.destroy success: session {}-***", &session[..8]),
        "catalog.deregister success: node c1, service web-c1",
        &format!("acl.change.set_policy success: policy new, policy {}", policy["ID"].as_str().unwrap()),
        &format!("acl.change.set_role success: role renamed, role {role_id}"),
        &format!("acl.change.update_token success: token {accessor}"),
        &format!("acl.change.delete_token success: token {accessor}"),
    ];
    assert_eq!(records.iter().map(details).collect::<Vec<_>>(), expected);
    assert_eq!(records[0]["accessor"], reader["AccessorID"]);
    assert_eq!(records[0]["error"], "permission_denied");
    assert!(records[1..].iter().all(|record| record["accessor"] == own["AccessorID"]), "{records:?}");
    let text = text(directory.path());
    for secret in ["hidden", "aGlkZGVu", ROOT, reader_secret, &secret, &session] {
        assert!(!text.contains(secret), "{secret}: {text}");
    }
}

#[test]
fn job_is_recorded_with_its_real_outcome() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&["-dev", GUARDED, EXEC, &audit(directory.path(), "", "")]);
    until("the agent is in the catalog", || {
        ask(&agent, ROOT, "GET", "/v1/catalog/nodes", "").text().contains("Address").then_some(())
    });
    // Each additional rule takes the job one step further.
    let mut rules =
        r#"exec = "write" agent_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#.to_owned();
    let mut accessors = Vec::new();
    for (kind, status) in [("query", 403), ("session", 403), ("key", 403), ("event", 200)] {
        rules = format!(r#"{rules} {kind}_prefix "" {{ policy = "write" }}"#);
        write(&agent, "/v1/acl/policy", &json!({ "Name": kind, "Rules": rules }));
        let token = write(&agent, "/v1/acl/token", &json!({ "Policies": [{ "Name": kind }] }));
        let answer = ask(&agent, token["SecretID"].as_str().unwrap(), "PUT", "/v1/exec", r#"{"Command": "true"}"#);
        assert_eq!(answer.status, status, "{kind}: {}", answer.text());
        accessors.push(token["AccessorID"].clone());
    }
    ask(&agent, ROOT, "PUT", "/v1/exec", r#"{"Name": "reboot", "Filter": "Node == none"}"#);
    ask(&agent, ROOT, "PUT", "/v1/exec", r#"{"Command": "true", "DryRun": true}"#);
    stop_when_recorded(agent, directory.path(), "start_job", 6);

    let mut records = records(directory.path());
    records.retain(|record| record["operation"] == "start_job");
    let expected = [
        "denied: ",
        "denied: ",
        "denied: ",
        "success: ",
        "failed: command reboot, filter Node == none",
        "success: dry-run true",
    ];
    assert_eq!(records.iter().map(details).collect::<Vec<_>>(), expected.map(|it| format!("start_job {it}")));
    assert!(records.iter().zip(&accessors).all(|(record, accessor)| record["accessor"] == *accessor), "{records:?}");
}

#[test]
fn log_without_a_sink_is_written_to_the_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let option = "-hcl=audit { enabled = true rpc_enabled = true }".to_owned();
    let agent = Agent::start(&[server_of(1, "s1", directory.path()), vec![option]].concat());
    agent.wait_for_leader();
    agent.put("/v1/kv/a", b"");
    for warning in ["has no usable sink", "requests between agents are not recorded"] {
        agent.wait_for_output(warning);
    }
    until("the write is recorded", || text(&directory.path().join("s1")).contains("kv.put").then_some(()));
}

#[test]
fn file_that_cannot_be_opened_is_reported_and_retried() {
    let directory = tempfile::tempdir().unwrap();
    let logs = directory.path().join("logs");
    let agent = Agent::start(&["-dev", PROMETHEUS, &audit(&logs, "", "")]);
    agent.wait_for_leader();
    wait_for_status(&agent, "This agent's audit log is failing: cannot open the audit log");
    agent.put("/v1/kv/a", b"");
    fs::create_dir(&logs).unwrap();
    until("the log recovers", || (metric(&agent, "lictor_audit_failing") == Some(0.0)).then_some(()));
    stop_when_recorded(agent, &logs, "kv.put", 1);
    assert_eq!(records(&logs).iter().map(summary).collect::<Vec<_>>(), ["kv.put a disabled success"]);
}

#[test]
fn pages_below_the_content_path_are_recorded_like_those_below_ui() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&["-dev", GUARDED, "-ui-content-path=a/b", &audit(directory.path(), "reads = true", "")]);
    agent.wait_for_catalog(ROOT);
    agent.get("/a/b/dc1/acls/hunter2");
    agent.get(&format!("/a/b/dc1/keys/export?name=app/&token={ROOT}"));
    stop_when_recorded(agent, directory.path(), "GET /ui/", 2);

    let mut records = records(directory.path());
    records.retain(|record| record["endpoint"] == "GET /ui/");
    assert_eq!(records[0]["objects"][0]["name"], "/ui/dc1/acls/***");
    assert_eq!(records[1]["objects"][1]["name"], "app/");
    assert_eq!(records[1]["auth"], records[0]["auth"], "the UI ignores a token in the URL");
}
