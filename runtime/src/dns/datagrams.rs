//! A UDP socket for DNS that tracks the destination address of each datagram. The socket may be bound to a wildcard
//! address, but a client accepts a response only from the address that it queried (RFC 2181 section 4.1).

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;

use nix::cmsg_space;
use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo};
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// A UDP socket that replies from the address to which the query was sent.
#[derive(Debug)]
pub(super) struct Datagrams(UdpSocket);

/// The return path for a response: the client's address and the local address that the client queried.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    client: SocketAddr,
    asked: Option<Asked>,
}

/// A local address in the `PKTINFO` format of `recvmsg` and `sendmsg`.
#[derive(Clone, Copy, Debug)]
enum Asked {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

impl Route {
    /// Returns the client's address.
    pub(super) fn client(&self) -> IpAddr {
        self.client.ip()
    }
}

impl Datagrams {
    /// Wraps `socket` and enables `PKTINFO`, so that the OS reports each datagram's destination address.
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let address = socket.local_addr()?;
        let set = match address {
            SocketAddr::V4(_) => setsockopt(&socket, Ipv4PacketInfo, &true),
            // On a dual-stack socket, this option also covers IPv4 datagrams.
            SocketAddr::V6(_) => setsockopt(&socket, Ipv6RecvPacketInfo, &true),
        };
        if let Err(error) = set {
            tracing::warn!(
                "dns: cannot enable the PKTINFO socket option on {address}: {error}. Responses may be sent from a \
                 different address than the one that was queried"
            );
        }
        Ok(Self(UdpSocket::from_std(socket)?))
    }

    /// Receives a datagram, and returns its length and the route for the response.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Route)> {
        self.0.async_io(Interest::READABLE, || self.try_receive(buffer)).await
    }

    fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Route)> {
        let mut space = cmsg_space!(in_pktinfo, in6_pktinfo);
        let mut parts = [IoSliceMut::new(buffer)];
        let received = recvmsg::<SockaddrStorage>(self.0.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::empty())?;
        let asked = received.cmsgs()?.find_map(|message| match message {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(Asked::V4(in_pktinfo { ipi_ifindex: 0, ..info })),
            ControlMessageOwned::Ipv6PacketInfo(info) => {
                // The response may leave through any interface, except that a link-local address is tied to the
                // interface that received the query.
                let is_local = Ipv6Addr::from(info.ipi6_addr.s6_addr).is_unicast_link_local();
                let ipi6_ifindex = if is_local { info.ipi6_ifindex } else { 0 };
                Some(Asked::V6(in6_pktinfo { ipi6_ifindex, ..info }))
            }
            _ => None,
        });
        let client = received.address.as_ref().and_then(|address| {
            let v4 = address.as_sockaddr_in().map(|address| SocketAddr::from(*address));
            v4.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddr::from(*address)))
        });
        let client = client.ok_or_else(|| io::Error::other("received a datagram without a source address"))?;
        Ok((received.bytes, Route { client, asked }))
    }

    /// Sends a response to the client from the address that the client queried.
    pub(super) async fn send(&self, answer: &[u8], Route { client, asked }: Route) -> io::Result<()> {
        let (parts, client) = ([IoSlice::new(answer)], SockaddrStorage::from(client));
        let from = match &asked {
            Some(Asked::V4(info)) => &[ControlMessage::Ipv4PacketInfo(info)][..],
            Some(Asked::V6(info)) => &[ControlMessage::Ipv6PacketInfo(info)][..],
            None => &[],
        };
        let send = || Ok(sendmsg(self.0.as_raw_fd(), &parts, from, MsgFlags::empty(), Some(&client))?);
        self.0.async_io(Interest::WRITABLE, send).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn response_comes_from_the_queried_address() {
        for (server, clients) in [
            ("0.0.0.0:0", vec!["127.0.71.1", "127.0.71.2"]),
            ("[::]:0", vec!["127.0.71.3", "::1"]),
            ("127.0.71.4:0", vec!["127.0.71.4"]),
        ] {
            let Ok(socket) = std::net::UdpSocket::bind(server) else { continue };
            socket.set_nonblocking(true).unwrap();
            let port = socket.local_addr().unwrap().port();
            let server = Datagrams::new(socket).unwrap();
            for asked in clients {
                let asked: IpAddr = asked.parse().unwrap();
                let any = if asked.is_ipv4() { "127.0.71.9:0" } else { "[::1]:0" };
                let client = UdpSocket::bind(any).await.unwrap();
                client.send_to(b"question", (asked, port)).await.unwrap();
                let mut buffer = [0; 64];
                let (length, route) = server.receive(&mut buffer).await.unwrap();
                assert_eq!(&buffer[..length], b"question");
                assert_eq!(route.client().to_canonical(), client.local_addr().unwrap().ip());
                server.send(b"answer", route).await.unwrap();
                let (length, from) = client.recv_from(&mut buffer).await.unwrap();
                assert_eq!((&buffer[..length], from), (&b"answer"[..], SocketAddr::new(asked, port)));
            }
        }
    }
}
