//! Tests of paginated listings and `lictor kv export`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lictor_tests::Agent;
use lictor_tests::agent::server_options;
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured, token, wait_for_tokens};
use super::operator::run;

/// Follows the continuation markers, and returns the names on each page.
fn pages(agent: &Agent, listing: &str) -> Value {
    let (mut pages, mut after) = (Vec::new(), String::new());
    loop {
        let answer = agent.get(&format!("{listing}&after={after}"));
        assert_eq!(answer.header("X-Lictor-Applied"), Some("limit"), "{answer:?}");
        let items = answer.json();
        pages.push(items.as_array().unwrap().iter().map(|item| item.get("Key").unwrap_or(item).clone()).collect());
        let Some(next) = answer.header("X-Lictor-Next-After") else { return Value::Array(pages) };
        after = next.to_owned();
    }
}

#[test]
fn pages_list_each_key_exactly_once() {
    let agent = Agent::dev_with_leader();
    for key in ["p/a%26%2B%20", "p/b/1", "p/b/2", "p/c%FF", "p/d", "q"] {
        agent.put(&format!("/v1/kv/{key}"), b"x");
    }
    let (a, c) = ("p/a&+ ", "p/c\u{fffd}");
    assert_eq!(pages(&agent, "/v1/kv/p/?recurse&limit=2"), json!([[a, "p/b/1"], ["p/b/2", c], ["p/d"]]));
    assert_eq!(pages(&agent, "/v1/kv/p/?keys&separator=/&limit=1"), json!([[a], ["p/b/"], [c], ["p/d"]]));
    assert_eq!(agent.get("/v1/kv/p/?keys&after=p/d").status, 404);
    assert!(run(&agent, &["kv", "export", "p/"]).2.contains("1 of the exported keys contain U+FFFD"));
    for query in ["keys&limit=0", "keys&limit=10001", "recurse&limit=x", "recurse&limit=", "limit=5", "after=a"] {
        let answer = agent.get(&format!("/v1/kv/p/?{query}"));
        assert!(answer.status == 400 && answer.text().contains("limit"), "{query}: {answer:?}");
    }
}

#[test]
fn unreadable_keys_are_hidden_and_do_not_end_a_listing() {
    let directory = tempfile::tempdir().unwrap();
    let config = json!({ "acl_datacenter": "dc1", "acl_default_policy": "deny", "acl_master_token": ROOT });
    let agent = Agent::start(&configured(directory.path(), server_options(directory.path()), &config));
    wait_for_tokens(&agent);
    for key in ["a", "hidden/1", "hidden/2", "hidden/3", "m", "n", "secret"] {
        assert_eq!(ask(&agent, ROOT, "PUT", &format!("/v1/kv/{key}?ttl=1h"), "x").text(), "true");
    }
    let narrow =
        token(&agent, r#"key "a" { policy = "read" } key "m" { policy = "read" } key "n" { policy = "read" }"#);
    for listing in ["recurse", "keys", "keys&separator=/"] {
        let found = pages(&agent, &format!("/v1/kv/?{listing}&limit=1&token={narrow}"));
        assert_eq!(found, json!([["a"], ["m"], ["n"]]), "{listing}");
    }
    let hidden = ask(&agent, &narrow, "GET", "/v1/kv/secret?ttl", "");
    assert_eq!(hidden.status, ask(&agent, &narrow, "GET", "/v1/kv/secret", "").status);
    assert!(!hidden.text().contains("TTL"));
    assert_eq!(ask(&agent, &narrow, "PUT", "/v1/kv/a?ttl=1s", "x").status, 403);
}

#[test]
fn an_export_of_several_pages_is_complete() {
    let agent = Agent::dev_with_leader();
    (0..5).for_each(|number| agent.put(&format!("/v1/kv/big/{number}"), &vec![b'x'; 400 << 10]));
    assert_eq!(pages(&agent, "/v1/kv/big/?recurse&limit=100").as_array().unwrap().len(), 3);
    let (status, output, errors) = run(&agent, &["kv", "export", "big/"]);
    assert_eq!((status, errors.as_str()), (0, ""));
    let exported: Vec<Value> = serde_json::from_str(&output).unwrap();
    let listed = agent.get("/v1/kv/big/?recurse").json();
    let entry = |entry: &Value| json!({ "key": entry["Key"], "flags": 0, "value": entry["Value"] });
    assert!(exported == listed.as_array().unwrap().iter().map(entry).collect::<Vec<_>>());
}

/// Sets the keys to `value` in one transaction.
fn set_all(agent: &Agent, keys: &[&str], value: &[u8]) {
    let set = |key| json!({ "KV": { "Verb": "set", "Key": key, "Value": STANDARD.encode(value) } });
    let operations: Vec<Value> = keys.iter().map(set).collect();
    assert_eq!(agent.ask("PUT", "/v1/txn", &serde_json::to_vec(&operations).unwrap()).status, 200);
}

/// Runs `lictor kv export`, which must succeed, and returns the entries.
fn export(agent: &Agent, args: &[&str]) -> Vec<Value> {
    let (status, output, errors) = run(agent, &[&["kv", "export"], args].concat());
    assert_eq!(status, 0, "{errors}");
    serde_json::from_str(&output).unwrap()
}

#[test]
fn an_export_never_splits_a_transaction() {
    let agent = Agent::dev_with_leader();
    (0..5).for_each(|number| agent.put(&format!("/v1/kv/bank/m{number}"), &vec![b'x'; 400 << 10]));
    set_all(&agent, &["bank/a", "bank/z"], b"0");
    let is_done = AtomicBool::new(false);
    let exports = thread::scope(|scope| {
        scope.spawn(|| {
            for amount in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                set_all(&agent, &["bank/a", "bank/z"], format!("{amount}").as_bytes());
            }
        });
        let exports = [(); 2].map(|()| run(&agent, &["kv", "export", "bank/"]));
        is_done.store(true, Ordering::Relaxed);
        exports
    });
    for (status, output, errors) in exports {
        assert_eq!((status, errors.as_str()), (0, ""));
        let entries: Vec<Value> = serde_json::from_str(&output).unwrap();
        assert_eq!(entries[0]["value"], entries[6]["value"]);
    }
}

/// Returns the status, extra headers and body with which an agent answers if its keys `a` and `b` never stop changing,
/// and are too large for one response.
fn busy_response(request_line: &str) -> (&'static str, &'static str, &'static str) {
    match request_line {
        line if !line.contains("limit=") => ("500 Internal Server Error", "", "too large to forward"),
        line if line.contains("keys=") => ("200 OK", "", r#"["a","b"]"#),
        line if line.contains("after=") => ("200 OK", "", r#"[{"Key":"b","Value":"MQ=="}]"#),
        _ => ("200 OK", "X-Lictor-Next-After: a\r\n", r#"[{"Key":"a","Value":"MQ=="}]"#),
    }
}

#[test]
fn an_export_of_a_large_busy_tree_prints_nothing_unless_changes_are_allowed() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for (index, connection) in (1..).zip(listener.incoming().map_while(Result::ok)) {
            let lines = BufReader::new(&connection).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (status, headers, body) = busy_response(&head[0]);
            let response = format!(
                "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\nX-Lictor-Applied: limit\r\n\
                 X-Consul-Index: {index}\r\nX-Lictor-Store-Index: {index}\r\n{headers}\r\n{body}",
                body.len()
            );
            (&connection).write_all(response.as_bytes()).unwrap();
        }
    });
    let export = |options: &[&str]| {
        let mut command = Command::new(lictor_tests::binary::lictor());
        command.args(["kv", "export"]).args(options).env("CONSUL_HTTP_ADDR", &address).output().unwrap()
    };

    let refused = export(&[]);
    assert_eq!((refused.status.code(), refused.stdout.len()), (Some(1), 0));
    assert!(String::from_utf8(refused.stderr).unwrap().contains("-allow-changes"));

    let mixed = export(&["-allow-changes"]);
    assert_eq!(mixed.status.code(), Some(0));
    assert_eq!(serde_json::from_slice::<Vec<Value>>(&mixed.stdout).unwrap().len(), 2);
    assert!(String::from_utf8(mixed.stderr).unwrap().contains("changed during the export"));
}

#[test]
fn keys_that_do_not_fit_into_a_url_are_exported_and_imported() {
    let agent = Agent::dev_with_leader();
    let keys: Vec<String> = (0..6).map(|number| format!("k/{}{number}", "é".repeat(30_000))).collect();
    for key in &keys {
        set_all(&agent, &[key], &vec![b'x'; 200 << 10]);
    }
    let exported = export(&agent, &["k/"]);
    assert!(exported.iter().map(|entry| entry["key"].as_str().unwrap()).eq(&keys));

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("export.json");
    std::fs::write(&file, serde_json::to_vec(&exported).unwrap()).unwrap();
    assert_eq!(run(&agent, &["kv", "delete", "-recurse", "k/"]).0, 0);
    assert_eq!(run(&agent, &["kv", "import", &format!("@{}", file.display())]).0, 0);
    assert!(export(&agent, &["k/"]) == exported);
}

#[test]
fn keys_are_recovered_from_a_snapshot_of_either_format() {
    let agent = Agent::dev_with_leader();
    for key in ["app/a?flags=7", "app/b%FF", "other"] {
        agent.put(&format!("/v1/kv/{key}"), b"x");
    }
    let expected = export(&agent, &["app/"]);
    let directory = tempfile::tempdir().unwrap();
    for format in ["lictor", "consul"] {
        let file = directory.path().join(format).display().to_string();
        assert_eq!(run(&agent, &["snapshot", "save", &format!("-format={format}"), &file]).0, 0);
        let args = ["kv", "export", "-token-file=/no/such/file", &format!("-snapshot={file}"), "app/"];
        assert_eq!(export(&agent, &args[2..]), expected, "{format}");

        let archive = std::fs::read(&file).unwrap();
        std::fs::write(&file, &archive[..archive.len() / 2]).unwrap();
        let (status, output, errors) = run(&agent, &args);
        assert!(status == 1 && output.is_empty() && errors.contains(&file), "{format}: {errors}");
    }
}
