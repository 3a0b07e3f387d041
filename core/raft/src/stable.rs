//! Tracks which state is durable, and holds back the messages that must wait for the disk.
//!
//! A leader replicates entries while it writes them to its own disk (thesis 10.2.1). The leader counts itself towards
//! the quorum only once the entries are durable. Votes and acknowledgements are sent only after the state that they
//! confirm is durable.

use std::collections::VecDeque;

use serde::Serialize;

use super::log::{HardState, Log, Position};
use super::message::Message;
use lictor_base::id::{Index, PeerId, Term, WriteSeq};

/// A write in progress.
#[derive(Clone, Copy, Debug)]
struct Pending {
    seq: WriteSeq,
    /// The index up to which the log will be durable when this write completes. It excludes any entries that were
    /// truncated after the write started.
    covers: Index,
    hard_state: HardState,
}

/// The state that has changed since the last write and must be persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnstableEntries {
    /// The term, vote and commit index to persist.
    pub hard_state: HardState,
    /// The position of a newly installed snapshot, if any. The write must discard the stored log up to this position.
    /// It must also discard later entries if they conflict with the snapshot.
    pub base: Option<Position>,
    /// The index of the first entry to write. The write contains all entries from this index to the end of the log, and
    /// replaces any stored entries from this index onward.
    pub first: Index,
}

/// The state of raft's disk writes and of the messages that wait for them.
///
/// Invariants:
///
/// - `durable` ≤ `written` ≤ the last index of the log.
/// - `pending` is sorted by `seq`, and every `seq` is greater than `persisted`.
/// - A message in `waiting` is sent exactly once, after its write completes.
#[derive(Clone, Debug)]
pub(super) struct Stable {
    /// The index up to which the current log has been submitted for writing. These entries may not be durable yet.
    written: Index,
    /// The index up to which the current log is durable.
    durable: Index,
    /// The position of a newly installed snapshot. The snapshot has replaced the log in memory, but has not yet
    /// replaced the log on disk.
    unstable_base: Option<Position>,
    /// The hard state that was last submitted to the disk.
    hard_state: HardState,
    /// The hard state that is durable.
    durable_hard_state: HardState,
    last_seq: WriteSeq,
    persisted: WriteSeq,
    pending: VecDeque<Pending>,
    /// The messages that wait for a write. Each message is sent once its write and all earlier writes are durable.
    waiting: VecDeque<(WriteSeq, PeerId, Message)>,
    /// The messages that must wait for the current batch's write. They move to `waiting` when the batch ends.
    deferred: Vec<(PeerId, Message)>,
    /// Whether the current batch must write even if only the commit index has changed.
    is_write_requested: bool,
}

impl Stable {
    /// Creates the initial state at startup. The recovered hard state and log came from disk, so they count as durable.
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
            is_write_requested: false,
        }
    }

    /// Returns the pending writes and the messages that wait for them, so that the model checker can compare states.
    /// Sequence numbers are relative to the last durable write.
    pub(super) fn relative(&self) -> impl Serialize {
        let Self { written, durable, unstable_base, hard_state, durable_hard_state, .. } = self;
        let vote = |hard_state: &HardState| (hard_state.term, hard_state.vote);
        let number = |seq: WriteSeq| seq.0 - self.persisted.0;
        let pending = self.pending.iter().map(|write| (number(write.seq), write.covers, vote(&write.hard_state)));
        let waiting = self.waiting.iter().map(|(seq, to, message)| (number(*seq), *to, message));
        let pending: Vec<_> = pending.collect();
        let waiting: Vec<_> = waiting.collect();

        let written = (*written, *durable, *unstable_base, vote(hard_state), vote(durable_hard_state));
        (written, number(self.last_seq), pending, waiting, &self.deferred)
    }

    /// Returns the index of the last durable entry.
    #[must_use]
    pub(super) const fn durable(&self) -> Index {
        self.durable
    }

    /// Returns the sequence number of the last durable write. All earlier writes are also durable.
    #[must_use]
    pub(super) const fn persisted_seq(&self) -> WriteSeq {
        self.persisted
    }

    /// Returns the sequence number of the last submitted write.
    pub(super) const fn last_seq(&self) -> WriteSeq {
        self.last_seq
    }

    /// Returns whether this server has any durable state.
    #[must_use]
    pub(super) fn is_anything_durable(&self) -> bool {
        self.durable_hard_state.term > Term(0)
    }

    /// Returns whether the given term and vote are durable.
    #[must_use]
    pub(super) fn is_vote_durable(&self, term: Term, vote: PeerId) -> bool {
        self.durable_hard_state.term == term && self.durable_hard_state.vote == Some(vote)
    }

    /// Returns the commit index in the last write.
    pub(super) const fn saved_commit(&self) -> Index {
        self.hard_state.commit
    }

    pub(super) const fn request_write(&mut self) {
        self.is_write_requested = true;
    }

    /// Queues `message` to be sent once all changes in this batch are durable.
    pub(super) fn send_when_durable(&mut self, to: PeerId, message: Message) {
        self.deferred.push((to, message));
    }

    /// Records that the entries from `index` onward were truncated and replaced.
    pub(super) fn truncated(&mut self, index: Index) {
        self.written = self.written.min(index.prev());
        self.durable = self.durable.min(index.prev());

        // The writes in progress contain the old entries, not their replacements.
        for write in &mut self.pending {
            write.covers = write.covers.min(index.prev());
        }
    }

    /// Records that a durable snapshot has replaced the log up to `position`. `follows` is `true` if the later entries
    /// were kept.
    pub(super) fn installed(&mut self, position: Position, follows: bool) {
        if !follows {
            self.truncated(position.index.next());
            self.written = position.index;
        }

        self.written = self.written.max(position.index);
        self.durable = self.durable.max(position.index);
        self.unstable_base = Some(position);
    }

    /// Returns the state that must be written, if any. A change to the commit index alone does not trigger a write.
    #[must_use]
    pub(super) fn unstable(&self, hard_state: HardState, log: &Log) -> Option<UnstableEntries> {
        let has_new_entries = self.written < log.last().index;
        let has_new_term_or_vote = self.hard_state.term != hard_state.term || self.hard_state.vote != hard_state.vote;
        let is_due = has_new_entries || has_new_term_or_vote || self.unstable_base.is_some() || self.is_write_requested;
        is_due.then(|| UnstableEntries { hard_state, base: self.unstable_base, first: self.written.next() })
    }

    /// Records that the batch's write was submitted as `seq`. The write covers the entire in-memory state.
    pub(super) fn submitted(&mut self, seq: WriteSeq, hard_state: HardState, log: &Log) {
        assert!(seq > self.last_seq, "writes must be submitted in order: {seq} after {}", self.last_seq);

        self.last_seq = seq;
        self.written = log.last().index;
        self.unstable_base = None;
        self.is_write_requested = false;
        self.hard_state = hard_state;
        self.pending.push_back(Pending { seq, covers: self.written, hard_state });
    }

    /// Ends the batch. If all writes are durable, moves the deferred messages to `outbox`. Otherwise holds the messages
    /// until the latest write is durable.
    pub(super) fn close_batch(&mut self, outbox: &mut VecDeque<(PeerId, Message)>) {
        if self.persisted == self.last_seq {
            outbox.extend(self.deferred.drain(..));
        } else {
            let seq = self.last_seq;
            self.waiting.extend(self.deferred.drain(..).map(|(to, message)| (seq, to, message)));
        }
    }

    /// Records that all writes up to `seq` are durable. Messages that were waiting for these writes move to `outbox`.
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
    fn deferred_message_is_sent_after_its_write() {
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
    fn write_of_truncated_entries_does_not_make_replacements_durable() {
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
