//! Sends metrics to a statsd server over UDP.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{UdpSocket, lookup_host};
use tokio::time::timeout;
use tracing::{info, warn};

/// The maximum size of a datagram, chosen to avoid fragmentation on common networks.
const DATAGRAM_BYTES: usize = 1400;

/// The timeout for resolving the statsd server's host name and sending the metrics.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A client that sends metrics to one statsd server.
#[derive(Debug)]
pub(super) struct Statsd {
    /// The host and port of the server.
    address: String,
    is_failing: bool,
}

impl Statsd {
    pub(super) const fn new(address: String) -> Self {
        Self { address, is_failing: false }
    }

    /// Sends lines, and drops them on failure. Logs when sending starts to fail and when it recovers.
    pub(super) async fn send(&mut self, lines: &[String]) {
        let sent = timeout(TIMEOUT, self.try_send(lines)).await.unwrap_or_else(|late| Err(late.into()));
        match (&sent, std::mem::replace(&mut self.is_failing, sent.is_err())) {
            (Err(error), false) => warn!("telemetry: cannot send metrics to statsd at {}: {error}", self.address),
            (Ok(()), true) => info!("telemetry: resumed sending metrics to statsd at {}", self.address),
            _ => {}
        }
    }

    /// Resolves the server's host name and sends the lines. The name is resolved each time, because the address may
    /// change.
    async fn try_send(&self, lines: &[String]) -> io::Result<()> {
        // Prefer IPv4: `localhost` resolves to both families, and statsd listens on IPv4 by default.
        let server =
            lookup_host(&self.address).await?.min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::NotFound)?;
        let any = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
        // A connected socket reports an error if nothing listens on the port.
        socket.connect(server).await?;
        for datagram in datagrams(lines) {
            socket.send(datagram.as_bytes()).await?;
        }
        Ok(())
    }
}

/// Packs whole lines into datagrams.
fn datagrams(lines: &[String]) -> Vec<String> {
    let mut datagrams: Vec<String> = Vec::new();
    for line in lines {
        match datagrams.last_mut().filter(|last| last.len() + line.len() < DATAGRAM_BYTES) {
            Some(last) => last.extend([line, "\n"]),
            None => datagrams.push(format!("{line}\n")),
        }
    }
    datagrams
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_not_split_across_datagrams() {
        let lines = [699, 699, 1, 2000, 1].map(|length| "a".repeat(length));
        assert_eq!(datagrams(&lines).iter().map(String::len).collect::<Vec<_>>(), [DATAGRAM_BYTES, 2, 2001, 2]);
    }
}
