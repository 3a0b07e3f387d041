//! Tests that repeated IDs and checks of the type `session` are refused, and that each error's remedy works.

use std::fs;

use lictor_tests::Agent;
use serde_json::{Value, json};

use super::tls::{lictor, told};

fn put(agent: &Agent, path: &str, body: &Value) -> (u16, String) {
    let answer = agent.ask("PUT", &format!("/v1/{path}"), body.to_string().as_bytes());
    (answer.status, answer.text().to_owned())
}

fn registration(service: &str, check: &Value) -> Value {
    json!({ "Node": "external", "Address": "192.0.2.1", "Service": { "Service": service }, "Check": check })
}

fn check_op(verb: &str, check: &Value) -> Value {
    json!({ "Check": { "Verb": verb, "Check": check } })
}

#[test]
fn catalog_moves_a_check_only_after_its_removal() {
    let agent = Agent::dev_with_leader();
    let check = |id: &str, service: &str| json!({ "Node": "external", "CheckID": id, "ServiceID": service });
    assert_eq!(put(&agent, "catalog/register", &registration("a", &check("health", "a"))).0, 200);

    for owner in ["b", ""] {
        let (status, text) = put(&agent, "catalog/register", &registration("b", &check("health", owner)));
        assert!(status == 400 && text.contains("already belongs to another service"), "{status} {text}");
    }
    assert_eq!(put(&agent, "catalog/register", &registration("b", &check("own", "b"))).0, 200);

    let moved = check("health", "b");
    let (status, text) = put(&agent, "txn", &json!([check_op("set", &moved)]));
    assert!(status == 409 && text.contains("already belongs to"), "{status} {text}");
    assert_eq!(put(&agent, "txn", &json!([check_op("delete", &moved), check_op("set", &moved)])).0, 200);
}

#[test]
fn service_cannot_take_the_built_in_check() {
    let agent = Agent::dev();
    let service = json!({ "Name": "web", "Check": { "CheckID": "serfHealth", "TTL": "1h" } });
    let (status, text) = put(&agent, "agent/service/register", &service);
    assert!(status == 400 && text.contains("already belongs to the node"), "{status} {text}");
}

#[test]
fn check_of_the_type_session_is_refused() {
    let agent = Agent::dev_with_leader();
    let check = json!({ "Node": "external", "Name": "alive", "Type": "session" });
    let at_agent = json!({ "Name": "alive", "Type": "session" });
    for (path, body, expected) in [
        ("catalog/register", registration("a", &check), 400),
        ("txn", json!([check_op("set", &check)]), 409),
        ("agent/check/register", at_agent.clone(), 400),
        ("agent/service/register", json!({ "Name": "a", "Check": at_agent }), 400),
    ] {
        let (status, text) = put(&agent, path, &body);
        assert!(
            status == expected && text.contains("session") && text.contains("TTL check"),
            "{path}: {status} {text}"
        );
    }
    let with_ttl = json!({ "Name": "alive", "TTL": "30s" });
    assert_eq!(put(&agent, "agent/check/register", &with_ttl).0, 200);
}

#[test]
fn validate_refuses_a_repeated_id_but_not_a_repeated_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent.json");
    let validate = |services: Value| {
        let settings =
            json!({ "data_dir": directory.path().join("data"), "bind_addr": "127.0.0.1", "services": services });
        fs::write(&path, settings.to_string()).unwrap();
        let output = lictor("", &["validate"]).arg(&path).arg(directory.path()).output().unwrap();
        (output.status.success(), told(&output))
    };

    let (is_valid, text) = validate(json!([{ "name": "web", "port": 1 }, { "name": "web", "port": 2 }]));
    assert!(!is_valid && text.contains(r#"two services have the ID "web""#), "{text}");
    let (is_valid, text) = validate(json!([{ "name": "web", "check": { "id": "serfHealth", "ttl": "1h" } }]));
    assert!(!is_valid && text.contains("already belongs to the node"), "{text}");
    let (is_valid, text) = validate(json!([{ "name": "web", "id": "web-1" }, { "name": "web", "id": "web-2" }]));
    assert!(is_valid, "{text}");
}
