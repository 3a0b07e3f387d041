//! Lines of the log about connections that a port refuses, which no number of them can flood.

use std::fmt;
use std::net::SocketAddr;

use lictor_core::admission::{LINE_EVERY, Repeated};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep_until};

/// Refused connections of one port.
#[derive(Debug)]
pub(crate) struct Refusals {
    port: u16,
    repeated: Repeated<Instant>,
}

impl Refusals {
    /// Returns those of a listener.
    pub(crate) fn of(listener: &TcpListener) -> Self {
        Self { port: listener.local_addr().map_or(0, |address| address.port()), repeated: Repeated::default() }
    }

    /// Logs that a connection was closed, or counts it if there was such a line a short time ago.
    pub(crate) fn note(&mut self, from: SocketAddr, why: fmt::Arguments<'_>) {
        if self.repeated.note(Instant::now()) {
            tracing::warn!("closed a connection from {from} to port {}: {why}", self.port);
        }
    }

    /// Logs how many were counted, each time when that is due. Never returns; it may be dropped at any time.
    pub(crate) async fn report(&mut self) -> ! {
        loop {
            match self.repeated.due() {
                Some(due) => sleep_until(due).await,
                None => std::future::pending().await,
            }
            if let Some(count) = self.repeated.rest(Instant::now()) {
                tracing::warn!("closed {count} more connections to port {} in the last {LINE_EVERY:?}", self.port);
            }
        }
    }
}
