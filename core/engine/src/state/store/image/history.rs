//! The rows of key history in an image.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::row::Row;
use crate::api::kv::{Entry, Key};
use crate::id::Index;
use crate::state::store::Store;
use crate::state::store::history::{Change, KeyLog, Tracked};
use crate::state::store::rows::Fields;

/// Returns the rows of the prefixes that follow `after`, each with its prefix.
pub(super) fn prefix_rows<'a>(store: &'a Store, after: Option<&'a Key>) -> impl Iterator<Item = (&'a Key, Row<'a>)> {
    let prefixes = store.history.prefixes().iter().filter(move |tracked| after < Some(&tracked.prefix));
    prefixes.map(|tracked| {
        let Tracked { prefix, settings, since, gaps, .. } = tracked;
        (prefix, Row::HistoryPrefix { prefix, settings: *settings, since: *since, gaps: gaps.clone() })
    })
}

/// Returns the rows of the bases of the logs that follow `after`, each with its key.
pub(super) fn base_rows<'a>(store: &'a Store, after: Option<&'a Key>) -> impl Iterator<Item = (&'a Key, Row<'a>)> {
    logs_from(store, after.map_or(Bound::Unbounded, |key| Bound::Excluded(&key[..]))).filter_map(|log| {
        Some((&log.key, Row::HistoryBase { key: &log.key, event: log.base?, is_purged: log.is_purged }))
    })
}

/// Returns the rows of the changes that follow `after`, each with its key and index.
pub(super) fn change_rows<'a>(
    store: &'a Store,
    after: Option<&'a (Key, Index)>,
) -> impl Iterator<Item = ((Key, Index), Row<'a>)> {
    logs_from(store, after.map_or(Bound::Unbounded, |(key, _)| Bound::Included(&key[..]))).flat_map(move |log| {
        let written = after.filter(|(key, _)| *key == log.key).map_or(Index(0), |(_, index)| *index);
        log.changes_after(written).map(move |Change { event, previous }| {
            let previous = previous.as_deref().map(Fields::of);
            ((log.key.clone(), event.index), Row::HistoryChange { key: &log.key, event: *event, previous })
        })
    })
}

fn logs_from<'a>(store: &'a Store, start: Bound<&'a [u8]>) -> impl Iterator<Item = &'a KeyLog> {
    store.history.prefixes().iter().flat_map(move |tracked| tracked.logs_from(start))
}

/// Adds a row of key history to a store, if the row is consistent with the rest.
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
            Err("an event in the history of a key has an invalid index")
        }
        Row::HistoryBase { key, event, is_purged } => {
            store.history.for_row(key)?.load_base(key, event, is_purged);
            Ok(())
        }
        Row::HistoryChange { key, event, previous } => {
            let entry =
                |fields: Fields<'_>| Entry { value: Bytes::copy_from_slice(fields.value), ..fields.without_value() };
            store.history.for_row(key)?.load_change(key, Change { event, previous: previous.map(entry).map(Arc::new) })
        }
        other => unreachable!("{:?} is not a row kind of key history", other.kind()),
    }
}
