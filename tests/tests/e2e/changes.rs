//! Tests the change stream over HTTP.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use lictor_tests::{Agent, wait};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, token, wait_for_tokens};

/// An open change stream. The request uses HTTP/1.0, so that the response has no chunked encoding to parse.
struct Stream {
    head: String,
    lines: Lines<BufReader<TcpStream>>,
}

impl Stream {
    fn open(agent: &Agent, query: &str) -> Self {
        Self::request(agent, "GET", query, "", "")
    }

    /// Opens a stream. Retries while the status is 503, because a new cluster needs a moment to activate its protocol version.
    fn request(agent: &Agent, method: &str, query: &str, headers: &str, body: &str) -> Self {
        let stream = wait::until("the stream to open", || {
            let mut socket = TcpStream::connect(agent.address()).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            let length = body.len();
            write!(socket, "{method} /v1/changes?{query} HTTP/1.0\r\n{headers}Content-Length: {length}\r\n\r\n{body}")
                .unwrap();
            let mut lines = BufReader::new(socket).lines();
            let head: Vec<_> = lines.by_ref().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
            (!head[0].contains(" 503 ")).then(|| Self { head: head.join("\n"), lines })
        });
        assert!(stream.head.contains(" 200 "), "{}", stream.head);
        stream
    }

    fn line(&mut self) -> String {
        self.lines.next().expect("the stream is open").unwrap()
    }

    fn event(&mut self) -> Value {
        serde_json::from_str(&self.line()).unwrap()
    }

    /// Returns the next event that is not a heartbeat.
    fn unit(&mut self) -> Value {
        wait::until("an event", || Some(self.event()).filter(|event| event["Type"] != "heartbeat"))
    }
}

fn keys(event: &Value) -> Vec<&str> {
    event["Keys"].as_array().into_iter().flatten().map(|entry| entry["Key"].as_str().unwrap()).collect()
}

fn cursor(event: &Value) -> &str {
    event["Cursor"].as_str().unwrap()
}

#[test]
fn stream_sends_the_state_and_then_whole_transactions() {
    let agent = Agent::dev();
    agent.put("/v1/kv/app/a", b"1");
    let mut stream = Stream::open(&agent, "prefix=app/&key=single&service=web");
    assert!(stream.head.contains("application/x-ndjson"));
    let state = stream.unit();
    assert_eq!((&state["Type"], keys(&state)), (&json!("state"), vec!["app/a"]));

    agent.put("/v1/kv/other", b"1");
    let txn = json!([{"KV": {"Verb": "set", "Key": "single"}}, {"KV": {"Verb": "delete", "Key": "app/a"}}]);
    assert_eq!(agent.ask("PUT", "/v1/txn", txn.to_string().as_bytes()).status, 200);
    let change = stream.unit();
    assert_eq!((keys(&change), &change["DeletedKeys"]), (vec!["single"], &json!(["app/a"])));
    assert_eq!(change["Index"], change["Keys"][0]["ModifyIndex"]);

    let web = json!({"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web", "Port": 80}});
    agent.put("/v1/catalog/register", web.to_string().as_bytes());
    assert_eq!(stream.unit()["Services"][0]["Instances"][0]["Service"]["Port"], 80);
    agent.put("/v1/catalog/deregister", br#"{"Node": "n1"}"#);
    assert_eq!(stream.unit()["Services"][0]["Removed"], json!([{"Node": "n1", "ID": "web"}]));
}

#[test]
fn stream_resumes_and_a_restore_resets_it() {
    let agent = Agent::dev();
    agent.put("/v1/kv/a", b"1");
    let archive = agent.get("/v1/snapshot").body;
    let state = Stream::open(&agent, "prefix=").unit();
    agent.put("/v1/kv/b", b"2");

    let mut resumed = Stream::open(&agent, &format!("prefix=&cursor={}", cursor(&state)));
    assert_eq!(keys(&resumed.unit()), ["b"]);
    assert_eq!(Stream::open(&agent, &format!("key=a&cursor={}", cursor(&state))).unit()["Reason"], "selectors");
    assert_eq!(agent.ask("PUT", "/v1/snapshot", &archive).status, 200);
    let reset = resumed.unit();
    assert_eq!((&reset["Reason"], keys(&reset)), (&json!("restored"), vec!["a"]));
}

#[test]
fn server_sent_events_resume_from_the_last_event_id() {
    let agent = Agent::dev();
    // Only this format reports with a status that the cluster does not serve streams yet.
    assert!(Stream::open(&agent, "key=a").head.contains("no-transform"));
    let mut stream = Stream::request(&agent, "GET", "key=a&heartbeat=100ms", "Accept: text/event-stream\r\n", "");
    assert!(stream.head.contains("text/event-stream"));
    let id = stream.line();
    assert!(stream.line().starts_with(r#"data: {"Type":"state""#));
    assert_eq!(stream.line(), "");
    stream.line();
    assert!(stream.line().contains(r#""Type":"heartbeat""#));

    agent.put("/v1/kv/a", b"1");
    let mut resumed = Stream::request(&agent, "GET", "key=a&format=sse", &format!("Last-Event-{id}\r\n"), "");
    resumed.line();
    assert!(resumed.line().starts_with(r#"data: {"Type":"change""#));
}

#[test]
fn many_selectors_and_a_large_state_share_one_stream() {
    let agent = Agent::dev();
    for number in 0..5 {
        agent.put(&format!("/v1/kv/k/{number}"), &vec![b'x'; 400 << 10]);
    }
    let body = json!({"Keys": (0..10_000).map(|number| format!("k/{number}")).collect::<Vec<_>>()});
    let mut stream = Stream::request(&agent, "POST", "", "", &format!("\u{feff}{body}\r\n"));
    let (first, last) = (stream.unit(), stream.unit());
    assert_eq!((&first["More"], &first["Cursor"], &last["Type"]), (&json!(true), &Value::Null, &json!("part")));
    assert_eq!([keys(&first), keys(&last)].concat(), ["k/0", "k/1", "k/2", "k/3", "k/4"]);

    agent.put("/v1/kv/k/10000", b"1");
    agent.put("/v1/kv/k/9999", b"1");
    let change = stream.unit();
    assert_eq!(keys(&change), ["k/9999"]);
    assert!(change.to_string().len() < 1024);
}

#[test]
fn stream_follows_the_permissions_of_its_token() {
    let tokens = format!(r#"tokens {{ initial_management = "{ROOT}" agent = "{ROOT}" }}"#);
    let agent = Agent::start(&["-dev", &format!(r#"-hcl=acl {{ enabled = true default_policy = "deny" {tokens} }}"#)]);
    wait_for_tokens(&agent);
    let as_root = |path: &str, body: &str| assert_eq!(ask(&agent, ROOT, "PUT", path, body).status, 200);
    let secret = token(&agent, r#"key "public/" { policy = "read" }"#);
    let mut stream = Stream::open(&agent, &format!("prefix=&token={secret}"));
    assert_eq!(stream.unit()["Type"], "state");

    as_root("/v1/kv/secret/a", "1");
    as_root("/v1/kv/public/a", "1");
    assert_eq!(keys(&stream.unit()), ["public/a"]);
    let update = json!({"ID": secret, "Type": "client", "Rules": r#"key "secret/" { policy = "read" }"#});
    as_root("/v1/acl/update", &update.to_string());
    let reset = stream.unit();
    assert_eq!((&reset["Reason"], keys(&reset)), (&json!("permissions"), vec!["secret/a"]));

    as_root(&format!("/v1/acl/destroy/{secret}"), "");
    assert_eq!(stream.unit(), json!({"Type": "error", "Error": "ACL not found", "Status": 403}));
    assert!(stream.lines.next().is_none());
}

#[test]
fn expiry_rollback_and_purge_reach_the_stream() {
    let agent = Agent::dev();
    let mut stream = Stream::open(&agent, "prefix=app/");
    let state = stream.unit();
    agent.put("/v1/history/prefix/app/", b"");
    agent.put("/v1/kv/app/short?ttl=1s", b"1");
    assert_eq!(keys(&stream.unit()), ["app/short"]);
    let expiry = stream.unit();
    assert_eq!(expiry["DeletedKeys"], json!(["app/short"]));

    let succeed = |method, path: &str| assert_eq!(agent.ask(method, path, b"").status, 200, "{path}");
    agent.put("/v1/kv/app/a", b"secret");
    succeed("PUT", &format!("/v1/history/rollback/app/?recurse&to={}", expiry["Index"]));
    agent.put("/v1/kv/app/a", b"secret");
    for is_rolled_back in [true, false] {
        assert_eq!(keys(&stream.unit()), ["app/a"]);
        if !is_rolled_back {
            succeed("DELETE", "/v1/history/kv/app/?recurse&delete");
        }
        assert_eq!(stream.unit()["DeletedKeys"], json!(["app/a"]));
    }

    // An old cursor must not replay the purged values.
    let merged = Stream::open(&agent, &format!("prefix=app/&cursor={}", cursor(&state))).unit();
    assert_eq!((&merged["Merged"], keys(&merged)), (&json!(true), Vec::new()));
}

#[test]
fn slow_reader_delays_no_write_and_gets_merged_changes() {
    let agent = Agent::dev();
    let mut stream = Stream::open(&agent, "prefix=");
    let mut last = stream.unit();
    // The client stops reading, and the writes exceed the combined capacity of the socket buffers and the server's
    // journal.
    (0..64).for_each(|number| agent.put("/v1/kv/large", &vec![number; 512 << 10]));
    agent.put("/v1/kv/last", b"1");
    let mut has_merged = false;
    while !keys(&last).contains(&"last") {
        match stream.lines.next().and_then(|line| serde_json::from_str::<Value>(&line.ok()?).ok()) {
            Some(event) if event["Type"] == "heartbeat" => {}
            Some(event) => {
                assert_eq!(event["Type"], "change");
                has_merged |= event["Merged"] == true;
                last = event;
            }
            // On a busy machine, the writes take so long that the agent disconnects the reader.
            None => stream = Stream::open(&agent, &format!("prefix=&cursor={}", cursor(&last))),
        }
    }
    assert!(has_merged);
}

#[test]
fn invalid_requests_are_refused() {
    let agent = Agent::start(&["-dev", r#"-hcl=http_config { block_endpoints = ["/v1/kv/secret/"] }"#]);
    agent.wait_for_leader();
    let too_many = json!({"Keys": vec!["a"; 50_001]}).to_string();
    for (method, query, body, status, text) in [
        ("GET", "", "", 400, "no selector"),
        ("GET", "key=", "", 400, "is empty"),
        ("GET", "key=a&cursor=x", "", 400, "cursor is malformed"),
        ("GET", "key=a&heartbeat=1h", "", 400, "100ms to 1m"),
        ("GET", "key=a&format=xml", "", 400, "ndjson or sse"),
        ("GET", "service=a&passing", "", 400, "?passing"),
        ("GET", "key=a&dc=nowhere", "", 500, "No path to datacenter"),
        ("GET", "prefix=secret/x", "", 403, "blocked"),
        ("POST", "", r#"{"Key": ["a"]}"#, 400, "unknown field"),
        ("POST", "", too_many.as_str(), 413, "the limit is 50000"),
        ("DELETE", "key=a", "", 405, "GET, POST"),
    ] {
        let answer = agent.ask(method, &format!("/v1/changes?{query}"), body.as_bytes());
        assert!(answer.status == status && answer.text().contains(text), "{method} {query}: {}", answer.text());
    }
}
