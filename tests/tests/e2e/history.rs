//! Tests of key history, through the CLI and the client library.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;

use lictor_client::{Client, Error};
use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining};
use lictor_tests::{Agent, binary, require_full_size, until};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, token, wait_for_tokens};
use super::operator::run;
use super::releases::PROTOCOL;

/// Runs `lictor kv` with space-separated arguments.
fn kv(agent: &Agent, args: &str) -> (i32, String, String) {
    run(agent, &["kv"].into_iter().chain(args.split(' ')).collect::<Vec<_>>())
}

/// Returns the output of a command that must succeed.
#[track_caller]
fn ok(agent: &Agent, args: &str) -> String {
    let (status, output, errors) = kv(agent, args);
    assert_eq!((status, &*errors), (0, ""), "{args}: {output}");
    output
}

#[track_caller]
fn json_of(agent: &Agent, command: &str, args: &str) -> Value {
    serde_json::from_str(&ok(agent, &format!("{command} -format=json {args}"))).unwrap()
}

#[track_caller]
fn assert_fails(agent: &Agent, args: &str, why: &str) {
    let (status, output, errors) = kv(agent, args);
    assert!(status == 1 && output.is_empty() && errors.contains(why), "{args}: {status}\n{output}{errors}");
}

/// Enables history, and waits until the cluster has activated the protocol version that history needs.
fn enable(agent: &Agent, args: &str) {
    until("history is enabled", || (kv(agent, &format!("history -enable {args}")).0 == 0).then_some(()));
}

/// Writes a key and returns the index of the write.
fn put(agent: &Agent, key: &str, value: &str) -> u64 {
    agent.put(&format!("/v1/kv/{key}"), value.as_bytes());
    agent.get(&format!("/v1/kv/{key}")).json()[0]["ModifyIndex"].as_u64().unwrap()
}

fn indexes(agent: &Agent, args: &str) -> Vec<u64> {
    let history = json_of(agent, "history", args);
    history["Versions"].as_array().unwrap().iter().map(|version| version["Index"].as_u64().unwrap()).collect()
}

#[test]
fn a_key_is_listed_compared_and_rolled_back() {
    let agent = Agent::dev_in_catalog();
    assert_eq!(json_of(&agent, "history", "-list"), json!([]));
    enable(&agent, "-max-versions=3 app/");
    assert_fails(&agent, "history other", "lictor kv history -enable");
    let first = put(&agent, "app/conf", "a\nb\n");
    let second = put(&agent, "app/conf", "a\n\x1b[2J\n");
    assert_eq!(indexes(&agent, "app/conf"), [second, first]);
    assert_eq!(indexes(&agent, "-limit=1 app/conf"), [second]);
    assert!(ok(&agent, "history app/conf").contains(r#"app/conf  "a\n\x1b[2J\n""#));
    assert_eq!(ok(&agent, &format!("get -at={first} app/conf")), "a\nb\n\n");
    assert!(ok(&agent, "diff app/conf").ends_with("@@ -1,2 +1,2 @@\n a\n-b\n+\\x1b[2J\n"));
    assert_fails(&agent, &format!("get -at={} app/conf", second + 1000), "400");
    assert_fails(&agent, &format!("get -at={first} app/none"), "did not exist at index");

    ok(&agent, &format!("rollback -to={first} app/conf"));
    assert_eq!(ok(&agent, "get app/conf"), "a\nb\n\n");
    // The fourth version evicts the first.
    put(&agent, "app/conf", "c");
    assert_fails(&agent, &format!("rollback -to={first} app/conf"), "410");
    assert_eq!(ok(&agent, "get app/conf"), "c\n");

    ok(&agent, "history -enable -max-age=1h app/");
    let bounds = &json_of(&agent, "history", "-list")[0];
    assert_eq!((&bounds["MaxVersions"], &bounds["MaxAge"]), (&json!(3), &json!("1h0m0s")));
    assert_fails(&agent, "history -enable -max-versions=1 app/", "from 2 to 1000");
    assert_fails(&agent, "history -disable app", "exactly this prefix");
    ok(&agent, "history -disable app/");
    assert_fails(&agent, &format!("get -at={second} app/conf"), "409");
}

#[test]
fn a_prefix_is_rolled_back_completely_or_not_at_all() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::dev_in_catalog();
    let agent = Agent::start(&joining(client("client", directory.path()), &server));
    enable(&agent, "app/");
    put(&agent, "app/a", "1");
    let good = put(&agent, "app/db/b", "2");
    put(&agent, "app/a", "3");
    ok(&agent, "delete app/db/b");
    put(&agent, "app/c", "4");
    assert_eq!(ok(&agent, &format!("get -recurse -at={good} app/")), "app/a:1\napp/db/b:2\n");
    assert_eq!(ok(&agent, &format!("get -keys -at={good} app/")), "app/a\napp/db/\n");

    let rollback = |options: &str| format!("rollback -recurse -to={good} {options} app/");
    assert!(ok(&agent, &rollback("-dry-run")).contains("2 to write, 1 to delete"));
    let reviewed = json_of(&agent, "rollback", &format!("-recurse -to={good} -dry-run app/"))["From"].clone();
    let last = put(&agent, "app/d", "5");
    assert_fails(&agent, &rollback(&format!("-cas -modify-index={reviewed}")), "CAS failed");
    assert_fails(&agent, &format!("rollback -recurse -to={good} app//"), "path segment");
    assert_eq!(ok(&agent, "get -recurse app/"), "app/a:3\napp/c:4\napp/d:5\n");

    ok(&agent, &rollback(&format!("-cas -modify-index={last}")));
    assert_eq!(ok(&agent, "get -recurse app/"), "app/a:1\napp/db/b:2\n");
    let newest = indexes(&agent, "-recurse -limit=5 app/");
    assert_eq!(newest, [newest[0], newest[0], newest[0], newest[0], last], "the rollback is one write");
}

#[test]
fn locks_show_in_versions_and_in_a_dry_run() {
    let agent = Agent::dev_in_catalog();
    enable(&agent, "app/");
    let before = put(&agent, "app/a", "1");
    let session = agent.ask("PUT", "/v1/session/create", b"").json()["ID"].as_str().unwrap().to_owned();
    ok(&agent, &format!("put -acquire -session={session} app/lock held"));
    assert!(ok(&agent, "history app/lock").contains(&format!("(locked by session {session})")));
    let review = ok(&agent, &format!("rollback -recurse -to={before} -dry-run app/"));
    assert!(
        review.contains(&format!("app/lock is locked by session {session}. The rollback deletes the key")),
        "{review}"
    );
}

#[test]
fn history_survives_a_crash_and_a_restore() {
    let (directory, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let agent = Agent::on(directory.path());
    enable(&agent, "app/");
    let first = put(&agent, "app/key", "old");
    put(&agent, "app/key", "new");
    let before = json_of(&agent, "history", "app/key");
    agent.end(Signal::KILL);

    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    assert_eq!(json_of(&agent, "history", "app/key"), before);
    let archive = backups.path().join("backup.snap").display().to_string();
    assert_eq!(run(&agent, &["snapshot", "save", &archive]).0, 0);
    assert!(ok(&agent, "delete -purge app/").contains("no history to purge"));
    assert!(ok(&agent, "delete -purge app/key").starts_with("Success!"));
    assert!(indexes(&agent, "app/key").is_empty());
    assert_fails(&agent, &format!("get -at={first} app/key"), "410");

    // The backup still holds the purged values, as the guide warns.
    assert_eq!(run(&agent, &["snapshot", "restore", &archive]).0, 0);
    assert_eq!(json_of(&agent, "history", "app/key")["Versions"], before["Versions"]);
    ok(&agent, &format!("rollback -to={first} app/key"));
    assert_eq!(ok(&agent, "get app/key"), "old\n");
    ok(&agent, "history -purge app/key");
    assert_eq!((indexes(&agent, "app/key").len(), &*ok(&agent, "get app/key")), (1, "old\n"));
}

#[test]
fn history_obeys_default_deny() {
    let tokens = format!(r#"tokens {{ initial_management = "{ROOT}" agent = "{ROOT}" }}"#);
    let agent = Agent::start(&["-dev", &format!(r#"-hcl=acl {{ enabled = true default_policy = "deny" {tokens} }}"#)]);
    wait_for_tokens(&agent);
    enable(&agent, &format!("-token={ROOT} app/"));
    let writer = token(&agent, r#"key "app/" { policy = "write" } key "app/secret" { policy = "deny" }"#);
    let reader = token(&agent, r#"key "app/" { policy = "read" }"#);
    for (token, key, value) in [(ROOT, "secret", "s"), (writer.as_str(), "port", "1"), (ROOT, "port", "2")] {
        ok(&agent, &format!("put -token={token} app/{key} {value}"));
    }
    let versions = |token: &str| {
        let history = json_of(&agent, "history", &format!("-token={token} -recurse app/"));
        history["Versions"].as_array().unwrap().clone()
    };
    let (all, visible) = (versions(ROOT), versions(&writer));
    assert_eq!(all[0]["AccessorID"], ask(&agent, ROOT, "GET", "/v1/acl/token/self", "").json()["AccessorID"]);
    assert!(all[0]["AccessorID"].is_string() && all[1]["AccessorID"] != all[0]["AccessorID"], "{all:?}");
    assert_eq!((all.len(), visible.len()), (3, 2));
    assert!(visible.iter().all(|version| version["Key"] == "app/port" && version["AccessorID"].is_null()));

    let first = &all[1]["Index"];
    for args in [
        "history app/port".to_owned(),
        format!("get -token={writer} -at={first} app/secret"),
        format!("rollback -token={reader} -to={first} app/port"),
        format!("delete -token={reader} -purge app/port"),
        format!("delete -token={writer} -purge -recurse app/"),
        format!("history -token={writer} -disable app/"),
    ] {
        assert_fails(&agent, &args, "403");
    }
    assert_eq!(versions(ROOT), all);
    ok(&agent, &format!("rollback -token={writer} -to={first} app/port"));
    assert_eq!(ok(&agent, &format!("get -token={reader} app/port")), "1\n");
}

/// Runs `act` against a mock server that answers one request. Like Consul, the mock ignores unknown parameters and
/// responds to unknown routes with 404. Returns the result of `act` and the request line.
fn against_consul<T>(act: impl FnOnce(&str) -> T) -> (T, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let mut head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let is_known = head[0].contains(" /v1/kv/");
        let (status, body) =
            if is_known { ("200 OK", r#"[{"Key":"a","Value":"YQ=="}]"#) } else { ("404 Not Found", "") };
        write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len())
            .unwrap();
        head.swap_remove(0)
    });
    (act(&address), server.join().unwrap())
}

#[test]
fn an_agent_without_history_is_detected() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (read, _) = against_consul(|address| runtime.block_on(Client::new(address).history().key("a").at(5)));
    assert!(matches!(read, Err(Error::Unsupported(_))), "{read:?}");

    let (output, request) = against_consul(|address| {
        let mut command = Command::new(binary::lictor());
        command.args(["kv", "delete", "-purge", "a"]).env("CONSUL_HTTP_ADDR", address).output().unwrap()
    });
    assert!(request.contains(" /v1/history/"), "Consul would delete the key: {request}");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("does not support key history"), "{errors}");
}

#[test]
fn times_and_ages_select_versions() {
    let agent = Agent::dev_in_catalog();
    enable(&agent, "-max-bytes=1MiB -max-versions=50 app/");
    let first = put(&agent, "app/k", "good");
    let history = json_of(&agent, "history", "app/k");
    let time = history["Versions"][0]["Time"].as_str().unwrap();
    (0..40).for_each(|number| agent.put(&format!("/v1/kv/app/k?flags={}", (number + 1) % 2), b"bad"));
    assert_eq!(ok(&agent, &format!("get -at={time} app/k")), "good\n");
    assert!(ok(&agent, &format!("diff -from={time} -to=1ns app/k")).ends_with("-good\n+bad\n"));
    assert_fails(&agent, "rollback -recurse -to=1h app/", "oldest retained state");
    assert!(ok(&agent, &format!("rollback -dry-run -to={time} app/k")).ends_with(&format!("-to={first}\n")));
    assert!(ok(&agent, &format!("rollback -recurse -to={time} app/")).contains(&format!("index {first}: 1 written")));
}

fn wait_for_newest_protocol(agent: &Agent) {
    until("the newest protocol is active", || {
        (agent.get("/v1/agent/self").json()["Stats"]["raft"]["protocol_in_force"] == PROTOCOL).then_some(())
    });
}

#[test]
fn deletion_that_history_cannot_undo_needs_smaller_steps_or_a_purge() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::dev_in_catalog();
    let agent = Agent::start(&joining(client("client", directory.path()), &server));
    wait_for_newest_protocol(&server);
    for number in 0..30 {
        put(&server, &format!("app/big/{number}"), &"v".repeat(1000));
    }
    enable(&agent, "-max-bytes=16KiB app/");
    let earlier = put(&agent, "app/port", "8080");
    put(&agent, "app/port", "80");

    assert_fails(&agent, "delete -recurse app/big/", "lictor kv delete -purge");
    let transaction = json!([{"KV": {"Verb": "delete-tree", "Key": "app/big/"}}]).to_string();
    assert_eq!(agent.ask("PUT", "/v1/txn", transaction.as_bytes()).status, 413);
    assert_eq!(agent.ask("DELETE", "/v1/kv/app/big/?recurse", b"").status, 413);
    assert_eq!(ok(&agent, "get -keys app/big/").lines().count(), 30);

    ok(&agent, "delete -recurse app/big/0");
    ok(&agent, &format!("rollback -to={earlier} app/big/0"));
    ok(&agent, "delete -purge -recurse app/big/");
    assert_eq!(agent.ask("GET", "/v1/kv/app/big/?keys", b"").status, 404);
    assert_eq!(ok(&agent, &format!("get -at={earlier} app/port")), "8080\n");
}

#[test]
fn unchanged_write_keeps_the_index_and_replaces_the_ttl() {
    let agent = Agent::dev_in_catalog();
    wait_for_newest_protocol(&agent);
    enable(&agent, "app/");
    let first = put(&agent, "app/k", "v");

    ok(&agent, &format!("put -cas -modify-index={first} -ttl=1h app/k v"));
    assert!(agent.get("/v1/kv/app/k?ttl").json()[0]["TTL"].is_string());
    assert_eq!(put(&agent, "app/k", "v"), first);
    assert!(agent.get("/v1/kv/app/k?ttl").json()[0]["TTL"].is_null());
    assert_eq!(indexes(&agent, "app/k"), [first]);

    // A program that signals its watchers writes a new value.
    assert!(put(&agent, "app/k", "w") > first);
}

#[test]
fn deletion_that_discards_history_at_protocol_14_warns_the_user_and_the_operator() {
    if !require_full_size("deletes more than 100,000 keys") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&["-dev", "-max-protocol=14"]);
    server.wait_for_catalog("");
    let agent = Agent::start(&joining(client("client", directory.path()), &server));

    let numbers: Vec<u32> = (0..100_001).collect();
    for part in numbers.chunks(128) {
        let ops: Vec<Value> =
            part.iter().map(|it| json!({"KV": {"Verb": "set", "Key": format!("app/{it}")}})).collect();
        assert_eq!(server.ask("PUT", "/v1/txn", Value::from(ops).to_string().as_bytes()).status, 200);
    }
    enable(&agent, "app/");

    let (status, output, errors) = kv(&agent, "delete -recurse app/");
    assert!(
        status == 0 && output.starts_with("Success!") && errors.starts_with("Warning: too many"),
        "{output}{errors}"
    );
    server.wait_for_output("discarded the history of the prefix");
    assert_eq!(agent.ask("DELETE", "/v1/kv/app/?recurse", b"").header("x-lictor-warning"), None);
}
