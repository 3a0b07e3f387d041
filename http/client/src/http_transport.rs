//! The transport for real networks: HTTP/1.1 with hyper, on tokio.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http::header::{CONNECTION, HOST};
use http::{HeaderValue, Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::config::Config;
pub use crate::dialer::{Dialer, Stream};
use crate::transport::{Body, BoxError, BoxFuture, Transport, TransportError};

/// The default number of idle connections that are kept.
const MAX_IDLE: usize = 8;
/// The idle timeout for pooled connections. It is much shorter than the idle timeouts of agents and proxies. Otherwise
/// they could close a connection just as the client sends a write, which would leave the write's outcome unknown.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

type Connect = dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync;
type Outgoing = UnsyncBoxBody<Bytes, TransportError>;

/// A [`Transport`] over TCP, a Unix socket or any other stream. Clones share their connections.
#[derive(Clone)]
pub struct HttpTransport {
    host: Arc<str>,
    /// The host or the socket's path, for error messages.
    peer: Arc<str>,
    /// The path that precedes `/v1/`.
    path_prefix: Arc<str>,
    /// The advice that the error of a failed connection includes.
    port_hint: Option<Arc<str>>,
    connect: Arc<Connect>,
    pool: Pool,
    clock: Clock,
}

/// The cause of a [`TransportError`] from an [`HttpTransport`].
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct HttpError {
    message: String,
    cause: BoxError,
}

impl HttpError {
    /// Returns the underlying error: the connector's [`io::Error`], or a [`hyper::Error`].
    #[must_use]
    pub fn into_cause(self) -> BoxError {
        self.cause
    }
}

impl HttpTransport {
    /// Creates a transport to an [address](Config::address). Each request fails if the address is invalid.
    #[must_use]
    pub fn new(address: &str) -> Self {
        match Dialer::new(&Config { address: Some(address.to_owned()), ..Config::default() }) {
            Ok(dialer) => Self::with_dialer(dialer),
            Err(error) => {
                let message = error.to_string();
                Self::with_connector(address, move || std::future::ready(Err::<TcpStream, _>(invalid(&message))))
            }
        }
    }

    pub(crate) fn with_dialer(dialer: Dialer) -> Self {
        let (host, peer) = (dialer.host().to_owned(), dialer.peer().into());
        let path_prefix = dialer.path_prefix().into();
        let port_hint = dialer.port_hint().map(Arc::from);
        let dialer = Arc::new(dialer);
        let transport = Self::with_connector(&host, move || {
            let dialer = Arc::clone(&dialer);
            async move { dialer.handshake(dialer.dial().await?).await }
        });
        Self { peer, path_prefix, port_hint, ..transport }
    }

    /// Creates a transport that calls `connect` for each new connection. Use it for another TLS library or an in-process stream.
    ///
    /// `host` is the value of the `Host` header. A connection error of the kind [`io::ErrorKind::InvalidInput`] or
    /// [`io::ErrorKind::InvalidData`] is treated as permanent, because rustls uses these kinds to report a failed
    /// handshake.
    ///
    /// ```
    /// # use lictor_client::{Client, HttpTransport};
    /// let transport = HttpTransport::with_connector("agent.example:8501", || async {
    ///     let stream = tokio::net::TcpStream::connect("agent.example:8501").await?;
    ///     // Wrap the stream here.
    ///     Ok(stream)
    /// });
    /// let client = Client::with_transport(transport);
    /// ```
    pub fn with_connector<F, S>(host: &str, connect: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: Stream,
    {
        let connect = move || -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
            let connecting = connect();
            Box::pin(async { Ok(Box::new(connecting.await?) as Box<dyn Stream>) })
        };
        Self {
            host: host.into(),
            peer: host.into(),
            path_prefix: "".into(),
            port_hint: None,
            connect: Arc::new(connect),
            pool: Pool::new(MAX_IDLE),
            clock: Clock::start(),
        }
    }

    /// Sets how many idle connections are kept for reuse. The default is 8. With 0, each request opens a new
    /// connection.
    #[must_use]
    pub fn max_idle_connections(self, limit: usize) -> Self {
        Self { pool: Pool::new(limit), ..self }
    }

    /// Puts a [path](Dialer::path_prefix) such as `/consul` before that of each request. A transport that was created
    /// from an address already uses the address's path.
    #[must_use]
    pub fn with_path_prefix(self, prefix: &str) -> Self {
        Self { path_prefix: prefix.trim_end_matches('/').into(), ..self }
    }

    fn error(&self, doing: &str, cause: impl Into<BoxError>) -> HttpError {
        let cause: BoxError = cause.into();
        let source = cause.downcast_ref::<hyper::Error>().and_then(std::error::Error::source);
        let reason = explain_tls(&*cause)
            .unwrap_or_else(|| source.map_or_else(|| cause.to_string(), |source| format!("{cause}: {source}")));
        HttpError { message: format!("{doing} {}: {reason}", self.peer), cause }
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, TransportError> {
        (self.connect)().await.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => {
                TransportError::rejected(self.error("cannot connect to", error))
            }
            _ => {
                let mut error = self.error("cannot connect to", error);
                if let Some(hint) = &self.port_hint {
                    error.message = format!("{}; {hint}", error.message);
                }
                TransportError::unreachable(error)
            }
        })
    }

    fn interrupted(&self, error: hyper::Error) -> TransportError {
        TransportError::interrupted(self.error("lost the connection to", error))
    }

    /// Adds the path prefix and the headers of the connection to a request.
    fn prepare<B>(&self, request: &mut Request<B>) -> Result<(), TransportError> {
        if !self.path_prefix.is_empty() {
            let uri = format!("{}{}", self.path_prefix, request.uri()).parse::<http::Uri>();
            *request.uri_mut() =
                uri.map_err(|error| TransportError::rejected(self.error("invalid path for", error)))?;
        }

        let host = HeaderValue::from_bytes(self.host.as_bytes());
        let host = host.map_err(|error| TransportError::rejected(self.error("invalid address", error)))?;
        request.headers_mut().insert(HOST, host);
        if self.pool.limit == 0 {
            request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(())
    }

    async fn send_on_new_connection(&self, request: Request<Outgoing>) -> Result<Response<Body>, TransportError> {
        let handshake = http1::handshake(TokioIo::new(self.connect().await?)).await;
        let (mut sender, connection) =
            handshake.map_err(|error| TransportError::unreachable(self.error("cannot connect to", error)))?;
        // Queue the request first: hyper reports a connection's failure only to a request that is already waiting.
        let response = sender.send_request(request);
        let mut task = JoinSet::new();
        task.spawn(connection);
        let response = response.await.map_err(|error| {
            // In TLS 1.3, the refusal of a client's certificate arrives after the handshake.
            #[cfg(feature = "tls")]
            if lictor_tls::is_certificate_refused(&error) {
                return TransportError::rejected(self.error("cannot connect to", error));
            }
            self.interrupted(error)
        })?;
        Ok(self.with_body(response, Connection { sender, _task: task }))
    }

    /// Wraps the response body so that the connection returns to the pool once the body has been read to the end.
    fn with_body(&self, response: Response<Incoming>, connection: Connection) -> Response<Body> {
        let next = |(mut body, connection, this): (Incoming, Connection, Self)| async move {
            while let Some(frame) = body.frame().await {
                if let Ok(chunk) = frame.map_err(|error| this.interrupted(error))?.into_data() {
                    return Ok(Some((chunk, (body, connection, this))));
                }
            }
            this.pool.put(connection);
            Ok(None)
        };
        response.map(|body| Body::from_stream(futures_util::stream::try_unfold((body, connection, self.clone()), next)))
    }
}

impl Transport for HttpTransport {
    fn send(&self, mut request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Body>, TransportError>> {
        let outgoing = |body| Full::new(body).map_err(|never| match never {}).boxed_unsync();
        Box::pin(async move {
            self.prepare(&mut request)?;
            if let Some(mut connection) = self.pool.take() {
                match connection.sender.try_send_request(request.clone().map(outgoing)).await {
                    Ok(response) => return Ok(self.with_body(response, connection)),
                    // The agent may have closed the idle connection. A request is safe to repeat only if it is a read
                    // or was never sent.
                    Err(error) if error.message().is_some() || request.method() == Method::GET => {}
                    Err(error) => return Err(self.interrupted(error.into_error())),
                }
            }
            self.send_on_new_connection(request.map(outgoing)).await
        })
    }

    fn upload(&self, mut request: Request<Body>) -> BoxFuture<'_, Result<Response<Body>, TransportError>> {
        Box::pin(async move {
            self.prepare(&mut request)?;
            let request = request.map(|body| {
                let frames: std::pin::Pin<Box<dyn futures_util::Stream<Item = _> + Send>> =
                    Box::pin(body.into_stream().map_ok(Frame::data));
                UnsyncBoxBody::new(StreamBody::new(frames))
            });
            self.send_on_new_connection(request).await
        })
    }

    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.clock.sleep_until(self.now().saturating_add(duration)))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }
}

impl fmt::Debug for HttpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpTransport").field("host", &self.host).finish_non_exhaustive()
    }
}

/// Describes a TLS failure, and names the setting that can fix it.
#[cfg(feature = "tls")]
fn explain_tls(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    use tokio_rustls::rustls::CertificateError::{NotValidForNameContext, UnknownIssuer};
    use tokio_rustls::rustls::Error::InvalidCertificate;

    let hint = match lictor_tls::tls_cause(error)? {
        InvalidCertificate(UnknownIssuer) => " (set `ca_file` or CONSUL_CACERT to trust that authority)",
        InvalidCertificate(NotValidForNameContext { .. }) => {
            " (if this is the intended agent, set `tls_server_name` or CONSUL_TLS_SERVER_NAME)"
        }
        _ if lictor_tls::is_certificate_refused(error) => " (check `client_cert` or CONSUL_CLIENT_CERT)",
        _ => "",
    };
    Some(lictor_tls::explain(error)? + hint)
}

#[cfg(not(feature = "tls"))]
fn explain_tls(_: &dyn std::error::Error) -> Option<String> {
    None
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

/// An open connection. Dropping it closes the stream.
struct Connection {
    sender: SendRequest<Outgoing>,
    _task: JoinSet<hyper::Result<()>>,
}

/// Idle connections, each with the time of its last use.
#[derive(Clone)]
struct Pool {
    idle: Arc<Mutex<Vec<(Connection, Instant)>>>,
    limit: usize,
}

impl Pool {
    fn new(limit: usize) -> Self {
        Self { idle: Arc::default(), limit }
    }

    /// Locks the pool and drops the connections that are closed or too old.
    fn usable(&self) -> MutexGuard<'_, Vec<(Connection, Instant)>> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|(connection, used)| !connection.sender.is_closed() && used.elapsed() < IDLE_TIMEOUT);
        idle
    }

    fn take(&self) -> Option<Connection> {
        let mut idle = self.usable();
        let position = idle.iter().rposition(|(connection, _)| connection.sender.is_ready())?;
        Some(idle.remove(position).0)
    }

    fn put(&self, connection: Connection) {
        let mut idle = self.usable();
        if idle.len() < self.limit {
            idle.push((connection, Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn connection_that_fails_at_once_reports_the_cause() {
        let transport = HttpTransport::with_connector("agent", || async {
            Ok(tokio::io::join(&b"SSH-2.0\r\n"[..], tokio::io::sink()))
        });
        // The connection's task races with the caller.
        for _ in 0..5000 {
            let error = transport.send(Request::default()).await.map(drop).unwrap_err().to_string();
            assert!(error.contains("unexpected message"), "{error}");
        }
    }
}
