//! Decides which thread runs the [`Driver`].
//!
//! Normally the agent's thread runs the driver. A single write then crosses threads four times: from the HTTP task to
//! the agent, to the disk, back to the agent, and back to the HTTP task. Each crossing wakes a sleeping thread. While
//! the agent is idle, the HTTP task therefore runs the batch that proposes the write, and the disk thread runs the
//! batch that commits it. That leaves two crossings.
//!
//! The driver never waits for a disk or a socket, and no thread holds its lock while waiting for one, so a slow disk
//! still cannot stall the agent. Other threads never wait for the lock: they queue their event instead. Under load, all
//! events go through the queue and form large batches.

use std::fmt;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Mutex, MutexGuard, PoisonError};

use lictor_core::id::WriteSeq;
use lictor_core::io::Input;
use lictor_core::time::Instant;

use crate::clock::Clock;
use crate::driver::{BATCH, Driver};
use crate::event::{Event, Inline};
use crate::panic_abort::AbortOnPanic;

/// The driver, shared between the threads that may run it.
pub(crate) struct SharedDriver {
    /// The driver and its state. This is `None` before the agent's thread has started and after it has stopped.
    state: Mutex<Option<State>>,
    events: Sender<Event>,
}

struct State {
    driver: Driver,
    /// The time at which the agent's thread will wake up if no event arrives.
    sleeps_until: Instant,
}

impl SharedDriver {
    pub(crate) const fn new(events: Sender<Event>) -> Self {
        Self { state: Mutex::new(None), events }
    }

    /// Runs the agent on this thread until it shuts down or is aborted.
    pub(crate) fn run(&self, mut driver: Driver, events: &Receiver<Event>, clock: Clock) {
        driver.start();
        let mut sleeps_until = driver.next_wake();
        *self.lock() = Some(State { driver, sleeps_until });
        let mut batch = Vec::with_capacity(BATCH);
        let driver = loop {
            collect(events, clock, sleeps_until, &mut batch);
            let mut guard = self.lock();
            let state = guard.as_mut().expect("only this thread removes the driver");
            if !state.driver.run_batch(batch.drain(..)) {
                // An abort answers no caller.
                return drop(guard.take());
            }
            if let Some(state) = guard.take_if(|state| state.driver.has_stopped()) {
                break state.driver;
            }
            let state = guard.as_mut().expect("the driver has not stopped");
            sleeps_until = state.driver.next_wake();
            state.sleeps_until = sleeps_until;
        };
        driver.finish();
    }

    fn lock(&self) -> MutexGuard<'_, Option<State>> {
        // A panic in the driver ends the process.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tries to process `event` on the calling thread, as a batch of its own. Returns `None` on success. Hands the
    /// event back if another thread holds the driver's lock, or if `is_idle` returns `false`.
    #[inline]
    fn try_run(&self, event: Event, is_idle: impl FnOnce(&Driver) -> bool) -> Option<Event> {
        let Ok(mut guard) = self.state.try_lock() else { return Some(event) };
        let Some(state) = guard.as_mut().filter(|state| is_idle(&state.driver)) else { return Some(event) };
        let abort = AbortOnPanic("the agent");
        state.driver.run_batch([event]);
        std::mem::forget(abort);
        let wake = state.driver.next_wake();
        if wake < state.sleeps_until {
            state.sleeps_until = wake;
            drop(guard);
            let _ = self.events.send(Event::Wake);
        }
        None
    }
}

impl Inline for SharedDriver {
    fn try_call(&self, event: Event) -> Option<Event> {
        self.try_run(event, Driver::is_idle)
    }

    fn try_persisted(&self, seq: WriteSeq, queued: u64) -> bool {
        self.try_run(Event::Input(Input::Persisted(seq)), |driver| driver.awaits_only(seq, queued)).is_none()
    }
}

impl fmt::Debug for SharedDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedDriver")
    }
}

/// Sleeps until an event arrives or `deadline` has passed, then takes all pending events.
fn collect(events: &Receiver<Event>, clock: Clock, deadline: Instant, batch: &mut Vec<Event>) {
    let first = match deadline {
        Instant::NEVER => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
        deadline => events.recv_timeout(clock.until(deadline)),
    };
    match first {
        Ok(event) => batch.push(event),
        Err(RecvTimeoutError::Timeout) => {}
        Err(RecvTimeoutError::Disconnected) => batch.push(Event::Abort),
    }
    batch.extend(events.try_iter().take(BATCH - batch.len()));
}
