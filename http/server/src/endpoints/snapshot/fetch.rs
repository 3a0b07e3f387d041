//! Downloads a snapshot in chunks from the leader, for client agents and remote datacenters. The chunks are spooled to
//! an anonymous temporary file, and the response starts only when the download is complete.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lictor_api::SnapshotDownload;
use lictor_core::api::snapshot::Piece;
use lictor_core::api::{Call, Consistency, Error, Read, ReadOptions, Response};
use lictor_core::error::Busy;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Limits, SLOT_WAIT, State, flatten, random_id, refused, spawn_spooler, spool_failed};
use crate::backend::Backend;
use crate::response::{self, HttpResponse};
use lictor_archive as archive;

/// The maximum number of attempts. A download must restart after a leader change, because the new leader does not have the snapshot.
const ATTEMPTS: u32 = 3;

/// The delay between attempts while the leader is at its limit of downloads.
const BUSY_DELAY: Duration = Duration::from_millis(200);

/// The size of the chunks that are read from the file.
const CHUNK_BYTES: u64 = 256 << 10;

/// Downloads a snapshot of the state from the leader. The call `template` selects the datacenter.
///
/// `elsewhere` is the error with which the local agent reported that it does not store the state. If the client asked
/// for a stale read and there is no leader, the client receives that error.
pub(super) async fn fetch(
    template: &Call,
    read: &ReadOptions,
    elsewhere: Error,
    limits: &Limits,
    call: &Backend,
) -> Result<Read<State>, HttpResponse> {
    let is_stale = read.consistency == Consistency::Stale;
    let read = if is_stale { ReadOptions::default() } else { read.clone() };
    let wait_until = Instant::now() + SLOT_WAIT;
    let mut attempt = 1;
    loop {
        match copy(template, &read, limits, call).await {
            Err(Failure::Call(Error::SnapshotGone)) if attempt < ATTEMPTS => attempt += 1,
            Err(Failure::Call(Error::Busy { what: Busy::Snapshots, .. })) if Instant::now() < wait_until => {
                sleep(BUSY_DELAY).await;
            }
            Err(Failure::Call(Error::NoLeader)) if is_stale => return Err(response::failed(&elsewhere)),
            Err(Failure::Call(error)) => return Err(response::failed(&error)),
            Err(Failure::Response(response)) => return Err(response),
            Ok(state) => return Ok(state),
        }
    }
}

enum Failure {
    Call(Error),
    Response(HttpResponse),
}

/// A guard that frees the leader's slot if a download fails or its client disconnects.
struct CancelOnDrop<'a> {
    backend: &'a Backend,
    /// The cancellation, or `None` if the leader holds no unfinished download.
    cancel: Option<Call>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(cancel) = self.cancel.take()
            && let Ok(runtime) = Handle::try_current()
        {
            // If the call fails, the download expires.
            runtime.spawn(self.backend.call(cancel));
        }
    }
}

/// Returns whether the request for a first chunk has certainly not started a download.
const fn is_refusal(error: &Error) -> bool {
    matches!(error, Error::Busy { .. } | Error::PermissionDenied | Error::Lacks { .. } | Error::UnknownToken)
}

async fn copy(template: &Call, read: &ReadOptions, limits: &Limits, call: &Backend) -> Result<Read<State>, Failure> {
    let unreadable = |error: io::Error| Failure::Response(refused(&archive::Error::Io(error)));
    let mut download = SnapshotDownload::new(random_id().map_err(unreadable)?);
    let (sender, file) = spawn_spooler(limits.spool.clone());
    let cancel = Call { request: download.cancel(read.clone()).into(), ..template.clone() };
    let mut unfinished = CancelOnDrop { backend: call, cancel: Some(cancel) };
    let mut size = 0;
    let (meta, index, term) = loop {
        let request = download.request(read.clone());
        let piece = match call.call(Call { request: request.into(), ..template.clone() }).await {
            Ok(Response::SnapshotPiece(piece)) => piece,
            Err(error) => {
                if size == 0 && is_refusal(&error) {
                    unfinished.cancel = None;
                }
                return Err(Failure::Call(error));
            }
            reply => return Err(Failure::Response(response::unexpected(reply))),
        };
        download.accept(&piece.value).map_err(Failure::Call)?;
        let Read { meta, value: Piece { index, term, bytes, is_last } } = piece;
        if is_last {
            unfinished.cancel = None;
        }
        size += bytes.len() as u64;
        if size > limits.bytes {
            return Err(Failure::Response(refused(&archive::Error::TooLarge { limit: limits.bytes })));
        }
        // A closed queue means that writing the file failed. That error is returned below.
        if sender.send(bytes).await.is_err() || is_last {
            break (meta, index, term);
        }
    };
    drop(sender);
    let file = flatten(file.await).map_err(|error| Failure::Response(spool_failed(limits, &error)))?;
    Ok(Read { meta, value: State::Fetched { index, term, size, file: Arc::new(file) } })
}

/// Returns a file's content in chunks. The iterator ends early after a read error. The consumer detects this because
/// the total length is too short.
pub(super) fn pieces(file: Arc<File>, size: u64) -> impl Iterator<Item = Bytes> + Send {
    let mut at = 0;
    std::iter::from_fn(move || {
        let mut piece = vec![0; usize::try_from(CHUNK_BYTES.min(size - at)).unwrap_or(0)];
        if piece.is_empty() {
            return None;
        }
        if let Err(error) = file.read_exact_at(&mut piece, at) {
            warn!("http: cannot read the temporary file of a downloaded snapshot: {error}");
            return None;
        }
        at += piece.len() as u64;
        Some(Bytes::from(piece))
    })
}
