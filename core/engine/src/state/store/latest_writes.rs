//! Finds the latest write in a range of keys without visiting the range's rows. A listing of folders reports that index.
//!
//! The keys are divided into *spans* of up to [`MAX_ROWS`] rows, which form a persistent B-tree. A query reads the spans
//! inside the range, and scans only the two at its ends. A write updates one span per level, and memory is about two
//! bytes per row.
//!
//! Removing a row does not lower its span's index. A result can therefore be the index of a removed row, but never
//! exceeds the index of that row's tombstone, which the caller must consider anyway.

use std::sync::Arc;

use crate::id::Index;

/// The number of rows above which a leaf is split.
const MAX_ROWS: usize = 128;

/// The number of children above which an inner span is split.
const MAX_CHILDREN: usize = 32;

/// The keys from `start` up to, but excluding, `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range<'a> {
    pub(super) start: &'a [u8],
    /// `None` if the range has no upper bound.
    pub(super) end: Option<&'a [u8]>,
}

/// A write of one row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write<'a> {
    pub(super) key: &'a [u8],
    pub(super) index: Index,
    /// Whether the write has added the row.
    pub(super) is_new: bool,
}

/// The latest writes of a table. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct LatestWrites {
    root: Span,
}

/// A range of keys, whose bounds its parent knows.
///
/// Invariant: `latest` is the index of a write to a key in the range, and no row in the range is newer. Only the root
/// can be empty.
#[derive(Clone, Debug, Default)]
struct Span {
    latest: Index,
    rows: usize,
    children: Option<Arc<Children>>,
}

#[derive(Clone, Debug)]
struct Children {
    /// The first key of each span except the first. Most writes copy only `spans`.
    starts: Arc<Vec<Arc<[u8]>>>,
    spans: Vec<Span>,
}

/// The upper half of a span that has grown too large.
struct Split {
    start: Arc<[u8]>,
    span: Span,
}

impl LatestWrites {
    /// Records a write that the table has already performed. `rows_from` returns the table's keys and modify indexes,
    /// beginning at a key.
    pub(super) fn record<'r, I>(&mut self, write: Write<'_>, rows_from: impl Fn(&[u8]) -> I)
    where
        I: Iterator<Item = (&'r [u8], Index)>,
    {
        if let Some(Split { start, span }) = self.root.record(b"", write, &rows_from) {
            let spans = vec![std::mem::take(&mut self.root), span];
            self.root = Span::from_children(Children { starts: Arc::new(vec![start]), spans });
        }
    }

    /// Records the removal of an existing row.
    pub(super) fn remove(&mut self, key: &[u8]) {
        self.root.remove(key);
    }

    /// Returns the index of the latest write in `range`. `scan` returns the highest modify index in a small range.
    pub(super) fn latest_in(&self, range: Range<'_>, scan: impl Fn(Range<'_>) -> Index) -> Index {
        self.root.latest_in(Range { start: b"", end: None }, range, &scan)
    }
}

impl Children {
    /// Returns the position of the span that contains `key`.
    fn position(&self, key: &[u8]) -> usize {
        self.starts.partition_point(|start| **start <= *key)
    }
}

impl Span {
    fn from_children(children: Children) -> Self {
        let latest = children.spans.iter().map(|span| span.latest).max().unwrap_or_default();
        let rows = children.spans.iter().map(|span| span.rows).sum();
        Self { latest, rows, children: Some(Arc::new(children)) }
    }

    fn from_rows(rows: &[(&[u8], Index)]) -> Self {
        let latest = rows.iter().map(|(_, index)| *index).max().unwrap_or_default();
        Self { latest, rows: rows.len(), children: None }
    }

    /// Records a write in this span, which begins at `start`.
    fn record<'r, I>(&mut self, start: &[u8], write: Write<'_>, rows_from: &impl Fn(&[u8]) -> I) -> Option<Split>
    where
        I: Iterator<Item = (&'r [u8], Index)>,
    {
        self.latest = self.latest.max(write.index);
        self.rows += usize::from(write.is_new);
        let Some(children) = self.children.as_mut().map(Arc::make_mut) else {
            return (self.rows > MAX_ROWS).then(|| self.split_rows(rows_from(start)));
        };

        let at = children.position(write.key);
        let child_start = at.checked_sub(1).map_or(start, |before| &children.starts[before]);
        let split = children.spans[at].record(child_start, write, rows_from)?;
        let starts = Arc::make_mut(&mut children.starts);
        starts.insert(at, split.start);
        children.spans.insert(at + 1, split.span);
        if children.spans.len() <= MAX_CHILDREN {
            return None;
        }

        let half = children.spans.len() / 2;
        let upper = Children { starts: Arc::new(starts.split_off(half)), spans: children.spans.split_off(half) };
        let start = starts.pop().expect("a key separates the two halves");
        *self = Self::from_children(children.clone());
        Some(Split { start, span: Self::from_children(upper) })
    }

    /// Splits a leaf, given the rows from its start onwards.
    fn split_rows<'r>(&mut self, rows: impl Iterator<Item = (&'r [u8], Index)>) -> Split {
        let rows: Vec<_> = rows.take(self.rows).collect();
        assert_eq!(rows.len(), self.rows, "a span counts rows that the table lacks");
        let (lower, upper) = rows.split_at(rows.len() / 2);
        *self = Self::from_rows(lower);
        Split { start: upper[0].0.into(), span: Self::from_rows(upper) }
    }

    fn remove(&mut self, key: &[u8]) {
        self.rows -= 1;
        if self.rows == 0 {
            self.children = None;
        }
        let Some(children) = self.children.as_mut().map(Arc::make_mut) else { return };

        let at = children.position(key);
        children.spans[at].remove(key);
        if children.spans[at].rows == 0 {
            // A neighbour takes over the range.
            children.spans.remove(at);
            Arc::make_mut(&mut children.starts).remove(at.saturating_sub(1));
        }
    }

    /// Returns the latest write in the part of `wanted` that overlaps this span's range `own`.
    fn latest_in(&self, own: Range<'_>, wanted: Range<'_>, scan: &impl Fn(Range<'_>) -> Index) -> Index {
        let overlap = Range { start: own.start.max(wanted.start), end: own.end.into_iter().chain(wanted.end).min() };
        if overlap.end.is_some_and(|end| end <= overlap.start) {
            return Index(0);
        }
        if overlap == own {
            return self.latest;
        }
        let Some(children) = &self.children else { return scan(overlap) };

        let last = overlap.end.map_or(children.starts.len(), |end| children.position(end));
        let latest_of = |at: usize| {
            let start = at.checked_sub(1).map_or(own.start, |before| &children.starts[before]);
            let end = children.starts.get(at).map(|next| &**next).or(own.end);
            children.spans[at].latest_in(Range { start, end }, wanted, scan)
        };
        (children.position(overlap.start)..=last).map(latest_of).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use super::*;
    use crate::rng::Rng;

    type Table = BTreeMap<Vec<u8>, Index>;

    fn indexes<'t>(table: &'t Table, range: Range<'_>) -> impl Iterator<Item = Index> + use<'t> {
        table.range::<[u8], _>((Included(range.start), range.end.map_or(Unbounded, Excluded))).map(|(_, index)| *index)
    }

    fn key(number: u64) -> Vec<u8> {
        format!("{number:05}").into_bytes()
    }

    #[test]
    fn latest_write_is_exact_and_scans_at_most_two_leaves() {
        const KEYS: u64 = 12_000;
        let mut rng = Rng::seeded(1);
        let mut rows = Table::new();
        let mut tombstones = Table::new();
        let mut writes = LatestWrites::default();

        for step in 1..=40_000 {
            let index = Index(step);
            let written = key(rng.below(KEYS));
            let is_new = rows.insert(written.clone(), index).is_none();
            writes.record(Write { key: &written, index, is_new }, |start| {
                rows.range::<[u8], _>((Included(start), Unbounded)).map(|(key, index)| (&key[..], *index))
            });
            if step % 40 != 0 {
                continue;
            }

            // Whole subtrees disappear, and once the whole table does.
            let first = if step == 20_000 { 0 } else { rng.below(KEYS) };
            let count = match step {
                20_000 => KEYS,
                _ if step % 4_000 == 0 => KEYS / 3,
                _ => 3,
            };
            for removed in (first..first + count).map(key) {
                if rows.remove(&removed).is_some() {
                    writes.remove(&removed);
                    tombstones.insert(removed, index);
                }
            }

            let first = rng.below(KEYS);
            let longest = if step % 400 == 0 { KEYS } else { 400 };
            let start = key(first);
            let end = key(first + 1 + rng.below(longest));
            let range = Range { start: &start, end: (step % 1_000 != 0).then_some(&end[..]) };
            let scanned = Cell::new(0);
            let found = writes.latest_in(range, |part| {
                scanned.set(scanned.get() + indexes(&rows, part).count());
                indexes(&rows, part).max().unwrap_or_default()
            });
            let deleted = indexes(&tombstones, range).max().unwrap_or_default();
            assert_eq!(found.max(deleted), indexes(&rows, range).fold(deleted, Index::max), "step {step}");
            assert!(scanned.get() <= 2 * MAX_ROWS, "step {step} scans {} rows", scanned.get());
            assert_eq!(writes.root.rows, rows.len());
        }
    }
}
