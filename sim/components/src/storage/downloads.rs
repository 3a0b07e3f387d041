//! Tests chunked snapshot downloads from a single server. The test retries chunks, skips chunks, pauses, cancels, and
//! exceeds the limit on concurrent downloads.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::snapshot::{Piece, Request};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::error::Busy;
use lictor_core::raft::Position;
use lictor_core::rng::Rng;
use lictor_core::snapshot::Decoder;
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use crate::harness::cluster::{Cluster, Shape, TICK};
use crate::harness::{CheckOutcome, RngExt as _};

/// The maximum number of concurrent downloads.
const MOST: usize = 8;

/// The time after which an idle download is dropped.
const IDLE: Duration = Duration::from_secs(60);

/// A download that the server must remember.
#[derive(Debug, Default)]
struct Download {
    chunks: Vec<Bytes>,
    is_finished: bool,
    asked: Instant,
}

/// Updates the model for a chunk request. Returns the download that the chunk must come from, or the error that the
/// server must return.
fn admit(open: &mut BTreeMap<Uuid, Download>, id: Uuid, number: usize, now: Instant) -> Result<&mut Download, Error> {
    if number == 0 && !open.contains_key(&id) {
        if open.len() == MOST {
            let finished = open.iter().find(|(_, download)| download.is_finished).map(|(id, _)| *id);
            open.remove(&finished.ok_or(Error::Busy { what: Busy::Snapshots, limit: MOST as u64 })?);
        }
        open.insert(id, Download::default());
    }
    let download = open.get_mut(&id).ok_or(Error::SnapshotGone)?;
    download.asked = now;
    let served = download.chunks.len();
    if number + 1 == served || number == served && !download.is_finished {
        Ok(download)
    } else {
        Err(Error::SnapshotGone)
    }
}

/// Checks a chunk against the earlier chunks of its download.
fn record(download: &mut Download, number: usize, piece: &Piece) -> CheckOutcome {
    if number == download.chunks.len() {
        download.chunks.push(piece.bytes.clone());
    }
    let mut decoder = Decoder::new();
    let decoded = decoder.feed(&download.chunks.concat()).and_then(|()| decoder.finish());
    let found = decoded.ok().map(|snapshot| snapshot.meta.position);
    let expected = piece.is_last.then_some(Position { index: piece.index, term: piece.term });
    require!(
        found == expected && download.chunks[number] == piece.bytes,
        "downloads/chunk",
        "chunk {number} differs from its first copy, or completes the snapshot {found:?} instead of {expected:?}"
    );
    download.is_finished = piece.is_last;
    Ok(())
}

/// Sends random requests for chunks to a new server.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    let mut open = BTreeMap::<Uuid, Download>::new();
    let mut cancelled = BTreeSet::new();
    let mut started = 0;
    for _ in 0..120 {
        if rng.one_in(15) {
            cluster.skip(IDLE / 3);
            open.retain(|_, download| cluster.now < download.asked + IDLE);
        }
        let id = Uuid::from_u128(rng.between(1, 12).into());
        if rng.one_in(50) {
            cluster.must(0, Request::Cancel { id, read: ReadOptions::default() })?;
            open.remove(&id);
            cancelled.insert(id);
            exercised!("storage/downloads: cancelled");
        }
        let served = open.get(&id).map_or(0, |download| download.chunks.len());
        let number = (served + *rng.pick(&[0, 1, 1, 2, 2, 2, 3])).saturating_sub(2);
        let request = Request::Read { id, number: number as u32, read: ReadOptions::default() };
        let reply = cluster.try_call(0, request);
        let expected =
            if cancelled.contains(&id) { Err(Error::SnapshotGone) } else { admit(&mut open, id, number, cluster.now) };
        match (reply, expected) {
            (Some(Ok(Response::SnapshotPiece(read))), Ok(download)) => {
                started += usize::from(download.chunks.is_empty());
                record(download, number, &read.value)?;
                if download.is_finished {
                    exercised!("storage/downloads: complete");
                }
            }
            (Some(Err(found)), Err(expected)) if found == expected => {
                if found == Error::SnapshotGone {
                    exercised!("storage/downloads: gone");
                } else {
                    exercised!("storage/downloads: over the limit");
                }
            }
            (found, expected) => {
                let expected = expected.err();
                return Err(violation!(
                    "downloads/reply",
                    "the reply for chunk {number} after {served} chunks is {found:?}, expected the error {expected:?}"
                ));
            }
        }
        let ended = started - open.values().filter(|download| !download.is_finished).count();
        let discarded = cluster.discards.len();
        require!(discarded == ended, "downloads/released", "{ended} downloads released {discarded} stores");
    }

    // The server must wake up by itself to drop the next idle download. The offset avoids its periodic timers.
    cluster.skip(IDLE + Duration::from_nanos(rng.between(1, 999_999)));
    cluster.run(TICK);
    cluster.must(0, Request::Read { id: Uuid::nil(), number: 0, read: ReadOptions::default() })?;
    cluster.discards.clear();
    cluster.skip(IDLE - TICK);
    same!("downloads/timeout", cluster.discards.len(), 0, "the stores released before a download's timeout");
    cluster.run(TICK);
    same!("downloads/timeout", cluster.discards.len(), 1, "the stores released at a download's timeout");

    // A finished download expires too, although it has already released its store.
    let read = |number| Request::Read { id: Uuid::max(), number, read: ReadOptions::default() };
    let mut last = 0;
    while !matches!(cluster.must(0, read(last))?, Response::SnapshotPiece(piece) if piece.value.is_last) {
        last += 1;
    }
    cluster.skip(IDLE);
    cluster.run(TICK);
    same!("downloads/timeout", cluster.try_call(0, read(last)), Some(Err(Error::SnapshotGone)), "a late retry");
    Ok(())
}
