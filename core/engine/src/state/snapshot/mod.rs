//! Snapshots: the store at one log position, with the metadata that raft needs to continue from there.
//!
//! A snapshot is an [`image`](mod@image) of the store that includes raft's [`SnapshotMeta`]. The same bytes are used
//! for the file on a server's disk, for the transfer from a leader to a lagging follower, and for the archive returned
//! by `GET /v1/snapshot`. In an archive, the [`Origin`] follows raft's metadata.
//!
//! # Format
//!
//! | chunk | contents |
//! |---|---|
//! | 0 | the [`SnapshotMeta`], encoded by [`wire`], and the store's singleton values |
//! | 1 … n-1 | the rows of the store, in chunks of approximately the configured size |
//! | n | the number of chunks and rows, and a checksum of the chunks' checksums |
//!
//! Each chunk starts with a header that contains the format version and the chunk's number, length and checksum.
//! [`image`](mod@image) describes the byte layout. The decoder therefore always detects a snapshot that is truncated,
//! corrupt or spliced from two snapshots. No part of such a snapshot is used.
//!
//! # Files
//!
//! | path in the data directory | contents |
//! |---|---|
//! | `raft/snapshot-<index>-<term>` | a complete, durable snapshot; both numbers have 20 digits, so that names sort by age |
//! | `raft/snapshot.new` | a snapshot that is being written; not used after a crash |
//! | `raft/snapshot.received` | a snapshot that is being received from the leader; not used after a crash |

use bytes::Bytes;

use crate::api::snapshot::{Image, Origin};
use crate::disk::file::FileName;
use crate::id::{Index, Term};
use crate::peers::wire;
use crate::protocol::Protocol;
use crate::raft::{Position, SnapshotMeta};
use crate::state::store::{Store, image};

/// The file name of a snapshot that is being written.
pub const UNFINISHED: &str = "raft/snapshot.new";

/// The file name of a snapshot that is being received from the leader.
pub const RECEIVED: &str = "raft/snapshot.received";

const PREFIX: &str = "raft/snapshot-";
const DIGITS: usize = 20;

/// Returns the file name of the snapshot that ends at this log position.
#[must_use]
pub fn file_name(position: Position) -> FileName {
    format!("{PREFIX}{:0DIGITS$}-{:0DIGITS$}", position.index.0, position.term.0)
}

/// Parses the log position from a snapshot's file name. Returns `None` for any other name.
#[must_use]
pub fn position_of(name: &str) -> Option<Position> {
    let (index, term) = name.strip_prefix(PREFIX)?.split_once('-')?;
    let number = |digits: &str| {
        (digits.len() == DIGITS && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok()).flatten()
    };
    Some(Position { index: Index(number(index)?), term: Term(number(term)?) })
}

/// Returns whether `bytes` can be the beginning of a snapshot.
pub(crate) fn is_beginning(bytes: &[u8]) -> bool {
    bytes.starts_with(&image::MAGIC)
}

/// The reason why a snapshot is unreadable. The message is meant for operators. The caller adds where the snapshot came
/// from.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damaged {
    /// The bytes are not a valid store image.
    #[error(transparent)]
    Image(#[from] image::Damaged),
    /// The bytes contain the store's data, but not the [`SnapshotMeta`] that gives the snapshot's log position.
    #[error("the snapshot does not record its log position; use another copy")]
    Meta,
    /// The store's applied index differs from the index in the snapshot's metadata.
    #[error("the snapshot's metadata specifies index {claimed}, but its data is at index {found}; use another copy")]
    Position {
        /// The index in the snapshot's metadata.
        claimed: Index,
        /// The applied index of the snapshot's store.
        found: Index,
    },
}

/// An encoder that produces a snapshot in chunks. Cloning is O(1), and a clone continues from the same chunk.
#[derive(Clone, Debug)]
pub struct Encoder(image::Encoder);

impl Encoder {
    /// Creates an encoder for `store` with chunks of about `piece_bytes`. A row that is larger than that gets a
    /// separate chunk.
    ///
    /// # Panics
    /// Panics if the store has not applied the log exactly up to `meta`'s position.
    #[must_use]
    pub fn new(meta: &SnapshotMeta, store: Store, piece_bytes: usize) -> Self {
        assert_eq!(meta.position.index, store.index(), "the snapshot's position must match the store's applied index");
        Self(image::Encoder::new(wire::encode(meta).into(), store, piece_bytes))
    }

    /// Creates an encoder like [`new`](Self::new), for an archive that records its origin.
    pub(crate) fn with_origin(meta: &SnapshotMeta, origin: &Origin, store: Store, piece_bytes: usize) -> Self {
        assert_eq!(meta.position.index, store.index(), "the snapshot's position must match the store's applied index");
        Self(image::Encoder::new([wire::encode(meta), wire::encode(origin)].concat().into(), store, piece_bytes))
    }

    /// Returns an image whose chunks are encoded lazily. `position` is that of the snapshot's last entry.
    pub(crate) fn into_image(self, position: Position) -> Image {
        Image::new(position.index, position.term, move || Box::new(self.clone()))
    }

    /// Returns the next chunk, or `None` after the last chunk.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        self.0.next_piece()
    }

    /// Returns the number of chunks encoded so far, which is also the number of the next chunk.
    #[must_use]
    pub fn pieces(&self) -> u32 {
        self.0.pieces()
    }

    /// Returns the store without encoding the remaining chunks.
    #[must_use]
    pub fn into_store(self) -> Store {
        self.0.into_store()
    }

    /// Takes the store out of an encoder that will encode no further chunk.
    pub(crate) fn take_store(&mut self) -> Store {
        self.0.take_store()
    }

    /// Returns whether the last chunk has been encoded.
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

/// A decoder that builds a snapshot's store incrementally. It buffers at most one chunk.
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

    /// Creates a decoder that rejects snapshots from protocol versions newer than `protocol`.
    #[must_use]
    pub fn knowing(protocol: Protocol) -> Self {
        let mut decoder = Self::new();
        decoder.image.limit(protocol);
        decoder
    }

    /// Makes the decoded store share its long values with `replaced` where they are equal, so that a server does not
    /// hold them twice while it receives a snapshot.
    pub(crate) fn sharing_with(mut self, replaced: &Store) -> Self {
        self.image.share_with(replaced);
        self
    }

    /// Decodes the next bytes of the snapshot. The input may be split at any offset.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid continuation of the snapshot. All later calls then fail too.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), Damaged> {
        self.bytes += bytes.len() as u64;
        Ok(self.image.feed(bytes)?)
    }

    /// Returns whether the last chunk has been read.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.image.is_complete()
    }

    /// Returns the number of chunks read so far, which is also the number of the next chunk.
    #[must_use]
    pub fn pieces(&self) -> u32 {
        self.image.pieces()
    }

    /// Returns the number of bytes read so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the snapshot.
    ///
    /// # Errors
    /// Fails if the snapshot is incomplete or invalid, or if its metadata does not match its store.
    pub fn finish(self) -> Result<Snapshot, Damaged> {
        let (bytes, store) = self.image.finish()?;
        let (meta, length) = wire::decode_prefix::<SnapshotMeta>(&bytes).map_err(|_| Damaged::Meta)?;
        let origin = &bytes[length..];
        if !origin.is_empty() && wire::decode_prefix::<Origin>(origin).is_err() {
            return Err(Damaged::Meta);
        }
        if meta.position.index != store.index() {
            return Err(Damaged::Position { claimed: meta.position.index, found: store.index() });
        }
        Ok(Snapshot { meta, store, bytes: self.bytes })
    }
}

/// Returns a snapshot that records no origin. The chunks are encoded lazily, as they are read.
///
/// # Panics
/// Panics if the store has not applied the log exactly up to `meta`'s position.
#[must_use]
pub fn image(meta: &SnapshotMeta, store: Store, piece_bytes: usize) -> Image {
    Encoder::new(meta, store, piece_bytes).into_image(meta.position)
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
    fn encoder_panics_on_mismatched_position() {
        drop(Encoder::new(&meta(5), Store::default(), 100));
    }
}
