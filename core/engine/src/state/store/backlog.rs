//! The backlog of large changes. A change that affects many keys is recorded here immediately, but is written to the
//! rows incrementally.
//!
//! The backlog makes every read more complex. It exists because commands are applied one at a time, and no write should
//! wait longer than 100 ms. In a table of a million keys, deleting 250,000 keys row by row takes 350 ms of CPU time,
//! compared with 22 ms with the backlog. Ending a session with 250,000 locks takes 440 ms row by row, and almost no
//! time with the backlog (`benches/large_changes.rs`).
//!
//! Once a change is recorded, readers see each row with its [`PendingChange`] applied. The table
//! [sweeps](super::kv::Table::sweep) the backlog by *settling* one row after another. Settling writes the pending
//! change to the row, and readers observe no difference. A row is also settled before any other write to its key.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::lock::Delay;
use super::rows::{Fields, Rows};
use crate::api::kv::Key;
use crate::api::session::{Behavior, Session};
use crate::id::{Index, SessionId};

/// The pending changes to one row. They are recorded in the backlog but not yet written to the row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PendingChange {
    /// The index at which the row's lock was released.
    pub(super) released: Option<Index>,
    /// The index at which the row was deleted.
    pub(super) deleted: Option<Index>,
    /// The lock delay that has started for the row's key.
    pub(super) delay: Option<Delay>,
}

/// A pending deletion of all keys with a prefix. It applies to the rows that were written before `index`.
#[derive(Clone, Debug)]
struct DeletedTree {
    index: Index,
    /// The last key that was swept.
    swept: Option<Key>,
    /// The number of rows that still have to be deleted.
    left: usize,
}

/// An ended session whose keys still have to be released or deleted.
#[derive(Clone, Debug)]
struct EndedSession {
    index: Index,
    session: Arc<Session>,
    /// The ended session's keys that still await cleanup. An earlier recursive delete may already have removed some of
    /// these keys.
    keys: OrdSet<Key>,
    /// The number of rows that still have to be released or deleted.
    left: usize,
}

/// The recursive deletes and session cleanups that have not yet been applied to every affected row.
///
/// Finding a row's pending change does not scan the backlog. It takes one lookup for the row's lock holder, plus one
/// lookup per distinct length among the deleted prefixes.
#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    /// The pending recursive deletions, keyed by prefix. Each list is in log order.
    trees: OrdMap<Key, Vec<DeletedTree>>,
    /// The distinct lengths of the key prefixes in `trees`. A length may stay in this list after the changes under its
    /// prefixes have been written to the rows.
    lengths: Vec<usize>,
    /// The ended sessions by ID. An ID can be reused, so it may have several entries.
    ends: OrdMap<SessionId, Vec<EndedSession>>,
    /// For each pending deletion, the number of rows that it still has to remove. The key is the deletion's index.
    deleted: OrdMap<Index, usize>,
    /// The number of rows that still need each pending lock delay written to them.
    delays: OrdMap<Delay, usize>,
    /// The number of locks that each session has lost to each pending prefix deletion. The map is keyed by the session
    /// and the deletion's index.
    ///
    /// A lock stops counting once the deletion has been written to the locked key's row. A session's counts are removed
    /// when the session ends.
    lost: OrdMap<(SessionId, Index), usize>,
}

impl Backlog {
    /// Records the deletion of the tree under `prefix`. `keys` is the number of deleted keys. `held` gives the number
    /// of these keys that each session had locked.
    pub(super) fn delete_tree(&mut self, index: Index, prefix: Key, keys: usize, held: BTreeMap<SessionId, usize>) {
        if keys == 0 {
            return;
        }
        for (session, count) in held {
            *self.lost.entry((session, index)).or_default() += count;
        }
        *self.deleted.entry(index).or_default() += keys;
        if !self.lengths.contains(&prefix.len()) {
            self.lengths.push(prefix.len());
        }
        self.trees.entry(prefix).or_default().push(DeletedTree { index, swept: None, left: keys });
    }

    /// Records the end of a session that held `keys`. Returns how many of those keys still existed.
    pub(super) fn end_session(&mut self, index: Index, session: Arc<Session>, keys: OrdSet<Key>) -> usize {
        let lost: Vec<(SessionId, Index)> =
            self.lost.range((session.id, Index(0))..=(session.id, Index(u64::MAX))).map(|(of, _)| *of).collect();
        let left = keys.len() - lost.iter().filter_map(|of| self.lost.remove(of)).sum::<usize>();
        if left > 0 {
            if session.behavior == Behavior::Delete {
                *self.deleted.entry(index).or_default() += left;
            }
            if let Some(delay) = Delay::after(index, &session) {
                *self.delays.entry(delay).or_default() += left;
            }
            self.ends.entry(session.id).or_default().push(EndedSession { index, session, keys, left });
        }
        left
    }

    /// Returns whether all rows are settled.
    pub(super) fn is_empty(&self) -> bool {
        self.trees.is_empty() && self.ends.is_empty()
    }

    /// Returns whether the backlog may hold a pending change for any key under `prefix`.
    pub(super) fn may_concern(&self, prefix: &[u8]) -> bool {
        !self.ends.is_empty() || self.trees.keys().any(|tree| tree.starts_with(prefix) || prefix.starts_with(tree))
    }

    /// Returns the deletions in the backlog that are newer than `index`. Each item holds the deletion's index and the
    /// number of rows that have yet to be deleted.
    pub(super) fn deleted_after(&self, index: Index) -> impl DoubleEndedIterator<Item = (Index, usize)> {
        self.deleted.range(index.next()..).map(|(index, count)| (*index, *count))
    }

    /// Returns the index of the newest deletion in the backlog. Such a deletion has not yet been applied to all of its
    /// rows.
    pub(super) fn newest_deletion(&self) -> Option<Index> {
        self.deleted.get_max().map(|(index, _)| *index)
    }

    /// Returns the index of the newest pending deletion at or before `up_to`. A deletion is pending until it has been
    /// written to all of its rows.
    pub(super) fn last_deletion(&self, up_to: Index) -> Option<Index> {
        self.deleted.range(..=up_to).next_back().map(|(index, _)| *index)
    }

    /// Returns the index of the last pending deletion that may affect rows under `prefix`, or 0 if there is none.
    pub(super) fn latest_under(&self, prefix: &[u8]) -> Index {
        let trees = self.trees.iter().filter(|(tree, _)| tree.starts_with(prefix) || prefix.starts_with(tree));
        let trees = trees.flat_map(|(_, trees)| trees).map(|tree| tree.index);
        let has_key = |end: &&EndedSession| {
            let mut keys = end.keys.range::<_, [u8]>((Bound::Included(prefix), Bound::Unbounded));
            end.session.behavior == Behavior::Delete && keys.next().is_some_and(|key| key.starts_with(prefix))
        };
        trees.chain(self.ends.values().flatten().filter(has_key).map(|end| end.index)).max().unwrap_or_default()
    }

    /// Returns the pending lock delays that began after `index`. A delay is pending until its rows are settled.
    pub(super) fn delays_since(&self, index: Index) -> impl Iterator<Item = Delay> {
        self.delays.range(Delay::first_after(index)..).map(|(delay, _)| *delay)
    }

    /// Returns whether the backlog holds any lock delay that has not yet been written to its rows.
    pub(super) fn has_delays(&self) -> bool {
        !self.delays.is_empty()
    }

    /// Returns whether the backlog still has to apply this lock delay to any row.
    pub(super) fn has_delay(&self, delay: Delay) -> bool {
        self.delays.contains_key(&delay)
    }

    /// Returns the pending change of a row.
    pub(super) fn pending(&self, row: &Fields<'_>) -> PendingChange {
        if self.is_empty() {
            return PendingChange::default();
        }
        let (end, tree) = self.history(row);
        let is_deleted_by_end = end.is_some_and(|end| end.session.behavior == Behavior::Delete);
        let ended = end.map(|end| end.index);
        PendingChange {
            released: ended.filter(|_| !is_deleted_by_end),
            deleted: if is_deleted_by_end { ended } else { tree.map(|(_, tree)| tree.index) },
            delay: end.and_then(|end| Delay::after(end.index, &end.session)),
        }
    }

    /// Returns a row's key and its pending lock delay, or `None` if the row has no pending lock delay.
    pub(super) fn delayed(&self, row: &Fields<'_>) -> Option<(&Key, Delay)> {
        let end = self.history(row).0?;
        let key = end.keys.get(row.key).expect("an ended session lists the keys of all its pending rows");
        Some((key, Delay::after(end.index, &end.session)?))
    }

    /// Returns the backlog entries that affect a row, in the order in which they apply:
    ///
    /// - the ended session that held the row's lock, if any;
    /// - the prefix deletion that covers the row, if any.
    fn history(&self, row: &Fields<'_>) -> (Option<&EndedSession>, Option<(&Key, &DeletedTree)>) {
        let tree_at = |length: &usize| {
            let (prefix, trees) = self.trees.get_key_value(row.key.get(..*length)?)?;
            trees.iter().find(|tree| tree.index > row.modify_index).map(|tree| (prefix, tree))
        };
        // A transaction can delete a tree and then an enclosing tree. The second deletion covers only the remaining
        // rows.
        let tree =
            self.lengths.iter().filter_map(tree_at).min_by_key(|(prefix, tree)| (tree.index, Reverse(prefix.len())));
        let ends = row.session.and_then(|session| self.ends.get(&session));
        // A row written after the session ended belongs to a newer session with the same ID. Within one index, a
        // transaction's writes come before the session's end.
        let end = ends.and_then(|ends| ends.iter().find(|end| end.index >= row.modify_index));
        let end = end.filter(|end| tree.is_none_or(|(_, tree)| end.index < tree.index));
        let is_deleted = end.is_some_and(|end| end.session.behavior == Behavior::Delete);
        (end, tree.filter(|_| !is_deleted))
    }

    /// Removes a row's pending change from the backlog, and returns the change. The caller must apply the change to the
    /// row.
    pub(super) fn settle(&mut self, row: &Fields<'_>) -> PendingChange {
        let pending = self.pending(row);
        let (end, tree) = self.history(row);
        let (end, tree) = (end.map(|end| end.index), tree.map(|(prefix, tree)| (prefix.clone(), tree.index)));
        if let Some(session) = row.session {
            match (end, &tree) {
                (Some(index), _) => self.settle_end(session, index),
                (None, Some((_, index))) => decrement(&mut self.lost, &(session, *index)),
                (None, None) => {}
            }
        }
        if let Some((prefix, index)) = tree {
            self.settle_tree(&prefix, index);
        }
        pending.deleted.iter().for_each(|index| decrement(&mut self.deleted, index));
        pending.delay.iter().for_each(|delay| decrement(&mut self.delays, delay));
        pending
    }

    fn settle_end(&mut self, session: SessionId, index: Index) {
        let Some(ends) = self.ends.get_mut(&session) else { return };
        ends.iter_mut().filter(|end| end.index == index).for_each(|end| end.left -= 1);
        ends.retain(|end| end.left > 0);
        if ends.is_empty() {
            self.ends.remove(&session);
        }
    }

    fn settle_tree(&mut self, prefix: &Key, index: Index) {
        let Some(trees) = self.trees.get_mut(prefix) else { return };
        trees.iter_mut().filter(|tree| tree.index == index).for_each(|tree| tree.left -= 1);
        trees.retain(|tree| tree.left > 0);
        if trees.is_empty() {
            self.trees.remove(prefix);
            if self.trees.is_empty() {
                self.lengths.clear();
            }
        }
    }

    /// Finds the next keys whose pending changes must be written to their rows. Examines at most `limit` rows. Returns
    /// the number of examined rows and the keys, or `None` if no change is pending.
    pub(super) fn next_keys(&mut self, rows: &Rows, limit: usize) -> Option<(usize, Vec<Key>)> {
        if let Some((prefix, _)) = self.trees.get_min() {
            let prefix = prefix.clone();
            let tree =
                self.trees.get_mut(&prefix).and_then(|trees| trees.first_mut()).expect("empty lists are removed");
            let begin = tree.swept.as_deref().map_or(Bound::Included(&*prefix), Bound::Excluded);
            let rest = rows.between(begin, Bound::Unbounded).take_while(|row| row.key.starts_with(&prefix));
            let seen: Vec<_> = rest.take(limit).collect();
            let last = seen.last().expect("a pending tree deletion has at least one row left");
            tree.swept = Some(last.owned_key());
            let older = seen.iter().filter(|row| row.modify_index < tree.index);
            return Some((seen.len(), older.map(|row| row.owned_key()).collect()));
        }
        let (session, _) = self.ends.get_min()?;
        let session = *session;
        let end = self.ends.get_mut(&session).and_then(|ends| ends.first_mut()).expect("empty lists are removed");
        let keys: Vec<Key> = std::iter::from_fn(|| end.keys.remove_min()).take(limit).collect();
        assert!(!keys.is_empty(), "a pending session cleanup has at least one key left");
        Some((keys.len(), keys))
    }
}

/// Decrements a count, and removes its entry when it reaches zero.
fn decrement<K: Ord + Clone>(counts: &mut OrdMap<K, usize>, of: &K) {
    if let Some(count) = counts.get_mut(of) {
        *count -= 1;
        if *count == 0 {
            counts.remove(of);
        }
    }
}
