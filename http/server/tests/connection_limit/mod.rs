//! Tests which connections yield at the total limit and at the limit per address.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lictor_core::api::Response;
use lictor_http::{Hooks, Options};

use super::client::{Client, Server, until};
use super::{blocker, one_entry};

/// Returns options with a total limit of `limit`, and options with that limit per address.
fn both_limits(limit: usize) -> [Options; 2] {
    [
        Options { max_connections: limit, max_connections_per_client: Some(1000), ..Options::default() },
        Options { max_connections_per_client: Some(limit), ..Options::default() },
    ]
}

/// Opens a connection with a blocking query, and waits until the backend has received that query.
async fn blocked_client(server: &Server, waiting: &AtomicUsize) -> Client {
    let before = waiting.load(Ordering::SeqCst);
    let mut client = server.client();
    client.write(b"GET /v1/kv/a?index=5 HTTP/1.1\r\nHost: x\r\n\r\n").await;
    until(|| waiting.load(Ordering::SeqCst) > before).await;
    client
}

#[tokio::test]
async fn silent_connections_yield_before_used_ones() {
    for options in both_limits(8) {
        let (waiting, call) = blocker();
        let server = Server::start_with(&options, call);
        let mut used = server.client();
        assert_eq!(used.get("/").await.status, 200);
        let _blocked = blocked_client(&server, &waiting).await;

        let mut leaked: Vec<_> = (0..80).map(|_| server.client()).collect();
        assert_eq!(server.client().get("/").await.status, 200);
        assert!(leaked[0].read().await.is_none());
        assert_eq!(used.get("/").await.status, 200);
        assert_eq!(waiting.load(Ordering::SeqCst), 1);
    }
}

#[tokio::test]
async fn longest_idle_connection_yields() {
    for options in both_limits(3) {
        let server = Server::start_with(&options, one_entry);
        let mut open = [server.client(), server.client(), server.client()];
        for at in [0, 1, 2, 0] {
            assert_eq!(open[at].get("/").await.status, 200);
        }

        assert_eq!(server.client().request("GET", "/v1/kv/zip", &[b'x'; 20_000]).await.status, 200);
        assert!(open[1].read().await.is_none());
        assert_eq!(open[0].get("/").await.status, 200);
        assert_eq!(open[2].get("/").await.status, 200);
    }
}

#[tokio::test]
async fn partly_sent_request_and_unread_response_keep_their_connections() {
    let peers = |_| async { Ok(Response::Peers(vec![([10, 0, 0, 1], 8300).into(); 1_000_000])) };
    let [_, options] = both_limits(2);
    let server = Server::start_with(&options, peers);
    let mut reading = server.client();
    reading.write(b"GET /v1/status/peers HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
    assert_eq!(reading.read_head().await.unwrap().0, 200);
    let mut sending = server.client();
    sending.write(b"GET / HT").await;

    assert_eq!(server.client().get("/").await.status, 429);
    assert_eq!(sending.send(b"TP/1.1\r\nHost: x\r\n\r\n").await.status, 200);
}

#[tokio::test]
async fn probe_is_answered_while_all_connections_are_in_use() {
    for (options, text) in both_limits(2).into_iter().zip(["Too many connections", "too many concurrent connections"]) {
        let (waiting, call) = blocker();
        let server = Server::start_hooked(&options, Hooks::default().on_readiness(|| Ok(())), call);
        let _blocked = [blocked_client(&server, &waiting).await, blocked_client(&server, &waiting).await];
        let refused = server.client().get("/v1/kv/zip").await;
        assert_eq!((refused.status, refused.header("connection")), (429, Some("close")));
        assert!(refused.text().contains(text), "{}", refused.text());

        // More silent connections than the reserve holds.
        let _leaked: Vec<_> = (0..40).map(|_| server.client()).collect();
        let mut probe = server.client();
        assert_eq!(probe.get("/v1/agent/ready").await.status, 200);
        assert!(probe.read().await.is_none(), "the reserve serves one request per connection");
        assert_eq!(waiting.load(Ordering::SeqCst), 2);
    }
}

#[tokio::test]
async fn request_over_the_total_limit_waits_for_a_slot() {
    let (waiting, call) = blocker();
    let [options, _] = both_limits(1);
    let server = Server::start_with(&options, call);
    let mut first = server.client();
    first.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n").await;
    let mut second = server.client();
    second.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await;
    assert!(second.is_silent(Duration::from_millis(100)).await);

    first.write(b"x").await;
    until(|| waiting.load(Ordering::SeqCst) == 1).await;
    first.reset();
    assert_eq!(second.read().await.unwrap().status, 200);
}

#[tokio::test]
async fn urgent_requests_reach_the_agent_while_all_connections_are_in_use() {
    for options in both_limits(1) {
        // With so small a total, one address gets three slots for urgent requests.
        let options = Options { max_connections: options.max_connections.min(100), ..options };
        let (waiting, call) = blocker();
        let server = Server::start_hooked(&options, Hooks::default().on_readiness(|| Ok(())), call);
        let mut open = vec![blocked_client(&server, &waiting).await];

        let renewal = "session/renew/0f0f0f0f-1111-4222-8333-444444444444";
        for path in [renewal, "agent/check/pass/web", "agent/service/deregister/web"] {
            let mut client = server.client();
            client.write(format!("PUT /v1/{path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await;
            open.push(client);
            until(|| waiting.load(Ordering::SeqCst) == open.len()).await;
        }

        // Urgent requests have a limit too, and leave the reserve to the probe.
        assert_eq!(server.client().request("PUT", "/v1/agent/check/pass/web", b"").await.status, 429);
        assert_eq!(server.client().get("/v1/agent/ready").await.status, 200);
    }
}
