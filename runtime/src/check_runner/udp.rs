//! Runs UDP checks. A check fails if its datagram is refused, which happens when nothing listens on the port. As in
//! Consul, a check passes if there is no response.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use lictor_core::io::CheckResult;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use super::tcp;
use crate::error::describe;
use crate::resolve::Resolver;

/// Sends an empty datagram and waits up to `timeout` for a response or a refusal.
pub(super) async fn ask(resolver: &Resolver, address: &str, timeout: Duration) -> CheckResult {
    let deadline = Instant::now() + timeout;
    let asked = async {
        let (host, port) = tcp::split(address).await.map_err(io::Error::other)?;
        let to =
            *timeout_at(deadline, resolver.endpoints(host, port)).await??.first().ok_or(io::ErrorKind::NotFound)?;
        let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(to).await?;
        socket.send(&[]).await?;
        drop(timeout_at(deadline, socket.ready(Interest::READABLE | Interest::ERROR)).await);
        socket.take_error()?.map_or(Ok(()), Err)
    };
    let failed = |error: io::Error| CheckResult::Failed { reason: format!("dial udp {address}: {}", describe(&error)) };
    asked.await.map_or_else(failed, |()| CheckResult::Connected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_response_passes_and_a_refusal_fails() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert_eq!(ask(&Resolver::new(), &address, Duration::from_millis(50)).await, CheckResult::Connected);
        // Connecting the socket to itself keeps the port bound but refuses datagrams from other senders.
        socket.connect(&address).await.unwrap();
        let refused = ask(&Resolver::new(), &address, Duration::from_secs(60)).await;
        assert!(matches!(&refused, CheckResult::Failed { reason } if reason.contains("refused")), "{refused:?}");
    }
}
