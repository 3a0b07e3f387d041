//! Reads data for change streams from the store, one batch at a time. The data is either the full state, or all changes
//! since an index merged into one.
//!
//! Large data is sent in parts, and the server keeps no snapshot between the parts. Instead, each part first resends
//! any data that has changed since an earlier part sent it, and then continues with new data. After the last part, the
//! client therefore holds the state as of that part's index.

use std::collections::BTreeSet;

use super::journal::Change;
use super::source::{BATCH_BYTES, Source, add_key, add_service};
use crate::api::changes::{Batch, Event, EventKind, Mark, Partial, Position, ServiceChange};
use crate::api::kv::Key;
use crate::id::Index;
use crate::state::store::changes::KeyChange;

/// The maximum size of the catch-up updates in one part of a multi-part transfer. Catch-up updates resend data that has
/// changed since an earlier part delivered it.
const CATCH_UP_BYTES: usize = 8 * BATCH_BYTES;

/// Starts a transfer and returns its first part. The transfer covers all changes after the index `base`, or the full
/// state if `base` is 0.
pub(super) fn first(source: &Source<'_>, kind: EventKind, base: Index) -> Batch {
    let index = source.store.visible_index();
    let mut event = Event::new(kind, index);
    let last = fill(source, &mut event, base, None);
    if kind == EventKind::Merged && event.rows() == 0 {
        return Batch::new(Vec::new(), source.position(index));
    }
    if kind == EventKind::Merged && last.is_none() && base.next() == index {
        event.kind = EventKind::Change;
    }
    finish(source, event, base, last)
}

/// Returns the next part of a state or change that is too large for one batch. `sent` is the store index at which the
/// previous part was read.
///
/// Each part first brings the data of earlier parts up to date. Returns `None` if those updates exceed
/// `CATCH_UP_BYTES`.
pub(super) fn next(source: &Source<'_>, sent: Index, Partial { base, last }: &Partial) -> Option<Batch> {
    let mut event = Event::new(EventKind::Part, source.store.visible_index());
    let was_sent = |key: &Key| if let Mark::Key(last) = last { key <= last } else { true };
    let keys: Box<dyn Iterator<Item = KeyChange> + '_> = match journaled_keys(source, sent) {
        Some(keys) => {
            Box::new(keys.into_iter().filter(|key| source.shows_key(key)).map(|key| source.store.key_change(key)))
        }
        None => Box::new(changed_keys(source, sent, None)),
    };
    let mut size = 0;
    for change in keys.take_while(|change| was_sent(change.key())) {
        size += add_key(&mut event, change);
        if size > CATCH_UP_BYTES {
            return None;
        }
    }
    if let Mark::Service(last) = last {
        for change in changed_services(source, sent, split_services(source, last).0) {
            size += add_service(&mut event, change);
        }
    }
    (size <= CATCH_UP_BYTES).then(|| {
        let last = fill(source, &mut event, *base, Some(last));
        finish(source, event, *base, last)
    })
}

/// Fills `event` with the changes that are newer than the index `base`. `after` is the last key or service that was
/// already sent. If the batch fills up, returns the last key or service added, so that the next batch can resume there.
fn fill(source: &Source<'_>, event: &mut Event, base: Index, after: Option<&Mark>) -> Option<Mark> {
    let all = &source.selection.services[..];
    let (keys, services) = match after {
        None => (Some(changed_keys(source, base, None)), all),
        Some(Mark::Key(key)) => (Some(changed_keys(source, base, Some(key))), all),
        Some(Mark::Service(name)) => (None, split_services(source, name).1),
    };
    let mut size = 0;
    for change in keys.into_iter().flatten() {
        let key = change.key().clone();
        size += add_key(event, change);
        if size >= source.batch_bytes {
            return Some(Mark::Key(key));
        }
    }
    for change in changed_services(source, base, services) {
        let name = change.name.clone();
        size += add_service(event, change);
        if size >= source.batch_bytes {
            return Some(Mark::Service(name));
        }
    }
    None
}

fn finish(source: &Source<'_>, mut event: Event, base: Index, last: Option<Mark>) -> Batch {
    event.has_more = last.is_some();
    let position = Position { partial: last.map(|last| Partial { base, last }), ..source.position(event.index) };
    Batch::new(vec![event], position)
}

/// Splits the selected services into those up to and including `name`, and those after it.
fn split_services<'s>(source: &Source<'s>, name: &str) -> (&'s [String], &'s [String]) {
    let all = &source.selection.services;
    all.split_at(all.partition_point(|own| own.as_str() <= name))
}

/// Returns the selected keys that changed after the index `since`, in byte order. Omits keys that the caller may not
/// read. For paging, skips all keys up to and including `after`.
fn changed_keys<'s>(source: &'s Source<'s>, since: Index, after: Option<&'s Key>) -> impl Iterator<Item = KeyChange> {
    let after = after.map(|key| &key[..]);
    let has_changes = source.store.kv_changed() > since;
    let ranges = if has_changes { source.selection.ranges_from(after.unwrap_or_default()) } else { &[] };
    let changes = ranges.iter().flat_map(move |range| source.store.key_changes(range, after, since));
    changes.filter(|change| source.authority.may_read_key(change.key()))
}

/// Returns the selected keys that changed after `since`, whether or not they are readable. Uses the journal instead of
/// scanning the store, and returns `None` if the journal is incomplete.
pub(super) fn journaled_keys<'s>(source: &Source<'s>, since: Index) -> Option<BTreeSet<&'s Key>> {
    let mut keys = BTreeSet::new();
    for record in source.journal.after(since, source.selection)? {
        match &record.change {
            Change::Key(change) if source.selection.has_key(change.key()) => {
                keys.insert(change.key());
            }
            Change::Tree(prefix) if source.selection.overlaps(prefix) => return None,
            Change::Key(_) | Change::Tree(_) | Change::Service(..) | Change::Checks(..) => {}
        }
    }
    Some(keys)
}

/// Returns the readable services that changed after the index `since`, each with all of its instances. If `since` is 0,
/// returns every readable service that has instances.
fn changed_services<'s>(
    source: &'s Source<'s>,
    since: Index,
    names: &'s [String],
) -> impl Iterator<Item = ServiceChange> {
    let is_full = since == Index(0);
    names.iter().filter_map(move |name| {
        if !source.authority.may_read_service(name) || !is_full && source.store.service_changed(name) <= since {
            return None;
        }
        // The changes may have affected only instances that the caller cannot read.
        let steps = if is_full { None } else { source.journal.steps_of(source.store, name, since) };
        if steps.is_some_and(|steps| steps.iter().all(|(_, step)| source.readable(&step.change).is_none())) {
            return None;
        }
        let instances = source.instances(name);
        let is_shown = !is_full || !instances.is_empty();
        is_shown.then(|| ServiceChange { name: name.clone(), is_complete: true, instances, removed: Vec::new() })
    })
}
