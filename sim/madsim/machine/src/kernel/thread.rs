//! Threads, as coroutines inside madsim tasks. A thread runs until it blocks, and is never preempted.

use std::cell::{Cell, RefCell};
use std::io;
use std::num::NonZero;
use std::pin::{Pin, pin};
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{CoroutineResult, Yielder};
use tokio::sync::Notify;
use tokio::task::coop::unconstrained;

use crate::kernel::{task, time, world};

/// The number of processors that a host reports.
pub(crate) const PROCESSORS: NonZero<usize> = NonZero::new(2).expect("the number is not zero");

/// The size of a stack. Only the pages that a thread uses take memory.
const STACK_BYTES: usize = 16 << 20;

thread_local! {
    /// The thread whose coroutine is executing.
    static RUNNING: RefCell<Option<Rc<Running>>> = const { RefCell::new(None) };
    /// The stacks of threads that have ended.
    static FREE_STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

/// What code on a thread needs in order to block.
struct Running {
    thread: Thread,
    /// The coroutine's yielder, from the coroutine's start on.
    yielder: Cell<Option<NonNull<Yielder<(), ()>>>>,
    /// The waker of the task that contains the coroutine.
    waker: RefCell<Waker>,
    suspensions: Cell<u64>,
}

impl Running {
    /// Returns control to the task until it is polled again.
    #[expect(unsafe_code, reason = "blocking functions cannot take the yielder as an argument")]
    fn suspend(&self) {
        self.suspensions.set(self.suspensions.get() + 1);
        let yielder = self.yielder.get().expect("a running coroutine should have a yielder");
        // SAFETY: the yielder lives until its coroutine returns. Callers get `self` from `RUNNING`, which holds it only
        // while that coroutine executes, and they keep it only on that coroutine's stack.
        unsafe { yielder.as_ref() }.suspend(());
    }
}

/// A future that runs a blocking function on a stack of its own.
pub(crate) struct Coroutine<T> {
    /// The coroutine, until it has returned.
    inner: Option<corosensei::Coroutine<(), (), T>>,
    running: Rc<Running>,
}

impl<T> Unpin for Coroutine<T> {}

impl<T: 'static> Coroutine<T> {
    pub(crate) fn new(thread: Thread, work: impl FnOnce() -> T + 'static) -> Self {
        let waker = RefCell::new(Waker::noop().clone());
        let running = Rc::new(Running { thread, yielder: Cell::new(None), waker, suspensions: Cell::new(0) });
        let stack = FREE_STACKS.with_borrow_mut(Vec::pop);
        let stack = stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("a stack should fit into memory"));

        // corosensei limits the size of the closure.
        let work = Box::new(work);
        let own = Rc::clone(&running);
        let inner = corosensei::Coroutine::with_stack(stack, move |yielder: &Yielder<(), ()>, ()| {
            own.yielder.set(Some(NonNull::from(yielder)));
            work()
        });
        Self { inner: Some(inner), running }
    }
}

impl<T> Future for Coroutine<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut inner = self.inner.take().expect("a thread should not be polled after its end");
        self.running.waker.borrow_mut().clone_from(cx.waker());
        RUNNING.set(Some(Rc::clone(&self.running)));
        let result = inner.resume(());
        RUNNING.set(None);
        match result {
            CoroutineResult::Yield(()) => {
                self.inner = Some(inner);
                Poll::Pending
            }
            CoroutineResult::Return(output) => {
                FREE_STACKS.with_borrow_mut(|stacks| stacks.push(inner.into_stack()));
                Poll::Ready(output)
            }
        }
    }
}

impl<T> Drop for Coroutine<T> {
    fn drop(&mut self) {
        // madsim drops a task that nothing can wake, but a thread that blocks forever keeps what it holds.
        std::mem::forget(self.inner.take());
    }
}

/// Returns whether the caller runs on a thread, and not in an async task.
pub(crate) fn may_block() -> bool {
    RUNNING.with_borrow(Option::is_some)
}

/// Blocks the calling thread until `future` completes. In an async task, ends the run unless `future` is ready.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let Some(running) = RUNNING.with_borrow(Clone::clone) else {
        // A blocking call does not depend on its task's budget.
        return match pin!(unconstrained(future)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => output,
            Poll::Pending => world::unsimulated("a blocking wait in an async task"),
        };
    };
    loop {
        let suspensions = running.suspensions.get();
        let waker = running.waker.borrow().clone();
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        // If the future has blocked too, that wait may have consumed the wakeup.
        if running.suspensions.get() == suspensions {
            running.suspend();
        }
    }
}

#[derive(Debug)]
struct Shared {
    name: Option<String>,
    unparked: Notify,
}

/// A handle to a thread.
#[derive(Clone, Debug)]
pub struct Thread(Arc<Shared>);

impl Thread {
    pub(crate) fn new(name: Option<String>) -> Self {
        Self(Arc::new(Shared { name, unparked: Notify::new() }))
    }

    /// Returns the thread's name.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.0.name.as_deref()
    }

    /// Ends the thread's current or next [`park`].
    pub fn unpark(&self) {
        self.0.unparked.notify_one();
    }
}

/// Returns the calling thread.
#[must_use]
pub fn current() -> Thread {
    RUNNING.with_borrow(|running| running.as_ref().map_or_else(|| Thread::new(None), |running| running.thread.clone()))
}

/// Blocks until another thread calls [`Thread::unpark`].
pub fn park() {
    block_on(current().0.unparked.notified());
}

/// Blocks for `duration`.
pub fn sleep(duration: Duration) {
    block_on(time::sleep_exactly(duration));
}

/// Returns the number of processors.
///
/// # Errors
/// Never fails.
pub const fn available_parallelism() -> io::Result<NonZero<usize>> {
    Ok(PROCESSORS)
}

/// The options of a new thread.
#[derive(Debug, Default)]
pub struct Builder {
    name: Option<String>,
}

impl Builder {
    /// Creates the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Names the thread.
    #[must_use]
    pub fn name(self, name: String) -> Self {
        Self { name: Some(name) }
    }

    /// Has no effect, because every stack is large.
    #[must_use]
    pub const fn stack_size(self, _: usize) -> Self {
        self
    }

    /// Starts the thread.
    ///
    /// # Errors
    /// Never fails.
    pub fn spawn<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<JoinHandle<T>> {
        let thread = Thread::new(self.name);
        let task = task::spawn_in(None, Coroutine::new(thread.clone(), work));
        Ok(JoinHandle { task: Mutex::new(task), thread })
    }
}

/// The result of a thread.
#[derive(Debug)]
pub struct JoinHandle<T> {
    /// The mutex makes the handle `Sync` and unwind safe, like the original.
    task: Mutex<task::JoinHandle<T>>,
    thread: Thread,
}

impl<T> JoinHandle<T> {
    /// Blocks until the thread has ended.
    ///
    /// # Errors
    /// Never fails, because a panic ends the run.
    pub fn join(self) -> std::thread::Result<T> {
        let task = self.task.into_inner().unwrap_or_else(PoisonError::into_inner);
        Ok(block_on(task).expect("nothing should cancel a thread"))
    }

    /// Returns the thread.
    #[must_use]
    pub const fn thread(&self) -> &Thread {
        &self.thread
    }
}

/// A scope for one thread, which runs to its end while its parent waits. That is one of the possible schedules.
#[derive(Debug)]
pub struct Scope {
    is_used: Cell<bool>,
}

/// The result of a scoped thread.
#[derive(Debug)]
pub struct ScopedJoinHandle<T>(T);

/// Calls `work` with a new scope.
pub fn scope<T>(work: impl FnOnce(&Scope) -> T) -> T {
    work(&Scope { is_used: Cell::new(false) })
}

impl Scope {
    /// Runs `work` on the caller's stack.
    pub fn spawn<T>(&self, work: impl FnOnce() -> T) -> ScopedJoinHandle<T> {
        if self.is_used.replace(true) {
            world::unsimulated("a second thread in std::thread::scope");
        }
        ScopedJoinHandle(work())
    }
}

impl<T> ScopedJoinHandle<T> {
    /// Returns the thread's result.
    ///
    /// # Errors
    /// Never fails, because a panic ends the run.
    pub fn join(self) -> std::thread::Result<T> {
        Ok(self.0)
    }
}
