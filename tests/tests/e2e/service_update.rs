//! Tests of updating a service over HTTP and with `lictor services update`.

use std::thread;

use lictor_tests::{Agent, until};
use serde_json::{Value, json};

use super::tls::{lictor, told};

fn update(agent: &Agent, id: &str, body: &Value) -> (u16, String) {
    let answer = agent.ask("PUT", &format!("/v1/agent/service-update/{id}"), body.to_string().as_bytes());
    (answer.status, answer.text().to_owned())
}

#[test]
fn update_changes_only_what_it_names() {
    let agent = Agent::dev_with_leader();
    let web = json!({
        "Name": "web", "ID": "a/web", "Port": 80, "Tags": ["old", "kept"], "Meta": { "old": "1", "kept": "2" },
        "Weights": { "Passing": 3, "Warning": 2 }, "Check": { "TTL": "1h", "Status": "warning" },
    });
    agent.ask("PUT", "/v1/agent/service/register", web.to_string().as_bytes());
    agent.ask("PUT", "/v1/agent/service/maintenance/a/web?enable=true", b"");
    let shown = || {
        let service = agent.get("/v1/agent/service/a/web").json();
        json!([service["Tags"], service["Meta"], service["Weights"], service["Port"]])
    };
    let statuses = || {
        let checks = agent.get("/v1/agent/checks").json();
        json!([checks["service:a/web"]["Status"], checks["_service_maintenance:a/web"]["Status"]])
    };

    let changes = ["-add-tag=new", "-remove-tag=old", "-meta=new=a=b", "-remove-meta=old", "-warning-weight=0"];
    let output = lictor(&agent.address().to_string(), &["services", "update", "-id=a/web"]).args(changes).output();
    assert_eq!(told(&output.unwrap()), "Updated service: a/web\n");
    assert_eq!(shown(), json!([["kept", "new"], { "kept": "2", "new": "a=b" }, { "Passing": 3, "Warning": 0 }, 80]));
    assert_eq!(statuses(), json!(["warning", "critical"]));
    until("the catalog has the tag", || agent.get("/v1/catalog/service/web?tag=new").json().get(0).cloned());

    assert_eq!(update(&agent, "a/web", &json!({ "Tags": [], "Meta": { "only": "1" } })), (200, String::new()));
    assert_eq!(shown(), json!([[], { "only": "1" }, { "Passing": 3, "Warning": 0 }, 80]));

    thread::scope(|scope| {
        for number in 0..8 {
            let agent = &agent;
            scope.spawn(move || assert_eq!(update(agent, "a/web", &json!({ "AddTags": [number.to_string()] })).0, 200));
        }
    });
    assert_eq!(shown()[0].as_array().unwrap().len(), 8);

    for (id, body, status, text) in [
        ("nosuch", json!({}), 404, "No service registered"),
        ("consul", json!({}), 400, "built-in"),
        ("", json!({}), 400, "Missing service ID"),
        ("a/web", json!({ "Port": 1 }), 400, "unknown field \"Port\""),
        ("a/web", json!({ "Weights": { "Pasing": 1 } }), 400, "unknown field \"Pasing\""),
        ("a/web", json!({ "SetMeta": { "a.b": "" } }), 400, "invalid characters"),
    ] {
        let answer = update(&agent, id, &body);
        assert!(answer.0 == status && answer.1.contains(text), "{id} {body}: {answer:?}");
    }
}

#[test]
fn blocking_registrations_also_blocks_updates() {
    let blocked = r#"-hcl=http_config { block_endpoints = ["/v1/agent/service/register"] }"#;
    let agent = Agent::start(&["-dev", blocked, r#"-hcl=service { name = "web" }"#]);
    assert_eq!(update(&agent, "web", &json!({ "AddTags": ["a"] })).0, 403);
}
