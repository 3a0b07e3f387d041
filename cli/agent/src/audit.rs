//! The file of the audit log: its settings, and the thread that writes the [`Backlog`] to it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime};

use lictor_api::audit::{Backlog, Health};
use lictor_core::time::Instant;
use lictor_core::view::View;
use lictor_runtime::Handle;
use serde_json::{Map, Value, json};
use tracing::{error, info};

use crate::blocking::{TIMEOUT, unblock};
use crate::log::{LogFile, RotatingFile};
use crate::settings::{AuditSink, PartialConfig};

/// The pause after a failed write.
const RETRY: Duration = Duration::from_millis(500);

/// The pause after a write that has caught up with the queue. It bounds the rate of syncs, which compete with those of the raft log.
const PAUSE: Duration = Duration::from_millis(20);

/// The settings of the audit log.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    file: LogFile,
    records_reads: bool,
    refuses_writes: bool,
}

impl Settings {
    /// Reads the settings. Returns `None` if the audit log is disabled.
    pub(crate) fn of(config: &PartialConfig, warnings: &mut Vec<String>) -> Result<Option<Self>, String> {
        let sinks: Vec<_> = config.audit_sink.iter().flatten().collect();
        if !config.audit_enabled()? {
            if config.audit_enabled.is_none() && !sinks.is_empty() {
                warnings.push("no audit log is written, because audit.enabled is not set".to_owned());
            }
            return Ok(None);
        }
        if config.audit_rpc_enabled()? {
            return Err("audit.rpc_enabled is not supported, because Lictor records each request at the agent that \
                        receives it: remove the setting, and enable the audit log on every agent"
                .to_owned());
        }
        let [(name, sink)] = sinks[..] else {
            return Err(format!(
                "audit.enabled needs exactly one sink, but {} are defined: use one block such as sink \"file\" {{ path = \
                 \"/var/log/lictor/audit.json\" }}",
                sinks.len()
            ));
        };
        let file = file_of(sink, config).map_err(|why| format!("audit.sink {name:?}: {why}"))?;
        Ok(Some(Self { file, records_reads: config.audit_reads()?, refuses_writes: config.audit_refuse_writes()? }))
    }

    /// Opens the file.
    pub(crate) fn open(&self) -> Result<RotatingFile, String> {
        self.file.open()
    }
}

fn file_of(sink: &AuditSink, config: &PartialConfig) -> Result<LogFile, String> {
    let fixed = [
        ("type", &sink.kind, "file"),
        ("format", &sink.format, "json"),
        ("delivery_guarantee", &sink.delivery_guarantee, "best-effort"),
    ];
    for (key, given, supported) in fixed {
        if let Some(given) = given.as_ref().filter(|given| *given != supported) {
            return Err(format!("{key} {given:?} is not supported: use {supported:?}"));
        }
    }
    let path = sink.path.as_deref().filter(|path| !path.is_empty()).ok_or("path is missing: name the file to write")?;
    if config.log_file.as_deref() == Some(path) && !path.ends_with('/') {
        return Err("path is the same as log_file: give the audit log a file of its own".to_owned());
    }
    let mode = match sink.mode.as_deref().unwrap_or_default().trim_start_matches('0') {
        "" | "600" => 0o600,
        "640" => 0o640,
        _ => return Err("this mode is not supported: use \"0600\", or \"0640\" to let the group read".to_owned()),
    };
    Ok(LogFile::for_audit(path, mode, sink))
}

/// The audit log of a running agent.
pub(crate) struct AuditLog {
    settings: Settings,
    agent: Handle,
    backlog: Mutex<Backlog>,
    /// Notified when a line is queued, and when the log is closed.
    queued: Condvar,
    /// Notified when a batch is written.
    written: Condvar,
    is_closed: AtomicBool,
}

/// The owner of the writing thread. Dropping it ends the thread once the queue is written.
pub(crate) struct Writer(pub(crate) Arc<AuditLog>);

impl Writer {
    /// Starts the thread that writes to `file`.
    pub(crate) fn start(settings: Settings, file: RotatingFile, agent: Handle) -> Result<Self, String> {
        let (backlog, is_closed) = (Mutex::new(Backlog::new(Backlog::CAPACITY)), AtomicBool::new(false));
        let log =
            Arc::new(AuditLog { settings, agent, backlog, queued: Condvar::new(), written: Condvar::new(), is_closed });
        let writing = Arc::clone(&log);
        let thread = thread::Builder::new().name("lictor-audit".to_owned()).spawn(move || writing.write_to(file));
        thread.map(|_| Self(log)).map_err(|error| format!("cannot start the thread of the audit log: {error}"))
    }

    /// Waits until the queue is written, for at most [`TIMEOUT`].
    pub(crate) async fn flush(&self) {
        let log = Arc::clone(&self.0);
        unblock(move || {
            let waited = log.written.wait_timeout_while(log.backlog(), TIMEOUT, |backlog| !backlog.is_empty());
            let bytes = waited.unwrap_or_else(PoisonError::into_inner).0.health(Instant::ZERO).queued_bytes;
            if bytes > 0 {
                error!(
                    "audit: {bytes} bytes of records are lost, because the agent stops before they could be written"
                );
            }
        })
        .await;
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The lock keeps the thread from missing the notification.
        let _backlog = self.0.backlog();
        self.0.is_closed.store(true, Ordering::Relaxed);
        self.0.queued.notify_one();
    }
}

impl AuditLog {
    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the state of the log.
    pub(crate) fn health(&self) -> Health {
        self.backlog().health(self.agent.clock().now())
    }

    /// Returns the section `audit` of the statistics in `/v1/agent/self`.
    pub(crate) fn statistics(&self) -> Map<String, Value> {
        let health = self.health();
        let mut section = json!({ "written": health.written.to_string(), "lost": health.lost.to_string() });
        if let Some(failure) = health.failure {
            section["failure"] = failure.into();
        }
        Map::from_iter([("audit".to_owned(), section)])
    }

    /// Waits for lines to write. Returns `None` once the log is closed and the queue is empty.
    fn next_batch(&self) -> Option<String> {
        let is_idle = |backlog: &mut Backlog| backlog.is_empty() && !self.is_closed.load(Ordering::Relaxed);
        let mut backlog = self.queued.wait_while(self.backlog(), is_idle).unwrap_or_else(PoisonError::into_inner);
        backlog.poll_batch(self.agent.clock().now())
    }

    fn write_to(&self, mut file: RotatingFile) {
        let mut has_failed = false;
        while let Some(batch) = self.next_batch() {
            let result = file.write_durably(&batch, SystemTime::now());
            let result = result.map_err(|error| format!("cannot write {}: {error}", file.path().display()));
            match &result {
                Err(cause) if !has_failed => error!("audit: {cause}. Records are queued in memory until this is fixed"),
                Ok(()) if has_failed => info!("audit: the log is being written again"),
                _ => {}
            }
            has_failed = result.is_err();
            let has_caught_up = {
                let mut backlog = self.backlog();
                backlog.handle_written(result);
                backlog.health(Instant::ZERO).queued_bytes < batch.len()
            };
            self.written.notify_all();
            match has_failed {
                true if self.is_closed.load(Ordering::Relaxed) => return,
                true => thread::sleep(RETRY),
                false if has_caught_up => thread::sleep(PAUSE),
                false => {}
            }
        }
    }
}

impl lictor_http::AuditSink for AuditLog {
    fn view(&self) -> Arc<View> {
        self.agent.view()
    }

    fn now(&self) -> Instant {
        self.agent.clock().now()
    }

    fn records_reads(&self) -> bool {
        self.settings.records_reads
    }

    fn refuses_writes(&self) -> bool {
        self.settings.refuses_writes && self.health().failure.is_some()
    }

    fn append(&self, line: String) {
        self.backlog().push(SystemTime::now(), line);
        self.queued.notify_one();
    }
}
