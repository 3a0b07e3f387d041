//! Tombstones of deleted rows, which keep query indexes from decreasing.
//!
//! The index of a list is the highest index of its rows. If the newest row were deleted without a tombstone, the list's
//! index would fall back to that of an older row. A client that waits at its last index would then miss the deletion,
//! and the next change could even have an index that the client has already seen.
//!
//! Old tombstones are reaped. The table then keeps only the index of the newest reaped tombstone, which is called the
//! *floor*. A query must assume that one of its rows may have been deleted as late as the floor. Reaping many
//! tombstones is slow, so it has two steps. [`Tombstones::expire`] marks them as reaped, and [`Tombstones::sweep`]
//! removes them later.

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};

use super::size::{Count, TOMBSTONE_BYTES, keyed};
use super::table::{after, under};
use crate::api::kv::Key;
use crate::id::Index;

/// The tombstones of one table. Invariants:
///
/// - `by_key` and `by_index` hold the same pairs.
/// - A key with a tombstone is not in the table.
/// - `expired` is the number of tombstones with an index at or below `floor`. These tombstones count as reaped, but
///   have not been removed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tombstones {
    by_key: OrdMap<Key, Index>,
    by_index: OrdSet<(Index, Key)>,
    floor: Index,
    expired: usize,
    /// The estimated memory of the tombstones, including the expired ones.
    bytes: u64,
}

impl Tombstones {
    /// Creates an empty set in which all tombstones up to `floor` count as reaped.
    pub(super) fn above(floor: Index) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Returns the index of the newest reaped tombstone, or 0 if none was reaped.
    pub(super) fn floor(&self) -> Index {
        self.floor
    }

    /// Returns the tombstones in key order, starting after `key` if given. Seeking takes O(log n).
    pub(super) fn after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, &Index)> {
        after(&self.by_key, key).filter(|(_, index)| **index > self.floor)
    }

    /// Returns the tombstones between two bounds, in key order. The result can include tombstones that have been reaped
    /// but not yet removed from memory.
    pub(super) fn between<'a>(
        &'a self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a Key, &'a Index)> + use<'a> {
        self.by_key.range::<_, [u8]>((from, to))
    }

    /// Returns the tombstones that are newer than `index`, oldest first. Seeking takes O(log n).
    pub(super) fn since(&self, index: Index) -> impl Iterator<Item = (Index, &Key)> + use<'_> {
        self.by_index.range((index.max(self.floor).next(), Key::new())..).map(|(index, key)| (*index, key))
    }

    /// Records that `key` was deleted at `index`. Does nothing if the tombstones up to that index are already reaped.
    pub(super) fn insert(&mut self, key: Key, index: Index) {
        if index <= self.floor {
            return;
        }
        let earlier = self.by_key.insert(key.clone(), index);
        debug_assert_eq!(earlier, None, "the deleted key already had a tombstone");
        self.bytes += keyed(TOMBSTONE_BYTES, &key);
        self.by_index.insert((index, key));
    }

    /// Removes the tombstone of a recreated key. The tombstone is no longer needed, because the new row has a higher
    /// index.
    pub(super) fn remove(&mut self, key: &Key) {
        // Most written keys have no tombstone. Checking first avoids copying a path of the tree.
        if let Some(&index) = self.by_key.get(key) {
            self.by_key.remove(key);
            self.bytes -= keyed(TOMBSTONE_BYTES, key);
            self.by_index.remove(&(index, key.clone()));
            self.expired -= usize::from(index <= self.floor);
        }
    }

    /// Returns an upper bound for the index at which `key` was deleted. Call this only for a key that does not
    /// currently exist.
    pub(super) fn of(&self, key: &[u8]) -> Index {
        self.by_key.get(key).copied().unwrap_or(self.floor).max(self.floor)
    }

    /// Returns the last index at which any key under `prefix` may have been deleted. The result is at least `known`.
    ///
    /// Two searches run in lockstep, and whichever finishes first gives the result:
    ///
    /// - One scans the tombstones under the prefix. It is fast if few keys were deleted there.
    /// - The other scans all tombstones from newest to oldest. It is fast if a key under the prefix was deleted
    ///   recently. This is typical of a queue, whose entries share a prefix and each leave a tombstone.
    pub(super) fn latest_under(&self, prefix: &[u8], known: Index) -> Index {
        let mut latest = known.max(self.floor);
        let below = under(&self.by_key, prefix);
        for ((_, &index), (newest, key)) in below.zip(self.by_index.iter().rev()) {
            if *newest <= latest {
                return latest;
            }
            if key.starts_with(prefix) {
                return *newest;
            }
            latest = latest.max(index);
        }
        latest
    }

    /// Removes all tombstones with an index of at most `up_to`. Raises `floor` to the index of the newest removed
    /// tombstone.
    pub(super) fn reap(&mut self, up_to: Index) {
        self.expire(up_to, None);
        self.sweep(usize::MAX);
    }

    /// Marks the tombstones up to `up_to` as reaped. Unlike [`reap`](Self::reap), this method leaves them in memory for
    /// [`sweep`](Self::sweep) to remove.
    ///
    /// Pending deletions have no tombstones yet, so the caller reports them through `other`: the index of the newest
    /// pending deletion at or below `up_to`. The floor, which is the index of the newest reaped deletion, rises to at
    /// least `other`.
    pub(super) fn expire(&mut self, up_to: Index, other: Option<Index>) {
        let reaped = || self.by_index.range(..(up_to.max(self.floor).next(), Key::new()));
        let newest = reaped().next_back().map(|(index, _)| *index);
        self.expired = reaped().count();
        self.floor = self.floor.max(newest.max(other).unwrap_or_default());
    }

    /// Removes up to `limit` of the tombstones that `expire` has marked for removal. Returns the number of removed
    /// tombstones.
    pub(super) fn sweep(&mut self, limit: usize) -> usize {
        let swept = self.expired.min(limit);
        for _ in 0..swept {
            let (_, key) = self.by_index.remove_min().expect("every expired tombstone is still in the index");
            self.by_key.remove(&key);
            self.bytes -= keyed(TOMBSTONE_BYTES, &key);
        }
        self.expired -= swept;
        swept
    }

    /// Returns whether the sweep has removed all tombstones that are marked as reaped.
    pub(super) fn is_swept(&self) -> bool {
        self.expired == 0
    }

    /// Returns the index of the newest tombstone.
    pub(super) fn newest(&self) -> Option<Index> {
        self.by_index.get_max().map(|(index, _)| *index).filter(|index| *index > self.floor)
    }

    /// Returns the index of the oldest tombstone.
    pub(super) fn oldest(&self) -> Option<Index> {
        self.by_index.range((self.floor.next(), Key::new())..).next().map(|(index, _)| *index)
    }

    pub(super) fn size(&self, count: Count) -> u64 {
        count.choose(self.bytes, || self.by_key.keys().map(|key| keyed(TOMBSTONE_BYTES, key)))
    }

    /// Returns the number of tombstones.
    pub(super) fn len(&self) -> usize {
        self.by_key.len() - self.expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &'static str) -> Key {
        Key::from_static(text.as_bytes())
    }

    fn tombstones_of(keys: &[(&'static str, u64)]) -> Tombstones {
        let mut tombstones = Tombstones::default();
        for (text, index) in keys {
            tombstones.insert(key(text), Index(*index));
        }
        tombstones
    }

    #[test]
    fn latest_under_prefix_matches_both_searches() {
        let tombstones = tombstones_of(&[("a/1", 9), ("a/2", 3), ("a/3", 7), ("b/1", 4), ("c/1", 12), ("c/2", 11)]);
        for (prefix, latest) in [("", 12), ("a/", 9), ("a/2", 3), ("b/", 4), ("c", 12), ("c/2", 11), ("d", 0)] {
            assert_eq!(tombstones.latest_under(prefix.as_bytes(), Index(0)), Index(latest), "{prefix}");
            assert_eq!(tombstones.latest_under(prefix.as_bytes(), Index(10)), Index(latest.max(10)), "{prefix}");
        }
    }

    #[test]
    fn reaping_leaves_the_floor() {
        let mut tombstones = tombstones_of(&[("a", 3), ("b", 5), ("c", 5), ("d", 8)]);
        assert_eq!(tombstones.oldest(), Some(Index(3)));
        tombstones.reap(Index(7));
        assert_eq!(tombstones, Tombstones { floor: Index(5), ..tombstones_of(&[("d", 8)]) });
        assert_eq!(tombstones.of(b"a"), Index(5));
        assert_eq!(tombstones.of(b"never"), Index(5));
        assert_eq!(tombstones.of(b"d"), Index(8));
        // A future index reaps all tombstones, but the floor rises only to the last actual deletion.
        tombstones.reap(Index(u64::MAX));
        assert_eq!(tombstones, Tombstones { floor: Index(8), ..Tombstones::default() });
        assert_eq!((tombstones.len(), tombstones.oldest()), (0, None));
    }

    #[test]
    fn recreated_key_has_no_tombstone() {
        let mut tombstones = tombstones_of(&[("a", 3), ("b", 3)]);
        tombstones.remove(&key("a"));
        tombstones.remove(&key("never"));
        assert_eq!(tombstones, tombstones_of(&[("b", 3)]));
        tombstones.remove(&key("b"));
        assert_eq!(tombstones, Tombstones::default());
    }
}
