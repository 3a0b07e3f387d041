//! Listeners that stream the log, such as `lictor monitor`. A slow listener never blocks the agent. Instead, the agent
//! drops the listener's lines and tells the listener how many were dropped. A new listener first receives the most
//! recent lines.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tracing::Metadata;

use super::Level;

/// The maximum number of listeners.
const MAX_LISTENERS: usize = 64;
/// The maximum number of lines buffered for one listener.
const BUFFERED_LINES: usize = 512;

/// The number of recent lines that a new listener receives, as in Consul.
const RECENT_LINES: usize = 512;

/// The set of active listeners.
#[derive(Debug, Default)]
pub(super) struct Listeners(Mutex<Shared>);

#[derive(Debug, Default)]
struct Shared {
    all: Vec<Listener>,
    /// The most recent lines, which are replayed to new listeners.
    recent: VecDeque<(&'static Metadata<'static>, String)>,
}

#[derive(Debug)]
struct Listener {
    level: Level,
    lines: Sender<String>,
    /// The number of lines dropped since the last successful send.
    missed: u64,
}

/// The receiver of a listener's lines. Dropping it unsubscribes the listener.
#[derive(Debug)]
pub(crate) struct Subscription(Receiver<String>);

impl Subscription {
    /// Waits for the next line, which includes its newline.
    pub(crate) async fn next(&mut self) -> Option<String> {
        self.0.recv().await
    }

    /// Returns the next line if it has already arrived.
    #[cfg(test)]
    pub(super) fn try_next(&mut self) -> Option<String> {
        self.0.try_recv().ok()
    }
}

impl Listeners {
    /// Adds a listener, or returns `None` if the limit has been reached.
    pub(super) fn add(&self, level: Level) -> Option<Subscription> {
        let mut shared = self.lock();
        shared.all.retain(|listener| !listener.lines.is_closed());
        if shared.all.len() >= MAX_LISTENERS {
            return None;
        }
        let (lines, subscription) = channel(RECENT_LINES + BUFFERED_LINES);
        let mut listener = Listener { level, lines, missed: 0 };
        for (_, line) in shared.recent.iter().filter(|(metadata, _)| level.includes(metadata)) {
            listener.send(line);
        }
        shared.all.push(listener);
        Some(Subscription(subscription))
    }

    /// Returns the most verbose level that any listener has requested.
    pub(super) fn most_verbose(&self) -> Option<Level> {
        self.lock().all.iter().map(|listener| listener.level).max()
    }

    /// Sends a line to the listeners, subject to each listener's log level. Returns whether any listener has
    /// disconnected.
    pub(super) fn send(&self, metadata: &'static Metadata<'static>, line: &str) -> bool {
        let mut shared = self.lock();
        let before = shared.all.len();
        shared.all.retain_mut(|listener| !listener.level.includes(metadata) || listener.send(line));
        if shared.recent.len() == RECENT_LINES {
            shared.recent.pop_front();
        }
        shared.recent.push_back((metadata, line.to_owned()));
        shared.all.len() < before
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Shared> {
        // The lists stay valid after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listener {
    /// Sends a line, or counts it as missed. Returns `false` if the listener has disconnected.
    fn send(&mut self, line: &str) -> bool {
        let text = match self.missed {
            0 => line.to_owned(),
            missed => format!(
                "    ({missed} log lines were dropped because this client did not read them fast enough)\n{line}"
            ),
        };
        match self.lines.try_send(text) {
            Ok(()) => self.missed = 0,
            Err(TrySendError::Full(_)) => self.missed += 1,
            Err(TrySendError::Closed(_)) => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_listener_receives_the_number_of_missed_lines() {
        let (lines, receiver) = channel(2);
        let mut listener = Listener { level: Level::Info, lines, missed: 0 };
        let mut subscription = Subscription(receiver);
        for line in ["a\n", "b\n", "c\n", "d\n"] {
            assert!(listener.send(line));
        }
        assert_eq!(subscription.try_next().as_deref(), Some("a\n"));
        assert!(listener.send("e\n"));
        assert_eq!(subscription.try_next().as_deref(), Some("b\n"));
        let last = subscription.try_next().unwrap();
        assert!(last.contains("(2 log lines were dropped") && last.ends_with("\ne\n"), "{last}");
        drop(subscription);
        assert!(!listener.send("f\n"));
    }

    #[test]
    fn listeners_are_limited() {
        let listeners = Listeners::default();
        let mut all: Vec<_> = (0..MAX_LISTENERS).map(|_| listeners.add(Level::Info).unwrap()).collect();
        assert!(listeners.add(Level::Info).is_none());
        all.pop();
        assert!(listeners.add(Level::Info).is_some(), "a dropped subscription makes room");
    }
}
