//! Log entries, their positions, and the in-memory log.
//!
//! The in-memory log holds every entry after the latest compaction point. [`stable`](crate::stable) tracks which of
//! these entries are on disk.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::configuration::Configuration;
use lictor_base::id::{Index, PeerId, Term};

/// The index and term of an entry. If two logs contain the same position, they are identical up to that position (log
/// matching, thesis 3.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The index of the entry.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
}

impl Position {
    /// The position before the first entry.
    pub const START: Self = Self { index: Index(0), term: Term(0) };

    /// Returns whether a log that ends at `self` is at least as up to date as a log that ends at `other` (thesis
    /// 3.6.1).
    #[must_use]
    pub fn is_up_to_date_with(self, other: Self) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// An upper bound for the size of an entry without its command, in bytes.
const ENTRY_OVERHEAD: usize = 32;

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's index in the log.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's contents.
    pub payload: Payload,
}

impl Entry {
    /// Returns the entry's index and term.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }

    /// Returns the entry's approximate size in bytes, whether on disk, on the wire or in memory.
    #[must_use]
    pub fn size(&self) -> usize {
        match &self.payload {
            Payload::Noop => ENTRY_OVERHEAD,
            Payload::Configuration(configuration) => ENTRY_OVERHEAD + 48 * configuration.servers.len(),
            Payload::Command(bytes) => Self::size_of(bytes),
        }
    }

    /// Returns the [`size`](Self::size) of an entry with this command.
    #[must_use]
    pub fn size_of(command: &Bytes) -> usize {
        ENTRY_OVERHEAD + command.len()
    }
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// An empty entry. A new leader appends one so that it can commit an entry in its own term (thesis 6.4).
    Noop,
    /// A new configuration, which is active from this entry onward.
    Configuration(Configuration),
    /// A command for the application's state machine. It is opaque to raft.
    Command(Bytes),
}

/// The state that must survive a crash, apart from the log entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term that this server has seen.
    pub term: Term,
    /// The candidate that this server voted for in `term`.
    pub vote: Option<PeerId>,
    /// The commit index when this state was last persisted. Raft's safety does not require persisting it. Doing so lets
    /// a restarted server serve stale reads from a reasonably recent state.
    pub commit: Index,
}

/// The in-memory log, together with the commit index and the applied index.
///
/// Invariants:
/// - Indexes are contiguous starting after `base`, and terms never decrease.
/// - `base.index` ≤ `applied` ≤ `commit` ≤ the last index.
/// - An entry at or before `commit` never changes (leader completeness, thesis 3.6.3).
#[derive(Clone, Debug)]
pub struct Log {
    /// The position just before the first entry in memory. All entries up to this position have been applied.
    base: Position,
    entries: VecDeque<Entry>,
    /// The total size of the entries in memory, in bytes.
    bytes: usize,
    commit: Index,
    applied: Index,
}

impl Log {
    /// Restores a log from disk. `base` is the snapshot's position, and `entries` are the entries that follow the
    /// snapshot. `commit` is only a hint and is clamped to the log's range.
    #[must_use]
    pub fn restored(base: Position, entries: Vec<Entry>, commit: Index) -> Self {
        let mut log = Self { base, entries: VecDeque::new(), bytes: 0, commit: base.index, applied: base.index };
        for entry in entries {
            log.push(entry);
        }
        log.commit = commit.min(log.last().index).max(base.index);
        log
    }

    /// Returns the position just before the first entry in memory. All entries up to this position have been applied.
    #[must_use]
    pub const fn base(&self) -> Position {
        self.base
    }

    /// Returns the approximate size of the entries in memory, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the position of the last entry.
    #[must_use]
    #[inline]
    pub fn last(&self) -> Position {
        self.entries.back().map_or(self.base, Entry::position)
    }

    /// Returns the highest index that this server knows to be committed.
    #[must_use]
    pub const fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the index of the last entry that was handed to the state machine.
    #[must_use]
    pub const fn applied(&self) -> Index {
        self.applied
    }

    /// Returns the term of the entry at `index`, or `None` if the log does not contain the index. The term is also
    /// known for `base`, the position just before the first entry.
    #[must_use]
    pub fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Returns whether the log contains an entry with the index and term of `position`.
    #[must_use]
    pub fn has(&self, position: Position) -> bool {
        self.term(position.index) == Some(position.term)
    }

    /// Returns the entry at `index`.
    #[must_use]
    pub fn get(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Returns all entries from `index` on, in order.
    pub fn from(&self, index: Index) -> impl Iterator<Item = &Entry> + '_ {
        let skip = index.0.saturating_sub(self.base.index.0 + 1);
        self.entries.range(usize::try_from(skip).unwrap_or(usize::MAX).min(self.entries.len())..)
    }

    /// Returns consecutive entries starting at `index`, up to a total size of `max_bytes`. The first entry is included
    /// even if it exceeds the limit.
    #[must_use]
    pub fn batch(&self, index: Index, max_bytes: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let mut batch = Vec::new();
        for entry in self.from(index) {
            bytes += entry.size();
            if bytes > max_bytes && !batch.is_empty() {
                break;
            }
            batch.push(entry.clone());
        }
        batch
    }

    /// Appends an entry.
    ///
    /// # Panics
    /// Panics if the entry's index does not directly follow the last index, or if its term is lower than the last term.
    pub fn push(&mut self, entry: Entry) {
        let last = self.last();
        assert_eq!(entry.index, last.index.next(), "the new entry leaves a gap in the log after {last}");
        assert!(entry.term >= last.term, "terms must not decrease in the log: {} after {last}", entry.position());

        self.bytes += entry.size();
        self.entries.push_back(entry);
    }

    /// Removes the entries up to and including `index`.
    ///
    /// # Panics
    /// Panics if any of these entries has not been applied.
    pub fn compact(&mut self, index: Index) {
        assert!(index <= self.applied, "cannot compact entry {index}: it has not been applied");

        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index) {
            self.bytes -= entry.size();
            self.base = entry.position();
        }

        // A ring buffer eventually touches its whole allocation, even with few entries, so release excess capacity.
        if self.entries.capacity() > 4 * self.entries.len().max(1024) {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    /// Rebases the log on a snapshot at `position`. The state machine must already have loaded the snapshot. Keeps the
    /// later entries if the log contains `position`, and otherwise discards the whole log (thesis 5.3). Returns whether
    /// the entries were kept.
    ///
    /// # Panics
    /// Panics if the snapshot is not newer than the commit index.
    pub fn install(&mut self, position: Position) -> bool {
        assert!(position.index > self.commit, "the snapshot at {position} is not newer than the commit index");

        let follows = self.has(position);
        self.commit = position.index;
        self.applied = position.index;
        if follows {
            self.compact(position.index);
        } else {
            self.entries.clear();
            self.bytes = 0;
            self.base = position;
        }
        follows
    }

    /// Finds the longest suffix of the log that starts after `floor` and fits into `bytes`. Returns the first index of
    /// that suffix.
    #[must_use]
    pub fn tail_within(&self, floor: Index, bytes: usize) -> Index {
        let mut left = bytes;
        for entry in self.entries.iter().rev() {
            match left.checked_sub(entry.size()) {
                Some(rest) if entry.index > floor => left = rest,
                _ => return entry.index.next(),
            }
        }
        self.base.index.next().max(floor.next())
    }

    /// Merges `entries` into the log. The log must contain the entry that precedes them. Truncates any conflicting
    /// suffix, and returns the first truncated index.
    ///
    /// Matching entries are kept, so a delayed or duplicate message has no effect.
    pub fn merge(&mut self, entries: Vec<Entry>) -> Option<Index> {
        let mut truncated = None;
        for entry in entries {
            match self.term(entry.index) {
                Some(term) if term == entry.term => continue,
                Some(_) => {
                    self.truncate(entry.index);
                    truncated = Some(entry.index);
                }
                None => {}
            }
            self.push(entry);
        }
        truncated
    }

    /// Removes the entries from `index` onward.
    fn truncate(&mut self, index: Index) {
        assert!(index > self.commit, "cannot truncate committed entry {index}: the commit index is {}", self.commit);
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.index >= index) {
            self.bytes -= entry.size();
        }
    }

    /// Returns the last entry with `index <= position.index` and `term <= position.term`.
    ///
    /// A leader and a follower use this to find where their logs agree. If the other log contains `position`, the
    /// entries between the result and `position` cannot match, so the search can skip them.
    #[must_use]
    pub fn agreement_hint(&self, position: Position) -> Position {
        let mut index = position.index.min(self.last().index);
        loop {
            match self.term(index) {
                Some(term) if term <= position.term => return Position { index, term },
                _ if index <= self.base.index => return self.base,
                _ => index = index.prev(),
            }
        }
    }

    /// Advances the commit index to `to`. A lower value is ignored.
    pub fn advance_commit(&mut self, to: Index) {
        if to > self.commit {
            let last = self.last();
            assert!(to <= last.index, "commit index {to} is beyond the end of the log, {last}");
            self.commit = to;
        }
    }

    /// Returns the next committed entry that has not been applied, and marks it as applied.
    pub fn poll_committed(&mut self) -> Option<Entry> {
        if self.applied >= self.commit {
            return None;
        }

        let entry = self.get(self.applied.next()).cloned();
        assert!(entry.is_some(), "committed entry {} is missing", self.applied.next());
        self.applied = self.applied.next();
        entry
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index: Index(index), term: Term(term), payload: Payload::Noop }
    }

    fn log(terms: &[u64]) -> Log {
        let entries = (1..).zip(terms).map(|(index, term)| entry(index, *term)).collect();
        Log::restored(Position::START, entries, Index(0))
    }

    fn terms(log: &Log) -> Vec<u64> {
        log.from(Index(1)).map(|entry| entry.term.0).collect()
    }

    #[test]
    fn merge_truncates_only_conflicting_entries() {
        let mut log = log(&[1, 1, 2]);
        assert_eq!(log.merge(vec![entry(2, 1), entry(3, 2)]), None);
        assert_eq!(terms(&log), [1, 1, 2]);
        // A delayed message with fewer entries does not shorten the log.
        assert_eq!(log.merge(vec![entry(2, 1)]), None);
        assert_eq!(terms(&log), [1, 1, 2]);
        assert_eq!(log.merge(vec![entry(3, 3), entry(4, 3)]), Some(Index(3)));
        assert_eq!(terms(&log), [1, 1, 3, 3]);
    }

    #[test]
    #[should_panic(expected = "cannot truncate committed entry")]
    fn committed_entry_is_never_truncated() {
        let mut log = log(&[1, 1]);
        log.advance_commit(Index(2));
        log.merge(vec![entry(2, 2)]);
    }

    #[test]
    fn compaction_removes_applied_entries_from_the_front() {
        let mut log = log(&[1, 1, 2, 3]);
        log.advance_commit(Index(3));
        while log.poll_committed().is_some() {}
        log.compact(Index(2));
        assert_eq!((log.base(), log.last()), (entry(2, 1).position(), entry(4, 3).position()));
        assert_eq!((log.term(Index(2)), log.term(Index(1))), (Some(Term(1)), None));
        assert_eq!(log.bytes(), 2 * ENTRY_OVERHEAD);
        assert_eq!(log.agreement_hint(Position { index: Index(1), term: Term(9) }), log.base());
    }

    #[test]
    #[should_panic(expected = "has not been applied")]
    fn compaction_of_unapplied_entries_panics() {
        let mut log = log(&[1, 1]);
        log.advance_commit(Index(2));
        log.compact(Index(1));
    }

    #[test]
    fn installing_a_snapshot_drops_only_conflicting_entries() {
        let position = |index, term| Position { index: Index(index), term: Term(term) };
        let mut follows = log(&[1, 1, 2]);
        assert!(follows.install(position(2, 1)));
        assert_eq!((terms(&follows), follows.base(), follows.commit()), (vec![2], position(2, 1), Index(2)));
        let mut contradicts = log(&[1, 1, 2]);
        assert!(!contradicts.install(position(2, 3)));
        assert_eq!((terms(&contradicts), contradicts.last(), contradicts.bytes()), (vec![], position(2, 3), 0));
        let mut ahead = log(&[1, 1, 2]);
        assert!(!ahead.install(position(9, 4)));
        assert_eq!((ahead.last(), ahead.applied()), (position(9, 4), Index(9)));
    }

    #[test]
    fn tail_respects_the_byte_limit() {
        let log = log(&[1, 1, 1, 1]);
        assert_eq!(log.tail_within(Index(0), 2 * ENTRY_OVERHEAD), Index(3));
        assert_eq!(log.tail_within(Index(3), 2 * ENTRY_OVERHEAD), Index(4));
        assert_eq!(log.tail_within(Index(0), usize::MAX), Index(1));
        assert_eq!(log.tail_within(Index(0), 0), Index(5));
    }

    #[test]
    fn batch_holds_at_least_one_entry() {
        let log = log(&[1, 1, 1]);
        assert_eq!(log.batch(Index(2), 0).len(), 1);
        assert_eq!(log.batch(Index(1), 64).len(), 2);
        assert_eq!(log.batch(Index(4), 64).len(), 0);
    }

    #[test]
    fn committed_entries_are_returned_in_order() {
        let mut log = log(&[1, 1, 2]);
        assert_eq!(log.poll_committed(), None);
        log.advance_commit(Index(2));
        log.advance_commit(Index(1));
        assert_eq!(log.poll_committed().map(|e| e.index), Some(Index(1)));
        assert_eq!(log.poll_committed().map(|e| e.index), Some(Index(2)));
        assert_eq!(log.poll_committed(), None);
    }

    proptest! {
        /// Checks that `agreement_hint` never backs up past the last index at which the leader's and follower's logs
        /// match.
        #[test]
        fn hint_never_skips_a_matching_position(
            ours in prop::collection::vec(1u64..5, 0..8),
            theirs in prop::collection::vec(1u64..5, 0..8),
        ) {
            let sorted = |mut terms: Vec<u64>| { terms.sort_unstable(); terms };
            let (ours, theirs) = (log(&sorted(ours)), log(&sorted(theirs)));
            let hint = ours.agreement_hint(theirs.last());
            let agreed = (0..=8).rev().map(Index).find(|i| ours.term(*i).is_some() && ours.term(*i) == theirs.term(*i));
            prop_assert!(hint.index >= agreed.unwrap_or_default());
            // The leader derives a second hint from the follower's hint. The second hint does not skip a match either.
            prop_assert!(theirs.agreement_hint(hint).index >= agreed.unwrap_or_default());
        }
    }
}
