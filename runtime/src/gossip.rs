//! The gossip sockets: a UDP socket and a TCP listener on the same port.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use lictor_core::gossip::Received;
use lictor_core::io::Input;

/// The number of attempts to find a port that is free for both UDP and TCP.
const ATTEMPTS: usize = 64;

/// The gossip pool that a socket belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pool {
    /// The pool of all agents in this datacenter.
    Lan,
    /// The pool of the servers of all datacenters.
    Wan,
}

impl Pool {
    /// Converts a received packet or a send failure into the agent input for this gossip pool.
    pub(crate) fn input(self, received: Received) -> Input {
        match (self, received) {
            (Self::Wan, received) => Input::Wan(received),
            (Self::Lan, Received::Datagram { from, bytes }) => Input::Datagram { from, bytes },
            (Self::Lan, Received::Stream { from, bytes }) => Input::Stream { from, bytes },
            (Self::Lan, Received::Unreachable { to, reason }) => Input::Unreachable { to, reason },
        }
    }
}

/// The bound sockets for one gossip pool. The pool's other members reach this agent through these sockets.
#[derive(Debug)]
pub struct GossipSockets {
    /// The socket for datagrams.
    pub udp: UdpSocket,
    /// The TCP listener for gossip streams. A client agent has no other port, so it also receives non-gossip messages
    /// from other agents on this listener.
    pub tcp: TcpListener,
}

impl GossipSockets {
    /// Binds both sockets to the same address. If the port is 0, picks a port that is free for both.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let mut attempts = if address.port() == 0 { ATTEMPTS } else { 1 };
        loop {
            let tcp = TcpListener::bind(address)?;
            match UdpSocket::bind(tcp.local_addr()?) {
                Ok(udp) => return Ok(Self { udp, tcp }),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && attempts > 1 => attempts -= 1,
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the address of both sockets.
    ///
    /// # Errors
    /// Fails if the operating system cannot report the address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sockets_share_one_port() {
        let sockets = GossipSockets::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = sockets.address().unwrap();
        assert_eq!(sockets.tcp.local_addr().unwrap(), address);
        assert_ne!(address.port(), 0);
        assert_eq!(GossipSockets::bind(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
