//! A madsim TCP stream that works with hyper.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use madsim::net::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A TCP stream on madsim's network that flushes only after a write.
///
/// madsim sends a message on every flush, even an empty one, and hyper flushes on every poll. With plain madsim streams,
/// the two ends of an HTTP connection would wake each other forever.
#[derive(Debug)]
pub struct Stream {
    inner: TcpStream,
    has_unflushed_data: bool,
}

impl Stream {
    /// Connects to an address on madsim's network.
    ///
    /// # Errors
    /// Fails if the address is unreachable or has no listener.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        TcpStream::connect(address).await.map(Self::from)
    }
}

impl From<TcpStream> for Stream {
    fn from(inner: TcpStream) -> Self {
        Self { inner, has_unflushed_data: false }
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buf)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.has_unflushed_data |= !buf.is_empty();
        Pin::new(&mut self.inner).poll_write(context, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_unflushed_data {
            ready!(Pin::new(&mut self.inner).poll_flush(context))?;
            self.has_unflushed_data = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Flushes the stream. madsim closes a connection only when the stream is dropped.
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}
