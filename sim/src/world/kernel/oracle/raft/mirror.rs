//! The last observed state of one server. The state consists of the term and checksum of each log entry, the server's
//! configurations, and how much of the log is on disk.

use std::collections::VecDeque;
use std::sync::Arc;

use lictor_core::id::{Index, Term, WriteSeq};
use lictor_core::raft::{Configuration, Entry, Payload, Position, Raft};

/// A log entry, reduced to its term and a checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) term: Term,
    /// The checksum of the entry's payload.
    pub(crate) sum: u64,
}

impl Mark {
    pub(crate) fn of(entry: &Entry) -> Self {
        let sum = match &entry.payload {
            Payload::Noop => 1,
            Payload::Configuration(configuration) => {
                2 << 32 | u64::from(crc32c::crc32c(format!("{configuration:?}").as_bytes()))
            }
            Payload::Command(bytes) => 3 << 32 ^ (bytes.len() as u64) << 34 ^ u64::from(crc32c::crc32c(bytes)),
        };
        Self { term: entry.term, sum }
    }
}

/// Read access to a raft log, either in an agent or on a disk.
pub(crate) trait ReadLog {
    /// Returns the position of the snapshot. Entries up to this position cannot be read.
    fn base(&self) -> Position;

    /// Returns the entry at `index`. The index must lie after the compacted part of the log.
    fn entry(&self, index: Index) -> Option<&Entry>;

    /// Returns the server's configuration and its index, or `None` if unknown.
    fn members(&self) -> Option<(Index, &Configuration)>;
}

impl ReadLog for Raft {
    fn base(&self) -> Position {
        self.log().base()
    }

    fn entry(&self, index: Index) -> Option<&Entry> {
        self.log().get(index)
    }

    fn members(&self) -> Option<(Index, &Configuration)> {
        Some((self.membership().latest_index(), self.members()))
    }
}

/// The raft state that is stored on a disk.
#[derive(Clone, Debug)]
pub(crate) struct Persisted {
    pub(crate) term: Term,
    /// The candidate that the server voted for in `term`.
    pub(crate) vote: Option<usize>,
    pub(crate) base: Position,
    pub(crate) entries: Vec<Entry>,
}

/// A configuration and its log index.
pub(super) type IndexedConfiguration = (Index, Arc<Configuration>);

/// The last observed state of one server.
#[derive(Clone, Debug, Default)]
pub(super) struct Server {
    pub(super) alive: bool,
    /// Whether the server has lost its disk. Such a server never restarts, and its votes and acknowledgements no longer
    /// count.
    pub(super) lost: bool,
    /// The durable log that the server had before its disk was last emptied under the same ID. A leader may still count
    /// the acknowledgements of these entries.
    pub(super) emptied_log: Vec<Mark>,
    /// The term of the last entry when the operator gave this server `peers.json`. Entries and snapshots of later terms may
    /// replace the forced configuration.
    pub(super) forced_in: Option<Term>,
    /// The number of committed entries that an emptied server must recover before it may vote.
    pub(super) owed: usize,
    pub(super) term: Term,
    pub(super) leads: bool,
    pub(super) commit: Index,
    /// The complete log. Entries that the snapshot covers are copied from the committed log.
    pub(super) log: Vec<Mark>,
    /// The highest end of a log that the server has truncated, or replaced with a snapshot.
    pub(super) discarded_end: Position,
    /// The last index that the snapshot covers.
    pub(super) base: Index,
    /// The configurations in the log, in order.
    pub(super) configurations: Vec<IndexedConfiguration>,
    /// The index up to which the log is on disk.
    pub(super) durable: Index,
    /// The disk writes in flight. Each write is paired with the log index and the term that it makes durable.
    pub(super) writes: VecDeque<(WriteSeq, Index, Term)>,
    /// The highest term that a completed write has covered.
    pub(super) durable_term: Term,
    /// The highest term in which the server has voted or acknowledged entries. This term must survive a crash.
    pub(super) promised: Term,
    /// The term and candidate of the last vote that the server sent. This vote must survive a crash.
    pub(super) voted: Option<(Term, usize)>,
}

impl Server {
    /// Returns the active configuration, which is the latest one in the log.
    pub(super) fn in_force(&self) -> Option<&IndexedConfiguration> {
        self.configurations.last()
    }

    /// Returns whether the on-disk state `persisted` keeps this server's promises. The persisted term must be at least
    /// `promised`. If the server has voted, the disk must hold either that vote or a later term.
    pub(super) fn is_preserved_by(&self, persisted: &Persisted) -> bool {
        let same_vote = self.voted.is_none_or(|(term, candidate)| {
            term < persisted.term || term == persisted.term && persisted.vote == Some(candidate)
        });
        persisted.term >= self.promised && same_vote
    }

    /// Returns whether the log entry at offset `at` matches `mark` and is durable. If the disk has been lost, checks
    /// its last contents.
    pub(super) fn has_on_disk(&self, at: usize, mark: Mark) -> bool {
        self.log.get(at) == Some(&mark) && self.durable.0 as usize > at || self.emptied_log.get(at) == Some(&mark)
    }

    /// Records that the server is about to discard the end of its log.
    pub(super) fn note_discard(&mut self) {
        if let Some(last) = self.log.last() {
            let end = Position { index: Index(self.log.len() as u64), term: last.term };
            self.discarded_end = self.discarded_end.max(end);
        }
    }

    /// Truncates the log to its first `length` entries.
    pub(super) fn cut(&mut self, length: usize) {
        let end = Index(length as u64);
        self.log.truncate(length);
        self.configurations.retain(|(at, _)| *at <= end);
        self.durable = self.durable.min(end);
        for (_, covers, _) in &mut self.writes {
            *covers = (*covers).min(end);
        }
    }

    /// Records that the server has installed a snapshot. The mirrored log becomes `agreed`, the committed entries that
    /// the snapshot covers.
    pub(super) fn replace(&mut self, agreed: &[Mark], configurations: &[IndexedConfiguration]) {
        let end = Index(agreed.len() as u64);
        self.log = agreed.to_vec();
        self.configurations = configurations.iter().filter(|(at, _)| *at <= end).cloned().collect();
        self.durable = end;
        for (_, covers, _) in &mut self.writes {
            *covers = end;
        }
    }

    /// Appends an entry.
    pub(super) fn push(&mut self, entry: &Entry, mark: Mark) {
        self.log.push(mark);
        if let Payload::Configuration(configuration) = &entry.payload {
            self.configurations.push((entry.index, Arc::new(configuration.clone())));
        }
    }
}
