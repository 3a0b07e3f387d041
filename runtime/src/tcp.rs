//! Framed TCP between peers. Each agent listens, and opens one connection to each peer that it sends messages to. A
//! server replies to a client agent on that agent's connection (`return_paths.rs`). All other replies arrive on a
//! connection that the peer opened. Each gossip message that is sent over TCP uses a separate, short-lived connection.

mod inbound;
mod once;
mod outbound;
mod protection;
mod queue;
mod reader;
mod return_paths;
mod roles;
mod server_port;
#[cfg(test)]
mod server_port_tests;
#[cfg(test)]
mod tests;
mod window;

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

pub(crate) use inbound::{Limits, Listening};
pub(crate) use once::Streams;
pub(crate) use outbound::Peers;
pub(crate) use protection::Protection;
pub(crate) use server_port::ServerPort;

/// How long a connection stays open after its initiator has finished sending. The delay lets the remaining replies
/// arrive.
const LINGER: Duration = Duration::from_secs(1);

/// The idle time before TCP keepalive probes start. The probes detect peers that have vanished.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// How long sent bytes may remain unacknowledged before the connection is closed. A peer that has only paused reading
/// gets more time: see [`window`].
///
/// This timeout speeds up recovery from a network partition. With TCP's default backoff, a connection could stay silent
/// for another minute after a one-minute partition has healed.
const UNACKNOWLEDGED: Duration = Duration::from_secs(3);

/// Sets the socket options for a peer connection. If an option cannot be set, the connection still works but detects
/// failures more slowly.
fn prepare(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3).with_retries(3);
    for (what, result) in [
        ("TCP_NODELAY", socket.set_tcp_nodelay(true)),
        ("SO_KEEPALIVE", socket.set_tcp_keepalive(&keepalive)),
        ("TCP_USER_TIMEOUT", crate::platform::set_user_timeout(stream, UNACKNOWLEDGED)),
    ] {
        if let Err(error) = result {
            tracing::debug!("cannot set {what} on a peer connection: {error}");
        }
    }
}
