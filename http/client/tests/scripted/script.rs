//! A transport that answers from a script and records the requests.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lictor_client::bytes::Bytes;
use lictor_client::http::{Request, Response};
use lictor_client::transport::{Body, BoxFuture, TransportError};
use lictor_client::{Client, Transport};
use tokio::time::Instant;

/// The scripted response or failure for one request.
pub(crate) enum Reply {
    /// A response with a status, an index and a body.
    Response(u16, u64, String),
    /// A change stream that ends after these lines. Each byte arrives as a separate chunk.
    Events(String),
    Unreachable,
    Interrupted,
}

/// Returns a response with the status 200.
pub(crate) fn ok(index: u64, body: impl Into<String>) -> Reply {
    Reply::Response(200, index, body.into())
}

/// Returns a response with the given status.
pub(crate) fn status(status: u16, index: u64, body: &str) -> Reply {
    Reply::Response(status, index, body.to_owned())
}

#[derive(Default)]
struct State {
    /// The unused replies, each with a pattern. A reply matches if the request line contains its pattern.
    replies: VecDeque<(&'static str, Reply)>,
    /// The recorded requests, each formatted as `<seconds> <method> <target> <body>`.
    log: Vec<String>,
}

/// A transport that answers requests from a list of replies. Each request gets the first matching reply that is still
/// unused. A request without a matching reply is never answered.
#[derive(Clone)]
pub(crate) struct Script {
    state: Arc<Mutex<State>>,
    origin: Instant,
}

impl Script {
    pub(crate) fn start(replies: impl IntoIterator<Item = (&'static str, Reply)>) -> (Self, Client) {
        let state = State { replies: replies.into_iter().collect(), log: Vec::new() };
        let script = Self { state: Arc::new(Mutex::new(state)), origin: Instant::now() };
        (script.clone(), Client::with_transport(script))
    }

    /// Returns the recorded requests that contain `part`.
    pub(crate) fn log(&self, part: &str) -> Vec<String> {
        self.state.lock().unwrap().log.iter().filter(|line| line.contains(part)).cloned().collect()
    }
}

impl Transport for Script {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Body>, TransportError>> {
        let body = String::from_utf8_lossy(request.body());
        let line = format!("{} {} {} {body}", self.now().as_secs(), request.method(), request.uri());
        let mut state = self.state.lock().unwrap();
        let position = state.replies.iter().position(|(part, _)| line.contains(part));
        let reply = position.and_then(|position| state.replies.remove(position));
        state.log.push(line.trim_end().to_owned());
        Box::pin(async {
            match reply {
                Some((_, Reply::Response(status, index, body))) => {
                    let response = Response::builder().status(status).header("x-consul-index", index);
                    Ok(response.body(Bytes::from(body).into()).unwrap())
                }
                Some((_, Reply::Events(lines))) => {
                    let chunks = lines.into_bytes().into_iter().map(|byte| Ok(Bytes::from(vec![byte])));
                    let response = Response::builder().header("content-type", "application/x-ndjson");
                    Ok(response.body(Body::from_stream(futures_util::stream::iter(chunks))).unwrap())
                }
                Some((_, Reply::Unreachable)) => Err(TransportError::unreachable("refused")),
                Some((_, Reply::Interrupted)) => Err(TransportError::interrupted("reset")),
                None => std::future::pending().await,
            }
        })
    }

    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }
}
