//! The HTTP transport of the commands. It connects to a [`Target`] and reports failures in the wording of Go's HTTP
//! client.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use hyper::{Method, Request, Response};
use lictor_client::http_transport::HttpError;
use lictor_client::transport::{Body, BoxFuture, TransportError};
use lictor_client::{HttpTransport, Transport};
use tokio::net::TcpStream;

use super::connection::{Failure, Stream, Target, dial};
use super::error::Error;
use super::refusal::Refusal;

/// The HTTP transport of the commands. Each error that it returns has an [`Error`] as its cause.
#[derive(Clone, Debug)]
pub(super) struct CommandTransport {
    dialer: Arc<Dialer>,
    http: HttpTransport,
}

#[derive(Debug)]
struct Dialer {
    target: Target,
    /// The legacy RPC address. The transport tries this address only if the agent is unreachable over HTTP.
    rpc: Option<String>,
}

/// The reason why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error("dial {address}: {reason}")]
    Dial { address: String, reason: String },
    #[error("{0}")]
    Tls(String),
}

impl Dialer {
    /// Connects to the agent. If both the HTTP address and the legacy RPC address are unreachable, the error names the
    /// RPC address.
    async fn connect(&self) -> Result<Box<dyn Stream>, ConnectError> {
        let reason = match self.target.connect().await {
            Ok(stream) => return Ok(stream),
            Err(Failure::Tls(reason)) => return Err(ConnectError::Tls(reason)),
            Err(Failure::Dial(reason)) => reason,
        };
        if let Some(rpc) = &self.rpc
            && let Err(reason) = dial(TcpStream::connect(rpc)).await
        {
            return Err(ConnectError::Dial { address: format!("tcp {rpc}"), reason });
        }
        Err(ConnectError::Dial { address: self.target.address(), reason })
    }
}

impl CommandTransport {
    pub(super) fn new(target: Target, rpc: Option<String>) -> Self {
        let dialer = Arc::new(Dialer { target, rpc });
        let shared = Arc::clone(&dialer);
        let http = HttpTransport::with_connector(dialer.target.host(), move || {
            let dialer = Arc::clone(&shared);
            async move { dialer.connect().await.map_err(io::Error::other) }
        });
        let http = http.with_path_prefix(dialer.target.path_prefix());
        // Do not pool connections: a command may use a new runtime for each request, and a connection closes with its
        // runtime.
        Self { dialer, http: http.max_idle_connections(0) }
    }

    #[cfg(test)]
    pub(super) fn target(&self) -> &Target {
        &self.dialer.target
    }

    #[cfg(test)]
    pub(super) fn rpc(&self) -> Option<&str> {
        self.dialer.rpc.as_deref()
    }

    /// Checks that the agent is reachable by opening a connection and closing it.
    pub(super) async fn check_connection(&self) -> Result<(), Error> {
        let context = Context { method: "Get", url: format!("{}/v1/", self.dialer.target.origin()) };
        self.dialer.connect().await.map(drop).map_err(|error| context.unconnected(&error))
    }

    fn context<B>(&self, request: &Request<B>) -> Context {
        let method = match *request.method() {
            Method::GET => "Get",
            Method::PUT => "Put",
            Method::POST => "Post",
            _ => "Delete",
        };
        Context { method, url: format!("{}{}", self.dialer.target.origin(), request.uri()) }
    }
}

type Exchange<'a> = BoxFuture<'a, Result<Response<Body>, TransportError>>;

impl Transport for CommandTransport {
    fn send(&self, request: Request<Bytes>) -> Exchange<'_> {
        self.context(&request).wrap(Refusal::of(&request), self.http.send(request))
    }

    fn upload(&self, request: Request<Body>) -> Exchange<'_> {
        self.context(&request).wrap(Refusal::of(&request), self.http.upload(request))
    }

    fn now(&self) -> Duration {
        self.http.now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        self.http.sleep(duration)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.http.spawn(task);
    }
}

/// The method and URL of a request, for error messages.
struct Context {
    method: &'static str,
    url: String,
}

impl Context {
    /// Wraps `exchange` to reword its errors, including errors from reading the response body. Also records the
    /// response if the agent rejected the request.
    fn wrap(self, refusal: Refusal, exchange: Exchange<'_>) -> Exchange<'_> {
        Box::pin(async move {
            let response = refusal.record(exchange.await.map_err(|error| self.reword(error))?);
            // `to_str` rejects control characters.
            for warning in response.headers().get_all("x-lictor-warning").iter().filter_map(|it| it.to_str().ok()) {
                let _ = writeln!(io::stderr(), "Warning: {warning}");
            }
            Ok(response.map(|body| Body::from_stream(body.into_stream().map_err(move |error| self.reword(error)))))
        })
    }

    fn reword(&self, error: TransportError) -> TransportError {
        let cause = error.into_cause().downcast::<HttpError>().map_or_else(|other| other, |http| http.into_cause());
        let unconnected = cause.downcast_ref::<io::Error>().and_then(|io| io.get_ref()?.downcast_ref());
        let error = match (unconnected, cause.downcast_ref::<hyper::Error>()) {
            (Some(error), _) => self.unconnected(error),
            (None, Some(error)) => self.broken(error),
            (None, None) => Error::Unsupported(format!("invalid request to {}: {cause}", self.url)),
        };
        match error {
            Error::Dial { .. } => TransportError::unreachable(error),
            Error::Broken { .. } => TransportError::interrupted(error),
            _ => TransportError::rejected(error),
        }
    }

    fn unconnected(&self, error: &ConnectError) -> Error {
        let (method, url) = (self.method, self.url.clone());
        match error {
            ConnectError::Dial { address, reason } => {
                Error::Dial { method, url, address: address.clone(), reason: reason.clone() }
            }
            ConnectError::Tls(reason) => Error::Tls { method, url, reason: reason.clone() },
        }
    }

    fn broken(&self, error: &hyper::Error) -> Error {
        let (method, url) = (self.method, self.url.clone());
        // If the agent requires a client certificate, its TLS error arrives only after the handshake has completed.
        if let Some(why) = lictor_runtime::tls::explain(error) {
            return Error::Tls { method, url, reason: format!("tls: {why}") };
        }
        let reason = if error.is_incomplete_message() { "EOF".to_owned() } else { format!("read: {error}") };
        Error::Broken { method, url, reason }
    }
}
