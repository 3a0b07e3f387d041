//! Rebuilds the raft log from its frames during recovery, and then lines up the log with a snapshot.

use super::Problem;
use super::format::Preface;
use crate::id::{Index, Term};
use crate::raft::{Entry, HardState, Position};

/// The state of the log after the frames replayed so far.
///
/// Invariants:
///
/// - The indexes of `entries` are contiguous starting after `before`, and their terms never decrease.
/// - `base.index` ≤ `before`. The two are equal unless leading segments were removed.
#[derive(Debug)]
pub(super) struct Replay {
    pub(super) hard_state: HardState,
    /// The most recent base (the position of a snapshot) that the log records.
    pub(super) base: Position,
    pub(super) entries: Vec<Entry>,
    /// The index just before the first entry. A snapshot must cover everything up to this index.
    before: Index,
    /// The term of the entry at `before`, if the log records it.
    before_term: Option<Term>,
}

impl Default for Replay {
    fn default() -> Self {
        Self {
            hard_state: HardState::default(),
            base: Position::START,
            entries: Vec::new(),
            before: Index(0),
            before_term: Some(Term(0)),
        }
    }
}

/// How a log relates to a snapshot.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fit {
    /// The entries continue from the snapshot.
    Follows,
    /// The snapshot supersedes the whole log, but the log files do not yet record the snapshot's installation.
    Replaced,
}

impl Replay {
    /// Returns the position of the log's last entry. If the log is empty, returns the position just before its start,
    /// or `None` if the term of that position is unknown.
    pub(super) fn last(&self) -> Option<Position> {
        let before = || self.before_term.map(|term| Position { index: self.before, term });
        self.entries.last().map(Entry::position).or_else(before)
    }

    /// Starts replaying a log whose oldest segments have been deleted. `preface` comes from the first frame of the
    /// oldest remaining segment. Returns false if `preface` is incomplete or inconsistent.
    pub(super) fn begin(&mut self, preface: &Preface) -> bool {
        let (Some(_), Some(base), Some(end)) = (preface.hard_state, preface.base, preface.end) else { return false };
        self.base = base;
        self.before = end.index;
        self.before_term = Some(end.term);
        base.index <= end.index && base.term <= end.term
    }

    /// Replays a frame.
    pub(super) fn apply(&mut self, preface: &Preface, entries: Vec<Entry>) -> Result<(), Problem> {
        self.hard_state = preface.hard_state.unwrap_or(self.hard_state);
        if let Some(base) = preface.base {
            self.cover(base)?;
        }
        if let Some(first) = entries.first() {
            self.truncate(first.index)?;
        }
        for entry in entries {
            self.check_order(&entry)?;
            self.entries.push(entry);
        }
        Ok(())
    }

    /// Records that a snapshot covers everything up to `base`.
    fn cover(&mut self, base: Position) -> Result<(), Problem> {
        if base == self.base {
            return Ok(());
        }
        if base.index <= self.base.index || base.term < self.base.term {
            return Err(Problem::Base { last: self.base, found: base });
        }
        self.base = base;
        if base.index < self.before && self.first_term() >= Some(base.term) {
            // The log has already been compacted beyond this base.
            return Ok(());
        }
        self.continue_from(base);
        Ok(())
    }

    /// Makes the log start after `position`. If the log is consistent with `position`, keeps the later entries and
    /// returns `true`. Otherwise drops all entries and returns `false`.
    fn continue_from(&mut self, position: Position) -> bool {
        let follows = if position.index == self.before {
            // The leader of this term or a later term had all committed entries. That leader's entries therefore follow
            // the entries committed in this term (leader completeness, thesis 3.6.3).
            self.before_term.map_or_else(|| self.first_term() >= Some(position.term), |term| term == position.term)
        } else {
            self.at(position.index).is_some_and(|entry| entry.term == position.term)
        };
        if follows {
            self.entries.drain(..self.position_of(position.index.next()));
        } else {
            self.entries.clear();
        }
        self.before = position.index;
        self.before_term = Some(position.term);
        follows
    }

    /// Removes the entries from `index` onward.
    fn truncate(&mut self, index: Index) -> Result<(), Problem> {
        if index <= self.base.index {
            return Err(Problem::EntryIndex { last: self.base.index, found: index });
        }
        self.entries.truncate(self.position_of(index));
        if index <= self.before {
            // The entries before this one are in segments that were removed.
            self.before = index.prev();
            self.before_term = None;
        }
        Ok(())
    }

    /// Checks that `entry` can follow the last entry.
    fn check_order(&self, entry: &Entry) -> Result<(), Problem> {
        let (index, term) = self
            .entries
            .last()
            .map_or_else(|| (self.before, self.before_term.unwrap_or(self.base.term)), |last| (last.index, last.term));
        if entry.index != index.next() {
            return Err(Problem::EntryIndex { last: index, found: entry.index });
        }
        if entry.term < term {
            return Err(Problem::EntryTerm { index: entry.index, found: entry.term, other: term });
        }
        Ok(())
    }

    /// Drops the entries that `snapshot` covers. `snapshot` is the position of the newest snapshot.
    pub(super) fn apply_snapshot(&mut self, snapshot: Position) -> Result<Fit, Problem> {
        let contradicts = snapshot.index == self.base.index && snapshot.term != self.base.term;
        if snapshot.index < self.before || contradicts {
            return Err(self.gap());
        }
        // The snapshot may come from a leader whose term this server had not yet persisted.
        if self.hard_state.term < snapshot.term {
            self.hard_state = HardState { term: snapshot.term, vote: None, ..self.hard_state };
        }
        Ok(if self.continue_from(snapshot) { Fit::Follows } else { Fit::Replaced })
    }

    /// Checks that the log starts at the first index. This is required when there is no snapshot to cover earlier
    /// entries.
    pub(super) fn check_complete(&self) -> Result<(), Problem> {
        if self.base == Position::START && self.before == Index(0) { Ok(()) } else { Err(self.gap()) }
    }

    fn gap(&self) -> Problem {
        let named = Some(self.base).filter(|base| base.index == self.before && base.index > Index(0));
        Problem::NeedsSnapshot { up_to: self.before, named }
    }

    /// Returns the lowest known term in the log, or `None` if no term is known.
    fn first_term(&self) -> Option<Term> {
        self.before_term.or_else(|| self.entries.first().map(|entry| entry.term))
    }

    fn at(&self, index: Index) -> Option<&Entry> {
        if index <= self.before { None } else { self.entries.get(self.position_of(index)) }
    }

    /// Returns the entry at `index` if it is known to be committed.
    pub(super) fn committed_mut(&mut self, index: Index) -> Option<&mut Entry> {
        let position = self.position_of(index);
        self.entries.get_mut(position).filter(|entry| entry.index == index && index <= self.hard_state.commit)
    }

    /// Returns the offset in `entries` that corresponds to `index`, clamped to the length of `entries`.
    fn position_of(&self, index: Index) -> usize {
        let position = index.0.saturating_sub(self.before.next().0);
        usize::try_from(position).unwrap_or(usize::MAX).min(self.entries.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Payload;

    fn position(index: u64, term: u64) -> Position {
        Position { index: Index(index), term: Term(term) }
    }

    fn entries(from: u64, terms: &[u64]) -> Vec<Entry> {
        let entry =
            |(index, term): (u64, &u64)| Entry { index: Index(index), term: Term(*term), payload: Payload::Noop };
        (from..).zip(terms).map(entry).collect()
    }

    fn preface_with(base: Option<Position>) -> Preface {
        let hard_state = HardState { term: Term(9), ..HardState::default() };
        Preface { hard_state: Some(hard_state), base, end: None }
    }

    /// Creates the replay state for a log whose oldest segments have been deleted. `end` is the last position in the
    /// deleted segments.
    fn compacted_log(base: Position, end: Position) -> Replay {
        let mut replay = Replay::default();
        assert!(replay.begin(&Preface { end: Some(end), ..preface_with(Some(base)) }));
        replay
    }

    fn found(replay: &Replay) -> Vec<(u64, u64)> {
        replay.entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect()
    }

    #[test]
    fn base_drops_conflicting_entries() {
        for (base, kept) in [
            (position(2, 1), vec![(3, 2), (4, 2)]),
            (position(4, 2), vec![]),
            (position(2, 3), vec![]),
            (position(9, 3), vec![]),
        ] {
            let mut replay = Replay::default();
            replay.apply(&preface_with(None), entries(1, &[1, 1, 2, 2])).unwrap();
            replay.apply(&preface_with(Some(base)), Vec::new()).unwrap();
            assert_eq!(found(&replay), kept, "{base}");
            let next = replay.last().unwrap().index.0 + 1;
            replay.apply(&preface_with(Some(base)), entries(next, &[3])).unwrap();
            assert_eq!(found(&replay).len(), kept.len() + 1, "what is said again changes nothing");
            assert!(
                replay.apply(&preface_with(None), entries(base.index.0, &[9])).is_err(),
                "{base} cannot be replaced"
            );
        }
    }

    #[test]
    fn base_never_decreases() {
        let mut replay = Replay::default();
        replay.apply(&preface_with(Some(position(5, 3))), Vec::new()).unwrap();
        for base in [position(4, 3), position(5, 4), position(6, 2)] {
            let refused = replay.apply(&preface_with(Some(base)), Vec::new());
            assert_eq!(refused, Err(Problem::Base { last: position(5, 3), found: base }));
        }
    }

    #[test]
    fn compacted_log_continues_or_replaces() {
        let mut replay = compacted_log(Position::START, position(10, 2));
        replay.apply(&preface_with(None), entries(11, &[2])).unwrap();
        replay.apply(&preface_with(None), entries(8, &[3, 3])).unwrap();
        assert_eq!(found(&replay), [(8, 3), (9, 3)]);
        let named = None;
        assert_eq!(replay.apply_snapshot(position(6, 1)), Err(Problem::NeedsSnapshot { up_to: Index(7), named }));
        assert_eq!(replay.apply_snapshot(position(7, 2)), Ok(Fit::Follows));

        let mut gap = compacted_log(Position::START, position(10, 2));
        assert!(gap.apply(&preface_with(None), entries(12, &[2])).is_err());
        let mut nothing = compacted_log(Position::START, position(10, 2));
        assert_eq!(nothing.apply_snapshot(position(9, 2)), Err(Problem::NeedsSnapshot { up_to: Index(10), named }));
        assert_eq!(nothing.apply_snapshot(position(10, 2)), Ok(Fit::Follows));
        assert!(!Replay::default().begin(&preface_with(Some(Position::START))), "the end is not said");
    }

    #[test]
    fn compacted_log_is_matched_to_snapshot_by_term() {
        for (term, fit) in [(3, Fit::Follows), (2, Fit::Follows), (1, Fit::Replaced)] {
            let mut replay = compacted_log(Position::START, position(10, 1));
            replay.apply(&preface_with(None), entries(8, &[term])).unwrap();
            assert_eq!(replay.apply_snapshot(position(7, 2)), Ok(fit), "term {term}");
        }
        // A base inside the removed part either has no effect or conflicts with all remaining entries.
        for (term, kept) in [(2, vec![(11, 2)]), (3, vec![])] {
            let mut replay = compacted_log(Position::START, position(10, 2));
            replay.apply(&preface_with(None), entries(11, &[2])).unwrap();
            replay.apply(&preface_with(Some(position(5, term))), Vec::new()).unwrap();
            assert_eq!(found(&replay), kept, "term {term}");
        }
    }

    #[test]
    fn snapshot_raises_term() {
        let mut replay = Replay::default();
        let hard_state = HardState { term: Term(1), vote: Some(crate::id::PeerId::numbered(1)), commit: Index(0) };
        replay.apply(&Preface { hard_state: Some(hard_state), base: None, end: None }, entries(1, &[1])).unwrap();
        assert_eq!(replay.apply_snapshot(position(7, 2)), Ok(Fit::Replaced));
        assert_eq!((replay.hard_state.term, replay.hard_state.vote), (Term(2), None));
    }
}
