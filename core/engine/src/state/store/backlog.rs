//! Changes of very many keys, which are noted at once and written to the rows step by step.
//!
//! Every read pays for this in complexity. The reason is that no write should wait longer than 100 ms, and none is applied
//! during another. Among a million keys, deleting 250,000 row by row takes 350 ms of processor time, and ending a session with
//! 250,000 locks 440 ms. Noting them takes 22 ms and next to nothing (`benches/large_changes.rs`).
//!
//! Once a change is noted, everybody sees each row as its [`PendingChange`] says. The table
//! [sweeps](super::kv::Table::sweep) the backlog: it *settles* one row after the other, which writes to it what
//! everybody sees already. A row is also settled before anything else is written under its key.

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

/// The changes of a row that are noted, and not written to it yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PendingChange {
    /// When its lock was released.
    pub(super) released: Option<Index>,
    /// When it was deleted.
    pub(super) deleted: Option<Index>,
    /// The lock delay that has begun for its key.
    pub(super) delay: Option<Delay>,
}

/// The deletion of all keys with a prefix. What was written before is deleted.
#[derive(Clone, Debug)]
struct Tree {
    index: Index,
    /// The last key that was swept.
    swept: Option<Key>,
    /// The number of unsettled rows that it deleted.
    left: usize,
}

/// The end of a session. What it held is released or deleted.
#[derive(Clone, Debug)]
struct End {
    index: Index,
    session: Arc<Session>,
    /// The keys that it held, without those that were swept. Trees that were deleted before may contain some of them.
    keys: OrdSet<Key>,
    /// The number of unsettled rows that it released or deleted.
    left: usize,
}

/// The changes with unsettled rows. Finding the pending change of a row takes one lookup for its holder, and one more for each distinct
/// length of the prefixes, however many changes there are.
#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    /// The deleted trees by prefix; those of one prefix in their order.
    trees: OrdMap<Key, Vec<Tree>>,
    /// The lengths of their prefixes, each once, and perhaps some of settled trees.
    lengths: Vec<usize>,
    /// The ended sessions by ID. An ID may return, so there may be several.
    ends: OrdMap<SessionId, Vec<End>>,
    /// The number of unsettled rows that were deleted at each index.
    deleted: OrdMap<Index, usize>,
    /// The number of unsettled rows whose keys have each lock delay.
    delays: OrdMap<Delay, usize>,
    /// The number of unsettled rows that each session held when a tree was deleted at this index. It has not ended since.
    lost: OrdMap<(SessionId, Index), usize>,
}

impl Backlog {
    /// Adds the deletion of the tree below a prefix, which has so many keys in all, and so many of each session that holds some.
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
        self.trees.entry(prefix).or_default().push(Tree { index, swept: None, left: keys });
    }

    /// Adds the end of a session that held these keys, as far as they were not deleted since. Returns how many were not.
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
            self.ends.entry(session.id).or_default().push(End { index, session, keys, left });
        }
        left
    }

    /// Returns whether all rows are settled.
    pub(super) fn is_empty(&self) -> bool {
        self.trees.is_empty() && self.ends.is_empty()
    }

    /// Returns how many unsettled rows were deleted after this index, at each index.
    pub(super) fn deleted_after(&self, index: Index) -> impl DoubleEndedIterator<Item = (Index, usize)> {
        self.deleted.range(index.next()..).map(|(index, count)| (*index, *count))
    }

    /// Returns the index of the last deletion up to and including `up_to` that has unsettled rows.
    pub(super) fn last_deletion(&self, up_to: Index) -> Option<Index> {
        self.deleted.range(..=up_to).next_back().map(|(index, _)| *index)
    }

    /// Returns the index of the last deletion that may have unsettled rows with `prefix`, or 0.
    pub(super) fn latest_under(&self, prefix: &[u8]) -> Index {
        let trees = self.trees.iter().filter(|(tree, _)| tree.starts_with(prefix) || prefix.starts_with(tree));
        let trees = trees.flat_map(|(_, trees)| trees).map(|tree| tree.index);
        let has_key = |end: &&End| {
            let mut keys = end.keys.range::<_, [u8]>((Bound::Included(prefix), Bound::Unbounded));
            end.session.behavior == Behavior::Delete && keys.next().is_some_and(|key| key.starts_with(prefix))
        };
        trees.chain(self.ends.values().flatten().filter(has_key).map(|end| end.index)).max().unwrap_or_default()
    }

    /// Returns the lock delays of unsettled rows that began after this index.
    pub(super) fn delays_since(&self, index: Index) -> impl Iterator<Item = Delay> {
        self.delays.range(Delay::first_after(index)..).map(|(delay, _)| *delay)
    }

    /// Returns whether the key of an unsettled row has this lock delay.
    pub(super) fn has_delay(&self, delay: Delay) -> bool {
        self.delays.contains_key(&delay)
    }

    /// Returns what has become of a row.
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

    /// Returns the key of a row with the lock delay that has begun for it, if one has.
    pub(super) fn delayed(&self, row: &Fields<'_>) -> Option<(&Key, Delay)> {
        let end = self.history(row).0?;
        let key = end.keys.get(row.key).expect("an ended session lists the keys of all its pending rows");
        Some((key, Delay::after(end.index, &end.session)?))
    }

    /// Returns the changes of a row in their order: the end of its holder's session, and the deletion of a tree with its prefix.
    fn history(&self, row: &Fields<'_>) -> (Option<&End>, Option<(&Key, &Tree)>) {
        let tree_at = |length: &usize| {
            let (prefix, trees) = self.trees.get_key_value(row.key.get(..*length)?)?;
            trees.iter().find(|tree| tree.index > row.modify_index).map(|tree| (prefix, tree))
        };
        // A transaction can delete a tree and then a larger one around it, which has deleted only the rest.
        let tree =
            self.lengths.iter().filter_map(tree_at).min_by_key(|(prefix, tree)| (tree.index, Reverse(prefix.len())));
        let ends = row.session.and_then(|session| self.ends.get(&session));
        // What was written later is of another session with that ID. Of one index, a transaction comes first.
        let end = ends.and_then(|ends| ends.iter().find(|end| end.index >= row.modify_index));
        let end = end.filter(|end| tree.is_none_or(|(_, tree)| end.index < tree.index));
        let is_deleted = end.is_some_and(|end| end.session.behavior == Behavior::Delete);
        (end, tree.filter(|_| !is_deleted))
    }

    /// Takes note that a row is settled, and returns what had become of it.
    pub(super) fn settle(&mut self, row: &Fields<'_>) -> PendingChange {
        let pending = self.pending(row);
        let (end, tree) = self.history(row);
        let (end, tree) = (end.map(|end| end.index), tree.map(|(prefix, tree)| (prefix.clone(), tree.index)));
        if let Some(session) = row.session {
            match (end, &tree) {
                (Some(index), _) => self.settle_end(session, index),
                (None, Some((_, index))) => discount(&mut self.lost, &(session, *index)),
                (None, None) => {}
            }
        }
        if let Some((prefix, index)) = tree {
            self.settle_tree(&prefix, index);
        }
        pending.deleted.iter().for_each(|index| discount(&mut self.deleted, index));
        pending.delay.iter().for_each(|delay| discount(&mut self.delays, delay));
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

    /// Returns the keys of the next rows that the table is to settle, after a look at `limit` rows at most, and how many it has looked
    /// at; `None` if all are settled.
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

/// Takes one from a count, and removes the last.
fn discount<K: Ord + Clone>(counts: &mut OrdMap<K, usize>, of: &K) {
    if let Some(count) = counts.get_mut(of) {
        *count -= 1;
        if *count == 0 {
            counts.remove(of);
        }
    }
}
