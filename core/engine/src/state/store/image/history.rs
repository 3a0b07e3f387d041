//! Converts key history to and from the rows of a snapshot.

use std::ops::Bound;

use super::row::Row;
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::Store;
use crate::state::store::history::{Change, KeyLog, Tracked};
use crate::state::store::rows::OwnedRow;

/// Returns one row for each tracked prefix, starting after the prefix `after`. Each row is paired with its prefix.
pub(super) fn prefix_rows<'a>(store: &'a Store, after: Option<&'a Key>) -> impl Iterator<Item = (&'a Key, Row<'a>)> {
    let prefixes = store.history.prefixes().iter().filter(move |tracked| after < Some(&tracked.prefix));
    prefixes.map(|tracked| {
        let Tracked { prefix, settings, since, gaps, .. } = tracked;
        (prefix, Row::HistoryPrefix { prefix, settings: *settings, since: *since, gaps: gaps.clone() })
    })
}

/// Returns the snapshot rows for the base events of key histories, as `(key, row)` pairs. A key's base event is its
/// last discarded change or purge. Starts after the key `after`, and skips keys without a base event.
pub(super) fn base_rows<'a>(store: &'a Store, after: Option<&'a Key>) -> impl Iterator<Item = (&'a Key, Row<'a>)> {
    logs_from(store, after.map_or(Bound::Unbounded, |key| Bound::Excluded(&key[..]))).filter_map(|log| {
        Some((&log.key, Row::HistoryBase { key: &log.key, event: log.base?, is_purged: log.is_purged }))
    })
}

/// Returns the snapshot rows for the changes in key history. Each row comes with its position, which is the change's
/// key and index. Iteration resumes after the position `after`.
pub(super) fn change_rows<'a>(
    store: &'a Store,
    after: Option<&'a (Key, Index)>,
) -> impl Iterator<Item = ((&'a Key, Index), Row<'a>)> {
    logs_from(store, after.map_or(Bound::Unbounded, |(key, _)| Bound::Included(&key[..]))).flat_map(move |log| {
        let written = after.filter(|(key, _)| *key == log.key).map_or(Index(0), |(_, index)| *index);
        log.changes_after(written).map(move |Change { event, previous }| {
            let previous = previous.as_ref().map(|previous| *previous.row());
            ((&log.key, event.index), Row::HistoryChange { key: &log.key, event: *event, previous })
        })
    })
}

/// Returns one row for each prefix that has marks, starting after the prefix `after`.
pub(super) fn mark_rows<'a>(store: &'a Store, after: Option<&'a Key>) -> impl Iterator<Item = (&'a Key, Row<'a>)> {
    let prefixes = store.history.prefixes().iter().filter(move |it| after < Some(&it.prefix) && !it.marks.is_empty());
    prefixes.map(|Tracked { prefix, marks, .. }| (prefix, Row::HistoryMarks { prefix, marks: marks.to_vec() }))
}

fn logs_from<'a>(store: &'a Store, start: Bound<&'a [u8]>) -> impl Iterator<Item = &'a KeyLog> {
    store.history.prefixes().iter().flat_map(move |tracked| tracked.logs_from(start))
}

/// Adds a key history row to a store. Fails if the row is inconsistent with the loaded data.
pub(super) fn load(store: &mut Store, row: Row<'_>) -> Result<(), &'static str> {
    let visible = store.visible_index();
    match row {
        Row::HistoryPrefix { prefix, settings, since, gaps } => {
            let mut tracked = Tracked::new(Key::copy_from_slice(prefix), settings, since);
            tracked.gaps = gaps;
            store.history.load_prefix(tracked, visible)
        }
        Row::HistoryBase { event, .. } | Row::HistoryChange { event, .. }
            if event.index == Index(0) || event.index > visible =>
        {
            Err("a key's history contains an event with an invalid index")
        }
        Row::HistoryBase { key, event, is_purged } => {
            store.history.for_row(key)?.load_base(key, event, is_purged);
            Ok(())
        }
        Row::HistoryChange { key, event, previous } => {
            store.history.for_row(key)?.load_change(key, Change { event, previous: previous.map(OwnedRow::copy_of) })
        }
        Row::HistoryMarks { prefix, marks } => {
            let tracked = store.history.for_row(prefix)?;
            let is_valid = marks.is_sorted_by_key(|mark| mark.clock) && marks.iter().all(|mark| mark.index <= visible);
            if !is_valid || tracked.prefix != prefix || !tracked.marks.is_empty() {
                return Err("the history of a key prefix has invalid or repeated clock readings");
            }
            tracked.marks = marks.into();
            Ok(())
        }
        other => unreachable!("{:?} is not a row kind of key history", other.kind()),
    }
}
