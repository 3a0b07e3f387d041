//! tokio's runtimes. madsim schedules all tasks, so a runtime only groups those that end with it.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::kernel::task::{self, AbortHandle, JoinHandle};
use crate::kernel::{budget, thread, time};

thread_local! {
    /// The runtime of the running task or thread.
    pub(crate) static ENTERED: RefCell<Option<Handle>> = const { RefCell::new(None) };
}

/// The tasks of a runtime. The lists may include tasks that have ended.
#[derive(Debug, Default)]
struct Tasks {
    asynchronous: Vec<AbortHandle>,
    blocking: Vec<AbortHandle>,
    is_shut_down: bool,
}

/// Adds a task to a list. Forgets the ended tasks before the list grows.
fn remember(list: &mut Vec<AbortHandle>, task: AbortHandle) {
    if list.len() == list.capacity() {
        list.retain(|task| !task.is_finished());
        list.reserve(list.len());
    }
    list.push(task);
}

/// A handle to a runtime.
#[derive(Clone, Debug, Default)]
pub struct Handle(Arc<Mutex<Tasks>>);

/// The error of [`Handle::try_current`].
#[derive(Debug)]
#[non_exhaustive]
pub struct TryCurrentError;

impl Handle {
    /// Returns the runtime of the caller.
    ///
    /// # Panics
    /// Panics outside of a runtime, as tokio does.
    #[must_use]
    pub fn current() -> Self {
        Self::try_current().expect("there is no reactor running, must be called from the context of a Tokio runtime")
    }

    /// Returns the runtime of the caller.
    ///
    /// # Errors
    /// Fails outside of a runtime.
    pub fn try_current() -> Result<Self, TryCurrentError> {
        ENTERED.with_borrow(Clone::clone).ok_or(TryCurrentError)
    }

    fn tasks(&self) -> MutexGuard<'_, Tasks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes this runtime the caller's, until the guard is dropped.
    #[must_use]
    pub fn enter(&self) -> EnterGuard {
        EnterGuard(ENTERED.replace(Some(self.clone())))
    }

    /// Blocks the calling thread until `future` completes.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let _entered = self.enter();
        thread::block_on(future)
    }

    /// Starts a task.
    pub fn spawn<F: Future<Output: Send> + Send + 'static>(&self, future: F) -> JoinHandle<F::Output> {
        let task = task::spawn_in(Some(self.clone()), budget::limit(future));
        self.adopt(task.abort_handle());
        task
    }

    fn adopt(&self, task: AbortHandle) {
        let mut tasks = self.tasks();
        if tasks.is_shut_down { task.abort() } else { remember(&mut tasks.asynchronous, task) }
    }

    /// Runs `work` on a thread.
    pub fn spawn_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
        let task = task::spawn_blocking_in(self.clone(), work);
        remember(&mut self.tasks().blocking, task.abort_handle());
        task
    }

    /// Returns the runtime's statistics.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics(self.tasks().asynchronous.iter().filter(|task| !task.is_finished()).count())
    }
}

/// The statistics of a runtime.
#[derive(Debug)]
pub struct Metrics(usize);

impl Metrics {
    /// Returns the number of tasks that have not ended.
    #[must_use]
    pub const fn num_alive_tasks(&self) -> usize {
        self.0
    }

    /// Returns the number of processors.
    #[must_use]
    pub const fn num_workers(&self) -> usize {
        thread::PROCESSORS.get()
    }
}

/// Restores the caller's previous runtime when it is dropped.
#[derive(Debug)]
pub struct EnterGuard(Option<Handle>);

impl Drop for EnterGuard {
    fn drop(&mut self) {
        ENTERED.set(self.0.take());
    }
}

/// A runtime. Dropping it cancels its tasks.
#[derive(Debug)]
pub struct Runtime(Handle);

impl Runtime {
    /// Makes this runtime the caller's, until the guard is dropped.
    #[must_use]
    pub fn enter(&self) -> EnterGuard {
        self.0.enter()
    }

    /// Blocks the calling thread until `future` completes.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.0.block_on(future)
    }

    /// Cancels the tasks without waiting.
    pub fn shutdown_background(self) {}

    /// Cancels the tasks, and waits up to `limit` for them and for blocking work.
    pub fn shutdown_timeout(self, limit: Duration) {
        let handle = self.0.clone();
        drop(self);

        let deadline = time::elapsed() + limit;
        let has_ended = |tasks: &Tasks| tasks.asynchronous.iter().chain(&tasks.blocking).all(AbortHandle::is_finished);
        while !has_ended(&handle.tasks()) && time::elapsed() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        let mut tasks = self.0.tasks();
        tasks.is_shut_down = true;
        tasks.asynchronous.iter().for_each(AbortHandle::abort);
    }
}

/// A builder of runtimes, whose options have no effect.
#[derive(Debug)]
#[non_exhaustive]
pub struct Builder;

#[expect(missing_docs, reason = "the methods are those of tokio's builder")]
impl Builder {
    pub const fn new_multi_thread() -> Self {
        Self
    }

    pub const fn new_current_thread() -> Self {
        Self
    }

    pub const fn worker_threads(&mut self, _: usize) -> &mut Self {
        self
    }

    pub const fn thread_name(&mut self, _: &str) -> &mut Self {
        self
    }

    pub const fn enable_io(&mut self) -> &mut Self {
        self
    }

    pub const fn enable_time(&mut self) -> &mut Self {
        self
    }

    pub const fn enable_all(&mut self) -> &mut Self {
        self
    }

    pub fn build(&mut self) -> io::Result<Runtime> {
        Ok(Runtime(Handle::default()))
    }
}
