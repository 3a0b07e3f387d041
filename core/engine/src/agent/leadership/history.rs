//! The leader task for key history. It decides whether commands must be stamped with their time and author, and it
//! prunes old versions.

use super::Leadership;
use super::key_expiry::KeyExpiry;
use crate::id::Index;
use crate::protocol::Protocol;
use crate::state::store::{Command, Store, history};
use crate::time::{Duration, Instant};

/// The minimum interval between two prune commands.
const PAUSE: Duration = Duration::from_millis(500);

/// The number of readings of the expiry clock per period of the shortest age limit. A version outlives its limit by
/// about two intervals at most.
const READINGS_PER_AGE_LIMIT: u32 = 64;

/// The maximum interval between two readings. A restart of all servers loses the time since the last reading.
const LONGEST_INTERVAL: Duration = Duration::from_secs(300);

/// The state of the leader's key history task.
#[derive(Debug, Default)]
pub(super) struct HistoryTask {
    /// Whether commands must be stamped with their time and author. This is true if key history is enabled, or if a
    /// pending log entry may enable it.
    is_stamping: bool,
    /// The log index of the most recent entry that enables history. Only entries from this term count.
    enabled_at: Index,
    /// Whether key history had nothing that could expire after the last batch.
    is_idle: bool,
    /// The start of the current interval. It is `None` for a new leader, which does not wait, so that frequent
    /// elections cannot stop the ageing.
    interval_start: Option<Instant>,
    /// The due time of the next command.
    due: Option<Instant>,
}

impl HistoryTask {
    /// Reads the store after a batch, to decide whether writes need timestamps and when history must next be pruned.
    /// `is_caught_up` is true once the leader has applied the entries of earlier terms.
    pub(super) fn observe(&mut self, now: Instant, store: &Store, is_caught_up: bool) {
        self.is_stamping = store.has_history() || store.index() < self.enabled_at;
        // The expiry clock, on which versions age, does not exist in the oldest protocols.
        if is_caught_up && store.protocol() >= Protocol::FLOOR {
            let ageing = store.history_ageing();
            self.due = ageing.map(|ageing| self.schedule(now, store, ageing));
            self.is_idle = ageing.is_none();
        }
    }

    fn schedule(&mut self, now: Instant, store: &Store, ageing: history::Ageing) -> Instant {
        if self.is_idle {
            self.interval_start = Some(now);
        }
        let after = |interval| self.interval_start.map_or(now, |start| start + interval);
        let has_backlog = ageing.deadline <= store.expiry_clock().time;
        let interval = (ageing.max_age / READINGS_PER_AGE_LIMIT).clamp(PAUSE, LONGEST_INTERVAL);
        after(if has_backlog { PAUSE } else { interval }).max(now)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn poll_command(&mut self, now: Instant, store: &Store, expiry: &mut KeyExpiry) -> Option<Command> {
        self.due.take_if(|due| *due <= now)?;
        self.interval_start = Some(now);
        Some(history::Command::Age { stamp: expiry.stamp(now)?, applied: store.visible_index() }.into())
    }
}

impl Leadership {
    /// Returns whether commands that may change keys must be stamped with their time and author.
    pub(in crate::agent) fn is_stamping(&self) -> bool {
        self.tasks.as_ref().is_some_and(|tasks| tasks.history.is_stamping)
    }

    /// Records that the log entry at `index` enables key history. From now on, the leader must stamp each command with
    /// its time and author, without waiting for that entry to be applied.
    pub(in crate::agent) fn note_history_enabled(&mut self, index: Index) {
        if let Some(tasks) = &mut self.tasks {
            (tasks.history.is_stamping, tasks.history.enabled_at) = (true, index);
        }
    }
}
