//! Converts the journal of recent changes into change stream events. Each log entry produces at most one event. The
//! event covers only data that the caller has selected and may read.

use std::collections::BTreeMap;

use super::journal::Change;
use super::source::{Source, add_key, add_service};
use crate::api::catalog::Node;
use crate::api::changes::{Batch, Event, EventKind, ServiceChange};
use crate::api::health::Instance;
use crate::id::Index;

/// The per-batch limit on changes to services with many instances. Each such change is expensive, because all of the
/// service's instances must be compared.
const LARGE_COMPARISONS: usize = 16;

/// The outcome of [`replay`].
pub(super) enum Replay {
    Batch(Batch),
    /// Nothing changed up to this index, and the journal does not contain the later changes.
    UnchangedUntil(Index),
    /// The replay was postponed, because it includes a change to a large service. The read must wait in the queue for
    /// expensive reads.
    Deferred,
}

/// Returns the events after the index `since`. Stops at the first gap in the journal, or when the batch is full.
pub(super) fn replay(source: &Source<'_>, since: Index, may_search: bool) -> Replay {
    let Some(records) = source.journal.after(since) else { return Replay::UnchangedUntil(since) };
    let mut records = records.peekable();
    let (mut events, mut size, mut comparisons) = (Vec::new(), 0, 0);
    let batch = |events, index| Replay::Batch(Batch { events, position: source.position(index) });
    while let Some(index) = records.peek().map(|record| record.index) {
        let mut event = Event::new(EventKind::Change, index);
        while let Some(record) = records.next_if(|record| record.index == index) {
            comparisons += usize::from(is_of_large_service(source, &record.change));
            if comparisons > 0 && !may_search {
                return Replay::Deferred;
            }
            let Some(added) = add(source, &mut event, &record.change) else {
                let before = Index(index.0 - 1);
                return if events.is_empty() { Replay::UnchangedUntil(before) } else { batch(events, before) };
            };
            size += added;
        }
        if event.rows() > 0 {
            events.push(event);
        }
        if size >= source.batch_bytes || comparisons >= LARGE_COMPARISONS {
            return batch(events, index);
        }
    }
    batch(events, source.store.visible_index())
}

fn is_of_large_service(source: &Source<'_>, change: &Change) -> bool {
    let Change::Service(name, Some(step)) = change else { return false };
    source.shows_service(name.as_str()) && (step.before.is_large(name) || step.after.is_large(name))
}

/// Adds a change to `event`, and returns the number of bytes added. Skips changes that the client did not select or may
/// not read. Returns `None` if the journal has too little detail to replay the change.
fn add(source: &Source<'_>, event: &mut Event, change: &Change) -> Option<usize> {
    match change {
        Change::Key(change) if source.shows_key(change.key()) => Some(add_key(event, change.clone())),
        Change::Tree(prefix) if source.selection.overlaps(prefix) => None,
        Change::Service(name, step) if source.shows_service(name.as_str()) => {
            let (name, step) = (name.as_str(), step.as_ref()?);
            let (before, after) = (source.instances(&step.before, name), source.instances(&step.after, name));
            Some(difference(name, &before, &after).map_or(0, |change| add_service(event, change)))
        }
        Change::Key(_) | Change::Tree(_) | Change::Service(..) => Some(0),
    }
}

/// Returns the difference between two lists of a service's instances, or `None` if they are equivalent.
pub(super) fn difference(name: &str, before: &[Instance], after: &[Instance]) -> Option<ServiceChange> {
    let mut gone: BTreeMap<_, _> = before.iter().map(|instance| (identity(instance), instance)).collect();
    let mut instances = Vec::new();
    for instance in after {
        if gone.remove(&identity(instance)).is_none_or(|old| !is_unchanged(old, instance)) {
            instances.push(instance.clone());
        }
    }
    let removed: Vec<_> = gone.into_keys().map(|(node, id)| (node.to_owned(), id.to_owned())).collect();
    let has_changed = !instances.is_empty() || !removed.is_empty();
    has_changed.then(|| ServiceChange { name: name.to_owned(), is_complete: false, instances, removed })
}

fn identity(instance: &Instance) -> (&str, &str) {
    (&instance.node.name, &instance.service.id)
}

/// Returns whether two versions of an instance are equal. Ignores the node's modify index, because changes to other
/// services on the node also raise that index.
fn is_unchanged(old: &Instance, new: &Instance) -> bool {
    old.service == new.service
        && old.checks == new.checks
        && (old.node == new.node || *new.node == Node { modify_index: new.node.modify_index, ..Node::clone(&old.node) })
}
