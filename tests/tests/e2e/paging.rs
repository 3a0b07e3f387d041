//! Tests of paginated listings and `lictor kv export`.

use lictor_tests::Agent;
use lictor_tests::agent::server_options;
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured, token, wait_for_tokens};
use super::expiry::dev;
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
    let agent = dev();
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
    let agent = dev();
    (0..5).for_each(|number| agent.put(&format!("/v1/kv/big/{number}"), &vec![b'x'; 400 << 10]));
    assert_eq!(pages(&agent, "/v1/kv/big/?recurse&limit=100").as_array().unwrap().len(), 3);
    let (status, output, errors) = run(&agent, &["kv", "export", "big/"]);
    assert_eq!((status, errors.as_str()), (0, ""));
    let exported: Vec<Value> = serde_json::from_str(&output).unwrap();
    let listed = agent.get("/v1/kv/big/?recurse").json();
    let entry = |entry: &Value| json!({ "key": entry["Key"], "flags": 0, "value": entry["Value"] });
    assert!(exported == listed.as_array().unwrap().iter().map(entry).collect::<Vec<_>>());
}

#[test]
fn an_export_reports_only_changes_under_its_prefix() {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    let agent = dev();
    (0..5).for_each(|number| agent.put(&format!("/v1/kv/big/{number}"), &vec![b'x'; 400 << 10]));
    for (method, key, status, message) in [
        ("PUT", "other", 0, ""),
        ("PUT", "big/0", 0, "changed during the export"),
        ("DELETE", "big/1", 0, "changed during the export"),
        ("DELETE", "big/?recurse", 1, "incomplete after 2 keys"),
    ] {
        let mut export = Command::new(lictor_tests::binary::lictor());
        export.args(["kv", "export", "big/"]).env("CONSUL_HTTP_ADDR", agent.address().to_string());
        let mut export = export.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // The first page exceeds the pipe's buffer, so the command waits until the rest is read.
        export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        assert_eq!(agent.ask(method, &format!("/v1/kv/{key}"), &vec![b'y'; 400 << 10]).text(), "true");
        let output = export.wait_with_output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(errors.contains(message) && errors.is_empty() == message.is_empty(), "{key}: {errors}");
        assert_eq!((output.status.code(), output.stdout.ends_with(b"]\n")), (Some(status), status == 0), "{key}");
    }
}
