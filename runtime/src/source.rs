//! Chooses the local address of connections to other agents.
//!
//! Firewalls and `serf_lan_allowed_cidrs` judge a connection by its source, so it should come from the address on which
//! the agent listens. If that address cannot reach the peer, the connection comes from the address that the system
//! prefers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::pin;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// The local address from which to connect. The default leaves the choice to the system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Source(Option<IpAddr>);

impl Source {
    /// Returns the source for an agent that listens on `address`, which may be a wildcard.
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self(Some(address.ip()).filter(|ip| !ip.is_unspecified()))
    }

    /// Connects to a peer within `limit`. The outer error is the timeout.
    pub(crate) async fn connect(self, to: SocketAddr, limit: Duration) -> Result<io::Result<TcpStream>, Elapsed> {
        match self.0.filter(|own| own.is_ipv4() == to.is_ipv4() && preferred_source(to) != Some(*own)) {
            Some(own) => timeout(limit, with_fallback(connect_from(own, to), limit / 4, TcpStream::connect(to))).await,
            None => timeout(limit, TcpStream::connect(to)).await,
        }
    }
}

/// Returns the address from which the system would connect to `to`. No packet is sent.
fn preferred_source(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

async fn connect_from(own: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if own.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Otherwise this socket would keep a listener from using its port, even after the connection has closed.
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::new(own, 0))?;
    socket.connect(to).await
}

/// Awaits `first`, and starts `fallback` once `first` has failed or has taken `head_start`. A peer without a route
/// back to the source causes no error, only silence.
async fn with_fallback<S>(
    first: impl Future<Output = io::Result<S>>,
    head_start: Duration,
    fallback: impl Future<Output = io::Result<S>>,
) -> io::Result<S> {
    let mut first = pin!(first);
    let mut fallback = pin!(fallback);
    let delayed = async {
        tokio::time::sleep(head_start).await;
        fallback.as_mut().await
    };
    let failure = tokio::select! {
        biased;
        result = &mut first => match result {
            Ok(stream) => return Ok(stream),
            Err(_) => None,
        },
        result = delayed => match result {
            Ok(stream) => return Ok(stream),
            Err(error) => Some(error),
        },
    };

    match failure {
        None => fallback.await,
        // The peer has answered, and nothing listens there.
        Some(error) if error.kind() == io::ErrorKind::ConnectionRefused => Err(error),
        Some(_) => first.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn connection_comes_from_the_listening_address_if_that_is_usable() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        // The last address is reserved for documentation, so this machine cannot bind it.
        for (listening, expected) in [
            ("127.0.0.7:1", "127.0.0.7"),
            ("0.0.0.0:1", "127.0.0.1"),
            ("[::1]:1", "127.0.0.1"),
            ("203.0.113.7:1", "127.0.0.1"),
        ] {
            let source = Source::new(listening.parse().unwrap());
            let _stream = source.connect(to, Duration::from_secs(60)).await.unwrap().unwrap();
            assert_eq!(listener.accept().await.unwrap().1.ip().to_string(), expected, "{listening}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn fallback_starts_after_a_failure_or_the_head_start() {
        use io::ErrorKind::{ConnectionRefused, NetworkUnreachable};

        async fn after(ms: u64, result: Result<u8, io::ErrorKind>) -> io::Result<u8> {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            Ok(result?)
        }

        for (first, fallback, expected) in [
            (after(200, Ok(1)), after(0, Ok(2)), Ok(1)),
            (after(400, Ok(1)), after(400, Ok(2)), Ok(1)),
            (after(9_000, Ok(1)), after(10, Ok(2)), Ok(2)),
            (after(0, Err(NetworkUnreachable)), after(10, Ok(2)), Ok(2)),
            (after(300, Err(NetworkUnreachable)), after(100, Ok(2)), Ok(2)),
            (after(400, Ok(1)), after(0, Err(NetworkUnreachable)), Ok(1)),
            (after(9_000, Ok(1)), after(0, Err(ConnectionRefused)), Err(ConnectionRefused)),
        ] {
            let result = with_fallback(first, Duration::from_millis(250), fallback).await;
            assert_eq!(result.map_err(|error| error.kind()), expected);
        }
    }
}
