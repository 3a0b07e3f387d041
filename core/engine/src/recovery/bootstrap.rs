//! The bootstrap file, which holds the state that a new cluster starts with.
//!
//! An operator's command writes the file into a data directory that has no log. The founder of the cluster stores that
//! state as the snapshot of the log's first entry, and the other servers receive it like any snapshot. The log therefore
//! has no position at which the store is empty. Each server deletes the file after its first log write.
//!
//! The file is an [image](mod@image) of the store, with a `Header` and `Conditions` as its metadata.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::snapshots::SnapshotScan;
use super::{Failure, FileNames, Files, LOG_MARK, Recovered, read_log};
use crate::disk::file::FileOp;
use crate::disk::state_file::{FOLDER, UNFINISHED};
use crate::id::{Index, Term, WriteSeq};
use crate::identity::{PROMISE_FILE, SnapshotId};
use crate::peers::wire;
use crate::raft::{Configuration, Position, SnapshotMeta};
use crate::state::snapshot::{self, Damaged, Snapshot};
use crate::state::store::{Store, image};

/// The path of the bootstrap file.
pub const FILE: &str = "agent/bootstrap";

/// The position of a log's first entry.
const FIRST: Position = Position { index: Index(1), term: Term(1) };

const CHUNK_BYTES: usize = 256 << 10;

/// The operator's choices for a bootstrap.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The ID of the lost cluster, whose client agents and remote datacenters shall accept the new cluster.
    pub datacenter_id: Option<Uuid>,
    /// An index that all new indexes must exceed, because clients have seen it since the snapshot was saved. Without it,
    /// the founder continues at its time of day in microseconds.
    pub min_index: Option<Index>,
    /// The name of the datacenter that saved the snapshot. A server of another datacenter refuses to start.
    pub datacenter: Option<String>,
    /// The ID of the datacenter that saved the snapshot. The new cluster regards its snapshots as its own.
    pub saved_by: Option<Uuid>,
    /// Whether the server founds a cluster of only itself, without a bootstrap setting. The permission ends with the
    /// file, so the server founds no second cluster after its data is lost.
    pub founds_alone: bool,
}

/// The reason why a data directory cannot be bootstrapped. No file has been changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal<E> {
    /// A file could not be read.
    #[error("{0}")]
    Files(E),
    /// The server has a log, or has promised to found a cluster.
    #[error(
        "the server already belongs to a Lictor cluster. To replace that cluster's data, use `lictor snapshot \
         restore`. To start over, run `lictor operator set-aside` on every server"
    )]
    HasCluster,
    /// The snapshot's index or [`Options::min_index`] leaves no space for later writes.
    #[error("the snapshot's index, including any increase, must be below 2^62")]
    IndexTooLarge,
}

/// The metadata in the bootstrap file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) snapshot: SnapshotId,
    pub(crate) datacenter: Option<Uuid>,
}

/// The metadata that follows the [`Header`]. Files of releases before 0.8.0 have the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Conditions {
    /// The name that the server's datacenter must have.
    pub(crate) datacenter: Option<String>,
    /// Whether the founder raises the index to its time of day.
    pub(crate) follows_clock: bool,
    /// Whether the server founds a cluster of only itself.
    pub(crate) founds_alone: bool,
}

/// Decodes the metadata of a bootstrap file.
fn decode_meta(meta: &[u8]) -> Option<(Header, Conditions)> {
    let (header, length) = wire::decode_prefix(meta).ok()?;
    let conditions = if length == meta.len() { Conditions::default() } else { wire::decode(&meta[length..]).ok()? };
    Some((header, conditions))
}

/// Returns the operations that write the bootstrap file, or replace an unused one. `saved` is the snapshot's store.
/// `checksum` identifies the snapshot, and must be the same on each server.
///
/// # Errors
/// Fails if the directory cannot be read or belongs to a cluster, or if an index is too large.
pub fn prepare<F: Files>(
    files: &mut F,
    mut saved: Store,
    checksum: u64,
    options: Options,
) -> Result<impl Iterator<Item = FileOp> + use<F>, Refusal<F::Error>> {
    let names = FileNames::of(files.names().map_err(Refusal::Files)?);
    if names.agent.contains(&format!("{FOLDER}{PROMISE_FILE}")) || has_log(files, &names).map_err(Refusal::Files)? {
        return Err(Refusal::HasCluster);
    }
    saved.add_ancestors(options.saved_by);
    let store = Store::bootstrapped(restore_id(checksum), saved, options.min_index.unwrap_or_default())
        .ok_or(Refusal::IndexTooLarge)?;
    let snapshot = SnapshotId { checksum, index: store.visible_index() };
    let header = Header { snapshot, datacenter: options.datacenter_id };
    let conditions = Conditions {
        datacenter: options.datacenter,
        follows_clock: options.min_index.is_none(),
        founds_alone: options.founds_alone,
    };
    let meta = [wire::encode(&header), wire::encode(&conditions)].concat();
    let mut encoder = image::Encoder::new(meta.into(), store, CHUNK_BYTES);
    let draft = || format!("{FILE}{UNFINISHED}");
    let mut size = 0;
    let writes = std::iter::from_fn(move || {
        let bytes = encoder.next_piece()?;
        let offset = size;
        size += bytes.len() as u64;
        Some(FileOp::Write { file: draft(), offset, bytes })
    });
    let rename = FileOp::Rename { file: draft(), to: FILE.to_owned() };
    Ok([FileOp::Remove { file: draft() }].into_iter().chain(writes).chain([rename]))
}

/// Returns the ID of the restore that a cluster's first entry stands for.
pub(crate) const fn restore_id(checksum: u64) -> Uuid {
    Uuid::from_u64_pair(0, checksum)
}

/// Returns the metadata of the snapshot with which `configuration` founds a cluster.
pub(crate) const fn first_snapshot(configuration: Configuration) -> SnapshotMeta {
    SnapshotMeta { position: FIRST, configuration, configuration_index: FIRST.index }
}

/// Returns whether the directory has a log, or the remains of one.
fn has_log<F: Files>(files: &mut F, names: &FileNames) -> Result<bool, F::Error> {
    if names.agent.contains(&format!("{FOLDER}{LOG_MARK}")) || names.snapshots.iter().any(|at| *at != FIRST) {
        return Ok(true);
    }
    match read_log(files, &names.segments, &mut SnapshotScan::default(), usize::MAX) {
        Ok((log, _)) => Ok(log.end.extent().seq > WriteSeq(0)),
        Err(Failure::Files(error)) => Err(error),
        Err(_) => Ok(true),
    }
}

/// Reads the bootstrap file, unless it is absent or already used. Returns its state, and records its header in
/// `recovered`. A used file is recorded without a header, so that the agent deletes it.
pub(super) fn read<F: Files>(
    files: &mut F,
    names: &mut FileNames,
    recovered: &mut Recovered,
) -> Result<Option<Snapshot>, Failure<F::Error>> {
    if !names.has_bootstrap {
        return Ok(None);
    }
    if has_log(files, names).map_err(Failure::Files)? {
        recovered.files.insert(FILE.to_owned(), Bytes::new());
        return Ok(None);
    }
    // A founder has crashed before its first log write. The next attempt may have other members.
    names.unfinished.extend(names.snapshots.drain(..).map(snapshot::file_name));

    let damaged = |problem: Damaged| Failure::SnapshotDamaged { file: FILE.to_owned(), problem: problem.into() };
    let mut decoder = image::Decoder::new();
    let mut fed = Ok(());
    let mut bytes = 0;
    let mut take = |block: &[u8]| {
        bytes += block.len() as u64;
        if fed.is_ok() {
            fed = decoder.feed(block);
        }
    };
    files.read(FILE, &mut take).map_err(Failure::Files)?;
    let (header, store) = fed.and_then(|()| decoder.finish()).map_err(|problem| damaged(problem.into()))?;
    if decode_meta(&header).is_none() || store.index() != FIRST.index {
        return Err(damaged(Damaged::Meta));
    }
    recovered.files.insert(FILE.to_owned(), header);
    Ok(Some(Snapshot { meta: first_snapshot(Configuration::default()), store, bytes }))
}

impl Recovered {
    /// Returns whether [`snapshot`](Self::snapshot) comes from the [bootstrap file](self), and precedes any log.
    #[must_use]
    pub fn awaits_bootstrap(&self) -> bool {
        self.files.get(FILE).is_some_and(|header| !header.is_empty())
    }

    /// Returns whether an unused bootstrap file lets the server [found a cluster alone](Options::founds_alone).
    #[must_use]
    pub fn founds_alone(&self) -> bool {
        self.files.get(FILE).and_then(|meta| decode_meta(meta)).is_some_and(|(_, conditions)| conditions.founds_alone)
    }

    /// Checks that a server of the datacenter `own` may use the bootstrap file.
    pub(super) fn check_bootstrap_datacenter(&self, own: &str) -> Result<(), String> {
        let saved_in = self.files.get(FILE).and_then(|meta| decode_meta(meta)?.1.datacenter);
        let Some(other) = saved_in.filter(|name| name != own) else { return Ok(()) };
        Err(format!(
            "{FILE} holds a snapshot of datacenter {other:?}, but this server's datacenter is {own:?}. Repeat `lictor \
             snapshot bootstrap` with the right file. To clone or rename a datacenter, add -from-datacenter={other}"
        ))
    }

    /// Takes the content of an unused bootstrap file.
    pub(crate) fn take_bootstrap(&mut self) -> Option<(Header, Conditions, Store)> {
        let (header, conditions) = decode_meta(self.files.get(FILE)?)?;
        Some((header, conditions, self.snapshot.take()?.store))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_format_is_stable() {
        let header = Header { snapshot: SnapshotId { checksum: 7, index: Index(9) }, datacenter: None };
        assert_eq!(decode_meta(&[7, 9, 0]), Some((header, Conditions::default())));
        let conditions = Conditions { datacenter: Some("a".to_owned()), follows_clock: true, founds_alone: true };
        assert_eq!(decode_meta(&[7, 9, 0, 1, 1, b'a', 1, 1]), Some((header, conditions)));
    }
}
