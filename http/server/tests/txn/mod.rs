//! Tests the transaction endpoint.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lictor_core::api::catalog::{Check, HealthCheckDefinition, Node, Service};
use lictor_core::api::kv::Entry;
use lictor_core::api::txn::{KvOp, OpError, OpResult, Outcome, Record, Request, Verb};
use lictor_core::api::{Call, Consistency, Error, ReadMeta, ReadOptions, Response};
use lictor_core::id::Index;

use crate::client::Server;
use crate::recorder;

fn result(value: &'static [u8]) -> OpResult {
    let entry = Entry {
        key: "a".into(),
        value: Bytes::from_static(value),
        flags: 7,
        create_index: Index(4),
        modify_index: Index(5),
        lock_index: 0,
        session: None,
    };
    OpResult::Kv { entry: Arc::new(entry), with_value: !value.is_empty() }
}

/// Returns the status code, content type, `X-Consul-KnownLeader` header and body of the response for `outcome`.
async fn respond(outcome: Outcome) -> (u16, String, Option<String>, String) {
    let server = Server::start(move |_| ready(Ok(Response::Txn(outcome.clone()))));
    let answer = server.client().request("PUT", "/v1/txn", b"[]").await;
    let kind = answer.header("content-type").unwrap_or_default().to_owned();
    let leader = answer.header("x-consul-knownleader").map(str::to_owned);
    assert_eq!(answer.header("x-consul-index"), None, "transactions do not support blocking queries");
    (answer.status, kind, leader, answer.text().to_owned())
}

#[tokio::test]
async fn transaction_is_parsed_from_the_body() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    let body = br#"[{"KV": {"Verb": "set", "Key": "a", "Value": "dg==", "Flags": 7}}, {"KV": {"Verb": "get", "Key": "b"}}, {}]"#;
    server.client().request("PUT", "/v1/txn?dc=dc2&stale&token=t", body).await;
    server.client().request("PUT", "/v1/txn?stale&index=5", br#"[{"KV": {"Verb": "get", "Key": "b"}}]"#).await;
    server.client().request("PUT", "/v1/txn", b"[]").await;
    let get = || KvOp {
        verb: Verb::Get,
        key: "b".into(),
        value: Bytes::new(),
        flags: 0,
        index: Index(0),
        session: String::new(),
    };
    let set = KvOp { verb: Verb::Set, key: "a".into(), value: "v".into(), flags: 7, ..get() };
    let stale = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
    let both = Request { ops: vec![set.into(), get().into()], read: ReadOptions::default() };
    let first = Call { datacenter: Some("dc2".into()), token: Some("t".into()), request: both.into() };
    let second = Call::new(Request { ops: vec![get().into()], read: stale });
    let third = Call::new(Request { ops: vec![], read: ReadOptions::default() });
    assert_eq!(*calls.lock().unwrap(), [first, second, third]);
}

#[tokio::test]
async fn invalid_transaction_makes_no_call() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    let mut client = server.client();
    for (body, why) in [
        ("", "EOF"),
        ("x", "invalid character 'x' looking for beginning of value"),
        (
            "{}",
            r#"a transaction must be a list: enclose its operations in brackets, as in [{"KV": {"Verb": "get", "Key": "a"}}]"#,
        ),
        (r#"[{"KV": {"Value": "not base64!"}}]"#, "failed to decode value: illegal base64 data at input byte 3"),
        (r#"[{"KV": {"Value": 5}}]"#, "unexpected value type: float64"),
    ] {
        let answer = client.request("PUT", "/v1/txn", body.as_bytes()).await;
        assert_eq!((answer.status, answer.text()), (400, &*format!("Failed to parse body: {why}")));
    }
    for method in ["GET", "POST", "DELETE"] {
        assert_eq!(client.request(method, "/v1/txn", b"").await.status, 405);
    }
    let both = client.request("PUT", "/v1/txn?stale&consistent", b"[]").await;
    assert_eq!(both.status, 400);
    assert!(calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn transaction_has_a_higher_size_limit_than_a_value() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    let body = format!(r#"[{{"KV": {{"Verb": "set", "Key": "a", "Value": "{}"}}}}]"#, "A".repeat(4 * (400 << 10)));
    assert_eq!(server.client().request("PUT", "/v1/txn", body.as_bytes()).await.status, 200);
    let body = " ".repeat(4 << 20);
    assert_eq!(server.client().request("PUT", "/v1/txn", format!("{body}[]").as_bytes()).await.status, 413);
    assert_eq!(calls.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn transaction_responses_match_consul() {
    let (meta, json) =
        (ReadMeta { index: Index(9), known_leader: true, last_contact: Duration::from_millis(3) }, "application/json");
    let fault = || OpError { op: 1, what: "key \"x\" doesn't exist".into() };
    let entry = r#"{"KV":{"LockIndex":0,"Key":"a","Flags":7,"Value":null,"CreateIndex":4,"ModifyIndex":5}}"#;
    let of_value = entry.replace("null", "\"dg==\"");
    let tail = r#","Index":0,"LastContact":3000000,"KnownLeader":true}"#;
    let written = respond(Outcome { results: vec![result(b"")], ..Outcome::default() }).await;
    assert_eq!(written, (200, json.into(), None, format!(r#"{{"Results":[{entry}],"Errors":null}}"#)));
    let read = respond(Outcome { results: vec![result(b"v")], faults: vec![], read: Some(meta) }).await;
    let body = format!(r#"{{"Results":[{of_value}],"Errors":null{tail}"#);
    assert_eq!(read, (200, json.into(), Some("true".into()), body));
    let failed = respond(Outcome { faults: vec![fault()], ..Outcome::default() }).await;
    let errors = r#"{"Results":null,"Errors":[{"OpIndex":1,"What":"key \"x\" doesn't exist"}]"#;
    assert_eq!(failed, (409, json.into(), None, format!("{errors}}}")));
    let failed = respond(Outcome { faults: vec![fault()], read: Some(meta), ..Outcome::default() }).await;
    assert_eq!(failed, (409, json.into(), Some("true".into()), format!("{errors}{tail}")));
}

#[tokio::test]
async fn catalog_results_include_check_definitions() {
    let text = str::to_owned;
    let node = Node { name: text("n"), address: text("10.0.0.1"), modify_index: Index(5), ..Node::default() };
    let service = Service { node: text("n"), id: text("w"), name: text("web"), port: 80, ..Service::default() };
    let definition = HealthCheckDefinition {
        tcp: text("10.0.0.1:80"),
        interval: Duration::from_secs(10),
        deregister_critical_service_after: Duration::from_secs(60),
        ..HealthCheckDefinition::default()
    };
    let check = Check { node: text("n"), id: text("c"), definition: Some(definition.into()), ..Check::default() };
    let records = [Record::Node(node.into()), Record::Service(service.into()), Record::Check(check.into())];
    let outcome = Outcome { results: records.map(OpResult::Catalog).into(), ..Outcome::default() };
    let (status, _, _, body) = respond(outcome).await;
    let shown: serde_json::Value = serde_json::from_str(&body).unwrap();
    let results = &shown["Results"];
    assert_eq!((status, results.as_array().unwrap().len()), (200, 3));
    assert_eq!((&results[0]["Node"]["Node"], &results[0]["Node"]["ModifyIndex"]), (&"n".into(), &5.into()));
    assert_eq!((&results[1]["Service"]["Service"], &results[1]["Service"]["Port"]), (&"web".into(), &80.into()));
    let check = &results[2]["Check"];
    let definition = serde_json::json!({
        "Interval": "10s", "DeregisterCriticalServiceAfter": "1m0s", "TCP": "10.0.0.1:80"
    });
    assert_eq!((&check["CheckID"], &check["Type"], &check["Definition"]), (&"c".into(), &"tcp".into(), &definition));
}

#[tokio::test]
async fn too_many_operations_return_413() {
    let server = Server::start(|_| ready(Err(Error::TxnTooLong { count: 65, limit: 64 })));
    let answer = server.client().request("PUT", "/v1/txn", b"[]").await;
    assert_eq!((answer.status, answer.text()), (413, "Transaction contains too many operations (65 > 64)"));
}
