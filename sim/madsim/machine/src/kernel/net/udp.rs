//! The UDP types of `std::net` and `tokio::net`. A closed port sends no ICMP error.
#![expect(missing_docs, reason = "the methods are those of the originals")]

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::task::Poll;

use tokio::io::Interest;

use super::descriptor::{Descriptor, socket_types};
use super::{Kind, Packet, Protocol, Socket, SocketId, ToSocketAddrs, error, source_ip};
use crate::kernel::world;

socket_types! {
    /// A UDP socket that has not been passed to tokio.
    StdUdpSocket,
    /// A UDP socket.
    UdpSocket,
}

/// Sends a datagram from the socket with the raw descriptor `socket`.
pub(crate) fn send_to(socket: RawFd, bytes: &[u8], to: SocketAddr) -> usize {
    let id = SocketId(socket as u64);
    world::with(|world| {
        world.record(id.0, bytes);
        let &mut Socket { host, local, .. } = world.socket(id);
        let from = SocketAddr::new(source_ip(host, to), local.port());
        if let Some(receiver) = world.host_at(host, to).filter(|receiver| world.delivers(host, *receiver)) {
            world.send(Packet::Datagram { host: receiver, from, to, bytes: bytes.to_vec() });
        }
    });
    bytes.len()
}

/// Takes a datagram from the socket with the raw descriptor `socket`. Returns its length and its sender.
pub(crate) fn try_receive(socket: RawFd, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
    let datagram = world::with(|world| match &mut world.socket(SocketId(socket as u64)).kind {
        Kind::Udp { inbox, .. } => inbox.pop_front(),
        _ => None,
    });
    let (from, bytes) = datagram.ok_or_else(|| error(libc::EAGAIN))?;
    let length = bytes.len().min(buffer.len());
    buffer[..length].copy_from_slice(&bytes[..length]);
    Ok((length, from))
}

impl Descriptor {
    fn raw(&self) -> RawFd {
        self.socket.0.try_into().expect("a run should have fewer than 2^31 events")
    }

    fn connect_udp(&self, to: SocketAddr) -> io::Result<()> {
        if to.is_ipv6() {
            return Err(error(libc::EAFNOSUPPORT));
        }
        world::with(|world| {
            let socket = world.socket(self.socket);
            socket.local.set_ip(source_ip(socket.host, to));
            if let Kind::Udp { peer, .. } = &mut socket.kind {
                *peer = Some(to);
            }
        });
        Ok(())
    }
}

impl StdUdpSocket {
    pub fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        let address = address.to_address()?;
        Descriptor::new(|world| world.bind(Protocol::Udp, address)).map(Self)
    }

    pub fn connect(&self, peer: impl ToSocketAddrs) -> io::Result<()> {
        self.0.connect_udp(peer.to_address()?)
    }

    pub fn send_to(&self, bytes: &[u8], to: impl ToSocketAddrs) -> io::Result<usize> {
        Ok(send_to(self.0.raw(), bytes, to.to_address()?))
    }
}

impl UdpSocket {
    pub fn from_std(socket: StdUdpSocket) -> io::Result<Self> {
        Ok(Self(socket.0))
    }

    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        Self::from_std(StdUdpSocket::bind(address)?)
    }

    pub async fn connect(&self, peer: impl ToSocketAddrs) -> io::Result<()> {
        self.0.connect_udp(peer.to_address()?)
    }

    pub async fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        let peer = world::with(|world| match world.socket(self.0.socket).kind {
            Kind::Udp { peer, .. } => peer,
            _ => None,
        });
        Ok(send_to(self.0.raw(), bytes, peer.ok_or_else(|| error(libc::EDESTADDRREQ))?))
    }

    pub async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.async_io(Interest::READABLE, || try_receive(self.0.raw(), buffer)).await
    }

    pub async fn recv(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self.recv_from(buffer).await?.0)
    }

    pub const fn take_error(&self) -> io::Result<Option<io::Error>> {
        Ok(None)
    }

    pub async fn ready(&self, interest: Interest) -> io::Result<()> {
        poll_fn(|cx| {
            world::with(|world| match world.socket(self.0.socket) {
                _ if interest.is_writable() => Poll::Ready(Ok(())),
                Socket { kind: Kind::Udp { inbox, .. }, .. } if !inbox.is_empty() => Poll::Ready(Ok(())),
                socket => {
                    socket.wait(cx.waker());
                    Poll::Pending
                }
            })
        })
        .await
    }

    pub async fn async_io<T>(&self, interest: Interest, mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.ready(interest).await?;
        work()
    }
}

/// The number is meaningful only to the stand-in for `nix`.
impl AsRawFd for UdpSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.raw()
    }
}
