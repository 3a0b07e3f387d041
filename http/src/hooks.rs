//! Hooks for requests that the process serves rather than the agent in it.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use tracing::Level;

/// Running reload.
pub(crate) type Reloading = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;
/// Stream of log lines.
pub(crate) type Lines = Pin<Box<dyn Stream<Item = Bytes> + Send>>;

type Reload = dyn Fn() -> Reloading + Send + Sync;
type Counts = dyn Fn() -> Vec<(String, u64)> + Send + Sync;
type Monitor = dyn Fn(Level) -> Lines + Send + Sync;

/// Functions of the process that clients may call. Requests for a missing one are refused.
#[derive(Clone, Default)]
pub struct Hooks {
    reload: Option<Arc<Reload>>,
    monitor: Option<Arc<Monitor>>,
    json_line: Option<fn(&[u8]) -> Bytes>,
    counts: Option<Arc<Counts>>,
}

impl Hooks {
    /// Sets the function that reloads the configuration files for `/v1/agent/reload`. The client receives its error as
    /// text. A reload runs to its end even if the client goes away.
    #[must_use]
    pub fn on_reload<F, Fut>(mut self, reload: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), String>> + Send + 'static,
    {
        self.reload = Some(Arc::new(move || Box::pin(reload())));
        self
    }

    /// Sets the function that streams log lines from a level on to `/v1/agent/monitor`. Each piece is sent as it is, so
    /// a line must include its newline. The stream is dropped when the client goes away; for a slow client it should
    /// drop lines rather than buffer many.
    #[must_use]
    pub fn on_monitor<F, S>(mut self, monitor: F) -> Self
    where
        F: Fn(Level) -> S + Send + Sync + 'static,
        S: Stream<Item = Bytes> + Send + 'static,
    {
        self.monitor = Some(Arc::new(move |level| Box::pin(monitor(level))));
        self
    }

    /// Sets the function that turns a piece of that stream into JSON, for `?logjson`.
    #[must_use]
    pub fn on_json_line(self, convert: fn(&[u8]) -> Bytes) -> Self {
        Self { json_line: Some(convert), ..self }
    }

    /// Sets the function that tells `/v1/agent/metrics` what the process has counted, by name.
    #[must_use]
    pub fn on_counts(self, counts: impl Fn() -> Vec<(String, u64)> + Send + Sync + 'static) -> Self {
        Self { counts: Some(Arc::new(counts)), ..self }
    }

    pub(crate) fn counts(&self) -> Vec<(String, u64)> {
        self.counts.as_ref().map(|counts| counts()).unwrap_or_default()
    }

    pub(crate) fn reload(&self) -> Option<Reloading> {
        self.reload.as_ref().map(|reload| reload())
    }

    pub(crate) fn monitor(&self, level: Level, as_json: bool) -> Option<Lines> {
        let lines = self.monitor.as_ref()?(level);
        if as_json { self.json_line.map(|convert| lines.map(move |line| convert(&line)).boxed()) } else { Some(lines) }
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (reload, monitor) = (self.reload.is_some(), self.monitor.is_some());
        f.debug_struct("Hooks").field("reload", &reload).field("monitor", &monitor).finish()
    }
}
