//! Saving and restoring the replicated state (`/v1/snapshot`).

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::ReadOptions;
use crate::id::{Index, Term};

/// An operation on the replicated state as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns a copy of the state. Any server can make one: without `?stale`, a follower first asks the leader for its
    /// index, and waits until it has applied the log up to there.
    Save {
        /// The consistency; the read never blocks.
        read: ReadOptions,
    },
    /// Reads a copy of the state piece by piece, on an agent that has no state of its own, or of another datacenter. The leader
    /// keeps the copy as long as somebody reads it.
    Read {
        /// A new ID for each copy. The first piece with it makes the copy.
        id: Uuid,
        /// The number of the piece: the next one, or the last one again.
        number: u32,
        /// The consistency of the copy; the read never blocks.
        read: ReadOptions,
    },
    /// Replaces the state, in steps, as it may be larger than any message or log entry. Nothing changes before the last
    /// step.
    Restore {
        /// A new ID for each restoration, so that two cannot get mixed up. Steps of the one that was completed last change
        /// nothing. An ID from [`conditional_id`] also keeps the restore from following a newer one.
        id: Uuid,
        /// The step.
        step: Step,
    },
}

/// The bits of a conditional ID that hold its generation. The others are the variant of the UUID.
const GENERATION_MASK: u64 = (1 << 62) - 1;

/// Returns the ID of a restore that fails if another restore has completed after `generation`.
///
/// `generation` is the index of any read that the client has made. Ordinary writes do not affect the condition. It is part of the ID, so
/// every step and every late copy of a step carries it. Servers ignore the condition until protocol 10 is in force.
#[must_use]
pub fn conditional_id(generation: Index, random: u64) -> Uuid {
    let bytes = Uuid::from_u64_pair(random, generation.0.min(GENERATION_MASK)).into_bytes();
    uuid::Builder::from_custom_bytes(bytes).into_uuid()
}

/// Returns the generation in an ID from [`conditional_id`].
pub(crate) fn generation_of(id: Uuid) -> Option<Index> {
    (id.get_version() == Some(uuid::Version::Custom)).then(|| Index(id.as_u64_pair().1 & GENERATION_MASK))
}

/// One step of a restoration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Adds the next piece of the image. Pieces are numbered from 0. The first one starts the restoration and ends any
    /// other.
    Piece {
        /// The piece's number.
        number: u32,
        /// The bytes, as the image had them.
        bytes: Bytes,
    },
    /// Completes the restoration: from this log entry on, the state is that of the image.
    Finish {
        /// The total number of pieces.
        pieces: u32,
    },
    /// Aborts the restoration: its pieces can be dropped.
    Abort,
}

/// A piece of a copy that another agent reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The index of the last log entry in the copy.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The bytes. All pieces together have the format of [`crate::snapshot`].
    pub bytes: Bytes,
    /// Whether no other follows.
    pub is_last: bool,
}

/// A copy of the state. It costs nothing until its pieces are read, which any thread may do.
#[derive(Clone)]
pub struct Image {
    /// The index of the last log entry in the copy.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    pieces: Arc<dyn Fn() -> Pieces + Send + Sync>,
}

/// The pieces of an image in order. Their concatenation has the format of [`crate::snapshot`].
pub type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;

impl Image {
    /// Returns a copy that ends with the entry at `index` of `term`. Each call of `pieces` starts to read it anew.
    pub fn new(index: Index, term: Term, pieces: impl Fn() -> Pieces + Send + Sync + 'static) -> Self {
        Self { index, term, pieces: Arc::new(pieces) }
    }

    /// Returns the pieces, from the first on.
    #[must_use]
    pub fn pieces(&self) -> Pieces {
        (self.pieces)()
    }
}

/// Compares the positions: two images of one position of one log are the same.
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
