//! Tests of the agent's log file and of the log lines that operators rely on.

use std::fs;
use std::path::Path;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{client, joining, server_of, wait_for_voters};
use lictor_tests::{Agent, sweep, until};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured, token};
use super::agent_tokens::strict;
use super::metrics::HOSTILE;
use super::security_page::blocks;

const PAGE: &str = include_str!("../../../docs/guide/monitoring.md");

/// Returns the contents of the files in a directory, sorted by file name. Skips files that a rotation removes meanwhile.
fn files(directory: &Path) -> Vec<String> {
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().filter_map(|path| fs::read_to_string(path).ok()).collect()
}

#[test]
fn rotated_files_contain_the_last_lines_of_the_output() {
    let directory = tempfile::tempdir().unwrap();
    let config = blocks(PAGE, "Logs", "hcl")[0].replace("/var/log/lictor", &directory.path().display().to_string());
    let mut agent = Process::agent(&["-dev", &format!("-hcl={}", config.replace("10000000", "1000"))]);
    agent.wait_for_output("agent running!");
    until("more is printed than the files keep", || {
        agent.signal(Signal::USR1);
        (agent.output().len() > 12_000).then_some(())
    });
    // An exiting agent waits only briefly for a slow disk.
    until("the files catch up", || agent.output().ends_with(&files(directory.path()).concat()).then_some(()));
    agent.signal(Signal::TERM);
    agent.wait();
    let files = files(directory.path());
    assert!(files.len() == 11 && files.iter().all(|file| file.len() <= 1000), "{files:?}");
    assert!(agent.output().ends_with(&files.concat()), "{files:?}");
}

#[test]
fn log_file_must_open_and_records_startup_errors() {
    let directory = tempfile::tempdir().unwrap();
    let ended = |file: &str, more: &str| {
        let mut agent = Process::agent(&["-dev", &format!("-log-file={}/{file}", directory.path().display()), more]);
        assert_eq!(agent.wait().code(), Some(1));
        agent.output()
    };
    assert!(ended("none/agent.log", "-node=a").contains("cannot open log_file"));
    ended("agent.log", "-protocol=1");
    assert!(files(directory.path())[0].contains("==> Error starting agent: "));
}

#[test]
fn full_log_file_does_not_stop_the_agent() {
    let agent = Agent::start(&["-dev", "-log-file=/dev/full"]);
    agent.wait_for_output("cannot write or rotate log_file: No space left");
    agent.put("/v1/kv/a", b"1");
    assert_eq!(agent.output().matches("log_file").count(), 1);
}

#[test]
fn critical_check_logs_its_reason_and_hostile_text_stays_on_one_line() {
    let agent = Agent::dev();
    let check = json!({ "ID": HOSTILE, "Name": HOSTILE, "TTL": "1h", "Status": "passing" });
    assert_eq!(agent.ask("PUT", "/v1/agent/check/register", check.to_string().as_bytes()).status, 200);
    let id: String = HOSTILE.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let update = json!({ "Status": "critical", "Output": format!("no database {}", HOSTILE.repeat(40)) });
    assert_eq!(agent.ask("PUT", &format!("/v1/agent/check/update/{id}"), update.to_string().as_bytes()).status, 200);
    agent.wait_for_output("is now critical: no database forged");

    let output = agent.output();
    let line = output.lines().find(|line| line.contains("is now critical")).unwrap();
    assert!(line.contains("[WARN] check 'forged") && line.contains("(captured 512 of ") && line.len() < 1000, "{line}");
    let is_forged = |line: &str| line.starts_with("forged") || line.starts_with("    2026/01/01 00:00:00 [ERR]");
    assert!(!output.lines().any(is_forged) && !output.contains(['\r', '\u{1b}']), "{output}");
}

#[test]
fn hostile_text_stays_inside_the_json_log_message() {
    let directory = tempfile::tempdir().unwrap();
    let check =
        json!({ "id": HOSTILE, "name": "a", "args": ["sh", "-c", "echo \"$0\"; exit 2", HOSTILE], "interval": "1s" });
    let options =
        configured(directory.path(), vec!["-dev".to_owned(), "-log-json".to_owned()], &json!({ "check": check }));
    let agent = Process::agent(&options);
    let output =
        until("the check fails", || Some(agent.output()).filter(|output| output.contains("is now critical: ")));
    let objects: Vec<Value> = output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let told =
        objects.iter().find(|object| object["@message"].as_str().unwrap().contains("is now critical: forged\"} 1\n"));
    assert_eq!(told.unwrap()["@level"], "warn");
}

#[test]
fn server_without_a_cluster_logs_how_to_bootstrap_one() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&[client("s1", directory.path()), vec!["-server".to_owned()]].concat());
    agent.wait_for_output("[WARN] agent: this server is not part of a cluster");
    assert!(agent.output().contains("-bootstrap-expect=N") && !agent.output().contains("older commands"));
}

#[test]
fn autopilot_logs_promotions_and_removals() {
    let directory = tempfile::tempdir().unwrap();
    let quick = r#"-hcl=autopilot { server_stabilization_time = "100ms" last_contact_threshold = "5s" }"#.to_owned();
    let options = |name| [server_of(3, name, directory.path()), vec![quick.clone()]].concat();
    let first = Agent::start(&options("s1"));
    let [second, third] = ["s2", "s3"].map(|name| Agent::start(&joining(options(name), &first)));
    wait_for_voters(&first, &[&first, &second, &third]);
    third.end(Signal::KILL);
    let fourth = Agent::start(&joining(options("s4"), &first));
    for text in ["[INFO] autopilot: promoted s4 (127.0.0.1:", "[INFO] autopilot: removed s3 (127.0.0.1:"] {
        until(text, || [&first, &second, &fourth].iter().any(|server| server.output().contains(text)).then_some(()));
    }
}

#[test]
fn restore_logs_that_it_replaced_the_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let config = json!({ "acl": { "enabled": true, "tokens": { "initial_management": "root" } } });
    let agent = Agent::start(&configured(directory.path(), vec!["-dev".to_owned()], &config));
    let archive =
        until("it saves", || Some(agent.get("/v1/snapshot?token=root")).filter(|answer| answer.status == 200)).body;
    let token = ask(&agent, "root", "PUT", "/v1/acl/token", "{}").json();
    let given = json!({ "Token": token["SecretID"] }).to_string();
    assert_eq!(ask(&agent, "root", "PUT", "/v1/agent/token/agent", &given).status, 200);
    assert_eq!(agent.ask("PUT", "/v1/snapshot?token=root", &archive).status, 200);
    agent.wait_for_output("[WARN] snapshot: this server's agent token is not in the restored snapshot");
    agent.wait_for_output("including all ACL tokens");
    assert_eq!(agent.output().matches("including all ACL tokens").count(), 1);
}

#[test]
fn log_and_check_output_have_no_secrets() {
    let agent = strict(json!({ "log_level": "trace", "ui": true }));
    let secret = token(&agent, "");
    for path in
        ["v1/acl/token/", "v1/acl/info/", "v1/acl/clone/", "v1/acl/rules/translate/", "v1/agent/token/", "ui/dc1/acls/"]
    {
        for (method, caller) in [("GET", &*secret), ("PUT", &secret), ("GET", ROOT), ("DELETE", ROOT)] {
            ask(&agent, caller, method, &format!("/{path}{secret}"), "");
        }
    }
    ask(&agent, &secret, "PUT", &format!("/v1/acl/policy/{secret}"), "{}");
    let url = format!("http://user:hunter2@{}/v1/kv/a?token={secret}", agent.address());
    let check = json!({ "Name": "a", "HTTP": url, "Interval": "1s" }).to_string();
    assert_eq!(ask(&agent, ROOT, "PUT", "/v1/agent/check/register", &check).status, 200);
    agent.wait_for_output("check 'a' is now critical: HTTP GET http://user:***@");
    let checks = ask(&agent, ROOT, "GET", "/v1/agent/checks", "");
    for text in [checks.text(), &agent.output()] {
        assert!([&*secret, ROOT, "hunter2"].iter().all(|secret| !text.contains(secret)), "{text}");
    }
}

#[test]
fn failed_requests_are_truncated_and_counted() {
    let agent = strict(json!({ "log_level": "info" }));
    let long = "x".repeat(sweep(3_000, 30_000));
    let before = agent.output().len();
    let mut http = agent.http();
    let rounds = sweep(60, 200);
    for n in 0..rounds {
        assert_eq!(http.request("GET", &format!("/v1/kv/{long}{n}"), b"").unwrap().status, 403);
        assert_eq!(http.request("GET", &format!("/v1/kv/a?dc={long}{n}"), b"").unwrap().status, 500);
    }
    until("both kinds are counted", || (agent.output().matches("log: suppressed ").count() >= 2).then_some(()));
    let output = agent.output().split_off(before);
    assert!(output.lines().all(|line| line.len() < 1_200), "{output}");
    assert!(output.lines().filter(|line| line.contains("http: Request")).count() < rounds, "{output}");
}
