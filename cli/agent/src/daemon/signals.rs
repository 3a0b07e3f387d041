//! The signals that the agent handles.

use std::future::pending;
use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

use crate::support::signals::ENDING;

/// The signals that the agent handles without stopping. SIGHUP reloads the configuration, and SIGUSR1 prints
/// statistics. SIGUSR2 and SIGALRM are ignored, so that a script cannot kill the agent by sending them.
pub(super) const REQUESTS: [Signal; 4] = [Signal::HUP, Signal::USR1, Signal::USR2, Signal::ALARM];

/// The signal with which a supervisor announces a restart, so that the agent stops without leaving the cluster.
///
/// Every conventional signal already has a meaning. A real-time signal also ends the releases that do not handle it, at
/// once and without leaving, so the first restart after an upgrade does not hang. The number is that of
/// `RestartKillSignal=` in the packaged unit. It is not derived from `SIGRTMIN`, which differs between C libraries.
const RESTART: Option<i32> = if cfg!(target_os = "linux") { Some(40) } else { None };

/// Returns the numbers of all signals that the agent handles.
pub(super) fn handled() -> impl Iterator<Item = i32> {
    ENDING.into_iter().chain(REQUESTS).map(Signal::as_raw).chain(RESTART)
}

/// The stream of the restart signal, or `None` on a system without real-time signals.
pub(super) struct RestartSignal(Option<Stream>);

impl RestartSignal {
    /// Installs the handler. Must be called within a tokio runtime.
    pub(super) fn new() -> io::Result<Self> {
        RESTART.map(SignalKind::from_raw).map(signal).transpose().map(Self)
    }

    /// Waits for the signal. A signal that has arrived earlier, such as during startup, counts too.
    pub(super) async fn received(&mut self) {
        let Some(stream) = &mut self.0 else { return pending().await };
        stream.recv().await;
    }
}
