//! The leader's part in key history: deciding whether commands need stamps, and pruning by age.

use super::Leadership;
use crate::config::Config;
use crate::id::Index;
use crate::state::store::{Command, Store, history};
use crate::time::{Duration, Instant};

/// The shortest time between two prune commands.
const PAUSE: Duration = Duration::from_millis(500);

/// The longest sleep, after which the task reads the time of day again.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);

/// The leader's task.
#[derive(Debug, Default)]
pub(super) struct HistoryTask {
    /// Whether history is on, or an entry that is not applied yet may turn it on.
    is_stamping: bool,
    /// The log index of the last entry of this term that enables history.
    enabled_at: Index,
    /// The next prune command: when it is due, and the time of day at that instant.
    due: Option<(Instant, Duration)>,
    not_before: Instant,
}

impl HistoryTask {
    /// Updates the task from the store after a batch.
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
    /// Returns whether commands that may change keys need a stamp.
    pub(in crate::agent) fn is_stamping(&self) -> bool {
        self.tasks.as_ref().is_some_and(|tasks| tasks.history.is_stamping)
    }

    /// Records that the log entry at `index` enables history. The entries after it need stamps before it is applied.
    pub(in crate::agent) fn note_history_enabled(&mut self, index: Index) {
        if let Some(tasks) = &mut self.tasks {
            (tasks.history.is_stamping, tasks.history.enabled_at) = (true, index);
        }
    }
}
