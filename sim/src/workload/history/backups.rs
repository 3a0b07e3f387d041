//! The operator of the `history` workload, which saves snapshot archives and later restores them.

use bytes::Bytes;
use lictor_core::api::snapshot::{Request, Step};
use lictor_core::api::{ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use uuid::Uuid;

use crate::check::history::KeyHistory;
use crate::kernel::rng::RngExt as _;

/// The size of the chunks in which an archive is uploaded.
const CHUNK_BYTES: usize = 8 << 10;

/// The maximum number of restores in a run. Key history survives only a limited number of restores.
const MAX_RESTORES: usize = 20;

#[derive(Debug)]
enum Task {
    Save { id: Uuid, number: u32, bytes: Vec<u8> },
    Restore { id: Uuid, number: u32, archive: Bytes },
}

/// The saved archives and the task in progress. Any failure ends the task.
#[derive(Debug, Default)]
pub(super) struct Backups {
    /// The archives, each with the log index at which it was saved.
    archives: Vec<(Index, Bytes)>,
    task: Option<Task>,
    restores: usize,
}

impl Backups {
    pub(super) const fn is_busy(&self) -> bool {
        self.task.is_some()
    }

    /// Starts a task that either saves a new archive or restores one of the three most recent archives.
    pub(super) fn start(&mut self, rng: &mut Rng, history: &mut KeyHistory) {
        let id = rng.uuid();
        self.task = Some(if self.archives.is_empty() || self.restores == MAX_RESTORES || rng.one_in(2) {
            Task::Save { id, number: 0, bytes: Vec::new() }
        } else {
            let (saved, archive) = rng.pick(&self.archives[self.archives.len().saturating_sub(3)..]).clone();
            history.expect_restore(id, saved);
            self.restores += 1;
            Task::Restore { id, number: 0, archive }
        });
    }

    /// Returns the next request of the task.
    pub(super) fn request(&self) -> Option<Request> {
        Some(match self.task.as_ref()? {
            Task::Save { id, number, .. } => Request::Read { id: *id, number: *number, read: ReadOptions::default() },
            Task::Restore { id, number, archive } => {
                let step = match archive.chunks(CHUNK_BYTES).nth(*number as usize) {
                    Some(chunk) => Step::Piece { number: *number, bytes: archive.slice_ref(chunk) },
                    None => Step::Finish { pieces: *number },
                };
                Request::Restore { id: *id, step }
            }
        })
    }

    /// Handles the response to the last request. `response` is `None` if that request failed. Returns whether a restore
    /// has completed.
    pub(super) fn advance(&mut self, response: Option<&Response>) -> bool {
        match (self.task.take(), response) {
            (Some(Task::Save { id, number, mut bytes }), Some(Response::SnapshotPiece(read))) => {
                bytes.extend_from_slice(&read.value.bytes);
                if read.value.is_last {
                    self.archives.push((read.value.index, bytes.into()));
                } else {
                    self.task = Some(Task::Save { id, number: number + 1, bytes });
                }
            }
            (Some(Task::Restore { id, number, archive }), Some(_)) => {
                if number as usize == archive.len().div_ceil(CHUNK_BYTES) {
                    return true;
                }
                self.task = Some(Task::Restore { id, number: number + 1, archive });
            }
            _ => {}
        }
        false
    }
}
