//! The TCP types of `std::net` and `tokio::net`.
#![expect(missing_docs, reason = "the methods are those of the originals")]

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::descriptor::{Descriptor, socket_types};
use super::{Kind, Protocol, ToSocketAddrs, error};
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
    pub fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        let address = address.to_address()?;
        Descriptor::new(|world| world.bind(Protocol::Tcp, address)).map(Self)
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
            super::Socket { kind: Kind::Listener { pending }, .. } if !pending.is_empty() => Poll::Ready(()),
            socket => {
                socket.wait(cx.waker());
                Poll::Pending
            }
        }));
        let accepted = Descriptor::new(|world| match &mut world.socket(listener).kind {
            Kind::Listener { pending } => Ok(pending.pop_front().expect("a connection should be pending")),
            _ => Err(error(libc::EINVAL)),
        })?;
        let peer = world::with(|world| world.stream(accepted.socket).peer);
        Poll::Ready(Ok((TcpStream(accepted), peer)))
    }
}

/// A socket that is not yet a listener or a connection.
#[derive(Debug)]
pub struct TcpSocket(OnceLock<SocketAddr>);

impl TcpSocket {
    pub const fn new_v4() -> io::Result<Self> {
        Ok(Self(OnceLock::new()))
    }

    pub fn new_v6() -> io::Result<Self> {
        Err(error(libc::EAFNOSUPPORT))
    }

    /// Has no effect, because a closed connection never keeps its port.
    pub const fn set_reuseaddr(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    pub fn bind(&self, address: SocketAddr) -> io::Result<()> {
        self.0.set(address).map_err(|_| error(libc::EINVAL))
    }

    pub fn listen(self, _backlog: u32) -> io::Result<TcpListener> {
        TcpListener::bind(self.0.get().ok_or_else(|| error(libc::EINVAL))?)
    }

    /// Connects from the host's only address.
    pub async fn connect(self, peer: SocketAddr) -> io::Result<TcpStream> {
        TcpStream::connect(peer).await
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
        world::with(|world| world.set_user_timeout(self.socket, timeout));
    }

    pub(crate) fn set_keepalive(&self, interval: Duration) {
        world::with(|world| world.set_keepalive(self.socket, interval));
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
