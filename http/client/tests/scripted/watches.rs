//! Tests change detection, index handling and backoff in watches.

use lictor_client::watch::Subject;

use crate::script::{Reply, Script, ok, status};

fn entry(value: &str) -> String {
    format!(r#"[{{"LockIndex":0,"Key":"k","Flags":7,"Value":"{value}","CreateIndex":3,"ModifyIndex":4}}]"#)
}

#[tokio::test(start_paused = true)]
async fn unchanged_result_is_skipped_and_a_lower_index_resets_the_watch() {
    let replies = [status(404, 5, ""), status(404, 6, ""), ok(2, entry("YQ==")), ok(3, entry("Yg=="))];
    let (script, client) = Script::start(replies.map(|reply| ("", reply)));
    let mut watch = client.kv().get("k").watch();
    for expected in [None, Some("a"), Some("b")] {
        assert_eq!(watch.next().await.unwrap().value.as_ref().and_then(|entry| entry.text()), expected);
    }
    assert_eq!(
        script.log(""),
        ["0 GET /v1/kv/k", "0 GET /v1/kv/k?index=5", "0 GET /v1/kv/k?index=6", "0 GET /v1/kv/k"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_query_after_a_zero_index_blocks() {
    let (script, client) = Script::start([status(404, 0, ""), status(404, 0, "")].map(|reply| ("", reply)));
    let first = client.kv().get("k").indexed().await.unwrap();
    client.kv().get("k").after(first.index).await.unwrap();
    assert_eq!(script.log(""), ["0 GET /v1/kv/k", "0 GET /v1/kv/k?index=1"]);
}

#[tokio::test(start_paused = true)]
async fn failures_back_off_up_to_a_limit() {
    let failures = (0..7).map(|_| Reply::Unreachable);
    let replies = failures.chain([ok(1, "[]"), status(500, 0, "No cluster leader")]);
    let (_, client) = Script::start(replies.map(|reply| ("", reply)));
    let mut watch = client.catalog().nodes().watch();
    for delay in [5, 20, 45, 80, 125, 180, 180] {
        watch.next().await.unwrap_err();
        assert_eq!(watch.retry_delay().as_secs(), delay);
    }
    watch.next().await.unwrap();
    assert_eq!(client.now().as_secs(), 635);
    watch.next().await.unwrap_err();
    assert_eq!(watch.retry_delay().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_without_an_index_is_polled_slowly() {
    let (_, client) = Script::start([r#"["a"]"#, r#"["a"]"#, r#"["b"]"#].map(|body| ("", ok(0, body))));
    let mut watch = client.catalog().datacenters().watch();
    watch.next().await.unwrap();
    assert_eq!((watch.next().await.unwrap().value, client.now().as_secs()), (vec!["b".to_owned()], 2));
}

#[tokio::test(start_paused = true)]
async fn rewriting_the_same_check_is_not_a_change() {
    let check = |index: u64, node: &str| {
        let indexes = format!(r#""CreateIndex":{index},"ModifyIndex":{index}"#);
        ("", ok(index, format!(r#"[{{"Node":"{node}","Output":",\"CreateIndex\":1",{indexes}}}]"#)))
    };
    let (_, client) = Script::start([check(7, "a"), check(8, "a"), check(9, "b")]);
    let mut watch = client.watch_json(&Subject::ChecksIn("any".into()));
    assert_eq!(watch.next().await.unwrap().value, r#"[{"Node":"a","Output":",\"CreateIndex\":1"}]"#);
    assert_eq!(watch.next().await.unwrap().index, 9);
}

#[tokio::test(start_paused = true)]
async fn each_event_is_reported_once_even_across_a_failure() {
    // The index of an event is the XOR of the two halves of its ID.
    let events = |ids: &[u64]| {
        let all: Vec<_> =
            ids.iter().map(|id| format!(r#"{{"ID":"00000000-0000-0000-0000-{id:012}","LTime":{id}}}"#)).collect();
        ok(*ids.last().unwrap(), format!("[{}]", all.join(",")))
    };
    let replies = [events(&[9, 8]), events(&[8]), events(&[8, 3]), Reply::Interrupted, events(&[8, 3, 5, 4])];
    let (_, client) = Script::start(replies.map(|reply| ("", reply)));
    let mut watch = client.events().list().watch();
    watch.skip_events_until(9);
    for expected in [Some(vec![8]), Some(vec![3]), None, Some(vec![5, 4])] {
        let times = watch.next().await.ok().map(|change| change.value.iter().map(|event| event.time).collect());
        assert_eq!(times, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn keys_have_the_format_of_consuls_watch_handlers() {
    let (_, client) = Script::start([("", status(404, 1, "")), ("", ok(4, entry("")))]);
    let mut watch = client.watch_json(&Subject::Key("k".into()));
    assert_eq!(watch.next().await.unwrap().value, "null");
    let expected = r#"{"Key":"k","CreateIndex":3,"ModifyIndex":4,"LockIndex":0,"Flags":7,"Value":null,"Session":""}"#;
    assert_eq!(watch.next().await.unwrap().value, expected);
}

#[tokio::test(start_paused = true)]
async fn each_subject_has_its_endpoint() {
    let tags = vec!["t".into(), String::new(), "u".into()];
    for (subject, target) in [
        (Subject::KeyPrefix("a/".into()), "kv/a/?recurse="),
        (Subject::Services, "catalog/services"),
        (Subject::Nodes, "catalog/nodes"),
        (Subject::Service { name: "web".into(), tags, passing: true }, "health/service/web?tag=t&tag=u&passing=1"),
        (Subject::ChecksOf("web".into()), "health/checks/web"),
        (Subject::ChecksIn("any".into()), "health/state/any"),
        (Subject::Event("e".into()), "event/list?name=e"),
    ] {
        let (script, client) = Script::start([("", ok(1, "[]"))]);
        assert_eq!(client.watch_json(&subject).next().await.unwrap().value, "[]");
        assert_eq!(script.log(""), [format!("0 GET /v1/{target}")]);
    }
}
