//! Tests the HTTP server over real sockets, with a mock backend in place of the agent.

mod acl;
mod agent;
mod catalog;
mod client;
mod connection_limit;
mod event;
mod exec;
mod operator;
mod query;
mod session;
mod snapshot;
mod txn;

use std::future::{Ready, ready};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Server};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::{Call, Error, Read, ReadMeta, Reply, Request, Response};
use lictor_core::id::Index;
use lictor_http::Hooks;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// A mock backend that returns the same entry for every call.
async fn one_entry(_: Call) -> Reply {
    let entry = kv::Entry {
        key: Bytes::from_static(b"zip"),
        value: Bytes::from_static(b"test"),
        flags: 42,
        create_index: Index(4),
        modify_index: Index(5),
        lock_index: 0,
        session: None,
    };
    let meta = ReadMeta { index: Index(5), known_leader: true, last_contact: Duration::ZERO };
    Ok(Response::KvEntries(Read { meta, value: vec![Arc::new(entry)] }))
}

/// Creates a mock backend that records all calls and returns success.
fn recorder() -> (Arc<Mutex<Vec<Call>>>, impl Fn(Call) -> Ready<Reply> + Send + Sync) {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let record = calls.clone();
    let call = move |call| {
        record.lock().unwrap().push(call);
        ready(Ok(Response::Done(true)))
    };
    (calls, call)
}

#[tokio::test]
async fn get_returns_json_and_consul_headers() {
    let server = Server::start(one_entry);
    let answer = server.client().get("/v1/kv/zip").await;
    assert_eq!(answer.status, 200);
    assert_eq!(
        answer.text(),
        r#"[{"LockIndex":0,"Key":"zip","Flags":42,"Value":"dGVzdA==","CreateIndex":4,"ModifyIndex":5}]"#
    );
    assert_eq!(answer.header("content-type"), Some("application/json"));
    assert_eq!(answer.header("x-consul-index"), Some("5"));
    assert_eq!(answer.header("x-consul-knownleader"), Some("true"));
    assert_eq!(answer.header("x-consul-lastcontact"), Some("0"));
    assert!(answer.head.contains("\r\nX-Consul-Index: 5\r\n"), "header names are written as people search for them");

    let pretty = server.client().get("/v1/kv/zip?pretty").await;
    assert!(pretty.text().starts_with("[\n    {\n        \"LockIndex\": 0,\n        \"Key\": \"zip\","));
    let raw = server.client().get("/v1/kv/zip?raw").await;
    assert_eq!((raw.text(), raw.header("content-type")), ("test", Some("text/plain; charset=utf-8")));
}

#[tokio::test]
async fn cross_site_requests_are_rejected() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    for request in [
        "PUT /v1/kv/a HTTP/1.1\r\nHost: 127.0.0.1:8500\r\nOrigin: http://evil.example\r\nContent-Length: 1\r\n\r\nx",
        "GET /v1/kv/a HTTP/1.1\r\nHost: 127.0.0.1:8500\r\nSec-Fetch-Site: cross-site\r\n\r\n",
        "GET /v1/agent/check/pass/a HTTP/1.1\r\nHost: 10.0.0.1\r\nUser-Agent: Mozilla/5.0\r\nAccept-Language: de\r\n\r\n",
        "GET /v1/kv/a HTTP/1.1\r\nHost: evil.example\r\nUser-Agent: Mozilla/5.0\r\nAccept-Language: de\r\n\r\n",
    ] {
        assert_eq!(server.client().send(request.as_bytes()).await.status, 403, "{request}");
    }
    assert!(calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn put_passes_key_value_and_parameters_to_the_agent() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    let request = "PUT /v1/kv/a%2Fb%20c+d?flags=7&cas=3&dc=dc2 HTTP/1.1\r\nHost: x\r\nX-Consul-Token: secret\r\nContent-Length: 5\r\n\r\nhello";
    let answer = server.client().send(request.as_bytes()).await;
    assert_eq!((answer.status, answer.text()), (200, "true"));
    let expected = Call {
        datacenter: Some("dc2".into()),
        token: Some("secret".into()),
        request: Request::Kv(kv::Request::Put {
            key: Bytes::from_static(b"a/b c+d"),
            value: Bytes::from_static(b"hello"),
            flags: 7,
            mode: PutMode::Cas(Index(3)),
        }),
    };
    assert_eq!(*calls.lock().unwrap(), [expected]);
}

#[tokio::test]
async fn connection_survives_errors_and_oversized_bodies() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    let mut client = server.client();
    for (request, status) in [
        ("GET /v1/kv/a?index=x", 400),
        ("POST /v1/kv/a", 405),
        ("OPTIONS /v1/kv/a", 405),
        ("GET /v1/nosuch", 404),
        ("PUT /v1/kv//a", 301),
        ("GET /v1/kv/%zz", 400),
        ("GET /", 200),
        ("HEAD /v1/kv/a", 405),
    ] {
        let (method, target) = request.split_once(' ').unwrap();
        assert_eq!(client.request(method, target, b"").await.status, status, "{request}");
    }
    let body = vec![b'v'; 512 * 1024 + 1];
    for _ in 0..3 {
        let answer = client.request("PUT", "/v1/kv/big", &body).await;
        assert_eq!((answer.status, answer.text()), (413, "Value exceeds 524288 byte limit"));
    }
    assert_eq!(client.request("PUT", "/v1/kv/big", &[b'v'; 2_000_000]).await.status, 413);
    assert!(calls.lock().unwrap().is_empty(), "no rejected request may reach the agent");
    assert_eq!(client.request("PUT", "/v1/kv/big", &body[1..]).await.status, 200);
    assert_eq!(calls.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn truncated_or_malformed_body_makes_no_call() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    for request in [
        "PUT /v1/kv/cut HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nhalf",
        "PUT /v1/kv/cut HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
        "PUT /v1/kv/bad HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\nhalf\r\n0\r\n\r\n",
    ] {
        let mut client = server.client();
        client.write(request.as_bytes()).await;
        client.finish_writing().await;
        let answer = client.read().await.unwrap_or_else(|| panic!("no answer to {request:?}"));
        assert_eq!(answer.status, 400, "{request:?}");
        assert!(answer.text().contains("nothing was changed"), "{}", answer.text());
    }
    assert!(calls.lock().unwrap().is_empty());
    assert_eq!(server.client().get("/v1/kv/ok").await.status, 200);
}

#[tokio::test]
async fn continue_is_sent_only_for_acceptable_bodies() {
    let (calls, call) = recorder();
    let server = Server::start(call);
    let mut client = server.client();
    client.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n").await;
    assert_eq!(client.read_head().await.unwrap().0, 100);
    client.write(b"abc").await;
    assert_eq!(client.read().await.unwrap().status, 200);
    client.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 600000\r\n\r\n").await;
    assert_eq!(client.read().await.unwrap().status, 413);
    assert_eq!(calls.lock().unwrap().len(), 1);
}

type Waiter = Pin<Box<dyn Future<Output = Reply> + Send>>;

/// Creates a mock backend that never replies, and a counter of its pending calls.
fn blocker() -> (Arc<AtomicUsize>, impl Fn(Call) -> Waiter + Send + Sync) {
    struct Waiting(Arc<AtomicUsize>);
    impl Drop for Waiting {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::SeqCst);
        }
    }
    let waiting = Arc::new(AtomicUsize::new(0));
    let count = waiting.clone();
    let call = move |_| {
        count.fetch_add(1, Ordering::SeqCst);
        let waiting = Waiting(count.clone());
        Box::pin(async move {
            std::future::pending::<()>().await;
            drop(waiting);
            Err(Error::ShuttingDown)
        }) as Waiter
    };
    (waiting, call)
}

#[tokio::test]
async fn disconnect_cancels_the_call() {
    let (waiting, call) = blocker();
    let server = Server::start(call);
    let mut reader = server.client();
    reader.write(b"GET /v1/kv/a?index=5 HTTP/1.1\r\nHost: x\r\n\r\n").await;
    let mut writer = server.client();
    writer.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx").await;
    client::until(|| waiting.load(Ordering::SeqCst) == 2).await;
    drop(reader);
    client::until(|| waiting.load(Ordering::SeqCst) == 1).await;
    drop(writer);
    client::until(|| waiting.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn half_closed_client_receives_its_response() {
    let server =
        Server::start(|_| async { Ok(lictor_core::api::Response::Peers(vec![([10, 0, 0, 1], 8300).into(); 100_000])) });
    let mut client = server.client();
    client.write(b"GET /v1/status/peers HTTP/1.1\r\nHost: x\r\n\r\n").await;
    client.close_half().await;
    let answer = client.read().await.expect("an answer");
    assert_eq!((answer.status, answer.body.len() > 1 << 20), (200, true));
}

#[tokio::test]
async fn request_may_have_many_headers() {
    let server = Server::start(|_| async { Ok(lictor_core::api::Response::Peers(Vec::new())) });
    let mut client = server.client();
    let fields: String = (0..500).map(|n| format!("X-{n}: y\r\n")).collect();
    client.write(format!("GET /v1/status/peers HTTP/1.1\r\nHost: x\r\n{fields}\r\n").as_bytes()).await;
    assert_eq!(client.read().await.expect("an answer").status, 200);
}

#[tokio::test]
async fn shutdown_closes_idle_connections_and_cancels_blocked_requests() {
    let (waiting, call) = blocker();
    let server = Server::start(call);
    let mut idle = server.client();
    assert_eq!(idle.get("/").await.status, 200);
    let mut blocked = server.client();
    blocked.write(b"GET /v1/kv/a?index=5 HTTP/1.1\r\nHost: x\r\n\r\n").await;
    client::until(|| waiting.load(Ordering::SeqCst) == 1).await;
    server.shutdown(Duration::from_millis(50)).await;
    assert!(idle.read().await.is_none());
    assert!(blocked.read().await.is_none());
    assert_eq!(waiting.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn response_that_is_ready_when_draining_begins_ends_its_connection() {
    let arrived = Arc::new(Notify::new());
    let released = Arc::new(Notify::new());
    let signals = (arrived.clone(), released.clone());
    let mut server = Server::start(move |_| {
        let (arrived, released) = signals.clone();
        async move {
            arrived.notify_one();
            released.notified().await;
            Ok(Response::Done(true))
        }
    });
    let mut client = server.client();
    assert_eq!(client.get("/").await.header("connection"), None);
    client.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1").await;
    arrived.notified().await;

    // The test has one thread, so the connection's task finds the reply and the drain in the same poll.
    released.notify_one();
    server.drain().await;
    let answer = client.read().await.expect("an answer");
    assert_eq!((answer.status, answer.header("connection")), (200, Some("close")));
    assert!(client.read().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn response_that_began_before_draining_is_followed_by_the_idle_time() {
    const REQUEST: &[u8] = b"GET /v1/kv/a?raw HTTP/1.1\r\nHost: x\r\n\r\n";
    const VALUE_BYTES: usize = 300 << 10;
    async fn large_entry(call: Call) -> Reply {
        let Ok(Response::KvEntries(mut read)) = one_entry(call).await else { unreachable!() };
        Arc::make_mut(&mut read.value[0]).value = vec![0; VALUE_BYTES].into();
        Ok(Response::KvEntries(read))
    }

    // The client reads the response during the drain's first 100 ms, or after them.
    for (read_after_ms, asks_again) in [(90, true), (500, true), (500, false)] {
        let (listener, connector) = lictor_http::within_process();
        let options = lictor_http::Options::default();
        let call = |submission: lictor_core::api::Submission| async { large_entry(submission.call).await.into() };
        let mut server = lictor_http::Server::start(vec![listener], &options, Hooks::default(), call);
        let mut stream = BufReader::new(connector.connect().await.unwrap());
        stream.write_all(REQUEST).await.unwrap();
        stream.read_until(0, &mut Vec::new()).await.unwrap();

        let client = async {
            sleep(Duration::from_millis(read_after_ms)).await;
            stream.read_exact(&mut vec![0; VALUE_BYTES - 1]).await.unwrap();
            let idle_since = Instant::now();
            sleep(Duration::from_millis(90)).await;
            if asks_again {
                stream.write_all(REQUEST).await.unwrap();
            }
            let mut rest = String::new();
            stream.read_to_string(&mut rest).await.unwrap();
            assert_eq!(rest.contains("Connection: close"), asks_again);
            assert!(idle_since.elapsed() <= Duration::from_millis(210), "the connection delays the restart");
        };
        tokio::join!(server.drain(Duration::from_secs(3)), client);
    }
}

#[tokio::test]
async fn incomplete_request_header_times_out() {
    let options = lictor_http::Options { header_timeout: Duration::from_millis(100), ..Default::default() };
    let server = Server::start_with(&options, one_entry);
    let mut slow: Client = server.client();
    slow.write(b"P").await;
    while slow.read().await.is_some() {}
}
