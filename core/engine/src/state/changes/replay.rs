//! Converts the journal of recent changes into change stream events. Each log entry produces at most one event. The
//! event covers only data that the caller has selected and may read.

use super::journal::{Change, Record};
use super::source::{Source, add_key, add_service};
use crate::api::changes::{Batch, Event, EventKind};
use crate::id::Index;

/// The outcome of [`replay`].
pub(super) enum Replay {
    Batch(Batch),
    /// Nothing changed up to this index, and the journal does not contain the later changes.
    UnchangedUntil(Index),
}

/// Returns the events after the index `since`. Stops at the first gap in the journal, or when the batch is full.
pub(super) fn replay(source: &Source<'_>, since: Index) -> Replay {
    if let ([], [name]) = (&source.selection.ranges[..], &source.selection.services[..])
        && let Some(steps) = source.journal.steps_of(source.store, name, since)
    {
        return events_of(source, &mut steps.into_iter().map(|(record, _)| record));
    }
    let Some(mut records) = source.journal.after(since, source.selection) else { return Replay::UnchangedUntil(since) };
    events_of(source, &mut records)
}

fn events_of(source: &Source<'_>, records: &mut dyn Iterator<Item = &Record>) -> Replay {
    let mut records = records.peekable();
    let (mut events, mut size) = (Vec::new(), 0);
    let batch = |events, index| Replay::Batch(Batch::new(events, source.position(index)));
    while let Some(index) = records.peek().map(|record| record.index) {
        let mut event = Event::new(EventKind::Change, index);
        while let Some(record) = records.next_if(|record| record.index == index) {
            let Some(added) = add(source, &mut event, &record.change) else {
                let before = Index(index.0 - 1);
                return if events.is_empty() { Replay::UnchangedUntil(before) } else { batch(events, before) };
            };
            size += added;
        }
        if event.rows() > 0 {
            events.push(event);
        }
        if size >= source.batch_bytes {
            return batch(events, index);
        }
    }
    batch(events, source.store.visible_index())
}

/// Adds a change to `event`, and returns the number of bytes added. Skips changes that the client did not select or may
/// not read. Returns `None` if the journal has too little detail to replay the change.
fn add(source: &Source<'_>, event: &mut Event, change: &Change) -> Option<usize> {
    match change {
        Change::Key(change) if source.shows_key(change.key()) => Some(add_key(event, change.clone())),
        Change::Tree(prefix) if source.selection.overlaps(prefix) => None,
        Change::Service(name, step) if source.shows_service(name.as_str()) => {
            Some(source.readable(&step.as_ref()?.change).map_or(0, |change| add_service(event, change)))
        }
        Change::Key(_) | Change::Tree(_) | Change::Service(..) | Change::Checks(..) => Some(0),
    }
}
