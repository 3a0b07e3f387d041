//! What a command that talks to an agent needs of its process: a runtime, and the signals that it may handle.

use std::fs;

use rustix::process::Signal;

use super::Error;

/// Runtime of a command. Dropping it leaves behind what still blocks a thread: the system looks up a name for many seconds
/// and cannot be interrupted, and a command that was told to stop must end at once. So anything that has to be written
/// must be written within [`block_on`](Self::block_on).
#[derive(Debug)]
pub struct Runtime(Option<tokio::runtime::Runtime>);

impl Runtime {
    /// Makes a runtime for the current thread.
    ///
    /// # Errors
    /// If the system is out of resources.
    pub(super) fn new() -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|error| Error::Unsupported(format!("cannot start the async runtime: {error}")))?;
        Ok(Self(Some(runtime)))
    }

    /// Runs a future to its end.
    ///
    /// # Panics
    /// If it is called within another runtime.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.0.as_ref().expect("the async runtime exists until this value is dropped").block_on(future)
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns those of `signals` that this process does not ignore. Whoever starts a command with an ignored signal, as `nohup`
/// and shells do, wants it to go on. Call this before the signals are handled; without `/proc` it returns all of them.
#[must_use]
pub fn not_ignored(signals: &[Signal]) -> Vec<Signal> {
    let ignored = ignored(&fs::read_to_string("/proc/self/status").unwrap_or_default());
    signals.iter().copied().filter(|signal| ignored & bit(*signal) == 0).collect()
}

/// Runs `future` until it completes or the user interrupts the process. Returns `None` after an interrupt.
pub async fn until_interrupted<T>(future: impl Future<Output = T>) -> Option<T> {
    let interrupted = async {
        if not_ignored(&[Signal::INT]).is_empty() || tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        output = future => Some(output),
        () = interrupted => None,
    }
}

/// Returns the set of ignored signals in a process's status.
fn ignored(status: &str) -> u64 {
    let set = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    set.and_then(|set| u64::from_str_radix(set.trim(), 16).ok()).unwrap_or(0)
}

/// Returns a signal's bit in such a set.
fn bit(signal: Signal) -> u64 {
    1 << (signal.as_raw() - 1)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn dropped_runtime_does_not_wait_for_blocked_threads() {
        let runtime = Runtime::new().unwrap();
        let (begun, has_begun) = mpsc::channel();
        let (end, until_end) = mpsc::channel::<()>();
        runtime.block_on(async {
            tokio::task::spawn_blocking(move || {
                begun.send(()).unwrap();
                // The runtime must not wait for this timeout.
                until_end.recv_timeout(Duration::from_secs(10))
            });
        });
        has_begun.recv().unwrap();
        drop(runtime);
        assert!(end.send(()).is_ok(), "the thread has ended before the runtime");
    }

    #[test]
    fn ignored_signals_are_read_from_the_status() {
        let status = "Name:\tlictor\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\nSigCgt:\t0000000000000002\n";
        assert_eq!(ignored(status), bit(Signal::HUP) | bit(Signal::PIPE));
        assert_eq!(ignored(""), 0);
        assert_eq!(not_ignored(&[Signal::USR1, Signal::PIPE]), [Signal::USR1], "every Rust program ignores SIGPIPE");
    }
}
