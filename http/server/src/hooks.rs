//! Hooks for requests that are handled by the host process instead of the agent.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use lictor_api::UiPath;
use lictor_core::api::Error;
use lictor_core::id::{Index, PeerId};
use lictor_core::identity::NotReady;
use serde_json::{Map, Value, json};
use tracing::Level;

use crate::audit::AuditSink;
use crate::served::{MetricsBody, MetricsFormat, Served};

/// A future that reloads the configuration. Its output lists any changed settings that require a restart.
pub(crate) type Reloading = Pin<Box<dyn Future<Output = Result<Vec<String>, String>> + Send>>;
/// A stream of log lines.
pub(crate) type Lines = Pin<Box<dyn Stream<Item = Bytes> + Send>>;
/// A future that collects metrics. It returns `None` if the agent stops first.
pub(crate) type Gathering = Pin<Box<dyn Future<Output = Option<MetricsBody>> + Send>>;
/// A future that creates a CA. Its output is the certificate, in DER format.
pub(crate) type CreatingAuthority = BoxFuture<'static, Result<Vec<u8>, String>>;

type Reload = dyn Fn() -> Reloading + Send + Sync;
type Metrics = dyn Fn(MetricsFormat) -> Gathering + Send + Sync;
type Count = dyn Fn(&Served) + Send + Sync;
type DebugConfig = dyn Fn() -> Map<String, Value> + Send + Sync;
type Readiness = dyn Fn() -> Result<(), NotReady> + Send + Sync;
type CurrentIndex = dyn Fn() -> Option<Index> + Send + Sync;
type Release = dyn Fn(PeerId) -> Option<String> + Send + Sync;
type Switch = dyn Fn() -> bool + Send + Sync;
type HostName = dyn Fn(&str) -> BoxFuture<'static, Result<bool, Error>> + Send + Sync;
type NewAuthority = dyn Fn() -> CreatingAuthority + Send + Sync;
type Monitor = dyn Fn(Level) -> Lines + Send + Sync;

/// Callbacks into the host process. A request is rejected if the hook that it needs is not set.
#[derive(Clone, Default)]
pub struct Hooks {
    reload: Option<Arc<Reload>>,
    monitor: Option<Arc<Monitor>>,
    json_line: Option<fn(&[u8]) -> Bytes>,
    metrics: Option<Arc<Metrics>>,
    count: Option<Arc<Count>>,
    debug_config: Option<Arc<DebugConfig>>,
    statistics: Option<Arc<DebugConfig>>,
    readiness: Option<Arc<Readiness>>,
    pub(crate) current_index: Option<Arc<CurrentIndex>>,
    release: Option<Arc<Release>>,
    host_name: Option<Arc<HostName>>,
    remote_exec: Option<Arc<Switch>>,
    new_authority: Option<Arc<NewAuthority>>,
    pub(crate) audit: Option<Arc<dyn AuditSink>>,
    pub(crate) memory_limit: Option<u64>,
    pub(crate) ui_path: Option<UiPath>,
}

impl Hooks {
    /// Sets the function that reloads the configuration files for `/v1/agent/reload`. If the function fails, its error
    /// is sent to the client as text. Otherwise it returns the changed settings that need a restart, which the client
    /// receives as `{"RestartRequired": [...]}`. A reload runs to completion even if the client disconnects.
    #[must_use]
    pub fn on_reload<F, Fut>(mut self, reload: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Vec<String>, String>> + Send + 'static,
    {
        self.reload = Some(Arc::new(move || Box::pin(reload())));
        self
    }

    /// Sets the function that streams log lines for `/v1/agent/monitor`. The function receives the minimum log level.
    /// Each chunk is sent unchanged, so a line must include its newline. The stream is dropped when the client
    /// disconnects. If the client is slow, the stream should drop lines instead of buffering many of them.
    #[must_use]
    pub fn on_monitor<F, S>(mut self, monitor: F) -> Self
    where
        F: Fn(Level) -> S + Send + Sync + 'static,
        S: Stream<Item = Bytes> + Send + 'static,
    {
        self.monitor = Some(Arc::new(move |level| Box::pin(monitor(level))));
        self
    }

    /// Sets the memory limit of the host process in bytes, if it is known. Below 1 GiB, the memory for requests and
    /// responses shrinks in proportion.
    #[must_use]
    pub fn with_memory_limit(self, memory_limit: Option<u64>) -> Self {
        Self { memory_limit, ..self }
    }

    /// Sets a path at which the web UI is served besides `/ui/`. A path that [`UiPath::parse`] refuses is ignored.
    #[must_use]
    pub fn with_ui_path(self, ui_path: Option<String>) -> Self {
        Self { ui_path: ui_path.and_then(|path| UiPath::parse(&path).ok()), ..self }
    }

    /// Sets the function that converts a chunk of the log stream to JSON, for `?logjson`.
    #[must_use]
    pub fn on_json_line(self, convert: fn(&[u8]) -> Bytes) -> Self {
        Self { json_line: Some(convert), ..self }
    }

    /// Sets the callback that collects metrics for `/v1/agent/metrics`. The callback should return `None` if the agent
    /// stops before the metrics are collected.
    #[must_use]
    pub fn on_metrics<F, Fut>(self, gather: F) -> Self
    where
        F: Fn(MetricsFormat) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Option<MetricsBody>> + Send + 'static,
    {
        Self { metrics: Some(Arc::new(move |format| Box::pin(gather(format)))), ..self }
    }

    /// Sets the function that is called for each request, before the response is sent.
    #[must_use]
    pub fn on_served(self, count: impl Fn(&Served) + Send + Sync + 'static) -> Self {
        Self { count: Some(Arc::new(count)), ..self }
    }

    /// Sets a callback that adds keys to the `DebugConfig` section of `/v1/agent/self`. Use it for settings that only
    /// the host process knows.
    #[must_use]
    pub fn on_debug_config(self, keys: impl Fn() -> Map<String, Value> + Send + Sync + 'static) -> Self {
        Self { debug_config: Some(Arc::new(keys)), ..self }
    }

    /// Sets a callback that adds sections to `Stats` in `/v1/agent/self`.
    #[must_use]
    pub fn on_statistics(self, sections: impl Fn() -> Map<String, Value> + Send + Sync + 'static) -> Self {
        Self { statistics: Some(Arc::new(sections)), ..self }
    }

    /// Sets the callback that returns a server's release, for autopilot's reports. The callback must not block.
    #[must_use]
    pub fn on_server_release(self, release: impl Fn(PeerId) -> Option<String> + Send + Sync + 'static) -> Self {
        Self { release: Some(Arc::new(release)), ..self }
    }

    /// Sets the callback that answers `/v1/agent/ready`. The callback must not block.
    #[must_use]
    pub fn on_readiness(self, readiness: impl Fn() -> Result<(), NotReady> + Send + Sync + 'static) -> Self {
        Self { readiness: Some(Arc::new(readiness)), ..self }
    }

    /// Sets the callback that returns the client-visible index of this server's store, or `None` if the agent has no
    /// current store. Without an index, the web UI polls the leader to date changes. The callback must not block.
    #[must_use]
    pub fn on_current_index(self, index: impl Fn() -> Option<Index> + Send + Sync + 'static) -> Self {
        Self { current_index: Some(Arc::new(index)), ..self }
    }

    /// Sets a callback that overrides [`Options::remote_exec`](crate::Options::remote_exec) for each request.
    #[must_use]
    pub fn on_remote_exec(self, is_allowed: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { remote_exec: Some(Arc::new(is_allowed)), ..self }
    }

    /// Sets the callback that decides whether a host name belongs to this agent. It is called if a browser uses a name
    /// that is not in [`Options::allowed_hosts`](crate::Options::allowed_hosts).
    #[must_use]
    pub fn on_host_name<F, Fut>(self, is_own: F) -> Self
    where
        F: Fn(&str) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<bool, Error>> + Send + 'static,
    {
        Self { host_name: Some(Arc::new(move |host| Box::pin(is_own(host)))), ..self }
    }

    /// Sets the function that creates the CA for a rotation. The function must store the key durably before it returns
    /// the certificate in DER format. Only an enrolled server sets this hook.
    #[must_use]
    pub fn on_new_authority<F, Fut>(self, create: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Vec<u8>, String>> + Send + 'static,
    {
        Self { new_authority: Some(Arc::new(move || Box::pin(create()))), ..self }
    }

    /// Sets the audit log, which receives a record of each request.
    #[must_use]
    pub fn on_audit(self, sink: Arc<dyn AuditSink>) -> Self {
        Self { audit: Some(sink), ..self }
    }

    pub(crate) fn metrics(&self, format: MetricsFormat) -> Option<Gathering> {
        self.metrics.as_ref().map(|gather| gather(format))
    }

    pub(crate) fn create_authority(&self) -> Option<CreatingAuthority> {
        self.new_authority.as_ref().map(|create| create())
    }

    pub(crate) fn allows_remote_exec(&self) -> Option<bool> {
        self.remote_exec.as_ref().map(|is_allowed| is_allowed())
    }

    pub(crate) async fn is_own_host(&self, host: &str) -> Result<bool, Error> {
        let Some(is_own) = &self.host_name else { return Ok(false) };
        is_own(host).await
    }

    pub(crate) fn served(&self, served: &Served) {
        if let Some(count) = &self.count {
            count(served);
        }
    }

    pub(crate) fn reload(&self) -> Option<Reloading> {
        self.reload.as_ref().map(|reload| reload())
    }

    pub(crate) fn monitor(&self, level: Level, as_json: bool) -> Option<Lines> {
        let lines = self.monitor.as_ref()?(level);
        if as_json { self.json_line.map(|convert| lines.map(move |line| convert(&line)).boxed()) } else { Some(lines) }
    }
}

impl lictor_api::Process for Hooks {
    /// Returns statistics about the tokio runtime. They use the same keys as Consul's statistics about the Go runtime,
    /// so tasks are reported as goroutines.
    fn runtime(&self) -> Value {
        let tasks = tokio::runtime::Handle::try_current().map_or(0, |handle| handle.metrics().num_alive_tasks());
        let threads = tokio::runtime::Handle::try_current().map_or(0, |handle| handle.metrics().num_workers());
        let arch = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        json!({
            "arch": arch,
            "cpu_count": std::thread::available_parallelism().map_or(1, usize::from).to_string(),
            "goroutines": tasks.to_string(),
            "max_procs": threads.to_string(),
            "os": std::env::consts::OS,
            "version": concat!("lictor-", env!("CARGO_PKG_VERSION")),
        })
    }

    fn statistics(&self) -> Map<String, Value> {
        self.statistics.as_ref().map_or_default(|sections| sections())
    }

    fn release_of(&self, server: PeerId) -> Option<String> {
        self.release.as_ref().and_then(|release| release(server))
    }

    fn readiness(&self) -> Option<Result<(), NotReady>> {
        self.readiness.as_ref().map(|readiness| readiness())
    }

    fn debug_config(&self) -> Map<String, Value> {
        self.debug_config.as_ref().map_or_default(|keys| keys())
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (reload, monitor) = (self.reload.is_some(), self.monitor.is_some());
        f.debug_struct("Hooks").field("reload", &reload).field("monitor", &monitor).finish()
    }
}
