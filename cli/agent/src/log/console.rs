//! Writes the agent's output to standard output, standard error, the log file and syslog.
//!
//! Dedicated threads do the writing. A paused terminal, an unread pipe or a hung disk therefore cannot block the agent
//! or prevent its exit. When a queue is full, further lines are dropped. The number of dropped lines is reported once
//! the reader catches up.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, TrySendError, channel, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use tracing::Level;

use super::file::RotatingFile;
use super::json_line::json_line;
use super::syslog::{Socket, Syslog};
use crate::blocking;

/// The maximum number of queued writes per destination.
const QUEUE_CAPACITY: usize = 8192;

/// The retry interval for a flush while the queue is full.
const PAUSE: Duration = Duration::from_millis(5);

enum Task {
    Print(String),
    /// A flush request. The writer thread replies on this channel once all earlier text has been written.
    Flush(Sender<()>),
}

/// The queue of a writer thread.
struct Sink {
    queue: SyncSender<Task>,
    /// The number of dropped writes that have not been reported yet.
    dropped: Arc<AtomicU64>,
}

static FILE: OnceLock<Sink> = OnceLock::new();
static SYSLOG: OnceLock<(Syslog, Sink)> = OnceLock::new();

/// Prints text, without an additional newline. Never waits for I/O.
pub(crate) fn print(text: String) {
    match (FILE.get(), stdout()) {
        (Some(file), Some(stdout)) => send_to_both(file, stdout, text),
        (Some(sink), None) | (None, Some(sink)) => sink.send(text),
        (None, None) => {}
    }
}

/// Queues text for two destinations. Both receive the text of concurrent calls in the same order.
fn send_to_both(first: &Sink, second: &Sink, text: String) {
    static ORDER: Mutex<()> = Mutex::new(());
    let copy = text.clone();
    let _guard = ORDER.lock().unwrap_or_else(PoisonError::into_inner);
    first.send(copy);
    second.send(text);
}

/// Copies all further output to `file`. If writes to the file start to fail, a warning is printed on standard output.
pub(crate) fn copy_to(mut file: RotatingFile) -> Result<(), String> {
    let mut is_failing = false;
    let write = move |text: &str| {
        let written = file.write(text, SystemTime::now());
        if let (Err(error), false, Some(stdout)) = (&written, is_failing, stdout()) {
            stdout.send(format_status_line(&format!("==> WARNING: cannot write or rotate log_file: {error}")));
        }
        is_failing = written.is_err();
    };
    let sink = Sink::start("lictor-log-file", write).map_err(|error| format!("cannot write log_file: {error}"))?;
    FILE.get_or_init(|| sink);
    Ok(())
}

/// Copies all further log records, warnings and errors to syslog. If sending to syslog starts to fail, a warning is
/// written to the other outputs.
pub(crate) fn copy_to_syslog(syslog: Syslog) -> Result<(), String> {
    let mut socket = Socket::new().map_err(|error| format!("cannot create a socket for syslog: {error}"))?;
    let (path, mut is_failing) = (syslog.socket.clone(), false);
    let write = move |message: &str| {
        let sent = socket.send(message, &path);
        if let (Err(error), false) = (&sent, is_failing) {
            print(format_status_line(&format!(
                "==> WARNING: cannot send the log to syslog at {} ({error}): start the syslog daemon, or set syslog_socket",
                path.display()
            )));
        }
        is_failing = sent.is_err();
    };
    let format = syslog.clone();
    let sink = Sink::start_with("lictor-syslog", write, move |warning| format.message(Level::WARN, warning));
    let sink = sink.map_err(|error| format!("cannot start logging to syslog: {error}"))?;
    SYSLOG.get_or_init(|| (syslog, sink));
    Ok(())
}

/// Sends a message to syslog if syslog is enabled. Never blocks.
pub(super) fn send_to_syslog(level: Level, text: &str) {
    if let Some((syslog, sink)) = SYSLOG.get() {
        sink.send(syslog.message(level, text));
    }
}

/// Prints a status line, such as `==> Starting...`. The log's level and format do not apply to status lines.
pub(crate) fn say(line: &str) {
    print(format_status_line(line));
    if let (Level::WARN, warning) = classify(line) {
        send_to_syslog(Level::WARN, warning);
    }
}

/// Returns the level and the text of a status line.
fn classify(line: &str) -> (Level, &str) {
    match line.strip_prefix("==> WARNING: ") {
        Some(warning) => (Level::WARN, warning),
        None => (Level::INFO, line.trim_start_matches("==> ").trim()),
    }
}

fn format_status_line(line: &str) -> String {
    let (level, text) = classify(line);
    json_line(level, text).unwrap_or_else(|| format!("{line}\n"))
}

/// Waits until all queued output is written. Gives up after a timeout if the reader is stuck.
pub(crate) fn flush() {
    FILE.get().into_iter().chain(stdout()).chain(SYSLOG.get().map(|(_, sink)| sink)).for_each(Sink::flush);
}

/// Writes a line to standard error, the log file and syslog. Waits for each write with a timeout.
pub(crate) fn print_error(line: &str) {
    send_to_syslog(Level::ERROR, line.trim_start_matches("==> "));
    let json = json_line(Level::ERROR, line.trim_start_matches("==> "));
    let line = json.as_deref().map_or(line, str::trim_end);
    if let Some(file) = FILE.get() {
        file.send(format!("{line}\n"));
        file.flush();
    }
    let text = line.to_owned();
    if !blocking::run_with_timeout(move || write_to_stderr(&text)) {
        write_to_stderr(line);
    }
    if let Some((_, sink)) = SYSLOG.get() {
        sink.flush();
    }
}

fn write_to_stderr(line: &str) {
    // There is no other place to report a failure.
    let _ = writeln!(io::stderr().lock(), "{line}");
}

/// Installs a panic hook that prints the same output as the standard hook, but does not block if standard error is
/// stuck.
pub(crate) fn print_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = thread::current();
        let mut text = format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "\nstack backtrace:\n{backtrace}");
        }
        print_error(&text);
    }));
}

/// Returns the queue for standard output, or `None` if its thread could not be spawned.
fn stdout() -> Option<&'static Sink> {
    static STDOUT: OnceLock<Option<Sink>> = OnceLock::new();
    let write = |text: &str| {
        let mut out = io::stdout().lock();
        // The agent keeps running if standard output is closed.
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    };
    STDOUT.get_or_init(|| Sink::start("lictor-console", write).ok()).as_ref()
}

impl Sink {
    fn start(thread: &str, write: impl FnMut(&str) + Send + 'static) -> io::Result<Self> {
        Self::start_with(thread, write, |warning| format_status_line(&format!("==> WARNING: {warning}")))
    }

    /// Starts a writer thread. If lines are dropped, the thread writes a warning to the same destination. `warning`
    /// formats that warning.
    fn start_with(
        thread: &str,
        write: impl FnMut(&str) + Send + 'static,
        warning: impl Fn(&str) -> String + Send + 'static,
    ) -> io::Result<Self> {
        let ((queue, tasks), dropped) = (sync_channel(QUEUE_CAPACITY), Arc::default());
        let counted = Arc::clone(&dropped);
        thread::Builder::new().name(thread.to_owned()).spawn(move || run_writer(&tasks, &counted, write, warning))?;
        Ok(Self { queue, dropped })
    }

    fn send(&self, text: String) {
        if self.queue.try_send(Task::Print(text)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn flush(&self) {
        let end = Instant::now() + blocking::TIMEOUT;
        let (done, printed) = channel();
        let mut task = Task::Flush(done);
        // Retry while the queue is full, because a slow reader eventually frees a slot.
        while let Err(TrySendError::Full(refused)) = self.queue.try_send(task) {
            if Instant::now() >= end {
                return;
            }
            task = refused;
            thread::sleep(PAUSE);
        }
        let _ = printed.recv_timeout(end.saturating_duration_since(Instant::now()));
    }
}

fn run_writer(
    tasks: &Receiver<Task>,
    dropped: &AtomicU64,
    mut write: impl FnMut(&str),
    warning: impl Fn(&str) -> String,
) {
    for task in tasks {
        match task {
            Task::Print(text) => {
                write(&text);
                let dropped = dropped.swap(0, Ordering::Relaxed);
                if dropped > 0 {
                    write(&warning(&format!(
                        "{dropped} log lines were dropped because the output was not read fast enough"
                    )));
                }
            }
            // The caller may have timed out.
            Task::Flush(done) => drop(done.send(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_lines_reach_both_destinations_in_the_same_order() {
        const THREADS: usize = 8;
        let start = || {
            let (written, lines) = channel();
            (Sink::start("test", move |text| written.send(text.to_owned()).unwrap()).unwrap(), lines)
        };
        let ((file, file_lines), (stdout, stdout_lines)) = (start(), start());
        let print = |thread| {
            for line in 0..QUEUE_CAPACITY / THREADS {
                send_to_both(&file, &stdout, format!("{thread}/{line}"));
            }
        };
        thread::scope(|scope| {
            for thread in 0..THREADS {
                scope.spawn(move || print(thread));
            }
        });
        drop((file, stdout));
        let file_lines: Vec<String> = file_lines.iter().collect();
        assert_eq!(file_lines.len(), QUEUE_CAPACITY);
        assert!(stdout_lines.iter().eq(file_lines));
    }
}
