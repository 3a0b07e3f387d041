//! Frees the old views of a large, busy store on another thread.
//!
//! Dropping a view frees the rows and tree nodes that later writes have replaced. In a large store, these are rarely in
//! the processor's cache, so freeing them takes about a fifth of a write's time.
//!
//! A queued view keeps all data that was replaced after it, so the queue is bounded by that data. At the bound, the
//! driver frees the views itself.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Builder, JoinHandle};
use std::time::Duration;

use lictor_core::agent::View;

/// The maximum memory that the queued views keep in use.
const MAX_QUEUED_BYTES: u64 = 4 << 20;

/// The memory of a view itself.
const VIEW_BYTES: u64 = 2 << 10;

/// The smallest batch of log entries that is worth waking a thread. Smaller batches mean that the agent is not busy.
const MIN_ENTRIES: u64 = 4;

/// The smallest store whose views are queued. A smaller store stays in the processor's cache.
const MIN_STORED_BYTES: u64 = 2 << 20;

/// The thread's pause after it has emptied the queue. Views that arrive meanwhile need no system call to wake it.
const PAUSE: Duration = Duration::from_millis(2);

/// The thread's stack size. `ulimit -d` counts the whole stack.
const STACK_BYTES: usize = 512 << 10;

/// A bounded queue of values, and the thread that drops them.
pub(crate) struct Reclaimer<T> {
    queue: Arc<Queue<T>>,
    /// The thread, which starts with the first queued value.
    thread: Option<JoinHandle<()>>,
}

struct Queue<T> {
    /// The values, each with the memory that it keeps in use.
    values: Mutex<Vec<(T, u64)>>,
    /// The memory of the values that are queued or being dropped.
    bytes: AtomicU64,
    /// The lock that a thread holds while it drops values.
    dropping: Mutex<()>,
    is_closed: AtomicBool,
}

impl Reclaimer<Arc<View>> {
    /// Drops the view `old`, now or on the other thread. `current` is a later view of the same agent.
    #[inline]
    pub(crate) fn retire(&mut self, old: Arc<View>, current: &View) {
        let entries = current.index().0.saturating_sub(old.index().0);
        let is_worth_a_thread = entries >= MIN_ENTRIES && old.store().stored_bytes() >= MIN_STORED_BYTES;

        // Queued views share data with `old`, so dropping it here would not free what has been replaced since.
        if is_worth_a_thread || self.queue.bytes.load(Ordering::Acquire) > 0 {
            let bytes = old.bytes_replaced_by(current).saturating_add(VIEW_BYTES);
            self.push(old, bytes);
        }
    }
}

impl<T: Send + 'static> Reclaimer<T> {
    pub(crate) fn new() -> Self {
        let queue = Queue {
            values: Mutex::default(),
            bytes: AtomicU64::new(0),
            dropping: Mutex::default(),
            is_closed: AtomicBool::new(false),
        };
        Self { queue: Arc::new(queue), thread: None }
    }

    /// Queues a value that keeps `bytes` in use. Drops it and all queued values on this thread if the queue is full, or
    /// if the other thread cannot be started.
    fn push(&mut self, value: T, bytes: u64) {
        let fits = self.queue.bytes.load(Ordering::Acquire).saturating_add(bytes) <= MAX_QUEUED_BYTES;
        if fits && self.thread.is_none() {
            let queue = Arc::clone(&self.queue);
            let builder = Builder::new().name("lictor-free".to_owned()).stack_size(STACK_BYTES);
            self.thread = builder.spawn(move || queue.run()).ok();
        }
        let Some(worker) = self.thread.as_ref().filter(|_| fits) else { return self.queue.clear() };

        self.queue.bytes.fetch_add(bytes, Ordering::AcqRel);
        lock(&self.queue.values).push((value, bytes));
        worker.thread().unpark();
    }
}

impl<T> Drop for Reclaimer<T> {
    fn drop(&mut self) {
        self.queue.is_closed.store(true, Ordering::Release);
        if let Some(worker) = self.thread.take() {
            worker.thread().unpark();
            // Dropping a view does not panic.
            let _ = worker.join();
        }
    }
}

impl<T> Queue<T> {
    /// Drops the queued values until the queue is closed.
    fn run(&self) {
        while !self.is_closed.load(Ordering::Acquire) {
            self.clear();
            thread::sleep(PAUSE);
            if self.bytes.load(Ordering::Acquire) == 0 && !self.is_closed.load(Ordering::Acquire) {
                thread::park();
            }
        }
    }

    /// Drops all values. Waits for those that another thread is dropping.
    fn clear(&self) {
        let _turn = lock(&self.dropping);
        let values = std::mem::take(&mut *lock(&self.values));
        for (value, bytes) in values {
            drop(value);
            self.bytes.fetch_sub(bytes, Ordering::AcqRel);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::ThreadId;

    use super::*;

    /// A value that reports the thread that drops it.
    struct Reporter(Sender<ThreadId>);

    impl Drop for Reporter {
        fn drop(&mut self) {
            let _ = self.0.send(thread::current().id());
        }
    }

    #[test]
    fn small_values_are_dropped_on_another_thread() {
        let (sender, dropped) = channel();
        let mut reclaimer = Reclaimer::new();
        for _ in 0..20 {
            reclaimer.push(Reporter(sender.clone()), 1);
            assert_ne!(dropped.recv_timeout(Duration::from_secs(60)).unwrap(), thread::current().id());
        }
    }

    #[test]
    fn large_value_is_dropped_at_once_and_starts_no_thread() {
        let (sender, dropped) = channel();
        let mut reclaimer = Reclaimer::new();
        reclaimer.push(Reporter(sender), MAX_QUEUED_BYTES + 1);

        assert_eq!(dropped.try_recv(), Ok(thread::current().id()));
        assert!(reclaimer.thread.is_none());
    }

    #[test]
    fn queue_stays_bounded_if_its_thread_never_runs() {
        let value = Arc::new(());
        let mut reclaimer = Reclaimer::new();
        reclaimer.thread = Some(thread::spawn(|| {}));

        let kept: Vec<usize> = (0..10)
            .map(|_| {
                reclaimer.push(Arc::clone(&value), MAX_QUEUED_BYTES / 4);
                Arc::strong_count(&value) - 1
            })
            .collect();
        assert_eq!(kept, [1, 2, 3, 4, 0, 1, 2, 3, 4, 0]);
    }

    #[test]
    fn dropping_the_reclaimer_drops_all_values() {
        let value = Arc::new(());
        let mut reclaimer = Reclaimer::new();
        for _ in 0..100 {
            reclaimer.push(Arc::clone(&value), 1);
        }

        drop(reclaimer);
        assert_eq!(Arc::strong_count(&value), 1);
    }
}
