//! The leader task for key history. It decides whether commands must be stamped with their time and author, and it
//! prunes old versions.

use super::Leadership;
use crate::config::Config;
use crate::id::Index;
use crate::state::store::{Command, Store, history};
use crate::time::{Duration, Instant};

/// The minimum interval between two prune commands.
const PAUSE: Duration = Duration::from_millis(500);

/// The maximum time that the task sleeps before it reads the wall-clock time again.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);

/// The state of the leader's key history task.
#[derive(Debug, Default)]
pub(super) struct HistoryTask {
    /// Whether commands must be stamped with their time and author. This is true if key history is enabled, or if a
    /// pending log entry may enable it.
    is_stamping: bool,
    /// The log index of the most recent entry that enables history. Only entries from this term count.
    enabled_at: Index,
    /// The due time of the next prune command, as a monotonic instant and as wall-clock time.
    due: Option<(Instant, Duration)>,
    not_before: Instant,
}

impl HistoryTask {
    /// Reads the store after a batch, to decide whether writes need timestamps and when history must next be pruned.
    pub(super) fn observe(&mut self, now: Instant, config: &Config, store: &Store) {
        self.is_stamping = store.has_history() || store.index() < self.enabled_at;
        self.due = store.next_history_expiry().and_then(|expiry| {
            let time = config.time_of_day(now)?;
            let due = (now + expiry.saturating_sub(time).min(LONGEST_SLEEP)).max(self.not_before);
            Some((due, time + due.since(now)))
        });
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due.map(|(due, _)| due)
    }

    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        let (_, time) = self.due.take_if(|(due, _)| *due <= now)?;
        self.not_before = now + PAUSE;
        Some(history::Command::Prune { time }.into())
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
