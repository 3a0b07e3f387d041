//! Lets an agent serve clients on `::` beside IPv4 addresses, as in `client_addr = "0.0.0.0 ::"`.
//!
//! A socket on `::` normally also serves IPv4, and so conflicts with every IPv4 socket on its port.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use socket2::{Domain, Socket, Type};

/// The length of the accept queue.
const BACKLOG: i32 = 4096;

/// Returns whether the socket for `address` must serve only IPv6. `all` holds all addresses that serve clients.
pub(crate) fn is_needed(address: SocketAddr, all: impl IntoIterator<Item = SocketAddr>) -> bool {
    let is_wildcard = address.is_ipv6() && address.ip().is_unspecified();
    is_wildcard && all.into_iter().any(|other| other.is_ipv4() && other.port() == address.port())
}

/// Opens a TCP listener that serves only IPv6.
pub(crate) fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = open(Type::STREAM)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Opens a UDP socket that serves only IPv6.
pub(crate) fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = open(Type::DGRAM)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

fn open(kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, kind, None)?;
    socket.set_only_v6(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_leaves_ipv4_to_another_socket_on_its_port() {
        for (address, other, expected) in [
            ("[::]:1", "0.0.0.0:1", true),
            ("[::]:1", "127.0.0.1:1", true),
            ("[::]:1", "0.0.0.0:2", false),
            ("[::]:1", "[::]:1", false),
            ("[::1]:1", "0.0.0.0:1", false),
            ("0.0.0.0:1", "0.0.0.0:1", false),
        ] {
            assert_eq!(is_needed(address.parse().unwrap(), [other.parse().unwrap()]), expected, "{address} {other}");
        }
    }
}
