//! Generates the writes that a raft server could make to its log.

use std::net::SocketAddr;

use lictor_core::id::{Index, PeerId, Term};
use lictor_core::raft::{Configuration, Entry, HardState, Payload, Position};
use lictor_core::rng::Rng;
use lictor_core::wal;

use super::format::Preface;
use crate::harness::{CheckOutcome, RngExt as _};

/// Returns a membership of the first `servers` servers.
pub(super) fn members(servers: u8) -> Configuration {
    Configuration::new((1..=servers).map(|n| (PeerId::numbered(n.into()), SocketAddr::from(([10, 0, 0, n], 8300)))))
}

/// Returns a command payload of `size` bytes. The command needs only the base protocol version, and never fills a disk
/// sector with zeros.
pub(super) fn command(size: usize) -> Payload {
    let mut bytes = vec![7; size];
    bytes[0] = 0;
    Payload::Command(bytes.into())
}

/// One write.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) hard_state: Option<HardState>,
    /// The position of an installed snapshot.
    pub(super) base: Option<Position>,
    /// Whether this write installs a snapshot whose last entry was already in the log.
    pub(super) has_base: bool,
    pub(super) entries: Vec<Entry>,
    /// The log's complete metadata. It is written ahead of the entries if this write starts a new segment.
    pub(super) full: Preface,
}

/// The logical contents of a log.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub(super) members: Configuration,
    pub(super) hard_state: HardState,
    pub(super) base: Position,
    /// The entries after `base`.
    pub(super) entries: Vec<Entry>,
    /// The log position of each commit index so far, oldest first. A snapshot can be taken at any of these positions.
    pub(super) committed: Vec<Position>,
}

impl History {
    pub(super) fn new(members: Configuration) -> Self {
        let (hard_state, base) = (HardState::default(), Position::START);
        Self { members, hard_state, base, entries: Vec::new(), committed: Vec::new() }
    }

    pub(super) fn last(&self) -> Position {
        self.entries.last().map_or(self.base, Entry::position)
    }

    pub(super) fn commit(&self) -> Position {
        self.committed.last().copied().unwrap_or_default()
    }

    fn commit_to(&mut self, position: Position) {
        self.hard_state.commit = position.index;
        self.committed.push(position);
    }

    fn draw_uncommitted(&self, rng: &mut Rng) -> Option<Position> {
        let open = &self.entries[self.entries.partition_point(|entry| entry.index <= self.hard_state.commit)..];
        (!open.is_empty()).then(|| rng.pick(open).position())
    }

    fn begin_term(&mut self) {
        (self.hard_state.term, self.hard_state.vote) = (self.hard_state.term.next(), None);
    }

    /// Replaces the log with a snapshot at a position that the log does not contain.
    pub(super) fn replace(&mut self, rng: &mut Rng) -> Position {
        let index = Index(self.hard_state.commit.0 + rng.between(1, 8));
        if index <= self.last().index || rng.one_in(2) {
            self.begin_term();
        }
        self.base = Position { index, term: self.hard_state.term };
        self.entries.clear();
        self.commit_to(self.base);
        self.base
    }

    /// Generates the next random write to the log. The size of each command is picked from `sizes`.
    pub(super) fn draw(&mut self, rng: &mut Rng, sizes: &[usize]) -> Change {
        let (before, old_base, is_first) = (self.hard_state, self.base, self.hard_state.term == Term(0));
        if is_first || rng.one_in(5) {
            self.begin_term();
            self.hard_state.vote = rng.one_in(2).then(|| PeerId::numbered(2));
        }
        let mut has_base = false;
        match (rng.below(24), self.draw_uncommitted(rng)) {
            (0 | 1, Some(position)) => {
                self.entries.retain(|entry| entry.index > position.index);
                (self.base, has_base) = (position, true);
                self.commit_to(position);
            }
            (2, _) if !is_first => self.base = self.replace(rng),
            _ => {}
        }
        let (end, mut count) = (self.last(), rng.below(4));
        if let Some(position) = self.draw_uncommitted(rng).filter(|_| rng.one_in(5)) {
            self.begin_term();
            self.entries.retain(|entry| entry.index < position.index);
            count = count.max(1);
        }
        let kept = self.entries.len();
        if is_first {
            self.append(Payload::Configuration(self.members.clone()));
            self.commit_to(self.last());
        }
        for _ in 0..count {
            self.append(command(*rng.pick(sizes)));
        }
        if let Some(position) = self.draw_uncommitted(rng).filter(|_| rng.one_in(3)) {
            self.commit_to(position);
        }
        Change {
            hard_state: Some(self.hard_state).filter(|state| *state != before),
            base: Some(self.base).filter(|base| *base != old_base),
            has_base,
            entries: self.entries[kept..].to_vec(),
            full: (Some(self.hard_state), Some(self.base), Some(end)),
        }
    }

    pub(super) fn append(&mut self, payload: Payload) -> Entry {
        let entry = Entry { index: self.last().index.next(), term: self.hard_state.term, payload };
        self.entries.push(entry.clone());
        entry
    }

    /// Checks that the recovered `log` has this history's hard state, and exactly its entries after `snapshot`.
    pub(super) fn check(&self, log: &wal::Recovered, snapshot: Position, needs_base: bool) -> CheckOutcome {
        let entries = &self.entries[self.entries.partition_point(|entry| entry.index <= snapshot.index)..];
        let found = (log.hard_state, log.base, log.last(), log.needs_base, log.entries.len());
        let expected = (self.hard_state, snapshot, self.last(), needs_base, entries.len());
        require!(
            found == expected && log.entries == entries,
            "recovery/same-log",
            "recovery found the log {found:?}, expected {expected:?} with the entries that were written"
        );
        Ok(())
    }
}
