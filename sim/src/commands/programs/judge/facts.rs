//! Tracks the state of each running copy of the program under test, including its sessions and locks. The correctness
//! rules and the fault injector read this state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use lictor_core::id::SessionId;

use super::items::Item;
use crate::programs::exchange::{Kind, Route};

#[derive(Debug, Default)]
pub(in crate::programs) struct Facts {
    /// The time since the start of the run.
    pub(in crate::programs) now: Duration,
    pub(in crate::programs) copies: Vec<Process>,
    pub(in crate::programs) sessions: BTreeMap<SessionId, Session>,
    /// The locks that are held.
    pub(in crate::programs) locks: BTreeMap<Bytes, Lock>,
    /// The key of the most recently acquired lock.
    pub(in crate::programs) last_lock: Option<Bytes>,
    /// The time at which the latest lock delay ends.
    pub(in crate::programs) delayed_until: Duration,
    /// The kinds of request that the program has sent so far, across all of its running copies.
    pub(in crate::programs) kinds: BTreeSet<Kind>,
    /// The number of faults that have fired.
    pub(in crate::programs) faults: usize,
    /// The start of the current calm period. In a calm period, no fault is active and every running copy has called its
    /// agent.
    pub(in crate::programs) calm_since: Option<Duration>,
    /// Whether any copy has acted.
    pub(in crate::programs) has_acted: bool,
    /// The time of the last request or response on each route.
    pub(in crate::programs) routes: BTreeMap<Route, Duration>,
    /// The limit of each semaphore, by the key of its record.
    pub(in crate::programs) semaphores: BTreeMap<Bytes, usize>,
    /// The time at which the program had completed its startup.
    pub(in crate::programs) ready_at: Option<Duration>,
    /// Whether the program is a short command that runs repeatedly.
    pub(in crate::programs) is_job: bool,
    /// The length of the latest period with faults.
    pub(in crate::programs) disruption: Duration,
    /// Whether a copy seems to be in a busy loop.
    pub(in crate::programs) suspects_loop: bool,
    /// The data that the test changes.
    pub(in crate::programs) items: Vec<Item>,
    /// The last time at which a change of `items` was in progress.
    pub(in crate::programs) changed_at: Duration,
}

/// The latest process of a copy.
#[derive(Clone, Debug, Default)]
pub(in crate::programs) struct Process {
    /// The number of times that this copy of the program has been started.
    pub(in crate::programs) starts: u32,
    pub(in crate::programs) is_running: bool,
    pub(in crate::programs) is_paused: bool,
    /// Whether a fault prevents the process from reaching the servers for an extended time.
    pub(in crate::programs) is_cut_off: bool,
    /// How long the process has run, excluding pauses. The process's reaction times are measured on this clock.
    pub(in crate::programs) awake: Duration,
    /// How long the process had been running when it sent its first request, excluding pauses.
    pub(in crate::programs) first_request: Option<Duration>,
    /// The last time that the process was affected by a fault or had a request fail. Measured on the `awake` clock,
    /// which stops while the process is paused.
    pub(in crate::programs) troubled_at: Option<Duration>,
    /// The value of `awake` when the process last printed a line matching `--acts`.
    pub(in crate::programs) acted_at: Option<Duration>,
    /// The value of `awake` when the process was last paused or cut off from the cluster.
    pub(in crate::programs) separated_at: Option<Duration>,
    /// Whether the copy's agent refuses connections. The test cannot see the copy's attempts to connect.
    pub(in crate::programs) is_refused: bool,
    /// Whether the `--ready` command has yet to succeed.
    pub(in crate::programs) awaits_ready: bool,
    /// The value of `awake` at the last request.
    pub(in crate::programs) last_request: Option<Duration>,
    pub(in crate::programs) open_watches: usize,
    /// The requests that `hang` has swallowed, and that the process has neither abandoned nor repeated, by resource.
    pub(in crate::programs) unanswered: BTreeMap<u64, Unanswered>,
    /// The names of the services on the copy's node in the catalog, and whether each passes its checks.
    pub(in crate::programs) services: BTreeMap<String, bool>,
}

/// A request that will never get a response. Times are on the `awake` clock.
#[derive(Clone, Debug)]
pub(in crate::programs) struct Unanswered {
    pub(super) line: String,
    pub(super) is_watch: bool,
    pub(super) since: Duration,
    /// The time by which the process should have timed out.
    pub(super) deadline: Duration,
}

impl Process {
    /// Returns whether the process has sent a request and passed `--ready`.
    pub(in crate::programs) const fn is_ready(&self) -> bool {
        self.first_request.is_some() && !self.awaits_ready
    }

    /// Returns whether `moment` was at most `limit` ago. `moment` is a time on the `awake` clock.
    pub(in crate::programs) fn is_recent(&self, moment: Option<Duration>, limit: Duration) -> bool {
        moment.is_some_and(|moment| self.awake <= moment + limit)
    }
}

#[derive(Clone, Debug)]
pub(in crate::programs) struct Session {
    /// The copy of the program that last used the session. A copy can be restarted, so `process` records how many times
    /// it had been started by then.
    pub(in crate::programs) copy: usize,
    pub(in crate::programs) process: u32,
    pub(in crate::programs) ttl: Option<Duration>,
    pub(in crate::programs) lock_delay: Duration,
    /// When the session was last renewed, measured from the start of the test run. `renewed_awake` gives the same
    /// moment on the process's `awake` clock, which stops while the process is paused.
    pub(in crate::programs) renewed: Duration,
    pub(in crate::programs) renewed_awake: Duration,
    /// Why the session is being destroyed, if it is.
    pub(in crate::programs) ending: Option<Ending>,
}

/// The reason why a session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::programs) enum Ending {
    /// The session was destroyed by its owning process.
    Closed,
    Expired,
    Invalidated,
}

#[derive(Clone, Debug)]
pub(in crate::programs) struct Lock {
    pub(in crate::programs) session: SessionId,
    /// The copy that acquired the lock.
    pub(in crate::programs) copy: usize,
    pub(in crate::programs) since: Duration,
    /// The key of the semaphore's record, if the lock is one of its slots.
    pub(in crate::programs) semaphore: Option<Bytes>,
}

/// Returns the part of a key up to and including its last slash.
pub(super) fn folder(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]
}

impl Facts {
    /// Returns the start of the current period without faults and without changes by the test.
    pub(super) fn quiet_since(&self) -> Option<Duration> {
        self.calm_since.map(|calm| calm.max(self.changed_at))
    }

    /// Returns the running copies that hold a slot of a semaphore.
    pub(super) fn slot_holders(&self, record: &Bytes) -> BTreeSet<usize> {
        self.locks
            .values()
            .filter(|lock| lock.semaphore.as_ref() == Some(record))
            .filter_map(|lock| self.holder(lock))
            .collect()
    }

    /// Returns whether the process that last used the session is still running.
    pub(in crate::programs) fn is_in_use(&self, session: &Session) -> bool {
        let process = &self.copies[session.copy];
        process.is_running && process.starts == session.process
    }

    /// Returns the copy that holds a lock, or `None` if the holding process has exited.
    pub(in crate::programs) fn holder(&self, lock: &Lock) -> Option<usize> {
        self.sessions.get(&lock.session).filter(|session| self.is_in_use(session)).map(|session| session.copy)
    }

    /// Returns a lock that the given copy of the program holds, together with the lock's key. Only the copy's current
    /// process counts.
    pub(in crate::programs) fn lock_of(&self, copy: usize) -> Option<(&Bytes, &Lock)> {
        self.locks.iter().find(|(_, lock)| self.holder(lock) == Some(copy))
    }

    pub(in crate::programs) fn is_holder(&self, copy: usize) -> bool {
        self.lock_of(copy).is_some()
    }

    /// Returns the sessions of a copy's running process.
    pub(in crate::programs) fn sessions_of(&self, copy: usize) -> impl Iterator<Item = (SessionId, &Session)> {
        let is_own = move |session: &Session| session.copy == copy && self.is_in_use(session);
        self.sessions.iter().filter(move |(_, session)| is_own(session)).map(|(id, session)| (*id, session))
    }

    /// Returns the copies that are running.
    pub(in crate::programs) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.copies.len()).filter(|copy| self.copies[*copy].is_running)
    }

    /// Returns whether every running copy is ready. A job has to be ready only once.
    pub(in crate::programs) fn all_are_ready(&self) -> bool {
        self.running()
            .map(|copy| &self.copies[copy])
            .all(|process| process.is_ready() || self.is_job && process.starts > 1)
    }
}
