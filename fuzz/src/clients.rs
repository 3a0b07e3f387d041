//! Fuzz targets for client requests over HTTP and DNS.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError};

use lictor_core::api::Error;
use lictor_core::dns::{self, Answer, Lookup};
use lictor_core::rng::Rng;
use lictor_http::{Hooks, Options, Server, within_process};
use lictor_runtime::dns::Soa;
use lictor_runtime::dns::message::{Request, Transport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Runtime;
use tokio::task::yield_now;

use crate::owner::Owner;

/// The number of times that the harness yields to the server's tasks after sending the input.
const YIELDS: usize = 40;

thread_local! {
    static RUNTIME: RefCell<Runtime> = RefCell::new(
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime"),
    );
}

/// Sends the input over an HTTP connection to a single server, and checks that any response is HTTP.
pub(crate) fn http(input: &[u8]) {
    RUNTIME.with_borrow(|runtime| runtime.block_on(connection(input)));
}

async fn connection(input: &[u8]) {
    let owner = Arc::new(Mutex::new(Owner::new(1)));
    let (listener, connector) = within_process();
    let options = Options { datacenter: "dc1".into(), ..Options::default() };
    let _server = Server::start(vec![listener], &options, Hooks::default(), move |submission| {
        let reply = owner.lock().unwrap_or_else(PoisonError::into_inner).call(submission.call);
        async move { reply.unwrap_or(Err(Error::ShuttingDown)).into() }
    });
    let mut stream = connector.connect().await.expect("the server listens");
    let (mut reads, mut writes) = tokio::io::split(&mut stream);
    let writing = async {
        let _ = writes.write_all(input).await;
        for _ in 0..YIELDS {
            yield_now().await;
        }
    };
    let mut answer = Vec::new();
    tokio::select! {
        _ = reads.read_to_end(&mut answer) => {}
        () = writing => {}
    }
    assert!(answer.is_empty() || answer.starts_with(b"HTTP/1."), "{:?}", String::from_utf8_lossy(&answer));
}

/// Returns sample HTTP requests of each kind.
pub(crate) fn http_seeds() -> Vec<Vec<u8>> {
    let get = [
        "kv/a?recurse&separator=/&index=1&wait=1s",
        "catalog/service/web?tag=a&near=_agent&node-meta=a:b",
        "health/state/any?pretty&stale",
        "query/a/explain",
        "acl/list?token=a",
        "event/list?name=a",
        "operator/raft/configuration?dc=dc2",
        "coordinate/nodes",
        "snapshot",
        "agent/self",
    ];
    let put = [
        ("kv/a?flags=7&cas=0", "value"),
        ("txn", r#"[{"KV":{"Verb":"set","Key":"a","Value":"dg=="}}]"#),
        ("catalog/register", r#"{"Node":"a","Address":"1.2.3.4","Service":{"Service":"web","Port":80}}"#),
        ("agent/service/register", r#"{"Name":"web","Check":{"TTL":"10s"}}"#),
        ("agent/check/register", r#"{"Name":"a","TCP":"1.2.3.4:80","Interval":"10s"}"#),
        ("session/create", r#"{"TTL":"10s","LockDelay":"1s","Behavior":"delete"}"#),
        ("query", r#"{"Name":"a","Service":{"Service":"web","Failover":{"NearestN":1}}}"#),
        ("event/fire/a?node=a", "payload"),
        ("snapshot", "no archive"),
        ("operator/keyring", r#"{"Key":"a"}"#),
    ];
    let of = |(path, body): (&str, &str)| {
        let length = body.len();
        format!("PUT /v1/{path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}").into_bytes()
    };
    let gets = get.into_iter().map(|path| format!("GET /v1/{path} HTTP/1.1\r\nHost: a\r\nAccept: */*\r\n\r\n"));
    gets.map(String::into_bytes).chain(put.into_iter().map(of)).collect()
}

/// Sends the input as a DNS message to a single server, and checks that a valid question gets an answer.
pub(crate) fn dns(input: &[u8]) {
    let options = lictor_runtime::dns::Options::default();
    let transport = if input.len().is_multiple_of(2) { Transport::Udp } else { Transport::Tcp };
    let Ok(request) = Request::parse(input) else { return };
    let answer = match dns::look_up(&options.names, request.question([10, 0, 0, 9].into(), 1)) {
        Lookup::Answer(answer) | Lookup::Elsewhere(answer) => answer,
        Lookup::Ask(query) => {
            let reply = Owner::new(1).call(query.call(&options.names)).unwrap_or(Err(Error::ShuttingDown));
            match query.answer(&options.names, reply, &mut Rng::seeded(1)) {
                Lookup::Answer(answer) => answer,
                _ => Answer::default(),
            }
        }
    };
    assert!(!request.answered(&answer, &options, Soa::default(), transport).is_empty(), "a question is answered");
}

/// Returns sample DNS questions of each kind, with and without EDNS.
pub(crate) fn dns_seeds() -> Vec<Vec<u8>> {
    let names = [
        ("n1.node.consul", 1),
        ("consul.service.dc1.consul", 33),
        ("_consul._tcp.service.consul", 33),
        ("a.query.consul", 1),
        ("0a000001.addr.consul", 255),
        ("1.0.0.10.in-addr.arpa", 12),
        ("consul", 6),
        ("example.com", 28),
    ];
    let question = |(name, kind): (&str, u8), edns: bool| {
        let mut message = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, u8::from(edns)];
        for label in name.split('.') {
            message.push(u8::try_from(label.len()).expect("a label is short"));
            message.extend(label.as_bytes());
        }
        message.extend([0, 0, kind, 0, 1]);
        if edns {
            // An OPT record with the client subnet option.
            message.extend([0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 11, 0, 8, 0, 7, 0, 1, 24, 0, 10, 0, 0]);
        }
        message
    };
    names.into_iter().flat_map(|name| [question(name, false), question(name, true)]).collect()
}
