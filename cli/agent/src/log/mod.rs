//! The agent's log, in Consul's format: time, level in brackets, message. Lines go to standard output, the log file,
//! syslog and the listeners (`lictor monitor`). Each listener has its own level.

pub(crate) mod console;
mod file;
mod inherited;
pub(crate) mod json_line;
mod listeners;
mod rate_limit;
mod syslog;
mod time;

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

pub(crate) use file::{AUDIT_NAME, LogFile, RotatingFile, names_directory};
use json_line::json_line;
use lictor_core::log_text::{RATE_LIMITED, redact, truncate};
use listeners::Listeners;
pub(crate) use listeners::Subscription;
use rate_limit::RateLimit;
pub(crate) use syslog::Syslog;
pub(crate) use time::go_time;
use time::timestamp;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level as Severity, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::FormatFields as _;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::{Context, SubscriberExt as _};

use crate::support::line::one_line;

/// The prefix of the `tracing` targets of Lictor's crates.
const OWN_TARGETS: &str = "lictor";

/// The maximum number of lines that are buffered until the banner is printed.
const MAX_HELD_LINES: usize = 4096;

/// The maximum length of a message in bytes.
const LINE_BYTES: usize = 16 << 10;

/// A log level, ordered by verbosity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Error = 1,
    Warn,
    Info,
    Debug,
    Trace,
}

impl Level {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Ok(match &*text.to_lowercase() {
            "trace" => Self::Trace,
            "debug" => Self::Debug,
            "info" => Self::Info,
            "warn" => Self::Warn,
            "err" | "error" => Self::Error,
            _ => {
                let name = text.to_uppercase();
                return Err(format!("Invalid log level: {name}. Valid log levels are: [TRACE DEBUG INFO WARN ERR]"));
            }
        })
    }

    pub(crate) fn of(severity: Severity) -> Self {
        match severity {
            Severity::TRACE => Self::Trace,
            Severity::DEBUG => Self::Debug,
            Severity::INFO => Self::Info,
            Severity::WARN => Self::Warn,
            Severity::ERROR => Self::Error,
        }
    }

    fn from_number(number: u8) -> Self {
        match number {
            0 | 1 => Self::Error,
            2 => Self::Warn,
            3 => Self::Info,
            4 => Self::Debug,
            _ => Self::Trace,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Trace => "TRACE",
            Self::Debug => "DEBUG",
            Self::Info => "INFO",
            Self::Warn => "WARN",
            Self::Error => "ERR",
        }
    }

    fn filter(self) -> LevelFilter {
        match self {
            Self::Trace => LevelFilter::TRACE,
            Self::Debug => LevelFilter::DEBUG,
            Self::Info => LevelFilter::INFO,
            Self::Warn => LevelFilter::WARN,
            Self::Error => LevelFilter::ERROR,
        }
    }

    /// Returns whether a line is logged at this level. Lines from third-party crates are logged only if they are
    /// warnings or errors.
    fn includes(self, line: &Metadata<'_>) -> bool {
        let limit = if line.target().starts_with(OWN_TARGETS) { self } else { self.min(Self::Warn) };
        Self::of(*line.level()) <= limit
    }
}

/// A handle to the log of this process. Clones share the same log.
#[derive(Clone, Debug)]
pub(crate) struct Log(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The log level of standard output.
    console: AtomicU8,
    /// The lines that are held back until the banner is printed. This is `None` once the banner has been printed.
    held: Mutex<Option<Vec<String>>>,
    listeners: Listeners,
    rate_limit: RateLimit,
}

impl Log {
    fn new(level: Level) -> Self {
        Self(Arc::new(Shared {
            console: AtomicU8::new(level as u8),
            held: Mutex::new(Some(Vec::new())),
            listeners: Listeners::default(),
            rate_limit: RateLimit::default(),
        }))
    }

    /// Installs the log as the global `tracing` subscriber. Must be called at most once per process.
    pub(crate) fn start(level: Level) -> Self {
        let log = Self::new(level);
        let subscriber = tracing_subscriber::registry().with(Printer(log.clone()));
        // This fails only if a subscriber is already installed.
        let _ = tracing::subscriber::set_global_default(subscriber);
        log
    }

    /// Prints a line, or buffers it until the banner is printed.
    fn print(&self, line: String) {
        let mut held = self.0.held.lock().unwrap_or_else(PoisonError::into_inner);
        match held.as_mut().filter(|lines| lines.len() < MAX_HELD_LINES) {
            Some(lines) => lines.push(line),
            None => console::print(line),
        }
    }

    /// Prints the buffered lines and stops buffering.
    pub(crate) fn release(&self) {
        let held = self.0.held.lock().unwrap_or_else(PoisonError::into_inner).take();
        held.into_iter().flatten().for_each(console::print);
    }

    /// Changes the log level of standard output.
    pub(crate) fn set_level(&self, level: Level) {
        self.0.console.store(level as u8, Ordering::Relaxed);
        tracing::callsite::rebuild_interest_cache();
    }

    /// Subscribes to the log at `level`. Returns `None` if there are too many listeners.
    pub(crate) fn subscribe(&self, level: Level) -> Option<Subscription> {
        let subscription = self.0.listeners.add(level);
        tracing::callsite::rebuild_interest_cache();
        subscription
    }

    fn console(&self) -> Level {
        Level::from_number(self.0.console.load(Ordering::Relaxed))
    }

    /// Returns the most verbose level that standard output or any listener uses.
    fn most_verbose(&self) -> Level {
        self.0.listeners.most_verbose().map_or(self.console(), |level| level.max(self.console()))
    }
}

/// A `tracing` layer that formats events as log lines.
struct Printer(Log);

impl<S: Subscriber> Layer<S> for Printer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        // Levels can change at runtime. A disabled callsite is checked again when the interest cache is rebuilt.
        if self.0.most_verbose().includes(metadata) { Interest::sometimes() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.0.most_verbose().includes(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.0.most_verbose().filter())
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let severity = *event.metadata().level();
        let Some(text) = text(event) else { return };
        if event.metadata().target() == RATE_LIMITED && !self.0.0.rate_limit.admits(event.metadata(), &text) {
            return;
        }
        let line = line(severity, &text);
        let Log(shared) = &self.0;
        if self.0.console().includes(event.metadata()) {
            self.0.print(json_line(severity, &text).unwrap_or_else(|| line.clone()));
            console::send_to_syslog(severity, &text);
        }
        if shared.listeners.send(event.metadata(), &line) {
            // A listener has disconnected. Disable the callsites that only this listener needed.
            tracing::callsite::rebuild_interest_cache();
        }
    }
}

/// Returns the message and fields of an event, with secrets redacted. Every log line passes through this function.
fn text(event: &Event<'_>) -> Option<String> {
    let mut text = String::new();
    DefaultFields::new().format_fields(Writer::new(&mut text), event).ok()?;
    Some(truncate(&redact(&text, &[]), LINE_BYTES).into_owned())
}

/// Formats `text` as a log line in Consul's format. The time is in UTC, so that logs from different agents are
/// comparable.
fn line(severity: Severity, text: &str) -> String {
    let time = timestamp().trim_end_matches('Z').replace('-', "/").replace('T', " ");
    // The message may contain untrusted names and output. Escape it, so that such text cannot forge a log line.
    format!("    {time} [{}] {}\n", Level::of(severity).name(), one_line(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_case_insensitive() {
        assert_eq!(Level::parse("WARN"), Ok(Level::Warn));
        assert_eq!(Level::parse("err"), Ok(Level::Error));
        assert_eq!(
            Level::parse("verbose").unwrap_err(),
            "Invalid log level: VERBOSE. Valid log levels are: [TRACE DEBUG INFO WARN ERR]"
        );
    }

    #[test]
    fn times_have_consuls_format() {
        let shape = |time: &str| time.replace(|c: char| c.is_ascii_digit(), "9");
        assert_eq!(shape(&line(Severity::INFO, "a")), "    9999/99/99 99:99:99.999999 [INFO] a\n");
        assert_eq!(shape(&go_time()), "9999-99-99 99:99:99.999999 +9999 UTC");
    }

    #[test]
    fn new_listener_receives_the_latest_lines() {
        let log = Log::new(Level::Error);
        let subscriber = tracing_subscriber::registry().with(Printer(log.clone()));
        tracing::subscriber::with_default(subscriber, || {
            // A line is recorded only if the console or a listener wants it.
            let _first = log.subscribe(Level::Info).unwrap();
            (0..600).for_each(|n| tracing::info!(target: "lictor::test", n, "line"));
            let mut late = log.subscribe(Level::Info).unwrap();
            let lines: Vec<String> = std::iter::from_fn(|| late.try_next()).collect();
            assert!(lines[0].ends_with("line n=88\n") && lines[511].ends_with("line n=599\n"), "{lines:?}");
            assert_eq!(lines.len(), 512);
        });
    }

    #[test]
    fn event_with_control_characters_stays_on_one_line() {
        let log = Log::new(Level::Error);
        let subscriber = tracing_subscriber::registry().with(Printer(log.clone()));
        tracing::subscriber::with_default(subscriber, || {
            let mut all = log.subscribe(Level::Info).unwrap();
            let id = "a\n    2026/12/01 00:00:00 [ERR] forged\r\u{1b}[2J";
            tracing::info!(target: "lictor::test", name = %id, "agent: Synced service '{id}'");
            let line = all.try_next().unwrap();
            let text = line.split_once("[INFO] ").unwrap().1;
            let escaped = "a\\n    2026/12/01 00:00:00 [ERR] forged\\r\\x1b[2J";
            assert_eq!(text, format!("agent: Synced service '{escaped}' name={escaped}\n"));
        });
    }

    #[test]
    fn each_listener_has_its_own_level() {
        // At this level, the test prints nothing.
        let log = Log::new(Level::Error);
        let subscriber = tracing_subscriber::registry().with(Printer(log.clone()));
        tracing::subscriber::with_default(subscriber, || {
            let mut all = log.subscribe(Level::Debug).unwrap();
            let mut grave = log.subscribe(Level::Warn).unwrap();
            tracing::debug!(target: "lictor::test", n = 1, "small");
            tracing::warn!(target: "lictor::test", "grave");
            tracing::info!(target: "elsewhere", "of no interest");
            let received = |subscription: &mut Subscription| {
                let lines = std::iter::from_fn(|| subscription.try_next()).collect::<Vec<_>>();
                lines.iter().map(|line| line.split_once(" [").unwrap().1.to_owned()).collect::<Vec<_>>()
            };
            assert_eq!(received(&mut all), ["DEBUG] small n=1\n", "WARN] grave\n"]);
            assert_eq!(received(&mut grave), ["WARN] grave\n"]);
            drop(all);
            tracing::warn!(target: "lictor::test", "again");
            assert_eq!(log.most_verbose(), Level::Warn, "no listener needs more than warnings");
            assert_eq!(received(&mut grave), ["WARN] again\n"]);
        });
    }
}
