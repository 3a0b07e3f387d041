//! The UDP types of `std::net` and `tokio::net`. A closed port sends no ICMP error.
#![expect(missing_docs, reason = "the methods are those of the originals")]

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::task::Poll;
use std::time::Duration;

use tokio::io::Interest;

use super::descriptor::{Descriptor, socket_types};
use super::{Kind, Packet, Socket, SocketId, ToSocketAddrs, error, source_ip};
use crate::kernel::{time, world};

/// The largest payload of a datagram in IPv4.
const MAX_PAYLOAD_BYTES: usize = 65_507;

/// The time after which a full send buffer has room again.
const DRAIN_TIME: Duration = Duration::from_millis(1);

socket_types! {
    /// A UDP socket that has not been passed to tokio.
    StdUdpSocket,
    /// A UDP socket.
    UdpSocket,
}

/// Sends a datagram from the socket with the raw descriptor `socket`.
///
/// The sender learns of half of the losses. On a cut link, the send fails with `ENETUNREACH`, as if the route were gone.
/// On a lossy link, it may also fail with `EAGAIN`, as if the send buffer were full.
pub(crate) fn send_to(socket: RawFd, bytes: &[u8], to: SocketAddr) -> io::Result<usize> {
    if to.is_ipv6() {
        return Err(error(libc::EAFNOSUPPORT));
    }
    if bytes.len() > MAX_PAYLOAD_BYTES {
        return Err(error(libc::EMSGSIZE));
    }
    let id = SocketId(socket as u64);
    world::with(|world| {
        world.record(id.0, bytes);
        let &mut Socket { host, local, .. } = world.socket(id);
        let from = SocketAddr::new(source_ip(host, to), local.port());
        let Some(receiver) = world.host_at(host, to).filter(|receiver| world.hosts[receiver.0].is_powered) else {
            return Ok(bytes.len());
        };
        if world.delivers(host, receiver) {
            world.send(Packet::Datagram { host: receiver, from, to, bytes: bytes.to_vec() });
        } else if world.rng.one_in(2) {
            let lacks_route = world.network.is_cut(host, receiver) || world.rng.one_in(2);
            return Err(error(if lacks_route { libc::ENETUNREACH } else { libc::EAGAIN }));
        }
        Ok(bytes.len())
    })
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
    pub(super) fn raw(&self) -> RawFd {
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
        Descriptor::new(|world| world.bind_udp(address)).map(Self)
    }

    pub fn connect(&self, peer: impl ToSocketAddrs) -> io::Result<()> {
        self.0.connect_udp(peer.to_address()?)
    }

    pub fn send_to(&self, bytes: &[u8], to: impl ToSocketAddrs) -> io::Result<usize> {
        send_to(self.0.raw(), bytes, to.to_address()?)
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
        let peer = peer.ok_or_else(|| error(libc::EDESTADDRREQ))?;
        self.async_io(Interest::WRITABLE, || send_to(self.0.raw(), bytes, peer)).await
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
        loop {
            self.ready(interest).await?;
            match work() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => time::sleep(DRAIN_TIME).await,
                result => return result,
            }
        }
    }
}

/// The number is meaningful only to the stand-in for `nix`.
impl AsRawFd for UdpSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.raw()
    }
}
