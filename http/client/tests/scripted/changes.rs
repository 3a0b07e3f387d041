//! Tests change streams: assembling updates, resuming, and failures.

use lictor_client::Error;
use lictor_client::changes::UpdateKind;
use serde_json::{Value, json};

use crate::script::{Reply, Script, ok, status};

fn events(events: &[Value]) -> Reply {
    Reply::Events(events.iter().map(|event| format!("{event}\n")).collect())
}

fn state(keys: &[&str]) -> Value {
    let keys: Vec<Value> = keys.iter().map(|key| json!({ "Key": key })).collect();
    json!({ "Type": "state", "Index": 5, "Cursor": "c5", "Keys": keys })
}

#[tokio::test(start_paused = true)]
async fn incomplete_update_is_discarded_and_the_next_agent_resumes() {
    let begun = json!({ "Type": "change", "More": true, "DeletedKeys": ["a"] });
    let heartbeat = json!({ "Type": "heartbeat", "Index": 6, "Cursor": "c6" });
    let (_, first) = Script::start([("prefix=&", events(&[state(&["a", "b"]), heartbeat, begun]))]);
    let change = json!({ "Type": "change", "More": true, "Keys": [{ "Key": "c" }, { "Key": "d" }] });
    let part = json!({ "Type": "part", "Index": 9, "Cursor": "c9", "DeletedKeys": ["c"] });
    let (_, second) = Script::start([("cursor=c6", events(&[change, part]))]);
    let mut mirror = first.changes().prefix("").or_agent(second).mirror();

    assert_eq!(mirror.next().await.unwrap().kind, UpdateKind::State);
    assert!(mirror.next().await.unwrap_err().is_transient());
    assert_eq!((mirror.index(), mirror.keys("").count()), (Some(6), 2));
    assert_eq!(mirror.next().await.unwrap().deleted_keys, ["c"]);
    assert_eq!(mirror.keys("").map(|entry| entry.key.as_str()).collect::<Vec<_>>(), ["a", "b", "d"]);
}

#[tokio::test(start_paused = true)]
async fn reset_replaces_the_state_and_an_error_event_keeps_it() {
    let web = json!({ "Name": "web", "Instances": [{ "Node": { "Node": "n" }, "Service": { "ID": "w1" } }] });
    let reset = json!({ "Type": "reset", "Reason": "restored", "Index": 7, "Cursor": "c7", "Services": [web] });
    let error = json!({ "Type": "error", "Status": 403, "Error": "ACL not found" });
    let (_, client) = Script::start([("service=Web", events(&[state(&["a"]), reset, error]))]);
    let mut mirror = client.changes().key("a").service("Web").mirror();

    mirror.next().await.unwrap();
    assert_eq!(mirror.next().await.unwrap().kind, UpdateKind::Reset { reason: "restored".to_owned() });
    assert_eq!(mirror.next().await.unwrap_err().to_string(), "Unexpected response code: 403 (ACL not found)");
    assert_eq!((mirror.get("a"), mirror.instances("Web").count()), (None, 1));
}

#[tokio::test(start_paused = true)]
async fn agent_without_change_streams_is_reported() {
    let (_, client) = Script::start([("changes", status(404, 0, "")), ("changes", ok(0, "<html>\n"))]);
    let mut stream = client.changes().key("a").stream();
    for _ in 0..2 {
        let error = stream.next().await.unwrap_err();
        assert!(matches!(error, Error::Unsupported(_)) && !error.is_transient(), "{error}");
    }
    assert!(matches!(stream.next().await, Err(Error::Timeout(_))), "a silent agent times out");
}

#[tokio::test(start_paused = true)]
async fn many_selectors_are_posted_and_the_size_of_an_update_is_limited() {
    let (_, client) = Script::start([("POST /v1/changes", events(&[state(&["a", "b"])]))]);
    let subscription = client.with_max_response_bytes(40).changes();
    let mut stream = (0..1000).fold(subscription, |all, number| all.key(format!("key/{number}"))).stream();
    assert!(stream.next().await.unwrap_err().to_string().contains("larger than the limit of 40 bytes"));
}

#[tokio::test(start_paused = true)]
async fn working_stream_resumes_after_the_error_pages_of_a_proxy() {
    let change = json!({ "Type": "change", "Index": 6, "Cursor": "c6" });
    let (_, client) = Script::start([
        ("changes", events(&[state(&["a"])])),
        ("cursor=c5", status(404, 0, "")),
        ("cursor=c5", ok(0, "<html>\n")),
        ("cursor=c5", events(&[change])),
    ]);
    let mut stream = client.changes().key("a").stream();
    stream.next().await.unwrap();
    for _ in 0..3 {
        assert!(stream.next().await.unwrap_err().is_transient());
    }
    assert_eq!(stream.next().await.unwrap().index, 6);
}
