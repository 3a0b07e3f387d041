//! A leader's snapshot on its way to our disk.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::disk::file::FileOp;
use crate::id::{JobId, PeerId, Term};
use crate::protocol::Protocol;
use crate::raft::{Piece, Position};
use crate::state::snapshot::{self, Damaged, Decoder, Snapshot};
use crate::state::store::image;

/// The most pieces that wait for one that is missing, …
const MAX_EARLY: usize = 64;
/// … and the most bytes of them.
const MAX_EARLY_BYTES: usize = 32 << 20;

/// The receiver of a snapshot, which writes its pieces to a draft and decodes them into a new store.
#[derive(Debug)]
pub(super) struct Receiver {
    leader: PeerId,
    term: Term,
    transfer: u64,
    position: Position,
    /// The last file task of earlier attempts.
    since: JobId,
    decoder: Decoder,
    /// The next piece.
    next: u32,
    /// Pieces that arrived although one before them has not: at most [`MAX_EARLY`], of at most [`MAX_EARLY_BYTES`].
    early: BTreeMap<u32, Piece>,
    /// All pieces before this one are durable.
    durable: u32,
    bytes: u64,
    /// The last piece has come.
    complete: bool,
    /// The decoded snapshot, once it is complete.
    snapshot: Option<Snapshot>,
}

/// The result of receiving a piece.
pub(super) enum Received {
    /// It is the next one, and written by these changes.
    New(Vec<FileOp>),
    /// It is a duplicate or out of order, and the progress is acknowledged again.
    NotNext,
}

impl Receiver {
    pub(super) fn new(leader: PeerId, term: Term, piece: &Piece, since: JobId, knows: Protocol) -> Self {
        Self {
            leader,
            term,
            transfer: piece.transfer,
            position: piece.snapshot,
            since,
            decoder: Decoder::knowing(knows),
            next: 0,
            early: BTreeMap::new(),
            durable: 0,
            bytes: 0,
            complete: false,
            snapshot: None,
        }
    }

    /// Returns how a transfer relates to this one, if both are of the same leader and term: a later one takes its
    /// place, of an earlier one nothing counts any more.
    pub(super) fn compare(&self, leader: PeerId, term: Term, piece: &Piece) -> Option<Ordering> {
        let is_same = (self.leader, self.term) == (leader, term);
        is_same.then(|| (piece.transfer, piece.snapshot).cmp(&(self.transfer, self.position)))
    }

    /// Returns the number of the transfer.
    pub(super) const fn transfer(&self) -> u64 {
        self.transfer
    }

    /// Returns the piece that has not arrived although a later one has.
    pub(super) fn missing(&self) -> Option<u32> {
        (!self.early.is_empty()).then_some(self.next)
    }

    /// Returns whether this change of a file was for a piece of this very attempt.
    pub(super) fn has_begun(&self, task: JobId) -> bool {
        task > self.since
    }

    /// Returns the number of the next piece: all before it are decoded.
    pub(super) const fn next(&self) -> u32 {
        self.next
    }

    /// Returns the entry that it ends with.
    pub(super) const fn position(&self) -> Position {
        self.position
    }

    /// Returns the term in which it comes.
    pub(super) const fn term(&self) -> Term {
        self.term
    }

    /// Returns the sender.
    pub(super) const fn leader(&self) -> PeerId {
        self.leader
    }

    /// Returns the piece before which the leader need not send any again. The last one is never among them: the
    /// leader sends it until it hears that the snapshot is installed, for that word, too, may get lost.
    pub(super) const fn acknowledged(&self) -> u32 {
        if self.complete && self.durable == self.next { self.durable.saturating_sub(1) } else { self.durable }
    }

    /// Returns the number of bytes received so far.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Takes a piece, and those that arrived before it and follow it.
    pub(super) fn take(&mut self, piece: Piece) -> Result<Received, Damaged> {
        if piece.number != self.next || self.complete {
            self.keep_early(piece);
            return Ok(Received::NotNext);
        }
        let mut ops = self.take_next(piece)?;
        while let Some(piece) = self.early.remove(&self.next).filter(|_| !self.complete) {
            ops.extend(self.take_next(piece)?);
        }
        Ok(Received::New(ops))
    }

    fn keep_early(&mut self, piece: Piece) {
        let bytes: usize = self.early.values().map(|piece| piece.bytes.len()).sum();
        let has_room = self.early.len() < MAX_EARLY && bytes + piece.bytes.len() <= MAX_EARLY_BYTES;
        if piece.number > self.next && !self.complete && has_room {
            self.early.insert(piece.number, piece);
        }
    }

    fn take_next(&mut self, piece: Piece) -> Result<Vec<FileOp>, Damaged> {
        self.decoder.feed(&piece.bytes)?;
        if piece.last && !self.decoder.is_complete() {
            return Err(image::Damaged::CutShort { piece: piece.number }.into());
        }
        let file = snapshot::RECEIVED.to_owned();
        let mut ops = Vec::new();
        if piece.number == 0 {
            // An earlier attempt may have left a draft.
            ops.push(FileOp::Remove { file: file.clone() });
        }
        let offset = self.bytes;
        self.bytes += piece.bytes.len() as u64;
        self.next += 1;
        self.complete = piece.last;
        ops.push(FileOp::Write { file, offset, bytes: piece.bytes });
        Ok(ops)
    }

    /// Records that all pieces before `next` are durable. Once that is all of them, returns what gives the draft its
    /// name. That must wait until then, and until the snapshot is known to be what was announced: recovery trusts the
    /// name.
    pub(super) fn written(&mut self, next: u32) -> Result<Option<FileOp>, String> {
        self.durable = next;
        if !self.complete || next != self.next {
            return Ok(None);
        }
        let snapshot = std::mem::take(&mut self.decoder).finish().map_err(|damaged| damaged.to_string())?;
        if snapshot.meta.position != self.position {
            return Err("the received snapshot is not at the log position that the leader announced".to_owned());
        }
        self.snapshot = Some(snapshot);
        let file = snapshot::RECEIVED.to_owned();
        Ok(Some(FileOp::Rename { file, to: snapshot::file_name(self.position) }))
    }

    /// Returns the snapshot, once it was whole and was given its name.
    pub(super) fn into_snapshot(self) -> Option<Snapshot> {
        self.snapshot
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Index;

    #[test]
    fn transfer_takes_the_place_of_earlier_ones() {
        let snapshot = Position { index: Index(9), term: Term(3) };
        let piece = |transfer| Piece { transfer, snapshot, number: 0, last: false, bytes: bytes::Bytes::new() };
        let leader = PeerId::numbered(2);
        let receiver = Receiver::new(leader, Term(3), &piece(2), JobId(0), Protocol::NEWEST);
        let compare = |transfer| receiver.compare(leader, Term(3), &piece(transfer));
        assert_eq!([1, 2, 3].map(compare), [Ordering::Less, Ordering::Equal, Ordering::Greater].map(Some));
        assert_eq!(receiver.compare(leader, Term(4), &piece(2)), None, "each term counts anew");
    }
}
