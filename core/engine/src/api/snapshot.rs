//! Saving and restoring the replicated state (`/v1/snapshot`).

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{ReadOptions, describe};
use crate::id::{Index, Term};

/// An operation on snapshots of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns a snapshot of the state. Any server can create one. Without `?stale`, a follower first requests the
    /// leader's index and waits until it has applied the log up to that index.
    Save {
        /// The consistency mode. The read never blocks.
        read: ReadOptions,
    },
    /// Downloads a snapshot in chunks, for client agents and remote datacenters. The leader keeps the snapshot as long
    /// as the download is active.
    Read {
        /// A unique ID for the download. The server takes the snapshot when the download's first chunk is requested.
        id: Uuid,
        /// The number of the requested chunk. Chunks must be requested in order, but the latest request may be
        /// repeated.
        number: u32,
        /// The consistency mode of the snapshot. The read never blocks.
        read: ReadOptions,
    },
    /// Performs one step of replacing the state with a snapshot. A restore takes several steps, because a snapshot can
    /// be larger than any message or log entry. The state does not change before the last step.
    Restore {
        /// A unique ID that distinguishes this restore from concurrent restores. If the ID belongs to the last
        /// completed restore, the step is a repeat and has no effect. An ID from [`conditional_id`] also prevents this
        /// restore from overwriting a newer restore, or another cluster's data. An ID from [`forced_id`] overrides the
        /// quota, and one from [`foreign_id`] accepts another cluster's snapshot.
        id: Uuid,
        /// The step to perform.
        step: Step,
    },
    /// Ends an unfinished download, so that it does not count towards the server's limit until it expires. The request
    /// also succeeds if the server does not know the download.
    Cancel {
        /// The ID of the download.
        id: Uuid,
        /// The consistency mode of the download, which selects the server. The request never blocks.
        read: ReadOptions,
    },
}

describe! {
    Request;
    "snapshot.save": Self::Save { read } =>
        kind: Read(Cluster, read), need: Manage, objects: [];
    "snapshot.read": Self::Read { read, .. } =>
        kind: Read(Cluster, read), need: Manage, objects: [];
    "snapshot.cancel": Self::Cancel { read, .. } =>
        kind: Read(Cluster, read), need: Manage, objects: [];
    "snapshot.restore": Self::Restore { .. } =>
        kind: Write, need: Manage, objects: [];
}

/// The mask that extracts the `generation` index from a conditional restore's ID. The index occupies the ID's lowest 62
/// bits. The two bits above them hold the UUID variant.
const GENERATION_MASK: u64 = (1 << 62) - 1;

/// Returns an ID for a conditional restore. Such a restore fails if another restore has completed after the index
/// `generation`. Ordinary writes do not make it fail. It also fails if another cluster's snapshot would replace data.
/// If the snapshot comes from another log, the indexes continue at the time of day (see [`Step::Rebuild`]).
///
/// Pass the index of any earlier read as `generation`. The index is embedded in the ID, so every step of the restore
/// carries it, even a delayed duplicate.
#[must_use]
pub fn conditional_id(generation: Index, random: u64) -> Uuid {
    let bytes = Uuid::from_u64_pair(random, generation.0.min(GENERATION_MASK)).into_bytes();
    uuid::Builder::from_custom_bytes(bytes).into_uuid()
}

/// Extracts the `generation` index that [`conditional_id`] embedded in a restore ID. Returns `None` if the ID was
/// created in another way.
pub(crate) fn generation_of(id: Uuid) -> Option<Index> {
    (id.get_version() == Some(uuid::Version::Custom)).then(|| Index(id.as_u64_pair().1 & GENERATION_MASK))
}

/// The first 32 bits of the ID of a forced restore.
const FORCED: u32 = u32::from_be_bytes(*b"FORC");

/// Returns an ID like [`conditional_id`], for a restore that is accepted even if it exceeds the
/// [quota](super::storage::Quota).
#[must_use]
pub fn forced_id(generation: Index, random: u32) -> Uuid {
    conditional_id(generation, u64::from(FORCED) << 32 | u64::from(random))
}

/// Returns whether a restore's ID comes from [`forced_id`].
pub(crate) fn is_forced(id: Uuid) -> bool {
    generation_of(id).is_some() && id.as_fields().0 == FORCED
}

/// The first 32 bits of the ID of a restore that accepts another cluster's snapshot.
const FOREIGN: u32 = u32::from_be_bytes(*b"FRGN");

/// The next 16 bits of the ID of a forced restore that also accepts another cluster's snapshot.
const FORCED_FOREIGN: u16 = u16::from_be_bytes(*b"FG");

/// Returns an ID like [`conditional_id`] or [`forced_id`], for a restore that may replace data with another cluster's
/// snapshot. The choice is part of the ID, so that every protocol version can carry it.
#[must_use]
pub fn foreign_id(generation: Index, random: u32, is_forced: bool) -> Uuid {
    let head = if is_forced {
        u64::from(FORCED) << 32 | u64::from(FORCED_FOREIGN) << 16 | u64::from(random & 0xffff)
    } else {
        u64::from(FOREIGN) << 32 | u64::from(random)
    };
    conditional_id(generation, head)
}

/// Returns whether the restore `id` may replace data with another cluster's snapshot.
#[must_use]
pub fn accepts_foreign(id: Uuid) -> bool {
    let (first, second, ..) = id.as_fields();
    let is_confirmed = first == FOREIGN || first == FORCED && second == FORCED_FOREIGN;
    is_confirmed || generation_of(id).is_none()
}

/// The start of the [`Error::Invalid`](super::Error::Invalid) that refuses another cluster's snapshot.
pub const FOREIGN_SNAPSHOT: &str = "refusing another cluster's snapshot";

/// The datacenter that saved a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The datacenter's name.
    pub datacenter: String,
    /// The datacenter's ID, unless its servers had not agreed on one yet.
    pub id: Option<Uuid>,
}

impl Origin {
    /// Checks the name that an operator has passed as `from-datacenter`.
    ///
    /// # Errors
    /// Fails if the snapshot comes from a datacenter with another name.
    pub fn check_name(&self, expected: &str) -> Result<(), String> {
        if self.datacenter.eq_ignore_ascii_case(expected) {
            return Ok(());
        }
        Err(format!(
            "{FOREIGN_SNAPSHOT}: it was saved by {self}, but from-datacenter is {expected:?}. Check the file name"
        ))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "datacenter {:?}", self.datacenter)?;
        self.id.map_or(Ok(()), |id| write!(f, " (ID {id})"))
    }
}

/// One step of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Adds the next chunk of the snapshot. Chunk 0 starts the restore and aborts any other restore in progress.
    Piece {
        /// The zero-based number of the chunk.
        number: u32,
        /// The chunk's data.
        bytes: Bytes,
    },
    /// Completes the restore. The snapshot replaces the state when this log entry is applied.
    Finish {
        /// The total number of chunks.
        pieces: u32,
    },
    /// Aborts the restore and discards its chunks.
    Abort,
    /// Completes the restore like `Finish`, and skips indexes. The leader proposes this step instead of `Finish` if the
    /// snapshot comes from another log. That log may have issued fencing tokens after the snapshot was saved.
    Rebuild {
        /// The total number of chunks.
        pieces: u32,
        /// The index that the restore's index must exceed: the leader's time of day in microseconds.
        min_index: Index,
    },
}

/// A chunk of a snapshot that another agent is downloading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The index of the last log entry in the snapshot.
    pub index: Index,
    /// The term of the last log entry in the snapshot.
    pub term: Term,
    /// The chunk's data. The concatenated chunks have the format described in [`crate::snapshot`].
    pub bytes: Bytes,
    /// Whether this is the last chunk.
    pub is_last: bool,
}

/// A lazily encoded snapshot of the state. Creating an image is cheap, and any thread may read its chunks.
#[derive(Clone)]
pub struct Image {
    /// The index of the last log entry in the snapshot.
    pub index: Index,
    /// The term of the last log entry in the snapshot.
    pub term: Term,
    pieces: Arc<dyn Fn() -> Pieces + Send + Sync>,
}

/// An iterator over the chunks of an image. The concatenated chunks have the format described in [`crate::snapshot`].
pub type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;

impl Image {
    /// Creates an image that ends with the entry at `index` and `term`. Each call to `pieces` must return a new
    /// iterator that starts at the first chunk.
    pub fn new(index: Index, term: Term, pieces: impl Fn() -> Pieces + Send + Sync + 'static) -> Self {
        Self { index, term, pieces: Arc::new(pieces) }
    }

    /// Returns an iterator over all chunks.
    pub fn pieces(&self) -> Pieces {
        (self.pieces)()
    }
}

/// Compares only the log positions, because two images at the same position are identical.
impl PartialEq for Image {
    fn eq(&self, other: &Self) -> bool {
        (self.index, self.term) == (other.index, other.term)
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Image({}@{})", self.index, self.term)
    }
}
