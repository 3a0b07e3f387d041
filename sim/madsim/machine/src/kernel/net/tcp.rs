//! The TCP types of `std::net` and `tokio::net`.
#![expect(missing_docs, reason = "the methods are those of the originals")]

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::descriptor::{Descriptor, socket_types};
use super::{Kind, SocketId, ToSocketAddrs, error};
use crate::kernel::world;

socket_types! {
    /// A listener that has not been passed to tokio.
    StdListener,
    /// A listener.
    TcpListener,
    /// A connection.
    TcpStream,
}

impl StdListener {
    /// Binds with `SO_REUSEADDR`, like the original.
    pub fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        let address = address.to_address()?;
        Descriptor::new(|world| world.bind_tcp(address, true)).map(Self)
    }
}

impl TcpListener {
    pub fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        Self::from_std(StdListener::bind(address)?)
    }

    pub fn from_std(listener: StdListener) -> io::Result<Self> {
        Ok(Self(listener.0))
    }

    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|cx| self.poll_accept(cx)).await
    }

    fn poll_accept(&self, cx: &Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let listener = self.0.socket;
        ready!(world::with(|world| match world.socket(listener) {
            super::Socket { kind: Kind::Listener { pending, .. }, .. } if !pending.is_empty() => Poll::Ready(()),
            socket => {
                socket.wait(cx.waker());
                Poll::Pending
            }
        }));
        let accepted = Descriptor::new(|world| match &mut world.socket(listener).kind {
            Kind::Listener { pending, .. } => Ok(pending.pop_front().expect("a connection should be pending")),
            _ => Err(error(libc::EINVAL)),
        })?;
        let peer = world::with(|world| world.stream(accepted.socket).peer);
        Poll::Ready(Ok((TcpStream(accepted), peer)))
    }
}

/// A socket that is not yet a listener or a connection.
#[derive(Debug)]
pub struct TcpSocket {
    address: OnceLock<SocketAddr>,
    reuses_address: AtomicBool,
}

impl TcpSocket {
    pub const fn new_v4() -> io::Result<Self> {
        Ok(Self { address: OnceLock::new(), reuses_address: AtomicBool::new(false) })
    }

    pub fn new_v6() -> io::Result<Self> {
        Err(error(libc::EAFNOSUPPORT))
    }

    pub fn set_reuseaddr(&self, reuses_address: bool) -> io::Result<()> {
        self.reuses_address.store(reuses_address, Ordering::Relaxed);
        Ok(())
    }

    pub fn bind(&self, address: SocketAddr) -> io::Result<()> {
        self.address.set(address).map_err(|_| error(libc::EINVAL))
    }

    pub fn listen(self, backlog: u32) -> io::Result<TcpListener> {
        let address = *self.address.get().ok_or_else(|| error(libc::EINVAL))?;
        let listener = Descriptor::new(|world| world.bind_tcp(address, self.reuses_address.into_inner()))?;
        listener.set_backlog(backlog as usize)?;
        Ok(TcpListener(listener))
    }

    /// Connects from the host's only address.
    pub async fn connect(self, peer: SocketAddr) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(peer).await?;
        world::with(|world| world.socket(stream.0.socket).reuses_address = self.reuses_address.into_inner());
        Ok(stream)
    }
}

impl TcpStream {
    pub async fn connect(peer: impl ToSocketAddrs) -> io::Result<Self> {
        let peer = peer.to_address()?;
        let stream = Self(Descriptor::new(|world| world.connect(peer))?);
        poll_fn(|cx| world::with(|world| world.poll_established(stream.0.socket, cx.waker()))).await?;
        Ok(stream)
    }

    /// Has no effect, because segments are never delayed.
    pub const fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        poll_fn(|cx| self.poll_receive(cx.waker(), &mut buffer, true)).await?;
        Ok(buffer.filled().len())
    }

    pub fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        without_waiting(self.poll_receive(Waker::noop(), &mut buffer, false))?;
        Ok(buffer.filled().len())
    }

    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        without_waiting(world::with(|world| world.poll_write(self.0.socket, Waker::noop(), &[IoSlice::new(bytes)])))
    }

    /// Writes with a system call, whatever tokio knows about the socket's readiness.
    pub(crate) fn write_directly(&self, bytes: &[u8]) -> io::Result<usize> {
        world::with(|world| world.write(self.0.socket, &[IoSlice::new(bytes)]))
    }

    fn poll_receive(&self, waker: &Waker, buffer: &mut ReadBuf<'_>, is_peek: bool) -> Poll<io::Result<()>> {
        let request = (buffer.remaining(), is_peek);
        world::with(|world| world.poll_read(self.0.socket, waker, request, &mut |bytes| buffer.put_slice(bytes)))
    }
}

fn without_waiting<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

impl Descriptor {
    pub(crate) fn set_user_timeout(&self, timeout: Option<Duration>) {
        world::with(|world| world.stream(self.socket).user_timeout = timeout.filter(|timeout| !timeout.is_zero()));
    }

    pub(crate) fn set_backlog(&self, length: usize) -> io::Result<()> {
        world::with(|world| world.set_backlog(self.socket, length))
    }

    /// Applies `SO_SNDBUF`, which affects only a connection.
    pub(crate) fn set_send_buffer_size(&self, bytes: usize) {
        world::with(|world| {
            if let Some(stream) = world.find_stream(self.socket) {
                stream.send_buffer.set_capacity(bytes);
            }
        });
    }

    pub(crate) fn set_unsent_limit(&self, bytes: usize) {
        world::with(|world| world.stream(self.socket).send_buffer.set_unsent_limit(bytes));
    }

    /// Returns the first fields of a connection's `TCP_INFO`.
    pub(crate) fn tcp_counters(&self) -> [u8; 5] {
        world::with(|world| world.stream(self.socket).counters())
    }

    pub(crate) fn set_keepalive(&self, interval: Duration) {
        world::with(|world| world.set_keepalive(self.socket, interval));
    }
}

/// Returns the number of unsent and unacknowledged bytes of the connection with the raw descriptor `socket`.
pub(crate) fn queued_bytes(socket: RawFd) -> usize {
    world::with(|world| world.stream(SocketId(socket as u64)).send_buffer.queued_bytes())
}

/// The number is meaningful only to the stand-in for `nix`.
impl AsRawFd for TcpStream {
    fn as_raw_fd(&self) -> RawFd {
        self.0.raw()
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_receive(cx.waker(), buffer, false)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        world::with(|world| world.poll_write(self.0.socket, cx.waker(), parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        world::with(|world| world.shut_down(self.0.socket));
        Poll::Ready(Ok(()))
    }
}
