//! Keeps a stopped agent's ports away from other tests.
//!
//! A stopped agent's peers keep calling its ports. If another test's agent got one of them, the two clusters would
//! meet and report each other.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::net::Ipv4Addr;

use tokio::net::TcpSocket;

/// The number of ports that a thread keeps reserved. The limit matters if all tests run on one thread.
const KEPT: usize = 128;

thread_local! {
    static RESERVED: RefCell<VecDeque<TcpSocket>> = RefCell::default();
}

/// An agent's TCP ports. Dropping this value reserves them on 127.0.0.1 until the test's thread ends.
#[derive(Debug)]
pub(crate) struct Ports(pub(crate) Vec<u16>);

impl Drop for Ports {
    fn drop(&mut self) {
        RESERVED.with_borrow_mut(|reserved| {
            // A port cannot be reserved if the agent's successor already listens on it.
            reserved.extend(self.0.iter().filter_map(|port| reserve(*port).ok()));
            reserved.drain(..reserved.len().saturating_sub(KEPT));
        });
    }
}

/// Binds a port without listening. The system then refuses connections to the port, and does not choose it for other
/// sockets. A restarted agent can still bind it by number.
fn reserve(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn reserved_port_is_closed_and_can_only_be_bound_by_number() {
        let free = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let address = free();
        drop(Ports(vec![address.port()]));
        assert!((0..50_000).all(|_| free() != address));
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        TcpListener::bind(address).unwrap();
    }
}
