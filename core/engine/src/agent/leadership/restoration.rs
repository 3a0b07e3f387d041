//! The leader task that aborts stalled snapshot restores.
//!
//! A client uploads a snapshot in many steps, and may crash between two steps. If the restore were not aborted, the
//! uploaded chunks would stay in every server's memory.

use uuid::Uuid;

use crate::api::snapshot::Step;
use crate::id::Index;
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The maximum time between two steps of a restore.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The timer for the restore in progress.
#[derive(Debug, Default)]
pub(super) struct Restoration {
    seen: Option<(Uuid, Index)>,
    abort_at: Option<Instant>,
}

impl Restoration {
    /// Restarts the timer if the restore has made progress.
    pub(super) fn observe(&mut self, now: Instant, store: &Store) {
        let in_progress = store.restoring().map(|(id, _, touched)| (id, touched));
        if in_progress != self.seen {
            self.seen = in_progress;
            self.abort_at = in_progress.map(|_| now + TIMEOUT);
        }
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.abort_at
    }

    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.abort_at.take_if(|abort_at| *abort_at <= now)?;
        // If the command is lost, retry it after the same timeout.
        self.abort_at = Some(now + TIMEOUT);
        self.seen.map(|(id, _)| Command::Restore { id, step: Step::Abort })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::state::store::image::Encoder;

    fn step(store: &mut Store, index: u64, id: u128, number: u32) {
        let mut pieces = Encoder::new(bytes::Bytes::new(), Store::default(), 100);
        let bytes = (0..=number).filter_map(|_| pieces.next_piece()).last().unwrap();
        let step = Step::Piece { number, bytes };
        store.apply(Index(index), Command::Restore { id: Uuid::from_u128(id), step });
    }

    #[test]
    fn stalled_restore_is_aborted() {
        let (mut store, mut task) = (Store::default(), Restoration::default());
        task.observe(Instant::from_millis(0), &store);
        assert_eq!(task.poll_timeout(), None);
        step(&mut store, 1, 7, 0);
        task.observe(Instant::from_millis(0), &store);
        step(&mut store, 2, 7, 1);
        task.observe(Instant::from_millis(30_000), &store);
        assert_eq!(task.poll_command(Instant::from_millis(60_000)), None, "it went on meanwhile");
        let abort = Command::Restore { id: Uuid::from_u128(7), step: Step::Abort };
        assert_eq!(task.poll_command(Instant::from_millis(90_000)), Some(abort.clone()));
        store.apply(Index(3), abort);
        task.observe(Instant::from_millis(90_001), &store);
        assert_eq!(task.poll_timeout(), None);
    }
}
