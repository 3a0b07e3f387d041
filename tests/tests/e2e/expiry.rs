//! Tests of keys with a TTL, through the HTTP API and the CLI.

use std::time::{Duration, Instant};

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, leader, server_of, wait_for_voters};
use lictor_tests::{Agent, until};
use serde_json::{Value, json};

use super::operator::run;

fn wait_until_gone(agent: &Agent, key: &str) {
    until(&format!("{key} has expired"), || (agent.get(&format!("/v1/kv/{key}")).status == 404).then_some(()));
}

fn ttl_of(agent: &Agent, key: &str) -> Value {
    agent.get(&format!("/v1/kv/{key}?ttl")).json()[0]["TTL"].clone()
}

#[test]
fn a_key_expires_and_wakes_its_watchers_unless_it_is_written_again() {
    let agent = Agent::dev_with_leader();
    for key in ["plain", "txn", "renewed"] {
        agent.put(&format!("/v1/kv/{key}?ttl=1s"), b"old");
    }
    agent.put("/v1/kv/plain", b"new");
    agent.put("/v1/kv/renewed?ttl=1h", b"new");
    assert_eq!(agent.ask("PUT", "/v1/txn", br#"[{"KV": {"Verb": "set", "Key": "txn"}}]"#).status, 200);

    let sent = Instant::now();
    // The key must outlive the next two requests, even on a busy machine.
    let written = agent.ask("PUT", "/v1/kv/short?ttl=5s", b"x");
    assert_eq!((written.text(), written.header("X-Lictor-Applied")), ("true", Some("ttl")));
    assert_eq!(agent.ask("PUT", "/v1/kv/short?ttl=1h&cas=0", b"y").text(), "false");
    let index = agent.get("/v1/kv/short").index();
    assert_eq!(agent.get(&format!("/v1/kv/short?index={index}&wait=30s")).status, 404);
    assert!(sent.elapsed() >= Duration::from_secs(5));

    assert_eq!(agent.get("/v1/kv/?keys").json(), json!(["plain", "renewed", "txn"]));
    assert_eq!([ttl_of(&agent, "plain"), ttl_of(&agent, "renewed")], [Value::Null, json!("1h0m0s")]);
    assert!(agent.get("/v1/kv/renewed?ttl").json()[0]["ExpiresAfter"].is_string());
    assert_eq!(agent.get("/v1/kv/renewed").json()[0].get("TTL"), None, "an ordinary read is unchanged");
}

#[test]
fn an_invalid_ttl_is_refused_and_writes_nothing() {
    let agent = Agent::dev_with_leader();
    for (ttl, remedy) in [("", "30s"), ("30", "30s"), ("-1s", "30s"), ("0", "from 1s"), ("9000h", "to 8760h")] {
        let answer = agent.ask("PUT", &format!("/v1/kv/k?ttl={ttl}"), b"x");
        assert!(answer.status == 400 && answer.text().contains(remedy), "{ttl}: {answer:?}");
        let (status, _, errors) = run(&agent, &["kv", "put", &format!("-ttl={ttl}"), "k", "x"]);
        assert!(status != 0 && errors.contains("ttl"), "{ttl}: {errors}");
    }
    for (path, ttl, why) in [("/v1/txn?ttl=1h", "", "has no parameter"), ("/v1/txn", "1h", "cannot set the TTL")] {
        let ops = json!([{ "KV": { "Verb": "set", "Key": "k", "TTL": ttl } }]).to_string();
        let answer = agent.ask("PUT", path, ops.as_bytes());
        assert!(answer.status == 400 && answer.text().contains(why), "{path}: {answer:?}");
    }
    assert_eq!(agent.get("/v1/kv/k").status, 404);
    assert_eq!(agent.get("/v1/kv/k?ttl&raw").status, 400);
}

#[test]
fn a_ttl_survives_a_restart_and_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    assert_eq!(run(&agent, &["kv", "put", "-ttl=24h", "long", "x"]).0, 0);
    agent.put("/v1/kv/short?ttl=2s", b"x");
    let archive = agent.get("/v1/snapshot").body;
    agent.end(Signal::KILL);

    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    wait_until_gone(&agent, "short");
    agent.put("/v1/kv/long", b"permanent");
    assert_eq!(agent.ask("PUT", "/v1/snapshot", &archive).status, 200);
    wait_until_gone(&agent, "short");
    assert!(run(&agent, &["kv", "ttl", "long"]).1.starts_with("24h0m0s"));
    let (status, output, errors) = run(&agent, &["kv", "export"]);
    assert!(status == 0 && !output.contains("24h") && errors.contains("TTL"), "{output}{errors}");
}

#[test]
fn a_new_leader_expires_the_keys_of_its_predecessor() {
    let directory = tempfile::tempdir().unwrap();
    let mut servers = vec![Agent::start(&server_of(3, "s0", directory.path()))];
    for name in ["s1", "s2"] {
        servers.push(Agent::start(&joining(server_of(3, name, directory.path()), &servers[0])));
    }
    let agent = Agent::start(&joining(client("c", directory.path()), &servers[0]));
    wait_for_voters(&agent, &servers.iter().collect::<Vec<_>>());
    let at = until("a leader is known", || leader(&agent, &servers));
    let sent = until("the key is written", || {
        let sent = Instant::now();
        (agent.ask("PUT", "/v1/kv/k?ttl=3s", b"x").status == 200).then_some(sent)
    });
    servers.remove(at).end(Signal::KILL);
    wait_until_gone(&agent, "k");
    assert!(sent.elapsed() >= Duration::from_secs(3));
}
