//! What is known about the copies, their sessions and their locks. The rules and the injector read these facts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use lictor_core::id::SessionId;

use crate::programs::exchange::Kind;

#[derive(Debug, Default)]
pub(in crate::programs) struct Facts {
    /// The time since the start of the run.
    pub(in crate::programs) now: Duration,
    pub(in crate::programs) copies: Vec<Process>,
    pub(in crate::programs) sessions: BTreeMap<SessionId, Session>,
    /// The locks that are held.
    pub(in crate::programs) locks: BTreeMap<Bytes, Lock>,
    /// The key of the lock that was acquired last.
    pub(in crate::programs) last_lock: Option<Bytes>,
    /// The end of the latest lock delay.
    pub(in crate::programs) delayed_until: Duration,
    /// The kinds of request that any copy has sent.
    pub(in crate::programs) kinds: BTreeSet<Kind>,
    /// Number of faults that have fired.
    pub(in crate::programs) faults: usize,
    /// The start of the current period in which no fault is active and every running copy has called its agent.
    pub(in crate::programs) calm_since: Option<Duration>,
    /// Whether any line has matched `--acts`.
    pub(in crate::programs) has_acted: bool,
}

/// The latest process of a copy.
#[derive(Clone, Debug, Default)]
pub(in crate::programs) struct Process {
    /// Number of times that the copy has been started.
    pub(in crate::programs) starts: u32,
    pub(in crate::programs) is_running: bool,
    pub(in crate::programs) is_paused: bool,
    /// Whether a fault keeps the process from reaching the servers for a long time.
    pub(in crate::programs) is_cut_off: bool,
    /// The time for which the process has run, without pauses. The time that it has to react is measured on this clock.
    pub(in crate::programs) awake: Duration,
    /// The time of its first request, on the `awake` clock.
    pub(in crate::programs) first_request: Option<Duration>,
    /// The last time at which a fault affected it or one of its requests failed, on the `awake` clock.
    pub(in crate::programs) troubled_at: Option<Duration>,
    /// The time of its last line that matched `--acts`, on the `awake` clock.
    pub(in crate::programs) acted_at: Option<Duration>,
    /// The last time at which it was paused or cut off, on the `awake` clock.
    pub(in crate::programs) separated_at: Option<Duration>,
}

impl Process {
    /// Returns whether a moment on the `awake` clock is at most `limit` ago.
    pub(in crate::programs) fn is_recent(&self, moment: Option<Duration>, limit: Duration) -> bool {
        moment.is_some_and(|moment| self.awake <= moment + limit)
    }
}

#[derive(Clone, Debug)]
pub(in crate::programs) struct Session {
    /// The copy that used the session last, and the number of its process.
    pub(in crate::programs) copy: usize,
    pub(in crate::programs) process: u32,
    pub(in crate::programs) ttl: Option<Duration>,
    pub(in crate::programs) lock_delay: Duration,
    /// The time of the last renewal, on the run's clock and on the process's `awake` clock.
    pub(in crate::programs) renewed: Duration,
    pub(in crate::programs) renewed_awake: Duration,
    /// The reason for which the session is being destroyed.
    pub(in crate::programs) ending: Option<Ending>,
}

/// The reason for the end of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::programs) enum Ending {
    /// Its own process destroyed it.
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
}

impl Facts {
    /// Returns whether the process that used a session last is still running.
    pub(in crate::programs) fn is_in_use(&self, session: &Session) -> bool {
        let process = &self.copies[session.copy];
        process.is_running && process.starts == session.process
    }

    /// Returns the copy that holds a lock, unless its process has ended.
    pub(in crate::programs) fn holder(&self, lock: &Lock) -> Option<usize> {
        self.sessions.get(&lock.session).filter(|session| self.is_in_use(session)).map(|session| session.copy)
    }

    /// Returns a lock that the running process of a copy holds.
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

    /// Returns whether every running copy has sent a request.
    pub(in crate::programs) fn all_have_called(&self) -> bool {
        self.running().all(|copy| self.copies[copy].first_request.is_some())
    }
}
