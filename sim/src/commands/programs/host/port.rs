//! Serves HTTP on a loopback port, and passes each request to an event loop.
//!
//! Each port limits its connection count, its request rate, and the memory used by requests and unread responses. A
//! client that exceeds a limit is throttled or gets status 429.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;

/// The maximum number of open connections. This matches Consul's default limit per client.
pub(super) const MAX_CONNECTIONS: usize = 200;

/// The rate limit: on average, one request is allowed per interval. A burst may use up to `BURST` worth of intervals in
/// advance.
pub(super) const REQUEST_INTERVAL: Duration = Duration::from_millis(2);
const BURST: Duration = Duration::from_millis(200);

/// The maximum size of a request's head.
const MAX_HEAD_BYTES: usize = 16 << 10;
const MAX_BODY_BYTES: usize = 1 << 20;

/// The memory limit for the bodies of all requests in progress.
const REQUEST_MEMORY: usize = 4 << 20;
pub(in crate::programs) const RESPONSE_MEMORY: usize = 16 << 20;

/// A fully received request that is waiting for its response.
#[derive(Debug)]
pub(in crate::programs) struct Arrival {
    /// The `number` that was passed to [`listen`].
    pub(in crate::programs) port: usize,
    pub(in crate::programs) request: Request<Bytes>,
    pub(in crate::programs) responder: Responder,
}

/// A handle for responding to a request. Dropping it closes the connection without a response.
#[derive(Debug)]
pub(in crate::programs) struct Responder {
    sender: oneshot::Sender<Response<Bytes>>,
    unread: Arc<AtomicUsize>,
}

impl Responder {
    /// Returns whether the client has closed the connection.
    pub(in crate::programs) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub(in crate::programs) fn respond(self, mut response: Response<Bytes>) {
        if self.unread.load(Ordering::Relaxed) > RESPONSE_MEMORY {
            response = too_much_unread();
        }
        self.unread.fetch_add(response.body().len(), Ordering::Relaxed);
        // Ignore errors, because the client may have disconnected.
        let _ = self.sender.send(response.map(|body| Bytes::from_owner(UnreadBody { body, unread: self.unread })));
    }
}

/// A response body. The body counts as unread until it has been written to its connection.
struct UnreadBody {
    body: Bytes,
    unread: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for UnreadBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Drop for UnreadBody {
    fn drop(&mut self) {
        self.unread.fetch_sub(self.body.len(), Ordering::Relaxed);
    }
}

/// Returns a response with a text body.
pub(in crate::programs) fn plain(status: StatusCode, text: impl Into<String>) -> Response<Bytes> {
    lictor_api::response::plain(status, text.into())
}

/// Returns the error response to send when [`RESPONSE_MEMORY`] is exhausted.
pub(in crate::programs) fn too_much_unread() -> Response<Bytes> {
    plain(StatusCode::TOO_MANY_REQUESTS, "too many responses are waiting for the client to read them")
}

struct Port<T> {
    number: usize,
    sender: mpsc::Sender<T>,
    request_memory: Semaphore,
    unread: Arc<AtomicUsize>,
    /// The time at which the next request is due under the steady rate limit. The burst allowance may let the request
    /// through earlier.
    next_request: Mutex<Instant>,
}

/// A listening port. Dropping it closes the port and its connections.
#[derive(Debug)]
pub(in crate::programs) struct Listener {
    pub(in crate::programs) address: SocketAddr,
    is_open: watch::Sender<bool>,
    /// A socket that never listens. It keeps other programs from getting the port while it is closed.
    _reservation: TcpSocket,
}

impl Listener {
    /// Closes all connections and refuses new ones, or accepts connections again.
    pub(in crate::programs) fn set_open(&self, is_open: bool) {
        self.is_open.send_replace(is_open);
    }
}

/// Listens on an address. If its port is 0, a free port is chosen. Must be called within a tokio runtime.
pub(in crate::programs) fn listen<T: From<Arrival> + Send + 'static>(
    address: SocketAddr,
    number: usize,
    sender: mpsc::Sender<T>,
) -> io::Result<Listener> {
    let reservation = TcpSocket::new_v4()?;
    reservation.set_reuseaddr(true)?;
    reservation.bind(address)?;
    let address = reservation.local_addr()?;
    let mut first = Some(bind(address)?);
    let (request_memory, next_request) = (Semaphore::new(REQUEST_MEMORY), Mutex::new(Instant::now()));
    let port = Arc::new(Port { number, sender, request_memory, unread: Arc::default(), next_request });
    let (is_open, mut state) = watch::channel(true);
    tokio::spawn(async move {
        while state.wait_for(|is_open| *is_open).await.is_ok() && state.has_changed().is_ok() {
            match first.take().map_or_else(|| bind(address), Ok) {
                Ok(listener) => tokio::select! {
                    () = accept(listener, Arc::clone(&port)) => {}
                    _ = state.wait_for(|is_open| !is_open) => {}
                },
                Err(_) => tokio::time::sleep(BURST).await,
            }
        }
    });
    Ok(Listener { address, is_open, _reservation: reservation })
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

async fn accept<T: From<Arrival> + Send + 'static>(listener: TcpListener, port: Arc<Port<T>>) {
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut tasks = JoinSet::new();
    while let Ok(slot) = Arc::clone(&connections).acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            // The usual cause is running out of file descriptors, which resolves itself as connections close.
            tokio::time::sleep(BURST).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let port = Arc::clone(&port);
        let service = hyper::service::service_fn(move |request| {
            let port = Arc::clone(&port);
            async move { port.handle(request).await.map(|response| response.map(Full::new)) }
        });
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            let mut http = hyper::server::conn::http1::Builder::new();
            let _ =
                http.max_buf_size(MAX_HEAD_BYTES).writev(true).serve_connection(TokioIo::new(stream), service).await;
            drop(slot);
        });
    }
}

impl<T: From<Arrival>> Port<T> {
    /// Passes a request to the event loop and returns the response. An error closes the connection.
    async fn handle(&self, request: Request<Incoming>) -> io::Result<Response<Bytes>> {
        let closed = || io::Error::from(io::ErrorKind::ConnectionReset);
        let delay = self.reserve_slot();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let (head, body) = request.into_parts();
        let size = body.size_hint().upper().unwrap_or(u64::MAX).min(MAX_BODY_BYTES as u64) as u32;
        let _memory = match size {
            0 => None,
            _ => Some(self.request_memory.acquire_many(size).await.map_err(|_| closed())?),
        };
        let body = match Limited::new(body, MAX_BODY_BYTES).collect().await {
            // Copy the body, so that the simulator's history does not keep the connection's buffer alive.
            Ok(body) => Bytes::copy_from_slice(&body.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => {
                let text = format!("the request body is larger than {MAX_BODY_BYTES} bytes");
                return Ok(plain(StatusCode::PAYLOAD_TOO_LARGE, text));
            }
            Err(_) => return Err(closed()),
        };
        let (sender, response) = oneshot::channel();
        let responder = Responder { sender, unread: Arc::clone(&self.unread) };
        let arrival = Arrival { port: self.number, request: Request::from_parts(head, body), responder };
        self.sender.send(arrival.into()).await.map_err(|_| closed())?;
        response.await.map_err(|_| closed())
    }

    /// Reserves a slot in the rate limiter, and returns how long the request must wait for it.
    fn reserve_slot(&self) -> Duration {
        let (mut next, now) =
            (self.next_request.lock().expect("no thread panics while it holds the lock"), Instant::now());
        // Cap the backlog. Otherwise, requests that were abandoned while waiting could delay later requests
        // indefinitely.
        *next = (*next).clamp(now, now + BURST + REQUEST_INTERVAL * MAX_CONNECTIONS as u32) + REQUEST_INTERVAL;
        next.duration_since(now).saturating_sub(BURST)
    }
}
