//! Framed TCP between peers. Each agent listens, and opens one connection to each peer that it sends messages to.
//! Replies arrive on a connection that the peer opened. Gossip over a stream uses a short connection of its own each
//! time.

mod inbound;
mod once;
mod outbound;
mod protection;
mod roles;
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

/// Idle time after which a vanished peer's connection is probed.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Longest time that sent bytes may stay unacknowledged before the connection is closed. TCP's own timeout would keep a
/// healed partition silent for up to as long as it lasted. A peer that only pauses reading has longer: see [`window`].
const UNACKNOWLEDGED: Duration = Duration::from_secs(3);

/// Sets the socket options of connections between peers. A socket that refuses them works too, but notices failures
/// later.
fn prepare(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3).with_retries(3);
    for (what, result) in [
        ("TCP_NODELAY", socket.set_tcp_nodelay(true)),
        ("SO_KEEPALIVE", socket.set_tcp_keepalive(&keepalive)),
        ("TCP_USER_TIMEOUT", socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED))),
    ] {
        if let Err(error) = result {
            tracing::debug!("cannot set {what} on a peer connection: {error}");
        }
    }
}
