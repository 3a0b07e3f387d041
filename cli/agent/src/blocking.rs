//! Runs blocking operations in the background, so that they cannot stall the agent. An example is a write to a full
//! pipe or a hung disk.

use std::panic::resume_unwind;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use tokio::task::spawn_blocking;

/// How long to wait for a blocking operation before giving up. Such an operation, for example a write to a full pipe,
/// might never finish.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `task` on a new thread and waits up to [`TIMEOUT`] for it to finish. Returns `false` if the thread could not be
/// spawned.
pub(crate) fn run_with_timeout(task: impl FnOnce() + Send + 'static) -> bool {
    let (running, ended) = channel::<()>();
    let task = move || {
        task();
        drop(running);
    };
    let is_started = thread::Builder::new().name("lictor-end".to_owned()).spawn(task).is_ok();
    // The task drops the sender when it finishes, which ends the wait.
    let _ = ended.recv_timeout(TIMEOUT);
    is_started
}

/// Runs `task` on tokio's blocking pool and propagates its panic. The task keeps running if the future is dropped.
pub(crate) async fn unblock<T: Send + 'static>(task: impl FnOnce() -> T + Send + 'static) -> T {
    spawn_blocking(task).await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_waits_for_a_task_until_the_timeout() {
        let (sender, results) = channel();
        assert!(run_with_timeout(move || sender.send(5).unwrap()));
        assert_eq!(results.try_recv(), Ok(5));
        let (blocking, blocked) = channel::<()>();
        assert!(run_with_timeout(move || assert!(blocked.recv().is_err())));
        drop(blocking);
    }
}
