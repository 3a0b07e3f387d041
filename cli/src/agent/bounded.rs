//! What the agent must not wait for without a limit: a reader that does not read, a disk that does not answer. Nothing of
//! it may keep the process from its end.

use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

/// The timeout for an operation that may block forever.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `task` on a new thread and waits for it for at most [`TIMEOUT`]. Returns `false` if the thread could not be
/// spawned.
pub(super) fn run(task: impl FnOnce() + Send + 'static) -> bool {
    let (running, ended) = channel::<()>();
    let task = move || {
        task();
        drop(running);
    };
    let is_started = thread::Builder::new().name("lictor-end".to_owned()).spawn(task).is_ok();
    // The sender is dropped at the end of the task.
    let _ = ended.recv_timeout(TIMEOUT);
    is_started
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_waits_for_a_task_but_not_for_ever() {
        let (sender, results) = channel();
        assert!(run(move || sender.send(5).unwrap()));
        assert_eq!(results.try_recv(), Ok(5));
        let (blocking, blocked) = channel::<()>();
        assert!(run(move || assert!(blocked.recv().is_err())));
        drop(blocking);
    }
}
