//! Snapshots: the store at one position of the log, with what Raft needs to continue from there.
//!
//! A snapshot is an [`image`](mod@image) of the store that contains Raft's [`SnapshotMeta`]. The very same bytes are
//! the file on a server's disk, what a leader sends to a follower that lags behind, and the archive of `GET
//! /v1/snapshot`.
//!
//! # Format
//!
//! | | |
//! |---|---|
//! | piece 0 | the [`SnapshotMeta`], encoded by [`wire`]; all values that the store has once |
//! | pieces 1 … n-1 | the rows of the store, each piece about as large as the writer was told |
//! | piece n | the number of pieces and rows, and a checksum of the pieces' checksums |
//!
//! Each piece begins with a header with the version, the piece's number, its length and its checksum; the page of
//! [`image`](mod@image) describes the bytes. So a snapshot that was truncated, damaged or put together from two is
//! always recognized, and nothing of it is ever used.
//!
//! # Files
//!
//! | name below the data directory | |
//! |---|---|
//! | `raft/snapshot-<index>-<term>` | a complete, durable snapshot; both numbers have 20 digits, so that names sort by age |
//! | `raft/snapshot.new` | a snapshot that is being written; worthless after a crash |
//! | `raft/snapshot.received` | a snapshot that is being received from the leader; worthless after a crash |

use bytes::Bytes;

use crate::api::snapshot::Image;
use crate::disk::file::FileName;
use crate::id::{Index, Term};
use crate::peers::wire;
use crate::protocol::Protocol;
use crate::raft::{Position, SnapshotMeta};
use crate::state::store::{Store, image};

/// The file of a snapshot that is being written.
pub const UNFINISHED: &str = "raft/snapshot.new";

/// The file of a snapshot that is being received from the leader.
pub const RECEIVED: &str = "raft/snapshot.received";

const PREFIX: &str = "raft/snapshot-";
const DIGITS: usize = 20;

/// Returns the file name of the snapshot that ends at a position of the log.
#[must_use]
pub fn file_name(position: Position) -> FileName {
    format!("{PREFIX}{:0DIGITS$}-{:0DIGITS$}", position.index.0, position.term.0)
}

/// Returns the position of the log at which the snapshot with this file name ends; `None` if the name is not that of a
/// snapshot.
#[must_use]
pub fn position_of(name: &str) -> Option<Position> {
    let (index, term) = name.strip_prefix(PREFIX)?.split_once('-')?;
    let number = |digits: &str| {
        (digits.len() == DIGITS && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok()).flatten()
    };
    Some(Position { index: Index(number(index)?), term: Term(number(term)?) })
}

/// The reason why a snapshot is unreadable. The text is for operators; the caller adds what was read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damaged {
    /// The bytes are no image of a store.
    #[error(transparent)]
    Image(#[from] image::Damaged),
    /// The bytes are an image of a store, but without a server's [`SnapshotMeta`].
    #[error("the snapshot does not record its log position; use another copy")]
    Meta,
    /// The store has not applied the part of the log that the snapshot claims to include.
    #[error("the snapshot claims to cover the log up to {claimed}, but its state is at {found}; use another copy")]
    Position {
        /// The index that the snapshot claims.
        claimed: Index,
        /// The index that its store has applied.
        found: Index,
    },
}

/// Encodes a snapshot piece by piece. A clone continues from the same piece and costs O(1).
#[derive(Clone, Debug)]
pub struct Encoder(image::Encoder);

impl Encoder {
    /// Returns an encoder for `store` with pieces of about `piece_bytes`. A single larger row makes a piece of its own.
    ///
    /// # Panics
    /// Panics if the store has not applied the log exactly up to `meta`'s position.
    #[must_use]
    pub fn new(meta: &SnapshotMeta, store: Store, piece_bytes: usize) -> Self {
        assert_eq!(meta.position.index, store.index(), "the snapshot's position must match the store's applied index");
        Self(image::Encoder::new(wire::encode(meta).into(), store, piece_bytes))
    }

    /// Returns the next piece; `None` after the last one.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        self.0.next_piece()
    }

    /// Returns the number of pieces so far, which is the number of the next one.
    #[must_use]
    pub fn pieces(&self) -> u32 {
        self.0.pieces()
    }

    /// Returns the store without encoding the rest.
    #[must_use]
    pub fn into_store(self) -> Store {
        self.0.into_store()
    }

    /// Returns whether the last piece was encoded.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl Iterator for Encoder {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.next_piece()
    }
}

/// A decoded snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The metadata for Raft.
    pub meta: SnapshotMeta,
    /// The replicated state.
    pub store: Store,
    /// The size of the snapshot in bytes.
    pub bytes: u64,
}

/// Decodes a snapshot, building its store along the way. Buffers one piece at most.
#[derive(Clone, Debug, Default)]
pub struct Decoder {
    image: image::Decoder,
    bytes: u64,
}

impl Decoder {
    /// Returns a decoder that has read nothing yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a decoder that refuses the snapshots of newer versions of the protocol than this one.
    #[must_use]
    pub fn knowing(protocol: Protocol) -> Self {
        let mut decoder = Self::new();
        decoder.image.limit(protocol);
        decoder
    }

    /// Reads the next bytes, which may be split anywhere.
    ///
    /// # Errors
    /// Fails if the bytes are no continuation of the snapshot; then all later calls fail too.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), Damaged> {
        self.bytes += bytes.len() as u64;
        Ok(self.image.feed(bytes)?)
    }

    /// Returns whether the last piece was read.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.image.is_complete()
    }

    /// Returns the number of pieces that were read, which is the number of the next one.
    #[must_use]
    pub fn pieces(&self) -> u32 {
        self.image.pieces()
    }

    /// Returns the number of bytes that were read.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the snapshot.
    ///
    /// # Errors
    /// Fails if bytes are missing or were rejected, or if metadata and store do not match.
    pub fn finish(self) -> Result<Snapshot, Damaged> {
        let (meta, store) = self.image.finish()?;
        let meta: SnapshotMeta = wire::decode(&meta).map_err(|_| Damaged::Meta)?;
        if meta.position.index != store.index() {
            return Err(Damaged::Position { claimed: meta.position.index, found: store.index() });
        }
        Ok(Snapshot { meta, store, bytes: self.bytes })
    }
}

/// Returns a snapshot for an operator to save. It costs nothing until its pieces are read.
///
/// # Panics
/// Panics if the store has not applied the log exactly up to `meta`'s position.
#[must_use]
pub fn image(meta: &SnapshotMeta, store: Store, piece_bytes: usize) -> Image {
    let Position { index, term } = meta.position;
    let encoder = Encoder::new(meta, store, piece_bytes);
    Image::new(index, term, move || Box::new(encoder.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Configuration;

    fn meta(index: u64) -> SnapshotMeta {
        let position = Position { index: Index(index), term: Term(3) };
        SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(1) }
    }

    #[test]
    fn snapshot_names_round_trip_and_sort_by_age() {
        let name = file_name(Position { index: Index(7), term: Term(3) });
        assert_eq!(name, "raft/snapshot-00000000000000000007-00000000000000000003");
        for (index, term) in [(0, 0), (10, 2), (u64::MAX, u64::MAX)] {
            let position = Position { index: Index(index), term: Term(term) };
            assert_eq!(position_of(&file_name(position)), Some(position));
        }
        assert!(file_name(Position { index: Index(10), term: Term(1) }) > name);
        for name in [
            UNFINISHED,
            RECEIVED,
            "raft/snapshot-7-3",
            "snapshot-00000000000000000007-00000000000000000003",
            "raft/snapshot-00000000000000000007-0000000000000000000x",
            "raft/snapshot-00000000000000000007-00000000000000000003-",
            "raft/snapshot-99999999999999999999-00000000000000000003",
        ] {
            assert_eq!(position_of(name), None, "{name}");
        }
    }

    #[test]
    fn snapshot_round_trips_with_metadata() {
        let mut store = Store::default();
        store.note_applied(Index(9));
        let mut decoder = Decoder::new();
        for piece in image(&meta(9), store.clone(), 1000).pieces() {
            decoder.feed(&piece).unwrap();
        }
        let (pieces, bytes) = (decoder.pieces(), decoder.bytes());
        let snapshot = decoder.finish().unwrap();
        assert_eq!((pieces, bytes), (2, snapshot.bytes));
        assert_eq!(snapshot.meta, meta(9));
        assert!(snapshot.store == store);
    }

    #[test]
    fn mismatched_metadata_is_rejected() {
        let decoded = |bytes: Vec<u8>| {
            let mut decoder = Decoder::new();
            image::Encoder::new(bytes.into(), Store::default(), 100)
                .try_for_each(|piece| decoder.feed(&piece))
                .unwrap();
            decoder.finish().unwrap_err()
        };
        assert_eq!(decoded(wire::encode(&meta(5))), Damaged::Position { claimed: Index(5), found: Index(0) });
        assert_eq!(decoded(vec![1, 2, 3]), Damaged::Meta);
    }

    #[test]
    #[should_panic(expected = "position must match")]
    fn encoder_panics_on_other_position() {
        drop(Encoder::new(&meta(5), Store::default(), 100));
    }
}
