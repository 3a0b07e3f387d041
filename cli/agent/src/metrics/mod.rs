//! Collects the agent's metrics and exports them to Prometheus, to statsd and as JSON. HTTP requests are counted as
//! they are served, and all other values are read on demand.
//!
//! | file | subject |
//! |---|---|
//! | `table.rs` | the name, kind and source of every metric; `docs/reference/metrics.md` is generated from it |
//! | `readings.rs` | raw data from the store and the system |
//! | `requests.rs` | HTTP request counters |
//! | `telemetry.rs` | the settings that filter and name metrics |
//! | `scrape.rs` | totals since the start, for Prometheus |
//! | `interval.rs` | ten-second intervals, for JSON and statsd |
//! | `statsd.rs` | the statsd sender |
//!
//! Label values never contain client-supplied text. Clients therefore cannot create arbitrarily many time series: the
//! number is limited by the size of the route table.

mod interval;
mod readings;
mod requests;
mod scrape;
mod statsd;
mod table;
mod telemetry;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use interval::Interval;
use lictor_http::{Connections, Hooks, MetricsBody, MetricsFormat};
use lictor_runtime::tls::Issued;
use lictor_runtime::{Handle, dns};
use readings::{Catalog, Process, Readings};
use requests::Requests;
use statsd::Statsd;
use table::Snapshot;
pub(crate) use telemetry::Telemetry;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::MissedTickBehavior;

use crate::audit::AuditLog;
use crate::backup::SharedStatistics;
use crate::blocking::unblock;
use crate::inspector::Findings;

/// Length of an interval, as in Consul.
const INTERVAL: Duration = Duration::from_secs(10);

/// The idle timeout for JSON metrics. If no client requests them for this long, the agent stops aggregating metrics
/// into intervals, unless statsd is configured.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);

/// The response to a scrape while Prometheus is disabled. It starts with Consul's wording.
const NOT_ENABLED: &str = "Prometheus is not enabled since its retention time is not positive: set \
                           telemetry.prometheus_retention_time, for example to \"1m\"";

/// The sources of metrics that run beside the engine. A source is `None` if its feature is disabled.
pub(crate) struct Features {
    /// The certificate that the servers issue to this agent.
    pub(crate) issued: Option<Arc<Issued>>,
    pub(crate) audit: Option<Arc<AuditLog>>,
    pub(crate) backups: Option<SharedStatistics>,
    pub(crate) findings: watch::Receiver<Findings>,
}

/// The metrics of one agent.
pub(crate) struct Metrics {
    agent: Handle,
    requests: Requests,
    dns: Arc<dns::Counts>,
    features: Features,
    /// The HTTP server's connections. This field is set once the server is running.
    connections: OnceLock<Connections>,
    data_dir: Option<PathBuf>,
    started: SystemTime,
    telemetry: Mutex<Telemetry>,
    /// A semaphore with one permit, so that concurrent requests scan the store one at a time.
    scan_permit: Arc<Semaphore>,
    /// The metrics of the last complete aggregation interval, or `None` while aggregation is not running.
    interval: watch::Receiver<Option<Arc<Interval>>>,
    /// Notifies the interval task whenever a client requests JSON metrics.
    json_requested: Notify,
}

impl Metrics {
    /// Starts the metrics of an agent. Must be called within a tokio runtime.
    pub(crate) fn start(
        telemetry: Telemetry,
        data_dir: Option<PathBuf>,
        agent: Handle,
        dns: Arc<dns::Counts>,
        features: Features,
    ) -> Arc<Self> {
        let (publish, interval) = watch::channel(None);
        let metrics = Arc::new(Self {
            agent,
            requests: Requests::new(),
            dns,
            features,
            connections: OnceLock::new(),
            data_dir,
            started: SystemTime::now(),
            telemetry: Mutex::new(telemetry),
            scan_permit: Arc::new(Semaphore::new(1)),
            interval,
            json_requested: Notify::new(),
        });
        tokio::spawn(Arc::clone(&metrics).make_intervals(publish));
        metrics
    }

    /// Adds the hooks that count requests and serve the metrics.
    pub(crate) fn with_hooks(self: &Arc<Self>, hooks: Hooks) -> Hooks {
        let (counted, asked) = (Arc::clone(self), Arc::clone(self));
        hooks
            .on_served(move |served| counted.requests.count(served))
            .on_metrics(move |format| Arc::clone(&asked).answer(format))
    }

    /// Gives the metrics access to the HTTP server's connections. This cannot be done at construction, because the
    /// server needs the metrics hooks and is therefore created later.
    pub(crate) fn set_connections(&self, connections: Connections) {
        self.connections.get_or_init(|| connections);
    }

    /// Applies the settings that may change while the agent runs.
    pub(crate) fn reload(&self, new: Telemetry) {
        self.telemetry.lock().unwrap_or_else(PoisonError::into_inner).filter = new.filter;
    }

    fn telemetry(&self) -> Telemetry {
        self.telemetry.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the metrics in the requested format, or `None` if the agent has stopped.
    async fn answer(self: Arc<Self>, format: MetricsFormat) -> Option<MetricsBody> {
        let telemetry = self.telemetry();
        match format {
            MetricsFormat::Prometheus if !telemetry.serves_prometheus => Some(MetricsBody::Disabled(NOT_ENABLED)),
            MetricsFormat::Prometheus => {
                self.gather(move |snapshot| MetricsBody::Prometheus(scrape::text(snapshot, &telemetry))).await
            }
            MetricsFormat::Json => {
                self.json_requested.notify_one();
                let interval = self.interval.clone().wait_for(Option::is_some).await.ok()?.clone()?;
                Some(MetricsBody::Json(interval.json(&telemetry)))
            }
        }
    }

    /// Reads and converts all metrics on a blocking thread. Returns `None` if the agent has stopped.
    async fn gather<T: Send + 'static>(
        self: &Arc<Self>,
        convert: impl FnOnce(Snapshot) -> T + Send + 'static,
    ) -> Option<T> {
        let scan_permit = Arc::clone(&self.scan_permit).acquire_owned().await.ok()?;
        let (agent, metrics) = (self.agent.statistics().await?, Arc::clone(self));
        let read = move || {
            // The thread keeps the permit even if the client disconnects.
            let _permit = scan_permit;
            let backups = metrics.features.backups.as_ref().map(|statistics| *statistics.lock());
            let findings = metrics.features.findings.borrow().clone();
            convert(table::read(&Readings {
                catalog: agent.raft.map(|_| Catalog::count(agent.view.store())),
                agent,
                requests: metrics.requests.read(),
                dns: &metrics.dns,
                issued: metrics.features.issued.as_deref(),
                audit: metrics.features.audit.as_ref().map(|log| log.health()),
                backups,
                findings,
                connections: metrics.connections.get(),
                process: Process::read(metrics.started),
                disk: metrics.data_dir.as_deref().and_then(crate::inspector::disk_usage),
            }))
        };
        Some(unblock(read).await)
    }

    /// Periodically computes the metrics for the latest time interval, until the agent stops.
    ///
    /// Without statsd, the task pauses while no client requests the metrics as JSON, so an unmonitored agent stays
    /// idle. When the task resumes, its first interval covers the whole pause.
    async fn make_intervals(self: Arc<Self>, publish: watch::Sender<Option<Arc<Interval>>>) {
        let mut statsd = self.telemetry().statsd.map(Statsd::new);
        let (mut earlier, mut begin) = (Snapshot::new(), self.started);
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut asked: Option<Instant> = None;
        loop {
            let is_wanted = statsd.is_some() || asked.is_some_and(|asked| asked.elapsed() < IDLE_TIMEOUT);
            if !is_wanted {
                publish.send_replace(None);
            }
            tokio::select! {
                () = self.json_requested.notified() => asked = Some(Instant::now()),
                _ = ticks.tick(), if is_wanted => {
                    let Some(later) = self.gather(|snapshot| snapshot).await else { return };
                    let end = SystemTime::now();
                    let interval = Arc::new(Interval::between(&earlier, &later, begin..end));
                    (earlier, begin) = (later, end);
                    publish.send_replace(Some(Arc::clone(&interval)));
                    if let Some(statsd) = &mut statsd {
                        statsd.send(&interval.statsd_lines(&self.telemetry())).await;
                    }
                }
            }
        }
    }
}
