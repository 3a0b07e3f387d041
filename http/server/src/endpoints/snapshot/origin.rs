//! Checks the origin of an archive before any of it reaches the cluster.
//!
//! A leader of protocol 15 refuses another cluster's snapshot itself, and no earlier leader can restore a snapshot of
//! that protocol. For an earlier snapshot, this agent also applies the engine's rule to the cluster's current state.

use std::fs::File;
use std::io::{self, BufReader, Seek as _};
use std::sync::Arc;

use lictor_archive as archive;
use lictor_core::api::snapshot::Pieces;
use lictor_core::api::{Call, Error, ReadOptions};
use lictor_core::protocol::Protocol;
use lictor_core::store::Provenance;
use lictor_core::store::image::Scanner;
use tokio::task::spawn_blocking;

use super::{Limits, State, current_state, fetch, flatten, refused};
use crate::backend::Backend;
use crate::response::{self, HttpResponse};

/// Returns the verified archive `file`, rewound, unless it must not be restored. `confirmed` is the datacenter that the
/// operator expects as the archive's origin.
pub(super) async fn check(
    mut file: File,
    confirmed: Option<&str>,
    limits: &Limits,
    template: &Call,
    call: &Backend,
) -> Result<File, HttpResponse> {
    let unreadable = |error| refused(&archive::Error::Io(error));
    let is_confirmed = confirmed.is_some();
    let scanning = spawn_blocking(move || {
        let scan = scan_archive(&file, is_confirmed);
        file.rewind().map(|()| (file, scan))
    });
    let (file, Scan { snapshot, is_complete }) = flatten(scanning.await).map_err(unreadable)?;

    if let (Some(origin), Some(name)) = (&snapshot.origin, confirmed) {
        origin.check_name(name).map_err(|why| response::failed(&Error::Invalid(why)))?;
    }
    if is_complete && !is_confirmed {
        // A restore may be the repair of a state that exceeds the limit for archives.
        let unlimited = Limits { bytes: u64::MAX, ..limits.clone() };
        let state = current_state(template, &ReadOptions::default(), &unlimited, call).await?.value;
        let cluster = flatten(spawn_blocking(move || scan_state(&state)).await).map_err(unreadable)?;
        cluster.admit(&snapshot).map_err(|error| response::failed(&error))?;
    }
    Ok(file)
}

/// What has been read of an archive.
struct Scan {
    snapshot: Provenance,
    /// Whether the archive was read to its end. Otherwise, the leader judges it.
    is_complete: bool,
}

/// Reads as much of an archive as the check needs. The restore itself reports a damaged state.
fn scan_archive(file: &File, is_confirmed: bool) -> Scan {
    let mut scanner = Scanner::default();
    let read = archive::read(BufReader::new(file), u64::MAX, |chunk| {
        scanner.feed(chunk).map_err(|damaged| damaged.to_string())?;
        let has_enough = scanner.protocol().is_some_and(|protocol| is_confirmed || protocol >= Protocol::V15);
        if has_enough { Err("enough".to_owned()) } else { Ok(()) }
    });
    Scan { snapshot: scanner.finish(), is_complete: read.is_ok() }
}

fn scan_state(state: &State) -> io::Result<Provenance> {
    let chunks: Pieces = match state {
        State::Own(image) => image.pieces(),
        State::Fetched { size, file, .. } => Box::new(fetch::pieces(Arc::clone(file), *size)),
    };
    let mut scanner = Scanner::default();
    for chunk in chunks {
        scanner.feed(&chunk).map_err(io::Error::other)?;
    }
    Ok(scanner.finish())
}
