//! The boundary between memory and disk: what is durable, and which messages wait for that.
//!
//! A leader sends its entries while its own disk still writes them (thesis 10.2.1), and counts itself only once they
//! are durable. Votes and acknowledgements leave only when what they promise is durable. This module tracks both sides.

use std::collections::VecDeque;

use serde::Serialize;

use super::log::{HardState, Log, Position};
use super::message::Message;
use lictor_base::id::{Index, PeerId, Term, WriteSeq};

/// A write in progress.
#[derive(Clone, Copy, Debug)]
struct Pending {
    seq: WriteSeq,
    /// The last entry that is durable, as it is now, once this write completes.
    covers: Index,
    hard_state: HardState,
}

/// The content of a write: what has changed since the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnstableEntries {
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// The position of a snapshot that has replaced the log. The disk drops its log up to there, and all entries that
    /// do not follow it.
    pub base: Option<Position>,
    /// The index of the first entry to write. The write holds all entries from here to the end of the log, and they
    /// replace what the disk has from here on.
    pub first: Index,
}

/// The state of raft's writes.
///
/// Invariants: `durable` ≤ `written` ≤ the last index of the log; `pending` is ordered by `seq`, all of them above
/// `persisted`; a message in `waiting` is sent exactly once, after its write.
#[derive(Clone, Debug)]
pub(super) struct Stable {
    /// The last entry that was handed to the disk, as it is now.
    written: Index,
    /// The last entry that is durable, as it is now.
    durable: Index,
    /// The position of a snapshot that has replaced the log in memory, but not yet on disk.
    unstable_base: Option<Position>,
    /// The hard state that was last handed to the disk.
    hard_state: HardState,
    /// The hard state that is durable.
    durable_hard_state: HardState,
    last_seq: WriteSeq,
    persisted: WriteSeq,
    pending: VecDeque<Pending>,
    /// Messages to be sent once the write, and all before it, are durable.
    waiting: VecDeque<(WriteSeq, PeerId, Message)>,
    /// Messages of this batch that must wait for its write. They join `waiting` when the batch is closed.
    deferred: Vec<(PeerId, Message)>,
}

impl Stable {
    /// Creates the state after a start: everything that was recovered is durable.
    #[must_use]
    pub(super) fn new(hard_state: HardState, last: Index, last_seq: WriteSeq) -> Self {
        Self {
            written: last,
            durable: last,
            unstable_base: None,
            hard_state,
            durable_hard_state: hard_state,
            last_seq,
            persisted: last_seq,
            pending: VecDeque::new(),
            waiting: VecDeque::new(),
            deferred: Vec::new(),
        }
    }

    /// Returns what decides which messages wait for which writes. Writes are numbered from the last durable one.
    pub(super) fn relative(&self) -> impl Serialize {
        let Self { written, durable, unstable_base, hard_state, durable_hard_state, .. } = self;
        let vote = |hard_state: &HardState| (hard_state.term, hard_state.vote);
        let number = |seq: WriteSeq| seq.0 - self.persisted.0;
        let pending = self.pending.iter().map(|write| (number(write.seq), write.covers, vote(&write.hard_state)));
        let waiting = self.waiting.iter().map(|(seq, to, message)| (number(*seq), *to, message));
        let (pending, waiting): (Vec<_>, Vec<_>) = (pending.collect(), waiting.collect());
        let written = (*written, *durable, *unstable_base, vote(hard_state), vote(durable_hard_state));
        (written, number(self.last_seq), pending, waiting, &self.deferred)
    }

    /// Returns the index of the last durable entry.
    #[must_use]
    pub(super) const fn durable(&self) -> Index {
        self.durable
    }

    /// Returns the number of the last write that is durable, as are all before it.
    #[must_use]
    pub(super) const fn persisted_seq(&self) -> WriteSeq {
        self.persisted
    }

    /// Returns whether a crash would leave anything of this server.
    #[must_use]
    pub(super) fn is_anything_durable(&self) -> bool {
        self.durable_hard_state.term > Term(0)
    }

    /// Returns whether this term and vote survive a crash.
    #[must_use]
    pub(super) fn is_vote_durable(&self, term: Term, vote: PeerId) -> bool {
        self.durable_hard_state.term == term && self.durable_hard_state.vote == Some(vote)
    }

    /// Sends `message` once all that this batch changes is durable.
    pub(super) fn send_when_durable(&mut self, to: PeerId, message: Message) {
        self.deferred.push((to, message));
    }

    /// Records that the suffix from `index` on was truncated and replaced.
    pub(super) fn truncated(&mut self, index: Index) {
        self.written = self.written.min(index.prev());
        self.durable = self.durable.min(index.prev());
        // Writes in progress still bring the old entries to the disk, not their replacements.
        for write in &mut self.pending {
            write.covers = write.covers.min(index.prev());
        }
    }

    /// Records that a durable snapshot replaced the log up to `position`. The entries behind it stay if they follow it.
    pub(super) fn installed(&mut self, position: Position, follows: bool) {
        if !follows {
            self.truncated(position.index.next());
            self.written = position.index;
        }
        self.written = self.written.max(position.index);
        self.durable = self.durable.max(position.index);
        self.unstable_base = Some(position);
    }

    /// Returns what must be written, if anything. A new commit index alone is not worth a write.
    #[must_use]
    pub(super) fn unstable(&self, hard_state: HardState, log: &Log) -> Option<UnstableEntries> {
        let due = self.written < log.last().index
            || self.unstable_base.is_some()
            || (self.hard_state.term, self.hard_state.vote) != (hard_state.term, hard_state.vote);
        due.then(|| UnstableEntries { hard_state, base: self.unstable_base, first: self.written.next() })
    }

    /// Records that the batch's write leaves as number `seq`, with all that memory holds.
    pub(super) fn submitted(&mut self, seq: WriteSeq, hard_state: HardState, log: &Log) {
        assert!(seq > self.last_seq, "writes must be submitted in order: {seq} after {}", self.last_seq);
        self.last_seq = seq;
        self.written = log.last().index;
        self.unstable_base = None;
        self.hard_state = hard_state;
        self.pending.push_back(Pending { seq, covers: self.written, hard_state });
    }

    /// Closes the batch: deferred messages wait for the last write. If none is in progress, they join `outbox` at once.
    pub(super) fn close_batch(&mut self, outbox: &mut VecDeque<(PeerId, Message)>) {
        if self.persisted == self.last_seq {
            outbox.extend(self.deferred.drain(..));
        } else {
            let seq = self.last_seq;
            self.waiting.extend(self.deferred.drain(..).map(|(to, message)| (seq, to, message)));
        }
    }

    /// Records that all writes up to `seq` are durable, and moves the messages that waited for them to `outbox`.
    pub(super) fn persisted(&mut self, seq: WriteSeq, outbox: &mut VecDeque<(PeerId, Message)>) {
        assert!(
            seq <= self.last_seq,
            "write {seq} was reported as persisted, but the last write submitted was {}",
            self.last_seq
        );
        self.persisted = self.persisted.max(seq);
        while let Some(write) = self.pending.pop_front_if(|write| write.seq <= seq) {
            self.durable_hard_state = write.hard_state;
            self.durable = self.durable.max(write.covers);
        }
        while let Some((_, to, message)) = self.waiting.pop_front_if(|(wait, _, _)| *wait <= seq) {
            outbox.push_back((to, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, MessageKind, Payload};

    fn log(terms: &[u64]) -> Log {
        let entry =
            |(index, term): (u64, &u64)| Entry { index: Index(index), term: Term(*term), payload: Payload::Noop };
        Log::restored(Position::START, (1..).zip(terms).map(entry).collect(), Index(0))
    }

    fn acknowledgement() -> Message {
        Message { term: Term(1), kind: MessageKind::Appended { matched: Index(2) } }
    }

    #[test]
    fn deferred_message_leaves_after_its_write() {
        let (log, mut out) = (log(&[1, 1]), VecDeque::new());
        let mut stable = Stable::new(HardState::default(), Index(0), WriteSeq(0));
        stable.send_when_durable(PeerId::numbered(2), acknowledgement());
        stable.submitted(WriteSeq(1), HardState::default(), &log);
        stable.close_batch(&mut out);
        assert_eq!((out.len(), stable.durable()), (0, Index(0)));
        stable.persisted(WriteSeq(1), &mut out);
        assert_eq!((out.len(), stable.durable()), (1, Index(2)));
        // Without a write in progress there is nothing to wait for.
        stable.send_when_durable(PeerId::numbered(2), acknowledgement());
        stable.close_batch(&mut out);
        assert_eq!(out.len(), 2);
    }

    #[test]
    fn write_of_truncated_entries_leaves_replacements_undurable() {
        let mut out = VecDeque::new();
        let mut stable = Stable::new(HardState::default(), Index(0), WriteSeq(0));
        stable.submitted(WriteSeq(1), HardState::default(), &log(&[1, 1, 1]));
        stable.truncated(Index(2));
        stable.submitted(WriteSeq(2), HardState::default(), &log(&[1, 2, 2]));
        stable.persisted(WriteSeq(1), &mut out);
        assert_eq!(stable.durable(), Index(1));
        stable.persisted(WriteSeq(2), &mut out);
        assert_eq!(stable.durable(), Index(3));
    }
}
