//! The store as it will be once the leader's whole log is applied.
//!
//! The permission that a catalog write needs depends on the rows that it replaces, and an entry that is proposed but not yet applied may
//! change those rows. An entry commits only together with all entries before it, so a write is safe if it is also authorized against
//! this store.

use crate::id::{Index, Term};
use crate::raft::{Entry, Payload};
use crate::state::store::{Command, Store};

/// A copy of the store that is ahead of the real one. It exists only while narrow tokens write to the catalog.
#[derive(Debug, Default)]
pub(crate) struct Lookahead(Option<Ahead>);

#[derive(Debug)]
struct Ahead {
    /// The leader's term and the index of the real store when the copy was made.
    base: (Term, Index),
    store: Store,
}

impl Lookahead {
    /// Returns `store` with the rest of the log applied. `entries_from` lists the log from an index on.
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

    /// Drops the copy if the term or the real store has moved on, so that it keeps no old rows in memory.
    pub(crate) fn drop_outdated(&mut self, term: Term, store: &Store) {
        self.0.take_if(|ahead| ahead.base != (term, store.index()));
    }
}
