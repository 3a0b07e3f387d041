//! A snapshot of our own store on its way to the disk, and the snapshots that are there.

use crate::disk::file::FileOp;
use crate::id::Index;
use crate::raft::{Position, SnapshotMeta};
use crate::state::snapshot::{self, Encoder};
use crate::state::store::Store;

/// Writes a clone of the store, a piece at a time, into a draft that gets its name once all pieces are on the disk.
#[derive(Debug)]
pub(super) struct OwnSnapshot {
    position: Position,
    encoder: Encoder,
    bytes: u64,
    /// The growth of the log that made it due.
    growth: Growth,
}

impl OwnSnapshot {
    pub(super) fn new(meta: &SnapshotMeta, store: Store, piece_bytes: usize, growth: Growth) -> Self {
        Self { position: meta.position, encoder: Encoder::new(meta, store, piece_bytes), bytes: 0, growth }
    }

    /// Returns the clone of the store, which is not needed any more.
    pub(super) fn into_store(self) -> Store {
        self.encoder.into_store()
    }

    /// Returns the growth of the log that the snapshot covers.
    pub(super) const fn growth(&self) -> Growth {
        self.growth
    }

    /// Returns the entry that it ends with.
    pub(super) const fn position(&self) -> Position {
        self.position
    }

    /// Returns the number of bytes written so far.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the file operations for the next piece; `None` after the last one.
    pub(super) fn next_ops(&mut self) -> Option<Vec<FileOp>> {
        let bytes = self.encoder.next_piece()?;
        let file = snapshot::UNFINISHED.to_owned();
        let mut ops = Vec::new();
        if self.bytes == 0 {
            // An earlier attempt may have left a draft.
            ops.push(FileOp::Remove { file: file.clone() });
        }
        let offset = self.bytes;
        self.bytes += bytes.len() as u64;
        ops.push(FileOp::Write { file, offset, bytes });
        Some(ops)
    }

    /// Returns whether the last piece was asked for.
    pub(super) fn is_finished(&self) -> bool {
        self.encoder.is_finished()
    }

    /// Gives the draft its name. That must wait until all pieces are on the disk: where one of them found no room, the
    /// next one may well find some, and recovery trusts the name.
    pub(super) fn naming(&self) -> FileOp {
        FileOp::Rename { file: snapshot::UNFINISHED.to_owned(), to: snapshot::file_name(self.position) }
    }
}

/// The entries applied since the last snapshot began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Growth {
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

impl Growth {
    /// Forgets the snapshot that was begun `before`, as it does not come to its end: the next one is due for all that
    /// is not in any.
    pub(super) const fn take_back(&mut self, before: Self) {
        self.entries += before.entries;
        self.bytes += before.bytes;
    }

    /// Returns whether the next snapshot is due; see [`crate::config::Snapshots`].
    pub(super) const fn is_due(self, options: &crate::config::Snapshots, last_bytes: u64) -> bool {
        let grown = self.entries >= options.entries || self.bytes >= options.bytes;
        grown && self.bytes >= last_bytes / 2
    }
}

/// The snapshots on the disk, the newest first.
#[derive(Debug, Default)]
pub(super) struct OnDisk {
    files: Vec<(Position, u64)>,
    /// The disk's log still has all entries behind this one.
    log_from: Index,
}

/// The number of snapshots that are kept. If the newest is damaged, the one before and the log give the same state.
const KEPT: usize = 2;

impl OnDisk {
    pub(super) fn new(files: Vec<(Position, u64)>) -> Self {
        Self { files, log_from: Index(0) }
    }

    /// Returns the newest one, with its size in bytes.
    pub(super) fn newest(&self) -> Option<(Position, u64)> {
        self.files.first().copied()
    }

    /// Returns whether the snapshot at `position` is one of them.
    pub(super) fn holds(&self, position: Position) -> bool {
        self.files.iter().any(|(at, _)| *at == position)
    }

    /// Adds a snapshot of our own that is on the disk. Returns the removal of those that are too many.
    pub(super) fn add_own(&mut self, position: Position, bytes: u64) -> Vec<FileOp> {
        self.files.insert(0, (position, bytes));
        let gone = self.files.split_off(self.files.len().min(KEPT));
        if self.files.len() == KEPT {
            self.log_from = self.log_from.max(self.files[KEPT - 1].0.index);
        }
        removal(gone)
    }

    /// Adds a leader's snapshot that is on the disk. Returns the removal of the others, as nothing leads from them to
    /// it.
    pub(super) fn add_received(&mut self, position: Position, bytes: u64) -> Vec<FileOp> {
        let gone = std::mem::replace(&mut self.files, vec![(position, bytes)]);
        self.log_from = position.index;
        removal(gone.into_iter().filter(|(at, _)| *at != position).collect())
    }

    /// Returns the index up to which the log on the disk is obsolete.
    pub(super) const fn obsolete_log(&self) -> Index {
        self.log_from
    }
}

fn removal(gone: Vec<(Position, u64)>) -> Vec<FileOp> {
    gone.into_iter().map(|(position, _)| FileOp::Remove { file: snapshot::file_name(position) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Snapshots;
    use crate::id::Term;

    fn position(index: u64) -> Position {
        Position { index: Index(index), term: Term(1) }
    }

    #[test]
    fn two_snapshots_are_kept_and_the_log_from_the_older_one_on() {
        let mut on_disk = OnDisk::default();
        assert!(on_disk.add_own(position(10), 5).is_empty());
        assert_eq!(on_disk.obsolete_log(), Index(0), "the log alone leads to what an older snapshot would hold");
        assert!(on_disk.add_own(position(20), 5).is_empty());
        assert_eq!(on_disk.obsolete_log(), Index(10));
        assert_eq!(on_disk.add_own(position(30), 5), [FileOp::Remove { file: snapshot::file_name(position(10)) }]);
        assert_eq!((on_disk.obsolete_log(), on_disk.newest()), (Index(20), Some((position(30), 5))));
        assert_eq!(on_disk.add_received(position(90), 7).len(), 2);
        assert_eq!((on_disk.obsolete_log(), on_disk.newest()), (Index(90), Some((position(90), 7))));
    }

    #[test]
    fn a_large_snapshot_waits_for_a_large_log() {
        let options = Snapshots { entries: 100, bytes: 1000, ..Snapshots::default() };
        let grown = |entries, bytes| Growth { entries, bytes };
        assert!(!grown(99, 999).is_due(&options, 0));
        assert!(grown(100, 10).is_due(&options, 20));
        assert!(grown(1, 1000).is_due(&options, 2000));
        assert!(!grown(1000, 1000).is_due(&options, 2002));
    }
}
