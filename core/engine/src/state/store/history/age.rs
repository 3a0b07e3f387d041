//! Enforces the age limit of key history on the expiry clock, which never runs faster than real time.
//!
//! Changes carry no reading of that clock. The leader instead writes [`Mark`]s at regular intervals, and the age of a
//! change starts at the first mark that covers it. This costs a write nothing, and also works for changes that were
//! recorded before protocol 11.

use super::tracked::Tracked;
use crate::id::Index;
use crate::state::store::kv::Table;
use crate::time::Duration;

/// The number of marks that a prefix keeps at most per period of its age limit.
const MARKS_PER_AGE_LIMIT: u32 = 256;

/// The fact that the changes up to an index were applied before the expiry clock reached a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Mark {
    pub(in crate::state::store) index: Index,
    pub(in crate::state::store) clock: Duration,
}

/// The summary from which the leader schedules the expiry of changes. Each field is a lower bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ageing {
    /// The shortest age limit of a prefix with changes that can expire.
    pub(crate) max_age: Duration,
    /// The time on the expiry clock at which the next mark expires, or [`Duration::MAX`] if there is no mark.
    pub(crate) deadline: Duration,
    /// The wall-clock time at which the next change expires under protocol 10.
    pub(crate) wall_deadline: Duration,
}

impl Ageing {
    /// Returns the summary of one prefix, or `None` if the prefix has nothing that can expire.
    pub(super) fn of(tracked: &Tracked) -> Option<Self> {
        let max_age = tracked.settings.max_age;
        let deadline = tracked.marks.first().map_or(Duration::MAX, |mark| mark.clock.saturating_add(max_age));
        Some(Self { max_age, deadline, wall_deadline: tracked.next_expiry()? })
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            max_age: self.max_age.min(other.max_age),
            deadline: self.deadline.min(other.deadline),
            wall_deadline: self.wall_deadline.min(other.wall_deadline),
        }
    }
}

impl Tracked {
    /// Records the mark `now`, and discards the changes that have exceeded the age limit. Each discarded change uses
    /// one unit of `budget`.
    pub(super) fn age(&mut self, now: Mark, table: &Table, budget: &mut usize) {
        let max_age = self.settings.max_age;
        let age_of = |mark: &Mark| now.clock.saturating_sub(mark.clock);
        let mut marks = self.marks.to_vec();
        if marks.last().is_none_or(|last| age_of(last) >= max_age / MARKS_PER_AGE_LIMIT) {
            marks.push(now);
        }
        marks.retain(|mark| age_of(mark) < max_age || !self.expire_through(mark.index, table, budget));
        self.marks = marks.into();
    }

    /// Discards the changes up to `index`. Returns `false` if the budget was too small.
    fn expire_through(&mut self, index: Index, table: &Table, budget: &mut usize) -> bool {
        while self.oldest_expirable().is_some_and(|oldest| oldest <= index) {
            let Some(rest) = budget.checked_sub(1) else { return false };
            *budget = rest;
            self.expire_oldest(table);
        }
        true
    }
}
