//! The async runtime and the signal handling of commands that connect to an agent.

use std::pin::{Pin, pin};

use procfs_core::FromRead as _;
use procfs_core::process::Stat;
use rustix::process::Signal;

use super::Error;

/// The async runtime of a command.
///
/// Dropping the runtime does not wait for blocking tasks. This lets an interrupted command exit immediately, even
/// during a slow system DNS lookup, which cannot be cancelled. As a result, all writes must complete within
/// [`block_on`](Self::block_on).
#[derive(Debug)]
pub struct Runtime(Option<tokio::runtime::Runtime>);

impl Runtime {
    /// Creates a current-thread runtime.
    ///
    /// # Errors
    /// Fails if the system is out of resources.
    pub fn new() -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|error| Error::Unsupported(format!("cannot start the async runtime: {error}")))?;
        Ok(Self(Some(runtime)))
    }

    /// Runs a future to completion.
    ///
    /// # Panics
    /// Panics if called from within another runtime.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let mut output = None;
        self.run(pin!(async { output = Some(future.await) }));
        output.expect("the future has completed")
    }

    /// Takes a trait object, so that tokio's scheduler is compiled once instead of once for each type of request.
    fn run(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        self.0.as_ref().expect("the async runtime exists until this value is dropped").block_on(future);
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns `signals` without those that this process is set to ignore. Returns all of `signals` if `/proc` is
/// unavailable. Real-time signals never count as ignored. Call this function before installing signal handlers.
///
/// A process can inherit ignored signals from a parent such as `nohup` or a shell. The parent expects the process to
/// survive those signals.
#[must_use]
pub fn not_ignored(signals: &[Signal]) -> Vec<Signal> {
    let ignored = Stat::from_file("/proc/self/stat").map_or(0, |stat| stat.sigignore);
    signals.iter().copied().filter(|signal| ignored & bit(*signal) == 0).collect()
}

/// Runs `future` until it completes or the user interrupts the process. Returns `None` after an interrupt.
pub(super) async fn until_interrupted<T>(future: impl Future<Output = T>) -> Option<T> {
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

/// Returns the bit that represents `signal` in a signal mask.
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
    fn ignored_signals_are_left_out() {
        assert_eq!(not_ignored(&[Signal::USR1, Signal::PIPE]), [Signal::USR1], "every Rust program ignores SIGPIPE");
    }
}
