//! Tracks the agent's background tasks, so that the runtime can cancel them and wait for them at shutdown.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use lictor_core::io::Input;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::event::Event;
use crate::guard::Guard;

/// How long a shutdown waits for the tasks to finish. By then, the tasks only need to release their resources.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The shutdown handle for all tracked tasks. Dropping the handle cancels the tasks without waiting for them.
#[derive(Debug)]
pub(crate) struct TaskTrackerEnd {
    tasks: tokio_util::task::TaskTracker,
    cancel: DropGuard,
    commands: Commands,
}

/// The agent's commands, which stop before its other tasks.
#[derive(Clone, Debug, Default)]
struct Commands {
    running: tokio_util::task::TaskTracker,
    stopping: CancellationToken,
}

impl TaskTrackerEnd {
    /// Refuses new commands, stops those of checks and discovery, and waits until no command is running.
    pub(crate) async fn stop_commands(&self) {
        self.commands.stopping.cancel();
        self.commands.running.close();
        self.commands.running.wait().await;
    }

    /// Cancels all tasks and waits for them to finish.
    pub(crate) async fn end(self) {
        drop(self.cancel);
        self.tasks.close();
        if timeout(TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("a background task did not stop within {TIMEOUT:?}: shutting down without waiting for it");
        }
    }
}

/// A handle for spawning tracked tasks. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct TaskTracker {
    runtime: Handle,
    events: Sender<Event>,
    tasks: tokio_util::task::TaskTracker,
    cancel: CancellationToken,
    commands: Commands,
    guard: Option<Arc<Guard>>,
}

impl TaskTracker {
    /// Returns a tracker whose tasks run on `runtime` and send their results to the agent through `events`.
    pub(crate) fn new(runtime: Handle, events: Sender<Event>) -> (Self, TaskTrackerEnd) {
        let (tasks, cancel) = (tokio_util::task::TaskTracker::new(), CancellationToken::new());
        let commands = Commands::default();
        let end =
            TaskTrackerEnd { tasks: tasks.clone(), cancel: cancel.clone().drop_guard(), commands: commands.clone() };
        (Self { runtime, events, tasks, cancel, commands, guard: None }, end)
    }

    /// Sets the guard, which kills running commands if the agent is killed.
    pub(crate) fn guarded(self, guard: Option<Guard>) -> Self {
        Self { guard: guard.map(Arc::new), ..self }
    }

    /// Returns the guard process, if there is one. If the agent is killed, this process kills the commands that the
    /// agent has started.
    pub(crate) fn guard(&self) -> Option<&Guard> {
        self.guard.as_deref()
    }

    /// Returns a token that a command holds while it runs, or `None` if the agent is stopping.
    pub(crate) fn admit_command(&self) -> Option<TaskTrackerToken> {
        // The token comes first, so that a concurrent stop either waits for the command or refuses it.
        let token = self.commands.running.token();
        (!self.commands.stopping.is_cancelled()).then_some(token)
    }

    /// Runs `work`, which owns a command. If the agent stops its commands, drops `work` and never returns, because the
    /// failure of an interrupted check says nothing about its service.
    pub(crate) async fn unless_stopping<T>(&self, work: impl Future<Output = T>) -> T {
        match self.commands.stopping.run_until_cancelled(work).await {
            Some(result) if !self.commands.stopping.is_cancelled() => return result,
            _ => {}
        }
        std::future::pending().await
    }

    /// Waits until the agent has stopped.
    pub(crate) async fn cancelled(&self) {
        self.cancel.cancelled().await;
    }

    /// Spawns a task that is cancelled when the agent stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        // With a trait object, tokio's task code is compiled once for all callers.
        let work: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(work);
        self.tasks.spawn_on(self.cancel.clone().run_until_cancelled_owned(work), &self.runtime).abort_handle()
    }

    /// Spawns a task that is not cancelled when the agent stops. Shutdown waits for the task instead.
    pub(crate) fn spawn_last(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(work, &self.runtime);
    }

    /// Runs `work` on a blocking thread, and sends its result to the agent. Shutdown waits for it.
    pub(crate) fn spawn_blocking(&self, work: impl FnOnce() -> Option<Input> + Send + 'static) {
        let tracker = self.clone();
        self.tasks.spawn_blocking_on(move || work().map(|input| tracker.send(input)), &self.runtime);
    }

    /// Sends an input to the agent.
    pub(crate) fn send(&self, input: Input) {
        // Sending fails only if the agent has stopped and no longer needs the input.
        let _ = self.events.send(Event::Input(input));
    }

    /// Returns the agent's event queue.
    pub(crate) fn events(&self) -> &Sender<Event> {
        &self.events
    }

    /// Returns the tokio runtime on which the tasks run.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::mpsc::channel;

    use super::*;

    /// Increments a counter when dropped.
    struct Counted(Arc<AtomicU32>);

    impl Drop for Counted {
        fn drop(&mut self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn end_cancels_tasks_and_waits_for_those_that_cannot_be_cancelled() {
        let (events, inbox) = channel();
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
        tasks.spawn_blocking(|| {
            std::thread::sleep(Duration::from_millis(100));
            Some(Input::FileRead { file: "a".into(), bytes: "b".into() })
        });
        end.end().await;
        assert!(matches!(inbox.try_recv(), Ok(Event::Input(Input::FileRead { .. }))));
        assert_eq!(gone.load(Ordering::SeqCst), 2);
    }
}
