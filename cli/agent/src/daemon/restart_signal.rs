//! The signal with which a supervisor announces a restart, so that the agent stops without leaving the cluster.
//!
//! Every conventional signal already has a meaning. A real-time signal also ends the releases that do not handle it, at
//! once and without leaving, so the first restart after an upgrade does not hang.

use std::future::pending;
use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signal's number, as in `RestartKillSignal=` of the packaged unit. It is not derived from `SIGRTMIN`, which differs
/// between C libraries.
const NUMBER: i32 = 40;

/// The stream of the restart signal, or `None` on a system without real-time signals.
pub(super) struct RestartSignal(Option<Signal>);

impl RestartSignal {
    /// Installs the handler. Must be called within a tokio runtime.
    pub(super) fn new() -> io::Result<Self> {
        cfg!(target_os = "linux").then(|| signal(SignalKind::from_raw(NUMBER))).transpose().map(Self)
    }

    /// Waits for the signal. A signal that has arrived earlier, such as during startup, counts too.
    pub(super) async fn received(&mut self) {
        let Some(stream) = &mut self.0 else { return pending().await };
        stream.recv().await;
    }
}
