//! The lookahead store: a copy of the leader's store with the entire log applied, including uncommitted entries.
//!
//! The leader uses this copy to authorize catalog writes. The permission that a write needs depends on the rows that it
//! replaces, and pending log entries may still change those rows. A write can commit only if all earlier entries
//! commit, so the copy shows the rows as the write will find them. A write that is also authorized against the copy is
//! therefore safe to propose.
//!
//! Near the quota for stored data, the leader also uses the copy to measure how much a write grows the store.

use crate::id::{Index, Term};
use crate::raft::{Entry, Payload};
use crate::state::store::{Command, Store};

/// A copy of the store that is ahead of the real store. The copy exists only while clients with limited permissions are
/// writing to the catalog, or while the store is near its quota.
#[derive(Debug, Default)]
pub(crate) struct Lookahead(Option<Ahead>);

#[derive(Debug)]
struct Ahead {
    /// The point at which `store` was cloned from the real store, as the leader's term and the real store's index.
    base: (Term, Index),
    store: Store,
}

impl Lookahead {
    /// Returns a copy of `store` as it will be once all entries in the log are applied. `entries_from(index)` must
    /// return the log entries from `index` onwards.
    pub(crate) fn store<'a, I: Iterator<Item = &'a Entry>>(
        &mut self,
        term: Term,
        store: &Store,
        entries_from: impl FnOnce(Index) -> I,
    ) -> &Store {
        self.drop_outdated(term, store);
        let ahead = self.0.get_or_insert_with(|| Ahead { base: (term, store.index()), store: store.clone() });
        for entry in entries_from(ahead.store.index().next()) {
            let command = match &entry.payload {
                Payload::Command(bytes) => Command::decode(bytes, crate::protocol::Protocol::NEWEST).ok(),
                Payload::Noop | Payload::Configuration(_) => None,
            };
            match command {
                Some(command) => drop(ahead.store.apply(entry.index, command)),
                None => ahead.store.note_applied(entry.index),
            }
        }
        &ahead.store
    }

    /// Drops the lookahead copy of the store if the term or the real store has changed since the copy was made. An
    /// outdated copy would keep old rows in memory.
    pub(crate) fn drop_outdated(&mut self, term: Term, store: &Store) {
        self.0.take_if(|ahead| ahead.base != (term, store.index()));
    }
}
