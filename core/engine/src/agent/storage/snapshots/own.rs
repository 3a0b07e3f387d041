//! Writes local snapshots of the store, and tracks which snapshots are on disk.

use crate::disk::file::FileOp;
use crate::id::Index;
use crate::raft::{Position, SnapshotMeta};
use crate::state::snapshot::{self, Encoder};
use crate::state::store::Store;

/// A local snapshot in progress. A clone of the store is written in chunks to a temporary file, and the file is renamed
/// once all chunks are on disk.
#[derive(Debug)]
pub(super) struct OwnSnapshot {
    position: Position,
    encoder: Encoder,
    bytes: u64,
    /// The log growth that triggered this snapshot.
    growth: Growth,
}

impl OwnSnapshot {
    pub(super) fn new(meta: &SnapshotMeta, store: Store, piece_bytes: usize, growth: Growth) -> Self {
        Self { position: meta.position, encoder: Encoder::new(meta, store, piece_bytes), bytes: 0, growth }
    }

    /// Consumes the snapshot and returns its clone of the store, so that the caller can dispose of it.
    pub(super) fn into_store(self) -> Store {
        self.encoder.into_store()
    }

    /// Returns how much the log grew between the previous snapshot and this one.
    pub(super) const fn growth(&self) -> Growth {
        self.growth
    }

    /// Returns the position of the last entry that the snapshot covers.
    pub(super) const fn position(&self) -> Position {
        self.position
    }

    /// Returns the number of bytes written so far.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the file operations that write the next chunk, or `None` after the last chunk.
    pub(super) fn next_ops(&mut self) -> Option<Vec<FileOp>> {
        let bytes = self.encoder.next_piece()?;
        let file = snapshot::UNFINISHED.to_owned();
        let mut ops = Vec::new();
        if self.bytes == 0 {
            // An earlier attempt may have left a temporary file.
            ops.push(FileOp::Remove { file: file.clone() });
        }
        let offset = self.bytes;
        self.bytes += bytes.len() as u64;
        ops.push(FileOp::Write { file, offset, bytes });
        Some(ops)
    }

    /// Returns whether the last chunk has been encoded.
    pub(super) fn is_finished(&self) -> bool {
        self.encoder.is_finished()
    }

    /// Returns the operation that renames the temporary file to its final name.
    ///
    /// Submit the operation only after all chunks are on disk, because recovery assumes that a file with the final name
    /// is complete. On a nearly full disk, one chunk can fail while a later chunk succeeds.
    pub(super) fn naming(&self) -> FileOp {
        FileOp::Rename { file: snapshot::UNFINISHED.to_owned(), to: snapshot::file_name(self.position) }
    }
}

/// The number and total size of the entries applied since the last snapshot started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Growth {
    pub(super) entries: u64,
    pub(super) bytes: u64,
    /// The largest size that the stored data had before one of these entries.
    pub(super) peak_stored: u64,
    /// Whether the log was too long to hold in memory at startup, so that the counts miss some of its entries.
    pub(super) is_overdue: bool,
}

impl Growth {
    /// Adds the growth of other entries.
    pub(super) fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.bytes += other.bytes;
        self.peak_stored = self.peak_stored.max(other.peak_stored);
        self.is_overdue |= other.is_overdue;
    }

    /// Returns whether so much data was deleted that a restart should not have to load it. `stored` is the current size
    /// of the data. The snapshot then costs at most two bytes for each deleted byte.
    pub(super) fn has_shrunk(self, options: &crate::config::Snapshots, stored: u64) -> bool {
        let deleted = self.peak_stored.saturating_sub(stored);
        deleted > (options.bytes / 8).max(stored / 2)
    }

    /// Returns whether the store has been large enough to shrink. This is cheaper than adding up its tables.
    pub(super) const fn may_have_shrunk(self, options: &crate::config::Snapshots) -> bool {
        self.peak_stored > options.bytes / 8
    }

    /// Returns whether the next snapshot is due; see [`crate::config::Snapshots`].
    pub(super) fn is_due(self, options: &crate::config::Snapshots, last_bytes: u64, has_history: bool) -> bool {
        let grown = self.entries >= options.entries || self.bytes >= options.bytes;
        // History makes a snapshot many times larger than the live data, so writing it would dominate a write's cost.
        let for_history = if has_history { last_bytes.saturating_mul(2).min(options.bytes) } else { 0 };
        self.is_overdue || grown && self.bytes >= for_history.max(last_bytes / 2)
    }
}

/// The snapshots on disk, newest first.
#[derive(Debug, Default)]
pub(super) struct OnDisk {
    files: Vec<(Position, u64)>,
    /// The retention boundary of the log on disk. All entries after this index must be kept.
    log_from: Index,
}

/// The number of snapshots to retain. If the newest snapshot is corrupt, the same state can be rebuilt from the
/// previous snapshot and the log. A server that is short of disk space retains only the newest.
const KEPT: usize = 2;

impl OnDisk {
    pub(super) fn new(files: Vec<(Position, u64)>) -> Self {
        Self { files, log_from: Index(0) }
    }

    /// Returns the newest snapshot's position and its size in bytes.
    pub(super) fn newest(&self) -> Option<(Position, u64)> {
        self.files.first().copied()
    }

    /// Returns the position and size of each snapshot.
    pub(super) fn files(&self) -> &[(Position, u64)] {
        &self.files
    }

    /// Returns whether the snapshot at `position` is retained.
    pub(super) fn holds(&self, position: Position) -> bool {
        self.files.iter().any(|(at, _)| *at == position)
    }

    /// Records a local snapshot that is now on disk. Returns the operations that remove the surplus snapshots.
    pub(super) fn add_own(&mut self, position: Position, bytes: u64) -> Vec<FileOp> {
        self.files.insert(0, (position, bytes));
        let gone = self.files.split_off(self.files.len().min(KEPT));
        if self.files.len() == KEPT {
            self.log_from = self.log_from.max(self.files[KEPT - 1].0.index);
        }
        removal(gone)
    }

    /// Records a received snapshot that is now on disk. Returns the operations that remove all other snapshots. Those
    /// snapshots are unusable, because the log entries between them and the new snapshot are missing.
    pub(super) fn add_received(&mut self, position: Position, bytes: u64) -> Vec<FileOp> {
        let gone = std::mem::replace(&mut self.files, vec![(position, bytes)]);
        self.log_from = position.index;
        removal(gone.into_iter().filter(|(at, _)| *at != position).collect())
    }

    /// Makes the log up to the newest snapshot obsolete. Returns the operations that remove the older snapshots.
    pub(super) fn keep_only_newest(&mut self) -> Vec<FileOp> {
        let Some((newest, _)) = self.newest() else { return Vec::new() };
        self.log_from = self.log_from.max(newest.index);
        removal(self.files.split_off(1))
    }

    /// Returns the total size of the snapshots.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns the index up to which the log on disk is obsolete.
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
    fn two_snapshots_and_the_log_after_the_older_one_are_kept() {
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
    fn large_snapshot_requires_proportional_log_growth() {
        let options = Snapshots { entries: 100, bytes: 1000, ..Snapshots::default() };
        let grown = |entries, bytes| Growth { entries, bytes, ..Growth::default() };
        assert!(!grown(99, 999).is_due(&options, 0, false));
        assert!(grown(100, 10).is_due(&options, 20, false));
        assert!(grown(1, 1000).is_due(&options, 2000, false));
        assert!(!grown(1000, 1000).is_due(&options, 2002, false));
    }

    #[test]
    fn history_delays_a_snapshot_up_to_the_size_threshold() {
        let options = Snapshots { entries: 100, bytes: 1000, ..Snapshots::default() };
        for (last_bytes, needed) in [(100, 200), (800, 1000), (4000, 2000)] {
            assert!(Growth { entries: 100, bytes: needed, ..Growth::default() }.is_due(&options, last_bytes, true));
            assert!(
                !Growth { entries: 100, bytes: needed - 1, ..Growth::default() }.is_due(&options, last_bytes, true)
            );
        }
    }

    #[test]
    fn deletion_must_be_large_in_bytes_and_in_proportion() {
        let options = Snapshots { bytes: 800, ..Snapshots::default() };
        let has_shrunk = |peak_stored, stored| Growth { peak_stored, ..Growth::default() }.has_shrunk(&options, stored);
        assert!(has_shrunk(101, 0) && !has_shrunk(100, 0));
        assert!(has_shrunk(3001, 2000) && !has_shrunk(3000, 2000));
        assert!(!has_shrunk(0, 5000));
    }
}
