//! Tracks the *calm* periods of a run, in which the cluster must serve every request.
//!
//! A *disturbance* is a fault that may fail requests. A calm period begins when no disturbance is left and the operator
//! has seen the cluster recover. A *routine operation*, such as a graceful restart, does not end a calm period. However,
//! it must begin in a *settled* cluster, which has recovered from the last routine operation too.

use std::cell::Cell;
use std::time::Duration;

use lictor_machine::time::{elapsed, sleep};

/// The state of the calm and settled periods.
#[derive(Default)]
pub(super) struct Calm {
    /// The number of disturbances and routine operations in progress.
    active: Cell<usize>,
    /// The time at which the last of them began or ended.
    changed_at: Cell<Duration>,
    calm_since: Cell<Option<Duration>>,
    is_settled: Cell<bool>,
}

/// A disturbance or a routine operation, which ends when this value is dropped.
pub(super) struct Unrest<'a>(&'a Calm);

impl Calm {
    pub(super) fn disturb(&self) -> Unrest<'_> {
        self.calm_since.set(None);
        self.begin()
    }

    /// Begins a routine operation. It counts as a disturbance unless the cluster is settled.
    pub(super) fn operate(&self) -> Unrest<'_> {
        if self.is_settled.get() { self.begin() } else { self.disturb() }
    }

    fn begin(&self) -> Unrest<'_> {
        self.active.set(self.active.get() + 1);
        self.changed_at.set(elapsed());
        self.is_settled.set(false);
        Unrest(self)
    }

    /// Returns whether the run has been calm from `start` until now.
    pub(super) fn has_lasted_since(&self, start: Duration) -> bool {
        self.calm_since.get().is_some_and(|since| since <= start)
    }

    /// Returns whether no disturbance or routine operation has begun or ended after `start`.
    pub(super) fn is_unchanged_since(&self, start: Duration) -> bool {
        self.changed_at.get() <= start
    }

    /// Returns the time since which nothing has kept the cluster from recovering, if it has not settled yet.
    pub(super) fn recovering_since(&self) -> Option<Duration> {
        (self.active.get() == 0 && !self.is_settled.get()).then(|| self.changed_at.get())
    }

    /// Records that the cluster has recovered.
    pub(super) fn settle(&self) {
        self.is_settled.set(true);
        self.calm_since.set(self.calm_since.get().or(Some(elapsed())));
    }

    /// Waits until the cluster is settled.
    pub(super) async fn settled(&self) {
        while !self.is_settled.get() {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

impl Drop for Unrest<'_> {
    fn drop(&mut self) {
        self.0.active.set(self.0.active.get() - 1);
        self.0.changed_at.set(elapsed());
    }
}

/// A condition that holds from time to time, possibly for several reasons at once.
#[derive(Default)]
pub(super) struct Spells {
    active: Cell<usize>,
    last_end: Cell<Option<Duration>>,
}

/// One reason for a condition, which ends when this value is dropped.
pub(super) struct Spell<'a>(&'a Spells);

impl Spells {
    pub(super) fn begin(&self) -> Spell<'_> {
        self.active.set(self.active.get() + 1);
        Spell(self)
    }

    pub(super) fn is_active(&self) -> bool {
        self.active.get() > 0
    }

    /// Returns whether the condition has held at any time from `start` until now.
    pub(super) fn has_held_since(&self, start: Duration) -> bool {
        self.is_active() || self.last_end.get().is_some_and(|end| end >= start)
    }
}

impl Drop for Spell<'_> {
    fn drop(&mut self) {
        self.0.active.set(self.0.active.get() - 1);
        self.0.last_end.set(Some(elapsed()));
    }
}
