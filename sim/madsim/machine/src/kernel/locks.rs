//! The locks of `std::sync` that a thread may wait for, and a `OnceLock` that gives each process its own statics.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{self, LockResult, PoisonError, TryLockError, TryLockResult};
use std::time::Duration;

use tokio::sync::Notify;

use crate::kernel::process::Pid;
use crate::kernel::thread::{self, block_on};
use crate::kernel::{time, world};

/// The interval at which a thread retries a lock whose holder is blocked.
const RETRY: Duration = Duration::from_micros(100);

/// A mutex. It is never poisoned, because a panic ends the run.
#[derive(Debug, Default)]
pub struct Mutex<T: ?Sized>(sync::Mutex<T>);

/// The lock on a [`Mutex`].
#[derive(Debug)]
pub struct MutexGuard<'a, T: ?Sized> {
    mutex: &'a Mutex<T>,
    guard: sync::MutexGuard<'a, T>,
}

#[expect(missing_docs, reason = "the methods are those of the original")]
impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    pub fn into_inner(self) -> LockResult<T> {
        self.0.into_inner()
    }

    pub fn get_mut(&mut self) -> LockResult<&mut T> {
        self.0.get_mut()
    }

    pub fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
        loop {
            match self.try_lock() {
                Ok(guard) => return Ok(guard),
                Err(_) => thread::sleep(RETRY),
            }
        }
    }

    pub fn try_lock(&self) -> TryLockResult<MutexGuard<'_, T>> {
        self.0.try_lock().map(|guard| MutexGuard { mutex: self, guard }).map_err(|_| TryLockError::WouldBlock)
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T: ?Sized> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T: ?Sized> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

/// A condition variable.
#[derive(Debug, Default)]
pub struct Condvar(Notify);

/// Whether a timed wait has reached its limit.
#[derive(Clone, Copy, Debug)]
pub struct WaitTimeoutResult(bool);

impl WaitTimeoutResult {
    /// Returns whether the wait has reached its limit.
    #[must_use]
    pub const fn timed_out(self) -> bool {
        self.0
    }
}

#[expect(missing_docs, reason = "the methods are those of the original")]
impl Condvar {
    pub fn new() -> Self {
        Self::default()
    }

    /// Wakes all waiters. That is allowed, because wakeups may be spurious.
    pub fn notify_one(&self) {
        self.notify_all();
    }

    pub fn notify_all(&self) {
        self.0.notify_waiters();
    }

    pub fn wait_while<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        condition: impl FnMut(&mut T) -> bool,
    ) -> LockResult<MutexGuard<'a, T>> {
        Ok(self.wait_timeout_while(guard, Duration::MAX, condition).unwrap_or_else(PoisonError::into_inner).0)
    }

    pub fn wait_timeout_while<'a, T>(
        &self,
        mut guard: MutexGuard<'a, T>,
        limit: Duration,
        mut condition: impl FnMut(&mut T) -> bool,
    ) -> LockResult<(MutexGuard<'a, T>, WaitTimeoutResult)> {
        let deadline = time::elapsed().saturating_add(limit);
        while condition(&mut guard) {
            let left = deadline.saturating_sub(time::elapsed());
            if left.is_zero() {
                return Ok((guard, WaitTimeoutResult(true)));
            }
            let mutex = guard.mutex;
            let notified = self.0.notified();
            drop(guard);
            let _ = block_on(time::timeout(left, notified));
            guard = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        }
        Ok((guard, WaitTimeoutResult(false)))
    }
}

/// A cell that each process can set once.
///
/// All simulated processes share the real statics. With this type, each still has its own console and log file.
pub struct OnceLock<T>(sync::OnceLock<Box<Slot<T>>>);

/// The value of one process, in a list that only grows.
struct Slot<T> {
    pid: Pid,
    value: T,
    next: OnceLock<T>,
}

#[expect(missing_docs, reason = "the methods are those of the original")]
impl<T> OnceLock<T> {
    pub const fn new() -> Self {
        Self(sync::OnceLock::new())
    }

    /// Returns the link that holds the running process's value, or else the empty link at the end of the list.
    fn link(&self) -> &sync::OnceLock<Box<Slot<T>>> {
        let mut link = &self.0;
        while let Some(slot) = link.get().filter(|slot| slot.pid != world::pid()) {
            link = &slot.next.0;
        }
        link
    }

    pub fn get(&self) -> Option<&T> {
        self.link().get().map(|slot| &slot.value)
    }

    pub fn set(&self, value: T) -> Result<(), T> {
        self.link().set(Box::new(Slot { pid: world::pid(), value, next: Self::new() })).map_err(|slot| slot.value)
    }

    pub fn get_or_init(&self, create: impl FnOnce() -> T) -> &T {
        // `create` may block, so it must run outside of the real lock.
        if self.get().is_none() {
            let _ = self.set(create());
        }
        self.get().expect("the value has been set")
    }
}

impl<T> Default for OnceLock<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: fmt::Debug> fmt::Debug for OnceLock<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OnceLock").field(&self.get()).finish()
    }
}
