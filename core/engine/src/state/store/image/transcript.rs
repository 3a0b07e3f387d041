//! Remembers the bytes that a decoder has read, without holding the image beside the decoded store.
//!
//! A restore must be able to repeat its uploaded bytes, because raft snapshots include them. Keeping them all would make
//! a server hold the data three times: as the current store, as the decoded store and as bytes. The default quota leaves
//! room for only two. A chunk is therefore dropped if encoding the decoded rows gives exactly the same bytes.

use std::ops::Range;

use bytes::Bytes;
use imbl::OrdMap;

use super::encoder::{Next, chunk_of_table};
use super::frame::HEADER_BYTES;
use super::row::Row;
use crate::api::kv::Key;
use crate::state::store::Store;
use crate::state::store::catalog::Name;

/// The size of the largest chunk that may be dropped. Reading any part of a dropped chunk encodes all of it.
const MAX_DROPPED_BYTES: usize = 4 << 20;

/// The complete chunks of an image that is being decoded.
#[derive(Clone, Debug, Default)]
pub(super) struct Transcript {
    /// The chunks by their offset in the image.
    chunks: OrdMap<u64, Recorded>,
    /// The total length of the chunks.
    len: u64,
    /// The total length of the chunks that are kept as bytes.
    kept_bytes: u64,
    /// The position after the last row, if later chunks of that row's table may be dropped.
    next: Option<Next>,
}

#[derive(Clone, Debug)]
enum Recorded {
    Kept(Bytes),
    /// A chunk that holds the rows of one table, starting at `next`.
    Dropped {
        next: Next,
        number: u32,
        len: usize,
        checksum: u32,
    },
}

/// Returns the position after a row of a table that can be large. Later rows of the image must not change how the rows
/// of these tables are encoded.
pub(super) fn position_after(row: &Row<'_>) -> Option<Next> {
    let path = |node: &str, id: &str| Some((Name::of(node), Name::of(id)));
    Some(match row {
        Row::Session { session } => Next::Sessions(Some(session.id)),
        Row::Entry { entry } => Next::Entries(Some(Key::copy_from_slice(entry.key))),
        Row::Node { node } => Next::Nodes(Some(Name::of(&node.name))),
        Row::Service { service } => Next::Services(path(&service.node, &service.id)),
        Row::Check { check } => Next::Checks(path(&check.node, &check.id)),
        Row::CheckDefinition { node, id, .. } => Next::CheckDefinitions(path(node, id)),
        Row::ServiceDetails { node, id, .. } => Next::ServiceDetails(path(node, id)),
        Row::Query { query } => Next::Queries(Some(query.id)),
        Row::Token { token } => Next::Tokens(Some(token.id.clone())),
        Row::Policy { policy } => Next::Policies(Some(policy.id)),
        Row::Role { role } => Next::Roles(Some(role.id)),
        Row::HistoryChange { key, event, .. } => Next::HistoryChanges(Some((Key::copy_from_slice(key), event.index))),
        _ => return None,
    })
}

impl Transcript {
    /// Records the chunk `number`, whose rows have just been added to `store`. `end` is the [position](position_after)
    /// after its last row.
    pub(super) fn push(&mut self, store: &Store, number: u32, chunk: &[u8], end: Option<Next>) {
        let len = chunk.len();
        let start = std::mem::replace(&mut self.next, end).filter(|_| len <= MAX_DROPPED_BYTES);
        let dropped = start.and_then(|next| {
            let (encoded, checksum) = chunk_of_table(store, &next, number, len - HEADER_BYTES);
            (encoded == chunk).then_some(Recorded::Dropped { next, number, len, checksum })
        });

        let recorded = dropped.unwrap_or_else(|| {
            self.kept_bytes += len as u64;
            Recorded::Kept(Bytes::copy_from_slice(chunk))
        });
        self.chunks.insert(self.len, recorded);
        self.len += len as u64;
    }

    /// Returns the total length of the chunks that are kept as bytes.
    pub(super) const fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    /// Returns a range of the image. `store` is the decoded store, and `tail` holds the bytes after the last complete
    /// chunk.
    pub(super) fn read(&self, store: &Store, tail: &[u8], range: Range<u64>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        let mut copy_overlap = |offset: u64, chunk: &[u8]| {
            let within = |position: u64| position.saturating_sub(offset).min(chunk.len() as u64) as usize;
            bytes.extend_from_slice(&chunk[within(range.start)..within(range.end)]);
        };

        let first = self.chunks.get_prev(&range.start).map_or(0, |(offset, _)| *offset);
        for (offset, recorded) in self.chunks.range(first..range.end) {
            match recorded {
                Recorded::Kept(chunk) => copy_overlap(*offset, chunk),
                Recorded::Dropped { next, number, len, checksum } => {
                    let (chunk, found) = chunk_of_table(store, next, *number, len - HEADER_BYTES);
                    assert_eq!(found, *checksum, "the rows of chunk {number} of a restore have changed");
                    copy_overlap(*offset, &chunk);
                }
            }
        }
        copy_overlap(self.len, tail);
        bytes
    }
}
