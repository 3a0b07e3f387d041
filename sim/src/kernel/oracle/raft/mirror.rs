//! The last observed state of one server: its log as terms and checksums, its configurations, and how much of the log
//! is on its disk.

use std::collections::VecDeque;
use std::sync::Arc;

use lictor_core::id::{Index, Term, WriteSeq};
use lictor_core::raft::{Configuration, Entry, Payload, Position, Raft};

/// Log entry as the watcher records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) term: Term,
    /// Checksum of the content.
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

/// Readable log of an agent, or what a disk holds of one.
pub(crate) trait ReadLog {
    /// Returns the position of the snapshot. Entries up to here cannot be read.
    fn base(&self) -> Position;

    /// Returns the entry at an index after the base.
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

/// Persisted raft state of a disk.
#[derive(Clone, Debug)]
pub(crate) struct Persisted {
    pub(crate) term: Term,
    /// Server that it voted for in this term.
    pub(crate) vote: Option<usize>,
    pub(crate) base: Position,
    pub(crate) entries: Vec<Entry>,
}

/// Configuration and its index.
pub(super) type Named = (Index, Arc<Configuration>);

/// Last observed state of one server.
#[derive(Clone, Debug, Default)]
pub(super) struct Server {
    pub(super) alive: bool,
    /// Whether its disk is lost: the server never returns, and its promises no longer count.
    pub(super) lost: bool,
    pub(super) term: Term,
    pub(super) leads: bool,
    pub(super) commit: Index,
    /// Complete log. Entries in the snapshot are as committed.
    pub(super) log: Vec<Mark>,
    /// Index of the snapshot.
    pub(super) base: Index,
    /// Configurations in the log, in order.
    pub(super) configurations: Vec<Named>,
    /// Index up to which the log is on disk.
    pub(super) durable: Index,
    /// Writes in flight to the disk, each with the log index that it makes durable.
    pub(super) writes: VecDeque<(WriteSeq, Index)>,
    /// Highest term of a promise that must survive a crash.
    pub(super) promised: Term,
    /// Last vote that left the server, as term and candidate. It must survive a crash, too.
    pub(super) voted: Option<(Term, usize)>,
}

impl Server {
    /// Returns the configuration in force: the latest one in the log.
    pub(super) fn in_force(&self) -> Option<&Named> {
        self.configurations.last()
    }

    /// Returns whether a disk holds the promises of this server: a later term, or the same one with the same vote.
    pub(super) fn is_bound_by(&self, persisted: &Persisted) -> bool {
        let same_vote = self.voted.is_none_or(|(term, candidate)| {
            term < persisted.term || term == persisted.term && persisted.vote == Some(candidate)
        });
        persisted.term >= self.promised && same_vote
    }

    /// Returns whether this entry is on the disk, or was when the disk was lost.
    pub(super) fn has_on_disk(&self, at: usize, mark: Mark) -> bool {
        self.log.get(at) == Some(&mark) && self.durable.0 as usize > at
    }

    /// Truncates the log to its first `length` entries.
    pub(super) fn cut(&mut self, length: usize) {
        let end = Index(length as u64);
        self.log.truncate(length);
        self.configurations.retain(|(at, _)| *at <= end);
        self.durable = self.durable.min(end);
        for (_, covers) in &mut self.writes {
            *covers = (*covers).min(end);
        }
    }

    /// Replaces the log with a snapshot of committed entries.
    pub(super) fn replace(&mut self, agreed: &[Mark], configurations: &[Named]) {
        let end = Index(agreed.len() as u64);
        self.log = agreed.to_vec();
        self.configurations = configurations.iter().filter(|(at, _)| *at <= end).cloned().collect();
        self.durable = end;
        for (_, covers) in &mut self.writes {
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
