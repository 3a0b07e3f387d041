//! Receives a snapshot from the leader and writes it to disk.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::disk::file::FileOp;
use crate::id::{JobId, PeerId, Term};
use crate::raft::{Piece, Position};
use crate::state::snapshot::{self, Damaged, Decoder, Snapshot};
use crate::state::store::image;

/// The maximum number of out-of-order chunks to buffer.
const MAX_EARLY: usize = 64;
/// The maximum total size of the buffered out-of-order chunks, in bytes.
const MAX_EARLY_BYTES: usize = 32 << 20;

/// An incoming snapshot transfer, which writes the chunks to a temporary file and decodes them into a new store.
#[derive(Debug)]
pub(super) struct Receiver {
    leader: PeerId,
    term: Term,
    transfer: u64,
    position: Position,
    /// The ID of the last file task that was submitted before this transfer started.
    since: JobId,
    decoder: Decoder,
    /// The number of the next expected chunk.
    next: u32,
    /// The chunks that arrived out of order, limited by [`MAX_EARLY`] and [`MAX_EARLY_BYTES`].
    early: BTreeMap<u32, Piece>,
    /// The number of chunks that are durable.
    durable: u32,
    bytes: u64,
    /// Whether the last chunk has been received.
    complete: bool,
    /// The decoded snapshot, once it is complete.
    snapshot: Option<Snapshot>,
}

/// The result of receiving a chunk.
pub(super) enum Received {
    /// The chunk was next in order. These operations write it to disk.
    New(Vec<FileOp>),
    /// The chunk was a duplicate or out of order. The caller acknowledges the current progress again.
    NotNext,
}

impl Receiver {
    pub(super) fn new(leader: PeerId, term: Term, chunk: &Piece, since: JobId, decoder: Decoder) -> Self {
        Self {
            leader,
            term,
            transfer: chunk.transfer,
            position: chunk.snapshot,
            since,
            decoder,
            next: 0,
            early: BTreeMap::new(),
            durable: 0,
            bytes: 0,
            complete: false,
            snapshot: None,
        }
    }

    /// Returns whether `chunk` belongs to an earlier snapshot transfer (`Less`), this transfer (`Equal`) or a later one
    /// (`Greater`). Returns `None` if the leader or the term differs. The caller ignores an earlier transfer and
    /// switches to a later one.
    pub(super) fn compare(&self, leader: PeerId, term: Term, chunk: &Piece) -> Option<Ordering> {
        let is_same = (self.leader, self.term) == (leader, term);
        is_same.then(|| (chunk.transfer, chunk.snapshot).cmp(&(self.transfer, self.position)))
    }

    /// Returns the number of the transfer.
    pub(super) const fn transfer(&self) -> u64 {
        self.transfer
    }

    /// Returns the number of a missing chunk. A chunk counts as missing only if a later chunk has arrived.
    pub(super) fn missing(&self) -> Option<u32> {
        (!self.early.is_empty()).then_some(self.next)
    }

    /// Returns whether the file task belongs to this transfer rather than an earlier one.
    pub(super) fn owns_task(&self, task: JobId) -> bool {
        task > self.since
    }

    /// Returns the number of the next expected chunk. All earlier chunks have been decoded.
    pub(super) const fn next(&self) -> u32 {
        self.next
    }

    /// Returns the position of the last entry that the snapshot covers.
    pub(super) const fn position(&self) -> Position {
        self.position
    }

    /// Returns the term in which the snapshot is being sent.
    pub(super) const fn term(&self) -> Term {
        self.term
    }

    /// Returns the leader that is sending the snapshot.
    pub(super) const fn leader(&self) -> PeerId {
        self.leader
    }

    /// Returns the number of chunks to acknowledge to the leader.
    ///
    /// The count never includes the last chunk. The follower reports that it has installed the snapshot instead, and
    /// that report can be lost. Because the last chunk stays unacknowledged, the leader keeps resending it until a
    /// report arrives.
    pub(super) const fn acknowledged(&self) -> u32 {
        if self.complete && self.durable == self.next { self.durable.saturating_sub(1) } else { self.durable }
    }

    /// Returns the number of bytes received so far.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Processes a chunk, along with any buffered chunks that directly follow it.
    pub(super) fn take(&mut self, chunk: Piece) -> Result<Received, Damaged> {
        if chunk.number != self.next || self.complete {
            self.keep_early(chunk);
            return Ok(Received::NotNext);
        }
        let mut ops = self.take_next(chunk)?;
        while let Some(chunk) = self.early.remove(&self.next).filter(|_| !self.complete) {
            ops.extend(self.take_next(chunk)?);
        }
        Ok(Received::New(ops))
    }

    fn keep_early(&mut self, chunk: Piece) {
        let bytes: usize = self.early.values().map(|chunk| chunk.bytes.len()).sum();
        let has_space = self.early.len() < MAX_EARLY && bytes + chunk.bytes.len() <= MAX_EARLY_BYTES;
        if chunk.number > self.next && !self.complete && has_space {
            self.early.insert(chunk.number, chunk);
        }
    }

    fn take_next(&mut self, chunk: Piece) -> Result<Vec<FileOp>, Damaged> {
        self.decoder.feed(&chunk.bytes)?;
        if chunk.last && !self.decoder.is_complete() {
            return Err(image::Damaged::CutShort { piece: chunk.number }.into());
        }
        let file = snapshot::RECEIVED.to_owned();
        let mut ops = Vec::new();
        if chunk.number == 0 {
            // An earlier attempt may have left a temporary file.
            ops.push(FileOp::Remove { file: file.clone() });
        }
        let offset = self.bytes;
        self.bytes += chunk.bytes.len() as u64;
        self.next += 1;
        self.complete = chunk.last;
        ops.push(FileOp::Write { file, offset, bytes: chunk.bytes });
        Ok(ops)
    }

    /// Records that all chunks before `next` are durable. Once the whole snapshot is durable and its position has been
    /// verified, returns the operation that renames the temporary file.
    ///
    /// The rename must not happen earlier, because recovery assumes that a file with the final name is complete.
    pub(super) fn written(&mut self, next: u32) -> Result<Option<FileOp>, String> {
        self.durable = next;
        if !self.complete || next != self.next {
            return Ok(None);
        }
        let snapshot = std::mem::take(&mut self.decoder).finish().map_err(|damaged| damaged.to_string())?;
        if snapshot.meta.position != self.position {
            return Err("the received snapshot has a different index or term than the leader announced".to_owned());
        }
        self.snapshot = Some(snapshot);
        let file = snapshot::RECEIVED.to_owned();
        Ok(Some(FileOp::Rename { file, to: snapshot::file_name(self.position) }))
    }

    /// Returns the decoded snapshot, or `None` if it is incomplete.
    pub(super) fn into_snapshot(self) -> Option<Snapshot> {
        self.snapshot
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Index;

    #[test]
    fn later_transfer_replaces_earlier_ones() {
        let snapshot = Position { index: Index(9), term: Term(3) };
        let chunk = |transfer| Piece { transfer, snapshot, number: 0, last: false, bytes: bytes::Bytes::new() };
        let leader = PeerId::numbered(2);
        let receiver = Receiver::new(leader, Term(3), &chunk(2), JobId(0), Decoder::new());
        let compare = |transfer| receiver.compare(leader, Term(3), &chunk(transfer));
        assert_eq!([1, 2, 3].map(compare), [Ordering::Less, Ordering::Equal, Ordering::Greater].map(Some));
        assert_eq!(receiver.compare(leader, Term(4), &chunk(2)), None, "each term counts anew");
    }
}
