//! Downloads and uploads snapshot images chunk by chunk, for the workloads that save and restore them.

use bytes::Bytes;
use lictor_api::SnapshotDownload;
use lictor_core::api::snapshot::{self, Request};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use uuid::Uuid;

use super::client::Step;
use crate::check::restores;
use crate::check::snapshot::check_image;
use crate::world::kernel::{Answer, Phase, World};

/// The number of chunks beyond which an upload uses larger chunks, so that it finishes between two faults.
const MAX_CHUNKS: usize = 30;
/// The shortest time between two restores, in which the other workloads make progress.
const RESTORE_INTERVAL: Duration = Duration::from_secs(4);

/// Returns whether an operator may start a restore. Restores end with the faults, so that liveness can be checked.
pub(super) fn may_restore(world: &World) -> bool {
    let last = world.record.model.restores().last().map(|index| world.record.committed_at(*index));
    world.phase() == Phase::Faults && last.is_none_or(|last| last + RESTORE_INTERVAL <= world.now())
}

/// A download or an upload in progress.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    pub(super) id: Uuid,
    /// The number of the next chunk.
    pub(super) next: u32,
    chunks: Vec<Bytes>,
    /// A download, with the highest index that clients had seen at its start.
    download: Option<(SnapshotDownload, Index)>,
}

/// The result of one step of a [`Transfer`].
#[derive(Debug)]
pub(super) enum Progress {
    /// The transfer continues with the next chunk.
    Next(Transfer),
    /// The step of an upload failed or has an unknown outcome. Steps are idempotent, so it can be sent again.
    Retry(Transfer),
    Saved(Bytes),
    Restored,
    /// A download failed, another restore has displaced an upload, or the leader has refused another cluster's image.
    Interrupted,
    /// The servers rejected the image with this text.
    Malformed(String),
}

impl Transfer {
    pub(super) fn save(rng: &mut Rng, world: &World) -> Self {
        let id = rng.uuid();
        let download = Some((SnapshotDownload::new(id), world.record.reads.highest()));
        Self { id, next: 0, chunks: Vec::new(), download }
    }

    pub(super) fn restore(id: Uuid, image: &Bytes, chunk_bytes: usize) -> Self {
        let chunks = image.chunks(chunk_bytes.max(image.len() / MAX_CHUNKS + 1));
        Self { id, next: 0, chunks: chunks.map(|chunk| image.slice_ref(chunk)).collect(), download: None }
    }

    pub(super) const fn is_restore(&self) -> bool {
        self.download.is_none()
    }

    /// Returns the next call.
    pub(super) fn step(&self) -> Step {
        let Self { id, next: number, .. } = *self;
        let request = match (&self.download, self.chunks.get(number as usize).cloned()) {
            (Some((download, _)), _) => download.request(ReadOptions::default()),
            (None, Some(bytes)) => Request::Restore { id, step: snapshot::Step::Piece { number, bytes } },
            (None, None) => Request::Restore { id, step: snapshot::Step::Finish { pieces: number } },
        };
        Step::new(request).direct()
    }

    /// Handles the answer to [`Self::step`]. Fails if a downloaded image does not match the model.
    pub(super) fn advance(mut self, world: &World, answer: Answer) -> Result<Progress, String> {
        match (&mut self.download, answer) {
            (Some((download, floor)), Answer::Reply(Ok(Response::SnapshotPiece(read)))) => {
                if download.accept(&read.value).is_err() {
                    return Ok(Progress::Interrupted);
                }
                self.chunks.push(read.value.bytes);
                if read.value.is_last {
                    let image = self.chunks.concat();
                    check_image(&image, *floor, &world.record.model)?;
                    return Ok(Progress::Saved(image.into()));
                }
            }
            (None, Answer::Reply(Err(Error::Invalid(why)))) if why.starts_with(snapshot::FOREIGN_SNAPSHOT) => {
                restores::check_refused(self.id, &self.chunks)?;
                return Ok(Progress::Interrupted);
            }
            (Some(_), _) | (_, Answer::Reply(Err(Error::RestoreInterrupted | Error::Invalid(_)))) => {
                return Ok(Progress::Interrupted);
            }
            (_, Answer::Reply(Ok(_))) if self.next as usize == self.chunks.len() => {
                restores::check_restored(world, self.id, &self.chunks)?;
                return Ok(Progress::Restored);
            }
            (_, Answer::Reply(Ok(_))) => {}
            (_, Answer::Reply(Err(Error::MalformedImage(why)))) => return Ok(Progress::Malformed(why)),
            _ => return Ok(Progress::Retry(self)),
        }
        self.next += 1;
        Ok(Progress::Next(self))
    }
}
