//! The client at the other end of a connection: where it is, and whether it reads what it asked for.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::request_line::RequestLines;

/// A client, as far as its connection tells.
#[derive(Debug)]
pub(crate) struct Client {
    /// Address, or path of the unix socket, for the log.
    name: String,
    /// Address of another machine, or of this one.
    pub(crate) ip: Option<IpAddr>,
    /// Whether the client is on this machine.
    pub(crate) is_local: bool,
    /// Whether it is sent an answer that takes much memory until it is read.
    is_sent_much: AtomicBool,
    /// Whether it has closed its half of the connection.
    has_closed: AtomicBool,
    /// Number of requests that are not yet answered in full.
    open: Arc<AtomicUsize>,
    /// Number of requests that have come.
    requests: AtomicUsize,
}

/// A request that is being answered.
pub(crate) struct Served(Arc<AtomicUsize>);

impl Drop for Served {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Served {
    /// Returns a body at whose end the request is answered in full.
    pub(crate) fn until_the_end_of<B>(self, body: B) -> ServedBody<B> {
        ServedBody { body, _served: self }
    }
}

/// Body of an answer.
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
    /// Returns whether the client has closed its half of the connection. It may still wait for its answer.
    pub(crate) fn has_closed(&self) -> bool {
        self.has_closed.load(Ordering::Relaxed)
    }

    fn new(name: String, ip: Option<IpAddr>, is_local: bool) -> Self {
        let (is_sent_much, requests) = (AtomicBool::new(false), AtomicUsize::new(0));
        Self { name, ip, is_local, is_sent_much, has_closed: AtomicBool::new(false), open: Arc::default(), requests }
    }

    /// Returns the client of a TCP connection between two addresses.
    pub(crate) fn of_tcp(from: SocketAddr, to: Option<IpAddr>) -> Self {
        let ip = from.ip().to_canonical();
        let is_local = ip.is_loopback() || to.is_some_and(|to| to.to_canonical() == ip);
        Self::new(from.to_string(), Some(ip), is_local)
    }

    /// Returns the client of a unix socket.
    pub(crate) fn of_unix(path: String) -> Self {
        Self::new(path, None, true)
    }

    /// Notes that a request is being answered, until the result is dropped.
    pub(crate) fn served(&self) -> Served {
        self.open.fetch_add(1, Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        Served(Arc::clone(&self.open))
    }

    /// Notes that a large answer is on its way: from now on the client must read.
    pub(crate) fn note_large_answer(&self) {
        self.is_sent_much.store(true, Ordering::Relaxed);
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Time for the answer to a client that has closed its half of the connection. It may be one that waits, as Go's server
/// lets it, or one that has gone: only the latter's blocked queries take longer, and they end then.
const HALF_CLOSED: Duration = Duration::from_secs(2);

/// Most bytes of a body that are read at once. The HTTP library keeps a buffer of twice that for each connection, and of hundreds of
/// kilobytes without a limit.
const READ_BYTES: usize = 16 << 10;

/// A stream that fails once a client has left a large answer unread for too long, and that does not end at once while a
/// request is answered. URLs are escaped on the way.
pub(crate) struct Attended<S> {
    stream: S,
    client: Arc<Client>,
    /// Longest time without reading.
    stall: Duration,
    /// Ends the connection if nothing could be written until then.
    deadline: Option<Pin<Box<Sleep>>>,
    /// Tells that the client has gone, if it has closed its half of the connection.
    end: Option<Pin<Box<Sleep>>>,
    lines: RequestLines,
}

impl<S> Attended<S> {
    pub(crate) fn new(stream: S, client: Arc<Client>, stall: Duration) -> Self {
        Self { stream, client, stall, deadline: None, end: None, lines: RequestLines::default() }
    }

    /// Passes on the result of a write, unless the client has not read for too long.
    fn attend<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() || !self.client.is_sent_much.load(Ordering::Relaxed) {
            self.deadline = None;
            return written;
        }
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(self.stall)));
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read its answer")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Attended<S> {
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
        } else {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        }
        let has_ended = buffer.filled().len() == before && buffer.remaining() > 0;
        if !is_answering {
            let requests = self.client.requests.load(Ordering::Relaxed);
            self.lines.escape(buffer, before, requests);
        }
        if has_ended && is_answering {
            self.client.has_closed.store(true, Ordering::Relaxed);
            let end = self.end.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSED)));
            ready!(end.as_mut().poll(cx));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Attended<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.attend(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        self.attend(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[test]
    fn clients_of_this_machine_are_local() {
        let client = |from: &str, to: &str| Client::of_tcp(from.parse().unwrap(), to.parse().ok());
        assert!(client("127.0.0.5:1", "127.0.0.1").is_local);
        assert!(client("10.0.0.1:1", "10.0.0.1").is_local && client("[::ffff:10.0.0.1]:1", "10.0.0.1").is_local);
        assert!(!client("10.0.0.2:1", "10.0.0.1").is_local && !client("[2001:db8::1]:1", "::").is_local);
    }

    #[tokio::test(start_paused = true)]
    async fn only_large_answers_must_be_read_in_time() {
        let stall = Duration::from_secs(30);
        for (is_large, outcome) in [(false, None), (true, Some(io::ErrorKind::TimedOut))] {
            let (stream, _unread) = tokio::io::duplex(16);
            let client = Arc::new(Client::of_unix("test".to_owned()));
            if is_large {
                client.note_large_answer();
            }
            let mut stream = Attended::new(stream, client, stall);
            let writing = tokio::time::timeout(stall * 4, stream.write_all(&[0; 64])).await;
            assert_eq!(writing.ok().map(|written| written.unwrap_err().kind()), outcome);
        }
    }
}
