//! The audit log file. This module has the file's settings and the thread that writes the [`Backlog`] to the file.
//!
//! Settings with which no requests would be recorded prevent the agent from starting. A failure to open the file does
//! not: it is handled like a failure to write to it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, SystemTime};

use lictor_api::audit::{Backlog, Entry, Health};
use lictor_core::api::{Call, Reply};
use lictor_core::time::Instant;
use lictor_core::view::View;
use lictor_runtime::Handle;
use lictor_runtime::enrollment::AuditTrail;
use serde_json::{Map, Value, json};
use tracing::{error, info, warn};

use crate::blocking::{TIMEOUT, run_with_timeout, unblock};
use crate::log::{AUDIT_NAME, LogFile, RotatingFile, names_directory};
use crate::settings::{AuditSink, PartialConfig};

/// The delay before retrying a failed open or write.
const RETRY: Duration = Duration::from_millis(500);

/// How long the writer thread pauses after it has emptied the queue. The pause reduces the number of disk syncs, which
/// compete with the raft log's syncs.
const PAUSE: Duration = Duration::from_millis(20);

/// The default rotation size for an audit log in the data directory. Rotation keeps the audit log from filling the
/// disk, which also holds the raft log.
const DEFAULT_FILE_BYTES: usize = 32 << 20;
const DEFAULT_FILES_KEPT: usize = 7;

/// The settings of the audit log.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    file: LogFile,
    records_reads: bool,
    refuses_writes: bool,
}

impl Settings {
    /// Reads the settings. Returns `None` if the audit log is disabled.
    pub(crate) fn of(
        config: &PartialConfig,
        data_dir: Option<&Path>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, String> {
        let (records_reads, refuses_writes) = (config.audit_reads()?, config.audit_refuse_writes()?);
        if !config.audit_enabled()? {
            if config.audit_enabled.is_none() && (config.audit_sink.is_some() || records_reads || refuses_writes) {
                return Err("the audit log is configured, but audit.enabled is not set, so no requests would be \
                            recorded: set audit.enabled to true or false"
                    .to_owned());
            }
            return Ok(None);
        }
        if config.audit_rpc_enabled()? {
            warnings.push(
                "audit.rpc_enabled has no effect, and requests between agents are not recorded: enable the audit log on \
                 every agent that serves HTTP"
                    .to_owned(),
            );
        }
        for (name, sink) in config.audit_sink.iter().flatten() {
            check_sink(sink).map_err(|why| format!("audit.sink {name:?}: {why}"))?;
        }
        Ok(Some(Self { file: choose_file(config, data_dir, warnings)?, records_reads, refuses_writes }))
    }
}

/// Fails if a sink has a value that neither Lictor nor Consul supports.
fn check_sink(sink: &AuditSink) -> Result<(), String> {
    for (key, given, supported) in [
        ("type", &sink.kind, "file"),
        ("format", &sink.format, "json"),
        ("delivery_guarantee", &sink.delivery_guarantee, "best-effort"),
    ] {
        if let Some(given) = given.as_deref().filter(|given| *given != supported) {
            return Err(format!("{key} {given:?} is not supported: use {supported:?}"));
        }
    }
    match sink.mode.as_deref().filter(|mode| u32::from_str_radix(mode, 8).is_err()) {
        Some(mode) => Err(format!("mode {mode:?} is not an octal number: use \"0600\" or \"0640\"")),
        None => Ok(()),
    }
}

/// Chooses the audit log file from the destinations in `audit.sink`. The first usable destination wins. If none is
/// usable, the log goes to the data directory.
fn choose_file(config: &PartialConfig, data_dir: Option<&Path>, warnings: &mut Vec<String>) -> Result<LogFile, String> {
    let mut file: Option<LogFile> = None;
    let mut pathless = None;
    for (name, sink) in config.audit_sink.iter().flatten() {
        let why = match sink.path.as_deref().filter(|path| !path.is_empty()) {
            _ if file.is_some() => "only one sink is supported",
            None => {
                pathless.get_or_insert((name.as_str(), sink));
                "it has no path"
            }
            Some(path) if config.log_file.as_deref() == Some(path) && probe(path, |path| !names_directory(path)) => {
                "its path is the same as log_file"
            }
            Some(path) => {
                let chosen = file.insert(file_of(name, sink, Path::new(path), warnings)).clone();
                let is_missing = |parent: &Path| !parent.as_os_str().is_empty() && !parent.is_dir();
                if probe(path, move |_| chosen.path().parent().is_some_and(is_missing)) {
                    warnings.push(format!(
                        "audit.sink {name:?}: the directory of {path} does not exist: create the directory, or no audit \
                         records can be written"
                    ));
                }
                continue;
            }
        };
        warnings.push(format!("audit.sink {name:?} receives no audit records, because {why}"));
    }
    if let Some(file) = file {
        return Ok(file);
    }
    let remedy = "add a block such as sink \"file\" { path = \"/var/log/lictor/audit.json\" } inside the audit block";
    let Some(directory) = data_dir else {
        return Err(format!(
            "no requests would be recorded, because the audit log has no usable sink and a -dev agent has no data \
             directory: {remedy}"
        ));
    };
    let (name, mut sink) = pathless.map_or_default(|(name, sink)| (name, sink.clone()));
    sink.rotate_bytes.get_or_insert(DEFAULT_FILE_BYTES);
    sink.rotate_max_files.get_or_insert(DEFAULT_FILES_KEPT);
    let path = directory.join(AUDIT_NAME);
    warnings.push(format!(
        "the audit log has no usable sink, so records are written to {}, where rotation deletes old records: {remedy}",
        path.display()
    ));
    Ok(file_of(name, &sink, &path, warnings))
}

/// Returns the result of `test` for `path`, or `false` if the file system does not respond. A hung sink must not block
/// a start or a reload.
fn probe(path: &str, test: impl FnOnce(&Path) -> bool + Send + 'static) -> bool {
    let path = Path::new(path).to_owned();
    let (sender, result) = mpsc::channel();
    run_with_timeout(move || {
        let _ = sender.send(test(&path));
    });
    result.try_recv() == Ok(true)
}

/// Returns the file settings of a sink. Replaces an unsupported mode with the strictest one, and warns about it.
fn file_of(name: &str, sink: &AuditSink, path: &Path, warnings: &mut Vec<String>) -> LogFile {
    let given = sink.mode.as_deref().unwrap_or("0600");
    let mode = match given.trim_start_matches('0') {
        "640" => 0o640,
        "600" => 0o600,
        _ => {
            warnings.push(format!("audit.sink {name:?}: mode {given:?} is not supported: using \"0600\""));
            0o600
        }
    };
    LogFile::for_audit(path, mode, sink)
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
    /// The state that the agent's log has last reported.
    reported: Mutex<Health>,
}

/// A handle to the writer thread. When the handle is dropped, the thread writes the remaining lines and then stops.
pub(crate) struct Writer(pub(crate) Arc<AuditLog>);

impl Writer {
    /// Starts the thread that opens and writes the file, and a thread that reports if the writer hangs.
    pub(crate) fn start(settings: Settings, agent: Handle) -> Result<Self, String> {
        let (backlog, is_closed) = (Mutex::new(Backlog::new(Backlog::CAPACITY)), AtomicBool::new(false));
        let log = Arc::new(AuditLog {
            settings,
            agent,
            backlog,
            queued: Condvar::new(),
            written: Condvar::new(),
            is_closed,
            reported: Mutex::default(),
        });
        let writing = Arc::clone(&log);
        let thread = thread::Builder::new().name("lictor-audit".to_owned()).spawn(move || {
            if let Some(file) = writing.open() {
                writing.write_to(file);
            }
        });
        let watched = Arc::downgrade(&log);
        let watch = move || {
            while let Some(log) = watched.upgrade().filter(|log| !log.is_closed.load(Ordering::Relaxed)) {
                log.report();
                drop(log);
                thread::sleep(RETRY);
            }
        };
        let writer = Self(log);
        thread
            .and_then(|_| thread::Builder::new().name("lictor-audit-watch".to_owned()).spawn(watch))
            .map(|_| writer)
            .map_err(|error| format!("cannot start the audit log's writer thread: {error}"))
    }

    /// Waits until all queued lines have been written. Gives up after [`TIMEOUT`].
    pub(crate) async fn flush(&self) {
        let log = Arc::clone(&self.0);
        unblock(move || {
            let waited = log.written.wait_timeout_while(log.backlog(), TIMEOUT, |backlog| !backlog.is_empty());
            let bytes = waited.unwrap_or_else(PoisonError::into_inner).0.health(Instant::ZERO).queued_bytes;
            if bytes > 0 {
                error!("audit: lost {bytes} bytes of records, because writing them timed out during shutdown");
            }
        })
        .await;
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Hold the lock, so that the writer thread cannot miss the notification.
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

    /// Returns the `audit` section of the statistics in `/v1/agent/self`.
    pub(crate) fn statistics(&self) -> Map<String, Value> {
        let health = self.health();
        let mut section = json!({ "written": health.written.to_string(), "lost": health.lost.to_string() });
        if let Some(failure) = health.failure {
            section["failure"] = failure.into();
        }
        if let Some(failure) = health.rotation_failure {
            section["rotation_failure"] = failure.into();
        }
        Map::from_iter([("audit".to_owned(), section)])
    }

    /// Waits for lines to write. Returns `None` once the log is closed and the queue is empty.
    fn next_batch(&self) -> Option<String> {
        let is_idle = |backlog: &mut Backlog| backlog.is_empty() && !self.is_closed.load(Ordering::Relaxed);
        let mut backlog = self.queued.wait_while(self.backlog(), is_idle).unwrap_or_else(PoisonError::into_inner);
        backlog.poll_batch(self.agent.clock().now())
    }

    /// Logs the failures that have begun or ended since the last report.
    fn report(&self) {
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        let health = self.health();
        match &health.failure {
            failure if *failure == reported.failure => {}
            Some(cause) => error!("audit: {cause}. Records are queued in memory until this is fixed"),
            None => info!("audit: resumed writing to the audit log"),
        }
        if let (Some(cause), None) = (&health.rotation_failure, &reported.rotation_failure) {
            warn!("audit: {cause}. Records are still appended, so the log grows until rotation works again");
        }
        *reported = health;
    }

    /// Opens the file, retrying until it succeeds. Returns `None` if the log is closed first.
    fn open(&self) -> Option<RotatingFile> {
        loop {
            self.backlog().begin_opening(self.agent.clock().now());
            let opened = self.settings.file.open();
            self.backlog().handle_opened(opened.as_ref().err().cloned());
            self.report();
            match opened {
                Ok(file) => {
                    let path = file.path().display();
                    info!("audit: recording requests in {path}");
                    if file.ignores_limits() {
                        warn!("audit: the rotate_* settings have no effect, because {path} is a stream or a device");
                    }
                    return Some(file);
                }
                Err(_) if self.is_closed.load(Ordering::Relaxed) => return None,
                Err(_) => thread::sleep(RETRY),
            }
        }
    }

    fn write_to(&self, mut file: RotatingFile) {
        while let Some(batch) = self.next_batch() {
            let result = file.write_durably(&batch, SystemTime::now());
            let path = file.path().display();
            let has_failed = result.is_err();
            let has_caught_up = {
                let mut backlog = self.backlog();
                if let Ok(rotation_error) = &result {
                    backlog
                        .handle_rotated(rotation_error.as_ref().map(|error| format!("cannot rotate {path}: {error}")));
                }
                backlog.handle_written(result.map(drop).map_err(|error| format!("cannot write {path}: {error}")));
                backlog.health(Instant::ZERO).queued_bytes < batch.len()
            };
            self.report();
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

impl AuditTrail for AuditLog {
    fn refuses_writes(&self) -> bool {
        lictor_http::AuditSink::refuses_writes(self)
    }

    fn record(&self, source: SocketAddr, call: &Call, reply: &Reply) {
        let entry = Entry::from_entrance(SystemTime::now(), source.to_string(), call, reply);
        lictor_http::AuditSink::append(self, entry.line(&self.agent.view().config().name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::ParsedFile;

    /// Returns the log's path and all warnings for the given `audit` block.
    fn planned(audit: &Value, data_dir: Option<&str>) -> Result<(Option<String>, String), String> {
        let parsed = ParsedFile::of(json!({ "audit": audit, "log_file": "/agent.log" }).as_object().unwrap())?;
        if let Some((key, _)) = parsed.unknown.first() {
            return Err(format!("unknown key {key}"));
        }
        let mut warnings = parsed.remarks;
        let settings = Settings::of(&parsed.config, data_dir.map(Path::new), &mut warnings)?;
        Ok((settings.map(|settings| settings.file.path().display().to_string()), warnings.join("\n")))
    }

    fn sink(sink: Value) -> Value {
        json!({ "enabled": true, "sink": Map::from_iter([("s".to_owned(), sink)]) })
    }

    #[test]
    fn mistakes_are_refused() {
        for (audit, expected) in [
            (json!({ "enabled": true, "sink": "file" }), "'audit.sink' must be an object"),
            (json!({ "enabled": true, "sink": { "path": "/a" } }), "must be a named block"),
            (json!([{ "enabled": true }, { "read": true }]), "unknown key audit.read"),
            (json!({ "enabled": "true" }), "'audit.enabled' must be true or false"),
            (json!({ "enable": true }), "unknown key audit.enable"),
            (json!({ "sink": { "s": { "path": "/a" } } }), "audit.enabled is not set"),
            (json!(true), "'audit' must be an object"),
            (sink(json!({ "path": "/a", "type": "syslog" })), "use \"file\""),
            (sink(json!({ "path": "/a", "format": "xml" })), "use \"json\""),
            (sink(json!({ "path": "/a", "delivery_guarantee": "enforced" })), "use \"best-effort\""),
            (sink(json!({ "path": "/a", "mode": "rw" })), "not an octal number"),
            (sink(json!({ "path": "/a", "rotate_max_files": -1 })), "rotate_max_files' must be"),
            (sink(json!({ "path": "/a", "rotate_size": 1 })), "unknown key rotate_size in audit.sink.s"),
        ] {
            let error = planned(&audit, Some("/data")).unwrap_err();
            assert!(error.contains(expected), "{audit}: {error}");
        }
        assert!(planned(&json!({ "enabled": true }), None).unwrap_err().contains("no requests would be recorded"));
    }

    #[test]
    fn blocks_that_still_record_every_request_only_warn() {
        let own = "/a";
        let default = "/data/audit.json";
        for (audit, path, warning) in [
            (json!({ "enabled": true }), default, "written to /data/audit.json"),
            (json!({ "enabled": true, "rpc_enabled": true }), default, "requests between agents are not recorded"),
            (sink(json!({ "path": "/none/a" })), "/none/a", "the directory of /none/a does not exist"),
            (sink(json!({})), default, "it has no path"),
            (sink(json!({ "path": "/agent.log" })), default, "the same as log_file"),
            (sink(json!({ "path": "/a", "mode": "0644" })), own, "using \"0600\""),
            (
                json!({ "enabled": true, "sink": [{ "a": { "path": "/a" } }, { "b": { "path": "/b" } }] }),
                own,
                "only one sink",
            ),
        ] {
            let (planned, warnings) = planned(&audit, Some("/data")).unwrap();
            assert!(planned.as_deref() == Some(path) && warnings.contains(warning), "{audit}: {planned:?} {warnings}");
        }
    }

    #[test]
    fn supported_blocks_cause_no_warning() {
        let sink = json!({ "type": "file", "format": "json", "path": "/a", "delivery_guarantee": "best-effort", "mode": "0600" });
        let enabled = json!({ "enabled": true, "sink": { "s": sink } });
        assert_eq!(planned(&enabled, None), Ok((Some("/a".to_owned()), String::new())));
        for disabled in [json!(null), json!([]), json!({}), json!({ "enabled": false, "sink": { "s": {} } })] {
            assert_eq!(planned(&disabled, Some("/data")), Ok((None, String::new())), "{disabled}");
        }
    }
}
