//! State that the workloads and checkers of all datacenters share. The kernel stores it without knowing its types.

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// A handle to shared storage that holds at most one value of each type. The storage is an append-only list with one
/// mutex per value, so several values can be locked at once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shared(Arc<OnceLock<(Box<dyn Any + Send + Sync>, Self)>>);

impl Shared {
    /// Locks the value of type `T`, and creates it on first use.
    pub(crate) fn lock<T: Default + Send + 'static>(&self) -> MutexGuard<'_, T> {
        let (value, rest) = self.0.get_or_init(|| (Box::new(Mutex::new(T::default())), Self::default()));
        match value.downcast_ref::<Mutex<T>>() {
            Some(value) => value.lock().expect("the lock should not be poisoned, because a panic ends the run"),
            None => rest.lock(),
        }
    }
}
