//! tokio's tasks, as madsim tasks that belong to a process.

use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use crate::kernel::process::Pid;
use crate::kernel::runtime::{self, Handle};
use crate::kernel::thread::{self, Coroutine, Thread};
use crate::kernel::time::{self, Sleep};
use crate::kernel::world::{self, CURRENT};

/// The longest time that blocking work waits for its thread.
const MAX_BLOCKING_DELAY: Duration = Duration::from_millis(2);

/// The future of a task or thread, with its process and its tokio runtime.
pub(crate) struct Task<T> {
    pid: Pid,
    runtime: Option<Handle>,
    /// The future, which is `None` only during the drop.
    future: Option<Pin<Box<dyn Future<Output = T>>>>,
    /// The wait for a processor.
    stall: Option<Sleep>,
}

impl<T> Task<T> {
    pub(crate) fn new(pid: Pid, runtime: Option<Handle>, future: Pin<Box<dyn Future<Output = T>>>) -> Self {
        Self { pid, runtime, future: Some(future), stall: None }
    }

    /// Calls `work` as a part of this task.
    fn enter<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let outer_pid = CURRENT.replace(Some(self.pid));
        let outer_runtime = runtime::ENTERED.replace(self.runtime.take());
        let result = work(self);
        self.runtime = runtime::ENTERED.replace(outer_runtime);
        CURRENT.set(outer_pid);
        result
    }
}

fn draw_stall() -> Option<Sleep> {
    let length = world::with(|world| {
        let hardware = world.here().hardware;
        world.chance(hardware.stall_ppm).then(|| world.up_to(hardware.max_stall))
    });
    length.map(time::sleep_exactly)
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.enter(|task| {
            if let Some(mut stall) = task.stall.take().or_else(draw_stall)
                && stall.poll_unpin(cx).is_pending()
            {
                task.stall = Some(stall);
                return Poll::Pending;
            }
            task.future.as_mut().expect("a task should have its future").as_mut().poll(cx)
        })
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        // madsim drops the tasks of a killed node, but a killed process runs no destructor.
        if world::with(|world| world.processes[self.pid.0].is_dead) {
            std::mem::forget(self.future.take());
        } else {
            self.enter(|task| task.future = None);
        }
    }
}

/// Starts a task of the running process, which no runtime can cancel.
pub(crate) fn spawn_in<F: Future + 'static>(runtime: Option<Handle>, future: F) -> JoinHandle<F::Output> {
    JoinHandle(madsim::task::spawn_local(Task::new(world::pid(), runtime, Box::pin(future))))
}

/// Starts a task of the running process that needs no tokio runtime, and need not be `Send`.
pub fn spawn_local<F: Future + 'static>(future: F) -> JoinHandle<F::Output> {
    spawn_in(None, future)
}

/// Starts a task in the current tokio runtime.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(future: F) -> JoinHandle<F::Output> {
    Handle::current().spawn(future)
}

/// Runs `work` on a thread of the current tokio runtime.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    Handle::current().spawn_blocking(work)
}

pub(crate) fn spawn_blocking_in<T: 'static>(runtime: Handle, work: impl FnOnce() -> T + 'static) -> JoinHandle<T> {
    // Computing takes no simulated time, so this delay is all that lets other tasks overtake the work.
    let delay = world::with(|world| world.up_to(MAX_BLOCKING_DELAY));
    let delayed = move || {
        thread::sleep(delay);
        work()
    };
    spawn_in(Some(runtime), Coroutine::new(Thread::new(None), delayed))
}

/// The error of a task that was cancelled. A panic ends the whole run instead.
#[derive(Debug)]
#[non_exhaustive]
pub struct JoinError;

impl JoinError {
    /// Panics, as tokio does for a cancelled task.
    #[must_use]
    pub fn into_panic(self) -> Box<dyn Any + Send> {
        panic!("`JoinError` reason is not a panic")
    }
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("task was cancelled")
    }
}

impl std::error::Error for JoinError {}

impl From<JoinError> for io::Error {
    fn from(error: JoinError) -> Self {
        Self::other(error)
    }
}

/// A handle that cancels a task.
#[derive(Clone)]
pub struct AbortHandle(madsim::task::AbortHandle);

impl AbortHandle {
    /// Cancels the task.
    pub fn abort(&self) {
        self.0.abort();
    }

    /// Returns whether the task has ended.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl fmt::Debug for AbortHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AbortHandle")
    }
}

/// The result of a task. Dropping the handle leaves the task running.
pub struct JoinHandle<T>(madsim::task::JoinHandle<T>);

impl<T> JoinHandle<T> {
    /// Cancels the task.
    pub fn abort(&self) {
        self.0.abort();
    }

    /// Returns a handle that cancels the task.
    #[must_use]
    pub fn abort_handle(&self) -> AbortHandle {
        AbortHandle(self.0.abort_handle())
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(ready!(self.0.poll_unpin(cx)).map_err(|_| JoinError))
    }
}

impl<T> fmt::Debug for JoinHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinHandle")
    }
}

/// A set of tasks. Dropping the set cancels them.
#[derive(Debug)]
pub struct JoinSet<T>(FuturesUnordered<JoinHandle<T>>);

impl<T> Default for JoinSet<T> {
    fn default() -> Self {
        Self(FuturesUnordered::new())
    }
}

impl<T> JoinSet<T> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of tasks that have not been joined.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether all tasks have been joined.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Starts a task in the current tokio runtime.
    pub fn spawn(&mut self, future: impl Future<Output = T> + Send + 'static) -> AbortHandle
    where
        T: Send + 'static,
    {
        let task = spawn(future);
        let handle = task.abort_handle();
        self.0.push(task);
        handle
    }

    /// Waits for any task to end. Returns `None` if the set is empty.
    pub async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        self.0.next().await
    }

    /// Returns the result of a task that has ended, if there is one.
    pub fn try_join_next(&mut self) -> Option<Result<T, JoinError>> {
        self.0.next().now_or_never().flatten()
    }

    /// Cancels all tasks.
    pub fn abort_all(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }

    /// Cancels all tasks, and waits until they have ended.
    pub async fn shutdown(&mut self) {
        self.abort_all();
        while self.join_next().await.is_some() {}
    }
}

impl<T> Drop for JoinSet<T> {
    fn drop(&mut self) {
        self.abort_all();
    }
}
