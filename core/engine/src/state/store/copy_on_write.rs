//! A pointer for tables that consist of many trees. The store is cloned after every batch of writes, and most batches
//! leave these tables alone.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// A value that clones share until one of them borrows it mutably.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CopyOnWrite<T>(Arc<T>);

impl<T: Clone> CopyOnWrite<T> {
    pub(super) fn into_inner(self) -> T {
        Arc::unwrap_or_clone(self.0)
    }
}

impl<T> From<T> for CopyOnWrite<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for CopyOnWrite<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for CopyOnWrite<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}
