//! Applies committed entries to the snapshot while the log is read.
//!
//! A running server keeps only its recent entries in memory, however long the log on disk has grown since the last
//! snapshot. Recovery does the same, so that a server can restart within the memory in which it ran.

use super::Failure;
use crate::disk::wal;
use crate::protocol::Protocol;
use crate::raft::{Configuration, Entry, Payload, Position, SnapshotMeta};
use crate::state::snapshot::Snapshot;
use crate::state::store::kv::Sweeping;
use crate::state::store::results::Annotation;
use crate::state::store::{Command, Store, split_epoch};

/// Applies the entry that follows `snapshot`, or the first entry if there is no snapshot. The effect on the store must
/// equal that of `Agent::apply_committed`. Returns `false` and changes nothing if the entry cannot be decoded.
pub(super) fn apply(snapshot: &mut Option<Snapshot>, entry: &Entry) -> bool {
    match &entry.payload {
        Payload::Noop => {
            let store = &mut advance(snapshot, entry).store;
            store.end_epoch();
            store.note_applied(entry.index);
        }
        Payload::Configuration(configuration) => {
            let Snapshot { meta, store, .. } = advance(snapshot, entry);
            meta.configuration.clone_from(configuration);
            meta.configuration_index = entry.index;
            store.note_applied(entry.index);
        }
        Payload::Command(bytes) => {
            let Ok(command) = Command::decode(bytes, Protocol::NEWEST) else { return false };
            let store = &mut advance(snapshot, entry).store;
            store.apply_marks(bytes);

            let reply = store.apply(entry.index, command).response;
            let has_discarded = store.take_discarded_history().is_some();
            if let Some((annotation, _)) = Annotation::split(split_epoch(bytes).1) {
                store.results.apply(entry.index, annotation, &reply, has_discarded);
            }

            // A large deletion frees its rows only when they are swept.
            while store.sweep(Sweeping::default()) {}
        }
    }
    true
}

/// Moves the snapshot's position to `entry`. Starts with an empty store if there is no snapshot.
fn advance<'a>(snapshot: &'a mut Option<Snapshot>, entry: &Entry) -> &'a mut Snapshot {
    let snapshot = snapshot.get_or_insert_with(|| {
        let position = Position::START;
        let meta =
            SnapshotMeta { position, configuration: Configuration::default(), configuration_index: position.index };
        Snapshot { meta, store: Store::default(), bytes: 0 }
    });
    snapshot.meta.position = entry.position();
    snapshot
}

/// Makes the log start after `applied`, the position of the last entry that was applied.
///
/// # Errors
/// Fails if a later write has replaced that entry, although the entry was committed.
pub(super) fn drop_applied<E>(log: &mut wal::Recovered, applied: Position) -> Result<(), Failure<E>> {
    if applied == log.base {
        return Ok(());
    }

    let Some(last) = log.entries.iter().position(|entry| entry.position() == applied) else {
        let file = wal::segment_name(log.end.extent().segment);
        let problem = wal::Problem::Base { last: applied, found: log.base };
        return Err(Failure::Corrupt(wal::Corrupt { file, offset: 0, problem }));
    };
    log.entries = log.entries.split_off(last + 1);
    log.base = applied;
    log.hard_state.commit = log.hard_state.commit.max(applied.index);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Index, Term};
    use crate::state::store::{QuotaGrace, grace_entry, with_epoch};

    #[test]
    fn decision_on_the_quota_survives_a_restart() {
        let upgrade = |to| Command::Upgrade { to }.encode().0;
        for (is_kept, expected) in [(false, QuotaGrace::Ended), (true, QuotaGrace::Kept)] {
            let log = [upgrade(Protocol::V11), upgrade(Protocol::V13), with_epoch(7, &grace_entry(is_kept))];
            let mut snapshot = None;
            for (index, bytes) in (1..).map(Index).zip(log) {
                assert!(apply(&mut snapshot, &Entry { index, term: Term(1), payload: Payload::Command(bytes) }));
            }
            assert_eq!(snapshot.unwrap().store.quota_grace, expected);
        }
    }
}
