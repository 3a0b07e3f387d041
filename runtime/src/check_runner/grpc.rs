//! Runs gRPC checks, which query a server's standard health service, and HTTP/2 ping checks.
//!
//! The request and the response of `grpc.health.v1.Health/Check` have only one field each, so this module encodes them
//! without generated code.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use lictor_core::io::CheckResult;

use super::exchange::{Guard, Stream};
use super::http::{Tls, name_of};
use super::tcp;
use crate::resolve::Resolver;
use crate::task_tracker::TaskTracker;

const PATH: &str = "/grpc.health.v1.Health/Check";

/// The maximum size of a response body.
const ANSWER_BYTES: usize = 4 << 10;

/// The size of a gRPC message header, which holds a compression flag and the message length.
const HEAD_BYTES: usize = 5;

/// The `ServingStatus` value with which a gRPC health service reports that it is healthy.
const SERVING: u64 = 1;
const NOT_SERVING: u64 = 2;

/// The target and TLS options of a gRPC or HTTP/2 ping check.
pub(super) struct Question<'a> {
    /// The server's host and port.
    pub(super) address: &'a str,
    /// The name of the service to check, or an empty string to check the whole server.
    pub(super) service: &'a str,
    pub(super) tls: bool,
    pub(super) skip_verify: bool,
    /// The name to verify in the server's certificate. If empty, the host is used.
    pub(super) server_name: &'a str,
}

/// An executor that runs hyper's connection tasks on the `TaskTracker`.
#[derive(Clone)]
struct Executor(TaskTracker);

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        self.0.spawn(async move { drop(task.await) });
    }
}

/// Queries a server's gRPC health service. Dropping the future closes the connection.
pub(super) async fn ask(tasks: &TaskTracker, resolver: &Resolver, tls: &Tls, question: Question<'_>) -> CheckResult {
    match try_ask(tasks, resolver, tls, &question).await {
        Ok(()) => CheckResult::Connected,
        Err(reason) => CheckResult::Failed { reason: format!("gRPC check {}: {reason}", question.address) },
    }
}

/// Sends an HTTP/2 ping and waits for the acknowledgement.
pub(super) async fn ping(resolver: &Resolver, tls: &Tls, question: Question<'_>) -> CheckResult {
    let answered = async {
        let (stream, _) = connect(resolver, tls, &question).await?;
        let (_sender, mut connection) = h2::client::handshake(stream).await.map_err(|error| error.to_string())?;
        let mut pings = connection.ping_pong().expect("`ping_pong` is called only once for each connection");
        tokio::select! {
            biased;
            pong = pings.ping(h2::Ping::opaque()) => pong.map(drop).map_err(|error| error.to_string()),
            ended = connection => Err(ended.map_or_else(|error| error.to_string(), |()| "the server closed the connection".to_owned())),
        }
    };
    let failed =
        |reason| CheckResult::Failed { reason: format!("HTTP2 ping of {} failed: {reason}", question.address) };
    answered.await.map_or_else(failed, |()| CheckResult::Connected)
}

/// Opens a connection for HTTP/2. Returns the stream and the URL authority (host and port).
async fn connect(resolver: &Resolver, tls: &Tls, question: &Question<'_>) -> Result<(Box<dyn Stream>, String), String> {
    let (host, port) = tcp::split(question.address).await.map_err(str::to_owned)?;
    let stream = tcp::connect(resolver, host, port).await?;
    let stream: Box<dyn Stream> = match question.tls {
        false => Box::new(stream),
        true => Box::new(tls.secure_http2(stream, name_of(host, question.server_name), question.skip_verify).await?),
    };
    Ok((stream, tcp::join(host, Some(port))))
}

async fn try_ask(tasks: &TaskTracker, resolver: &Resolver, tls: &Tls, question: &Question<'_>) -> Result<(), String> {
    let (stream, authority) = connect(resolver, tls, question).await?;
    let failed = |error: hyper::Error| with_cause(&error);
    let (mut sender, connection) =
        http2::handshake(Executor(tasks.clone()), TokioIo::new(stream)).await.map_err(failed)?;
    let _connection = Guard(tasks.spawn(async move { drop(connection.await) }));
    let scheme = if question.tls { "https" } else { "http" };
    let request = Request::builder()
        .method(Method::POST)
        .uri(format!("{scheme}://{authority}{PATH}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .body(Full::new(message(question.service)))
        .map_err(|error| error.to_string())?;
    let response = sender.send_request(request).await.map_err(failed)?;
    if !response.status().is_success() {
        return Err(format!("the server responded with HTTP status {}", response.status()));
    }
    // A response without a message carries its status in the headers instead of the trailers.
    fail_by_status(response.headers())?;
    let mut body = response.into_body();
    let mut answer = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(failed)?;
        if let Some(trailers) = frame.trailers_ref() {
            fail_by_status(trailers)?;
        } else if let Some(data) = frame.data_ref() {
            if answer.len() + data.len() > ANSWER_BYTES {
                return Err("the health check response exceeds the limit of 4 KiB".to_owned());
            }
            answer.extend_from_slice(data);
        }
    }
    match status(&answer) {
        Some(SERVING) => Ok(()),
        Some(NOT_SERVING) => Err("the service reported NOT_SERVING".to_owned()),
        Some(_) => Err("the service reported a status other than SERVING or NOT_SERVING".to_owned()),
        None => Err("the response is not a valid gRPC health check response".to_owned()),
    }
}

/// Encodes the health check request for `service` as a gRPC message.
fn message(service: &str) -> Bytes {
    let mut field = Vec::new();
    if !service.is_empty() {
        field.push(0x0A);
        let mut length = service.len();
        while length >= 0x80 {
            field.push((length & 0x7F) as u8 | 0x80);
            length >>= 7;
        }
        field.push(length as u8);
        field.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(field.len()).unwrap_or(u32::MAX);
    [&[0], &length.to_be_bytes()[..], &field].concat().into()
}

/// Decodes the serving status from a response, or returns `None` if the response is malformed. An empty message means
/// status 0, because protobuf omits default values.
fn status(answer: &[u8]) -> Option<u64> {
    let (head, message) = answer.split_at_checked(HEAD_BYTES)?;
    if head[0] != 0 || u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize != message.len() {
        return None;
    }
    match message {
        [] => Some(0),
        [0x08, state, ..] if *state < 0x80 => Some((*state).into()),
        _ => None,
    }
}

/// Returns an error if the headers or trailers contain a nonzero `grpc-status`.
fn fail_by_status(headers: &HeaderMap) -> Result<(), String> {
    let text = |name: &str| headers.get(name).map(HeaderValue::as_bytes).map(String::from_utf8_lossy);
    match text("grpc-status").as_deref() {
        None | Some("0") => Ok(()),
        Some("5") => Err("the server does not recognize the gRPC service name in the check".to_owned()),
        Some("12") => Err("the server does not implement the gRPC health service".to_owned()),
        Some(status) => {
            Err(format!("the server responded with gRPC status {status}: {}", text("grpc-message").unwrap_or_default()))
        }
    }
}

/// Formats an error with its cause.
fn with_cause(error: &hyper::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::net::SocketAddr;

    use http_body_util::StreamBody;
    use hyper::body::{Frame, Incoming};
    use hyper::service::service_fn;
    use hyper::{Response, server};
    use hyper_util::rt::TokioExecutor;
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    use super::*;
    use crate::process::testing::tasks;

    /// Handles a request as a fake gRPC health service. The result depends on the service name:
    ///
    /// - `pay` is serving.
    /// - A name that ends in `?` is not found.
    /// - Any other service is not serving.
    async fn serve(
        request: Request<Incoming>,
    ) -> Result<Response<http_body_util::combinators::BoxBody<Bytes, Infallible>>, Infallible> {
        assert_eq!(
            (request.uri().path(), &request.headers()[header::TE]),
            (PATH, &HeaderValue::from_static("trailers"))
        );
        let asked = request.into_body().collect().await.unwrap().to_bytes();
        let state = if asked.ends_with(b"pay") { 1 } else { 2 };
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static(if asked.ends_with(b"?") { "5" } else { "0" }));
        let frames = [Frame::data(Bytes::from(vec![0, 0, 0, 0, 2, 8, state])), Frame::trailers(trailers)];
        let body = StreamBody::new(futures_of(frames));
        Ok(Response::builder().header(header::CONTENT_TYPE, "application/grpc").body(body.boxed()).unwrap())
    }

    fn futures_of(frames: [Frame<Bytes>; 2]) -> impl futures_util::Stream<Item = Result<Frame<Bytes>, Infallible>> {
        futures_util::stream::iter(frames.map(Ok))
    }

    async fn server() -> (SocketAddr, JoinSet<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut running = JoinSet::new();
        running.spawn(async move {
            let mut open = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let builder = server::conn::http2::Builder::new(TokioExecutor::new());
                let serving = builder.serve_connection(TokioIo::new(stream), service_fn(serve));
                open.spawn(async move { drop(serving.await) });
            }
        });
        (address, running)
    }

    #[tokio::test]
    async fn grpc_check_reports_the_serving_status() {
        let ((address, _running), (tasks, _end, _inbox)) = (server().await, tasks());
        let ask_for = async |address: &str, service: &str| {
            let question = Question { address, service, tls: false, skip_verify: false, server_name: "" };
            ask(&tasks, &Resolver::new(), &Tls::default(), question).await
        };
        // The IPv6 zone must be left out of the request, where it would make the authority invalid.
        let zoned = format!("[::ffff:127.0.0.1%lo]:{}", address.port());
        for address in [zoned, format!(":{}", address.port())] {
            assert_eq!(ask_for(&address, "pay").await, CheckResult::Connected, "{address}");
        }
        let address = address.to_string();
        let failed = |why: &str| CheckResult::Failed { reason: format!("gRPC check {address}: {why}") };
        assert_eq!(ask_for(&address, "pay").await, CheckResult::Connected);
        assert_eq!(ask_for(&address, "").await, failed("the service reported NOT_SERVING"));
        assert_eq!(
            ask_for(&address, "who?").await,
            failed("the server does not recognize the gRPC service name in the check")
        );
        let CheckResult::Failed { reason } = ask_for("127.0.0.1:1", "").await else { panic!("nobody listens there") };
        assert!(reason.ends_with("connection refused"), "{reason}");
    }

    #[test]
    fn messages_use_the_grpc_wire_format() {
        assert_eq!(&*message(""), [0; 5]);
        assert_eq!(&*message("ab"), [0, 0, 0, 0, 4, 0x0A, 2, b'a', b'b']);
        assert_eq!(message(&"x".repeat(300)).len(), 5 + 3 + 300);
        assert_eq!((status(&[0, 0, 0, 0, 2, 8, 1]), status(&[0; 5]), status(b"HTTP")), (Some(1), Some(0), None));
    }

    #[tokio::test]
    async fn ping_passes_only_if_the_server_supports_http2() {
        for speaks in [true, false] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            tokio::spawn(async move {
                let (stream, _) = listener.accept().await.unwrap();
                if speaks {
                    h2::server::handshake(stream).await.unwrap().accept().await;
                }
            });
            let check = lictor_core::check_run::CheckKind::H2Ping { address, tls: false, tls_skip_verify: false };
            let result =
                crate::check_runner::run_once(check, std::time::Duration::from_secs(60), crate::CheckTls::default())
                    .await;
            assert_eq!(result == CheckResult::Connected, speaks, "{result:?}");
        }
    }
}
