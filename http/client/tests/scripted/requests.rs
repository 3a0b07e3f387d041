//! Tests request encoding, response decoding, timeouts and the classification of errors.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_client::endpoints::agent::{NewCheck, NewService, ServiceUpdate};
use lictor_client::endpoints::txn::Verb;
use lictor_client::types::Node;
use lictor_client::{Error, Op};
use serde_json::json;

use crate::script::{Reply, Script, ok, status};

#[tokio::test(start_paused = true)]
async fn errors_say_whether_a_write_may_have_been_applied() {
    for (reply, may_be_applied, is_transient) in [
        (Some(Reply::Unreachable), false, true),
        (Some(Reply::Interrupted), true, true),
        (None, true, true),
        (Some(status(500, 0, "leadership lost")), true, true),
        (Some(status(429, 0, "too many")), false, true),
        (Some(status(403, 0, "Permission denied")), false, false),
        (Some(ok(0, "<html>")), true, false),
    ] {
        let (script, client) = Script::start(reply.map(|reply| ("", reply)));
        let error = client.kv().put("a", "1").await.unwrap_err();
        assert_eq!((error.may_have_been_applied(), error.is_transient()), (may_be_applied, is_transient), "{error}");
        assert_eq!(script.log("").len(), 1, "a write is never repeated");
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_not_sent() {
    let (script, client) = Script::start([]);
    let error = client.clone().with_token("a\nb").kv().put("a", "").await.unwrap_err();
    assert!(matches!(error, Error::Invalid(_)) && !error.may_have_been_applied(), "{error}");
    assert!(matches!(client.catalog().deregister_service("node", "").await, Err(Error::Invalid(_))));
    assert_eq!(script.log(""), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_adds_its_wait_time_to_the_timeout() {
    let (script, client) = Script::start([]);
    let client = client.with_datacenter("dc 2").with_stale_reads(true);
    let error = client.kv().get("a b/%?").after(7).wait(Duration::from_secs(16)).await.unwrap_err();
    assert_eq!(error.to_string(), "the agent did not respond within 47s");
    assert_eq!(script.log(""), ["0 GET /v1/kv/a%20b/%25%3F?index=7&wait=16s&stale=&dc=dc%202"]);
}

#[test]
fn a_service_update_distinguishes_empty_from_unchanged() {
    assert_eq!(json!(ServiceUpdate::default()), json!({}));
    let update = ServiceUpdate::default().tags([]).meta(BTreeMap::new()).warning_weight(0);
    assert_eq!(json!(update), json!({ "Tags": [], "Meta": {}, "Weights": { "Warning": 0 } }));
}

#[test]
fn inherited_fields_are_sent_in_the_same_object() {
    let check = NewCheck::ttl("beat", Duration::from_secs(5)).service("web");
    assert_eq!(json!(check), json!({ "ID": "beat", "Name": "beat", "TTL": "5s", "ServiceID": "web" }));
    assert_eq!(
        json!(NewService::new("web", 80).check(check)),
        json!({ "Name": "web", "Port": 80, "Tags": [], "Checks": [{ "CheckID": "beat", "Name": "beat", "TTL": "5s" }] })
    );
    let node = Node::default();
    assert_eq!(
        json!(Op::node(Verb::DeleteCas, node.clone())),
        json!({ "Node": { "Verb": "delete-cas", "Node": node } })
    );
}

#[tokio::test(start_paused = true)]
async fn null_missing_and_unknown_fields_are_accepted() {
    let instance = r#"[{"Node":{"Node":"n","Meta":null},"Service":{"Tags":null,"Proxy":{}},"Checks":null}]"#;
    let (_, client) = Script::start([("health", ok(1, instance)), ("session", ok(1, "null"))]);
    let instances = client.health().service("web").await.unwrap();
    assert_eq!((&*instances[0].node.node, instances[0].checks.len()), ("n", 0));
    assert_eq!(client.sessions().list().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_is_an_outcome_and_other_conflicts_are_errors() {
    let rollback = status(409, 0, r#"{"Results":null,"Errors":[{"OpIndex":1,"What":"no"}]}"#);
    let (_, client) = Script::start([("txn", rollback), ("txn", status(409, 0, "proxy\x1b\nsays no\n"))]);
    let outcome = client.txn([Op::get("a")]).await.unwrap();
    assert!(!outcome.is_committed() && outcome.errors[0].op_index == 1);
    let error = client.txn([Op::get("a")]).await.unwrap_err();
    assert_eq!(error.to_string(), r"Unexpected response code: 409 (proxy\u{1b}\nsays no)");
}

#[tokio::test(start_paused = true)]
async fn a_response_over_the_limit_is_an_error() {
    let (_, client) = Script::start([("", ok(1, r#"["dc1"]"#)), ("", ok(1, r#"["dc10"]"#))]);
    let client = client.with_max_response_bytes(7);
    assert_eq!(client.catalog().datacenters().await.unwrap(), ["dc1"]);
    let error = client.catalog().datacenters().await.unwrap_err();
    assert_eq!(error.to_string(), "the body is larger than the limit of 7 bytes");
}

#[tokio::test(start_paused = true)]
async fn an_acl_record_keeps_unknown_fields() {
    use lictor_client::endpoints::acl::Kind;
    let (script, client) = Script::start([("GET", ok(1, r#"{"ID":"r","Future":1}"#)), ("PUT", ok(1, "{}"))]);
    let role = client.acl().get(Kind::Role, "r").await.unwrap();
    client.acl().update(Kind::Role, "r", &role).await.unwrap();
    assert_eq!(script.log("PUT"), [r#"0 PUT /v1/acl/role/r {"ID":"r","Future":1}"#]);
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_ignores_ttl_and_limit_is_detected_before_a_write() {
    let (script, client) = Script::start([("ttl", status(404, 1, "")), ("limit", ok(1, "[]"))]);
    let error = client.kv().put("a", "1").ttl(Duration::from_secs(5)).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)) && !error.may_have_been_applied(), "{error}");
    assert!(matches!(client.kv().list_page("", 5).await, Err(Error::Unsupported(_))));
    assert_eq!(script.log("PUT"), [""; 0]);
}
