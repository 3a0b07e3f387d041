//! Per-connection state: the client's address, its requests in progress, and the timeout for half-closed connections.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::body::{Body, Frame, SizeHint};
use lictor_core::admission::{Activity, Phase};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{Sleep, sleep};

use crate::long_heads::HeadBuffer;
use crate::memory::Pool;
use crate::request_line::{MAX_URL_BYTES, RequestLines};

/// Returns the time for the phases of connections.
pub(crate) fn now() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// The state of one client connection.
#[derive(Debug)]
pub(crate) struct Client {
    /// The client's address or the path of the Unix socket, for the log.
    name: String,
    /// The client's IP address; `None` for Unix sockets and in-process connections.
    pub(crate) ip: Option<IpAddr>,
    /// Whether the client is on the same machine as the server.
    pub(crate) is_local: bool,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The phase by which the connection limit decides whether the connection may be evicted.
    pub(crate) activity: Activity,
    /// Whether the client has closed its half of the connection.
    has_closed: AtomicBool,
    /// Whether the server is draining, so that the next response is the connection's last.
    is_draining: AtomicBool,
    /// The signal that `is_draining` has been set.
    drain_signal: Notify,
    /// Whether the latest response is a stream, which may never end.
    is_streaming: AtomicBool,
    /// The number of requests whose response is not yet complete.
    open: Arc<AtomicUsize>,
    /// The number of requests received.
    requests: AtomicUsize,
}

/// A guard that counts one request as in progress until the guard is dropped.
pub(crate) struct Served(Arc<AtomicUsize>);

impl Drop for Served {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Served {
    /// Wraps a response body, so that the request counts as in progress until the body is dropped.
    pub(crate) fn until_the_end_of<B>(self, body: B) -> ServedBody<B> {
        ServedBody { body, _served: self }
    }
}

/// A response body whose request counts as in progress until the body is dropped.
pub(crate) struct ServedBody<B> {
    body: B,
    _served: Served,
}

impl<B: Body + Unpin> Body for ServedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Client {
    /// Returns whether the client has closed its half of the connection. The client may still be waiting for its response.
    pub(crate) fn has_closed(&self) -> bool {
        self.has_closed.load(Ordering::Relaxed)
    }

    fn new(name: String, ip: Option<IpAddr>, is_local: bool) -> Self {
        Self {
            name,
            ip,
            is_local,
            is_encrypted: false,
            activity: Activity::default(),
            has_closed: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            drain_signal: Notify::new(),
            is_streaming: AtomicBool::new(false),
            open: Arc::default(),
            requests: AtomicUsize::new(0),
        }
    }

    /// Creates the state for a TCP connection from `from` to the local address `to`.
    pub(crate) fn of_tcp(from: SocketAddr, to: Option<IpAddr>) -> Self {
        let ip = from.ip().to_canonical();
        let is_local = ip.is_loopback() || to.is_some_and(|to| to.to_canonical() == ip);
        Self::new(from.to_string(), Some(ip), is_local)
    }

    /// Creates the state for a Unix socket or in-process connection.
    pub(crate) fn of_unix(path: String) -> Self {
        Self::new(path, None, true)
    }

    /// Counts a request as in progress until the returned guard is dropped.
    pub(crate) fn served(&self) -> Served {
        self.open.fetch_add(1, Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.activity.set_busy();
        Served(Arc::clone(&self.open))
    }

    /// Returns whether any request has arrived on the connection.
    pub(crate) fn has_requested(&self) -> bool {
        self.requests.load(Ordering::Relaxed) > 0
    }

    /// Makes the next response the connection's last.
    pub(crate) fn begin_draining(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
        self.drain_signal.notify_one();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Waits until the server drains. Only one request may wait at a time.
    pub(crate) async fn draining(&self) {
        if !self.is_draining() {
            self.drain_signal.notified().await;
        }
    }

    pub(crate) fn set_streaming(&self, is_streaming: bool) {
        self.is_streaming.store(is_streaming, Ordering::Relaxed);
    }

    pub(crate) fn is_streaming(&self) -> bool {
        self.is_streaming.load(Ordering::Relaxed)
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// The grace period for a half-closed connection. When it ends, the client's blocking queries are cancelled.
///
/// EOF does not prove that the client has disconnected. Go's server lets a client close its write half and still wait
/// for the response.
pub(crate) const HALF_CLOSED: Duration = Duration::from_secs(2);

/// The maximum number of body bytes per read. hyper keeps a buffer of twice this size for each connection. Without the limit, that buffer
/// grows to hundreds of kilobytes.
const READ_BYTES: usize = 16 << 10;

/// A wrapper around a client's stream. The wrapper has these jobs:
///
/// - It charges long request heads to their memory limit.
/// - It reports when the connection is idle, or waits for the rest of a request head.
/// - It delays EOF while a request is in progress, or a response waits for a slow client.
/// - It percent-encodes the URLs in request lines.
/// - It adds a message to the empty response with which `hyper` rejects a long URL.
pub(crate) struct ClientStream<S> {
    stream: S,
    client: Arc<Client>,
    /// Whether the latest write or flush had to wait for the client.
    is_write_blocked: bool,
    /// The timer that delays EOF after the client has closed its half of the connection.
    end: Option<Pin<Box<Sleep>>>,
    lines: RequestLines,
    head: HeadBuffer,
    /// The number of bytes of the response to a long URL that have been written.
    refusal_written: usize,
    /// The number of earlier requests at the time when bytes of a request head were last read.
    head_after: Option<usize>,
}

impl<S> ClientStream<S> {
    pub(crate) fn new(stream: S, client: Arc<Client>, heads: Pool) -> Self {
        Self {
            stream,
            client,
            is_write_blocked: false,
            end: None,
            lines: RequestLines::default(),
            head: HeadBuffer::new(heads),
            refusal_written: 0,
            head_after: None,
        }
    }

    /// Reports an incomplete request head, if the stream waits for input after a part of one.
    fn note_waiting(&self) {
        let Client { requests, activity, .. } = &*self.client;
        let is_incomplete = self.head_after == Some(requests.load(Ordering::Relaxed));
        if is_incomplete && matches!(activity.phase(), Phase::Silent | Phase::Idle) {
            activity.set(Phase::Receiving, now());
        }
    }

    /// Records whether a write or flush is blocked, and returns its result.
    const fn note_write<T>(&mut self, written: Poll<T>) -> Poll<T> {
        self.is_write_blocked = written.is_pending();
        written
    }

    /// Waits until the grace period after EOF is over. The period starts again while a write is blocked, because a
    /// client that has closed both halves would reset the connection instead.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let end = self.end.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSED)));
        loop {
            ready!(end.as_mut().poll(cx));
            if !self.is_write_blocked {
                return Poll::Ready(());
            }
            end.set(sleep(HALF_CLOSED));
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.lines.read_rest(buffer) {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let is_answering = self.client.open.load(Ordering::Relaxed) > 0;
        if is_answering && buffer.remaining() > READ_BYTES {
            let mut some = ReadBuf::new(buffer.initialize_unfilled_to(READ_BYTES));
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut some))?;
            let length = some.filled().len();
            buffer.advance(length);
        } else if Pin::new(&mut self.stream).poll_read(cx, buffer)?.is_pending() {
            self.note_waiting();
            return Poll::Pending;
        }
        let has_ended = buffer.filled().len() == before && buffer.remaining() > 0;
        if !is_answering {
            let requests = self.client.requests.load(Ordering::Relaxed);
            self.head_after = Some(requests);
            self.head.add(requests, buffer.filled().len() - before)?;
            self.lines.escape(buffer, before, requests);
        }
        if has_ended && (is_answering || self.is_write_blocked) {
            self.client.has_closed.store(true, Ordering::Relaxed);
            ready!(self.poll_end(cx));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> ClientStream<S> {
    /// Returns whether `bytes` is the response of `hyper` to a long URL. The status is 431 if the URL fills its buffer.
    fn rejects_url(&self, bytes: &[u8]) -> bool {
        self.lines.is_too_long(self.client.requests.load(Ordering::Relaxed))
            && (bytes.starts_with(b"HTTP/1.1 414 ") || bytes.starts_with(b"HTTP/1.1 431 "))
    }

    /// Writes the response to a long URL, and reports `replaced` as written.
    #[cold]
    fn poll_refuse_url(&mut self, cx: &mut Context<'_>, replaced: &[u8]) -> Poll<io::Result<usize>> {
        let text = format!("the URL exceeds the limit of {MAX_URL_BYTES} bytes: shorten the key or the parameters");
        let response = format!(
            "HTTP/1.1 414 URI Too Long\r\nConnection: close\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Content-Length: {}\r\n\r\n{text}",
            text.len()
        );
        while self.refusal_written < response.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &response.as_bytes()[self.refusal_written..]))? {
                0 => return Poll::Ready(Ok(0)),
                written => self.refusal_written += written,
            }
        }
        Poll::Ready(Ok(replaced.len()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.rejects_url(bytes) {
            return self.poll_refuse_url(cx, bytes);
        }
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.note_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        chunks: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [bytes] = chunks
            && self.rejects_url(bytes)
        {
            return self.poll_refuse_url(cx, bytes);
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, chunks);
        self.note_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        ready!(self.note_write(flushed))?;
        // hyper flushes the stream only once its own buffer is empty, so the whole response has been sent.
        if self.client.open.load(Ordering::Relaxed) == 0 && self.client.activity.phase() == Phase::Busy {
            self.client.activity.set(Phase::Idle, now());
            self.note_waiting();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn clients_on_the_same_machine_are_local() {
        let client = |from: &str, to: &str| Client::of_tcp(from.parse().unwrap(), to.parse().ok());
        assert!(client("127.0.0.5:1", "127.0.0.1").is_local);
        assert!(client("10.0.0.1:1", "10.0.0.1").is_local && client("[::ffff:10.0.0.1]:1", "10.0.0.1").is_local);
        assert!(!client("10.0.0.2:1", "10.0.0.1").is_local && !client("[2001:db8::1]:1", "::").is_local);
    }

    #[tokio::test(start_paused = true)]
    async fn eof_is_delayed_while_a_response_waits_for_the_client() {
        let (ours, mut theirs) = tokio::io::duplex(16);
        let client = Arc::new(Client::of_unix("test".to_owned()));
        let _served = client.served();
        let mut stream = ClientStream::new(ours, client, Pool::new(0));
        theirs.shutdown().await.unwrap();

        assert!(stream.write_all(&[0; 17]).now_or_never().is_none());
        assert!(timeout(HALF_CLOSED * 10, stream.read(&mut [0])).await.is_err());

        theirs.read_exact(&mut [0; 16]).await.unwrap();
        stream.write_all(&[0]).await.unwrap();
        assert_eq!(timeout(HALF_CLOSED * 2, stream.read(&mut [0])).await.unwrap().unwrap(), 0);
    }
}
