//! Rate-limited logging of rejected connections, so that a flood of connections cannot flood the log.

use std::fmt;
use std::net::SocketAddr;

use lictor_core::admission::{LINE_EVERY, Repeated};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep_until};

/// The state for rate-limited logging of the connections that one port rejects.
#[derive(Debug)]
pub(crate) struct Refusals {
    port: u16,
    repeated: Repeated<Instant>,
}

impl Refusals {
    /// Creates the log state for a listener's port.
    pub(crate) fn of(listener: &TcpListener) -> Self {
        Self { port: listener.local_addr().map_or(0, |address| address.port()), repeated: Repeated::default() }
    }

    /// Logs that a connection was closed, or only counts it if a similar line was logged recently.
    pub(crate) fn note(&mut self, from: SocketAddr, why: fmt::Arguments<'_>) {
        if self.repeated.note(Instant::now()) {
            tracing::warn!("closed a connection from {from} to port {}: {why}", self.port);
        }
    }

    /// Periodically logs the number of suppressed lines. Never returns, and is cancel safe.
    pub(crate) async fn report(&mut self) -> ! {
        loop {
            match self.repeated.due() {
                Some(due) => sleep_until(due).await,
                None => std::future::pending().await,
            }
            if let Some(count) = self.repeated.rest(Instant::now()) {
                tracing::warn!(
                    "closed {count} more connections to port {} in the last {LINE_EVERY:?} (not logged individually)",
                    self.port
                );
            }
        }
    }
}
