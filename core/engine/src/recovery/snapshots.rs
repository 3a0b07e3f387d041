//! Selects the snapshot that recovery starts from, and the snapshots to remove.

use super::failure::SnapshotProblem;
use super::{Failure, Files, Recovered, remove};
use crate::disk::wal;
use crate::id::Index;
use crate::raft::Position;
use crate::state::snapshot::{self, Decoder, Snapshot};

/// The number of snapshots to keep on disk.
const KEPT: usize = 2;

/// The result of searching for the newest complete snapshot. The search reads the snapshots on disk from newest to
/// oldest, and stops at the first complete one.
#[derive(Debug, Default)]
pub(super) struct SnapshotScan {
    /// The position and size of the newest complete snapshot.
    file: Option<(Position, u64)>,
    /// The contents of that snapshot, advanced by any entries that recovery has applied.
    pub(super) snapshot: Option<Snapshot>,
    /// The corrupt snapshots that were skipped during the search for an intact one, newest first.
    damaged: Vec<(Position, SnapshotProblem)>,
    /// Older snapshots that were not read, newest first.
    unread: Vec<Position>,
}

/// Reads snapshots, newest first, until it finds a complete one.
pub(super) fn find<F: Files>(files: &mut F, newest_first: &[Position]) -> Result<SnapshotScan, Failure<F::Error>> {
    let mut found = SnapshotScan::default();
    for (n, position) in newest_first.iter().enumerate() {
        match read(files, *position)? {
            Ok(snapshot) => {
                found.file = Some((*position, snapshot.bytes));
                found.snapshot = Some(snapshot);
                found.unread = newest_first[n + 1..].to_vec();
                break;
            }
            Err(problem) => found.damaged.push((*position, problem)),
        }
    }
    Ok(found)
}

type Read = Result<Snapshot, SnapshotProblem>;

fn read<F: Files>(files: &mut F, position: Position) -> Result<Read, Failure<F::Error>> {
    let (mut decoder, mut problem) = (Decoder::new(), None);
    let mut take = |block: &[u8]| {
        if problem.is_none() {
            problem = decoder.feed(block).err();
        }
    };
    files.read(&snapshot::file_name(position), &mut take).map_err(Failure::Files)?;
    if let Some(problem) = problem {
        return Ok(Err(problem.into()));
    }
    Ok(match decoder.finish() {
        Ok(snapshot) if snapshot.meta.position == position => Ok(snapshot),
        Ok(snapshot) => Err(SnapshotProblem::Renamed(snapshot::file_name(snapshot.meta.position))),
        Err(problem) => Err(problem.into()),
    })
}

impl SnapshotScan {
    /// Returns whether there is any snapshot, complete or not.
    pub(super) fn is_any(&self) -> bool {
        self.file.is_some() || !self.damaged.is_empty()
    }

    /// Returns the position of the last entry whose effect is in [`snapshot`](Self::snapshot).
    pub(super) fn applied(&self) -> Option<Position> {
        self.snapshot.as_ref().map(|snapshot| snapshot.meta.position)
    }

    /// Returns the position of the newest complete snapshot.
    pub(super) fn position(&self) -> Option<Position> {
        self.file.map(|(position, _)| position)
    }

    /// Returns a `SnapshotDamaged` failure if the newest snapshot is corrupt, and `None` if it is intact or there is no
    /// snapshot. The caller reports the failure if data would be lost without that snapshot.
    pub(super) fn first_damaged<E>(&self) -> Option<Failure<E>> {
        let (position, problem) = self.damaged.first()?;
        Some(Failure::SnapshotDamaged { file: snapshot::file_name(*position), problem: problem.clone() })
    }

    /// Returns the failure to report when recovery finds no complete snapshot that covers the log through index
    /// `up_to`. `named` is the position of the required snapshot, if the log records that position.
    pub(super) fn refuse<E>(&self, up_to: Index, named: Option<Position>) -> Failure<E> {
        let missing = Failure::SnapshotMissing { file: named.map(snapshot::file_name), up_to };
        let reaches = self.damaged.iter().any(|(position, _)| position.index >= up_to);
        self.first_damaged().filter(|_| reaches).unwrap_or(missing)
    }

    /// Checks that the corrupt snapshots are safe to discard. The log must still contain the last entry that each of
    /// them covers. Otherwise this server could lose entries that it has acknowledged.
    pub(super) fn check_nothing_lost<E>(&self, log: &wal::Recovered) -> Result<(), Failure<E>> {
        let holds = |position: &Position| log.entries.iter().any(|entry| entry.position() == *position);
        if self.damaged.iter().all(|(position, _)| holds(position)) {
            return Ok(());
        }
        self.first_damaged().map_or(Ok(()), Err)
    }

    /// Records in `recovered` which snapshots to keep and which to remove, and adds a warning for each corrupt
    /// snapshot.
    pub(super) fn select<F: Files>(
        mut self,
        files: &mut F,
        recovered: &mut Recovered,
    ) -> Result<(), Failure<F::Error>> {
        for (position, problem) in &self.damaged {
            let older = match self.position() {
                Some(older) => format!("Recovering from the older snapshot {} and the log", snapshot::file_name(older)),
                None => "Recovering from the log alone".to_owned(),
            };
            let name = snapshot::file_name(*position);
            recovered.warnings.push(format!(
                "removing snapshot {name}, which is damaged ({problem}). {older}; nothing is lost. Check the disk"
            ));
        }
        let damaged = self.damaged.iter().map(|(position, _)| snapshot::file_name(*position)).collect();
        recovered.repairs.extend(remove(damaged));

        let obsolete = self.unread.split_off(self.unread.len().min(KEPT - 1));
        recovered.repairs.extend(remove(obsolete.into_iter().map(snapshot::file_name).collect()));
        recovered.kept.extend(self.file);
        for position in self.unread {
            let bytes = files.size(&snapshot::file_name(position)).map_err(Failure::Files)?;
            recovered.kept.push((position, bytes));
        }
        recovered.snapshot = self.snapshot;
        Ok(())
    }
}
