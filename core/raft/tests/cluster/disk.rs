//! A test node's in-memory disk and its writes in progress.

use std::collections::VecDeque;

use lictor_base::id::{Index, WriteSeq};
use lictor_raft::{Entry, HardState, Position, SnapshotMeta};

/// A write in progress.
pub(crate) struct Write {
    pub(crate) seq: WriteSeq,
    pub(crate) hard_state: HardState,
    pub(crate) base: Option<Position>,
    pub(crate) entries: Vec<Entry>,
}

/// A snapshot, which consists of raft's metadata and the positions of all applied entries.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) applied: Vec<Position>,
}

#[derive(Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: Option<Snapshot>,
    /// The position just before the first stored entry.
    base: Position,
    log: Vec<Entry>,
    pub(crate) last_seq: WriteSeq,
    pub(crate) in_progress: VecDeque<Write>,
}

impl Disk {
    pub(crate) fn complete(&mut self, write: Write) {
        self.hard_state = write.hard_state;
        if let Some(base) = write.base {
            self.rebase(base);
        }
        if let Some(first) = write.entries.first() {
            self.log.retain(|entry| entry.index < first.index);
            let last = self.log.last().map_or(self.base, Entry::position);
            assert_eq!(first.index, last.index.next(), "a gap in the log on the disk, which ends at {last}");
        }
        self.log.extend(write.entries);
        self.last_seq = write.seq;
    }

    /// Discards the log entries up to and including the snapshot position `base`. If the log does not contain that
    /// position, discards all entries.
    fn rebase(&mut self, base: Position) {
        if base != self.base && !self.log.iter().any(|entry| entry.position() == base) {
            self.log.clear();
        }
        self.log.retain(|entry| entry.index > base.index);
        self.base = base;
    }

    /// Returns the entries that a node loads at startup. Entries that the snapshot covers are omitted.
    pub(crate) fn recover(&mut self) -> Vec<Entry> {
        if let Some(base) = self.snapshot.as_ref().map(|snapshot| snapshot.meta.position) {
            self.rebase(base);
        }
        self.log.clone()
    }

    /// Returns whether the entry at `position` would survive a crash.
    pub(crate) fn holds(&self, position: Position) -> bool {
        let snapshot = self.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.position.index);
        position.index <= snapshot || self.log.iter().any(|entry| entry.position() == position)
    }
}
