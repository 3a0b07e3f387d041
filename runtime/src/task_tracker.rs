//! Tracker of the agent's background tasks. They end with the agent, which waits for them.

use std::future::Future;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use lictor_core::io::Input;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::event::Event;
use crate::guard::Guard;

/// Longest wait for the tasks when the agent stops. They only release their resources then.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Owner of all tasks. Dropping it cancels them without waiting.
#[derive(Debug)]
pub(crate) struct TaskTrackerEnd(watch::Sender<bool>);

impl TaskTrackerEnd {
    /// Cancels all tasks and waits until they end. Everything that can spawn new ones must be dropped before.
    pub(crate) async fn end(self) {
        self.0.send_replace(true);
        if timeout(TIMEOUT, self.0.closed()).await.is_err() {
            tracing::warn!("a background task did not stop within {TIMEOUT:?}: shutting down without waiting for it");
        }
    }
}

/// Handle to spawn tasks. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct TaskTracker {
    runtime: Handle,
    events: Sender<Event>,
    end: watch::Receiver<bool>,
    guard: Option<Arc<Guard>>,
}

impl TaskTracker {
    /// Returns a tracker whose tasks run on `runtime` and send their results to the agent through `events`.
    pub(crate) fn new(runtime: Handle, events: Sender<Event>) -> (Self, TaskTrackerEnd) {
        let (owner, end) = watch::channel(false);
        (Self { runtime, events, end, guard: None }, TaskTrackerEnd(owner))
    }

    /// Sets the guard for commands.
    pub(crate) fn guarded(self, guard: Option<Guard>) -> Self {
        Self { guard: guard.map(Arc::new), ..self }
    }

    /// Returns the guard for commands, if there is one.
    pub(crate) fn guard(&self) -> Option<&Guard> {
        self.guard.as_deref()
    }

    /// Spawns a task that is dropped when the agent stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let mut end = self.end.clone();
        let task = async move {
            tokio::select! {
                biased;
                _ = end.wait_for(|end| *end) => {}
                () = work => {}
            }
        };
        self.runtime.spawn(task).abort_handle()
    }

    /// Spawns a task that the agent waits for when it stops.
    pub(crate) fn spawn_last(&self, work: impl Future<Output = ()> + Send + 'static) {
        let end = self.end.clone();
        self.runtime.spawn(async move {
            work.await;
            drop(end);
        });
    }

    /// Sends an input to the agent.
    pub(crate) fn send(&self, input: Input) {
        // A stopped agent needs no answer.
        let _ = self.events.send(Event::Input(input));
    }

    /// Returns the agent's event queue.
    pub(crate) fn events(&self) -> &Sender<Event> {
        &self.events
    }

    /// Returns the runtime of the tasks.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::mpsc::channel;

    use super::*;

    /// Counts when it is dropped.
    struct Counted(Arc<AtomicU32>);

    impl Drop for Counted {
        fn drop(&mut self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn end_cancels_tasks_and_waits_for_last_ones() {
        let (events, _inbox) = channel();
        let (tasks, end) = TaskTracker::new(Handle::current(), events);
        let gone = Arc::new(AtomicU32::new(0));
        let counted = Counted(gone.clone());
        tasks.spawn(async move {
            let _counted = counted;
            std::future::pending::<()>().await;
        });
        let counted = Counted(gone.clone());
        tasks.spawn_last(async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            drop(counted);
        });
        drop(tasks);
        end.end().await;
        assert_eq!(gone.load(Ordering::SeqCst), 2);
    }
}
