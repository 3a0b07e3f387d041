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
    base: Base,
    store: Store,
}

/// The point at which the real store was copied.
#[derive(Debug, PartialEq, Eq)]
struct Base {
    term: Term,
    index: Index,
    /// The store's size. It shrinks without a log entry while the rows of a deleted tree are swept.
    bytes: u64,
}

impl Base {
    fn of(term: Term, store: &Store) -> Self {
        Self { term, index: store.index(), bytes: store.stored_bytes() }
    }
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
        let ahead = self.0.get_or_insert_with(|| Ahead { base: Base::of(term, store), store: store.clone() });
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
    /// outdated copy would keep old rows in memory, and count them towards the quota.
    pub(crate) fn drop_outdated(&mut self, term: Term, store: &Store) {
        self.0.take_if(|ahead| ahead.base != Base::of(term, store));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::store::kv::{self, Sweeping};

    const SWEEPING: Sweeping = Sweeping { large_change: 2, rows: 2 };

    fn with_deleted_tree() -> Store {
        let mut store = Store::default();
        store.sweep(SWEEPING);
        for number in 0..10 {
            let key = format!("tree/{number}").into();
            let put = kv::Command::Put { key, value: vec![0; 1_000].into(), flags: 0, mode: kv::Mode::Set };
            store.apply(store.index().next(), put.into());
        }
        store.apply(store.index().next(), kv::Command::DeleteTree { prefix: "tree/".into() }.into());
        store
    }

    #[test]
    fn copy_shrinks_when_the_store_is_swept() {
        let mut store = with_deleted_tree();
        let mut lookahead = Lookahead::default();
        let before = lookahead.store(Term(1), &store, |_| [].iter()).stored_bytes();

        while store.sweep(SWEEPING) {}
        assert!(store.stored_bytes() < before);
        assert_eq!(lookahead.store(Term(1), &store, |_| [].iter()).stored_bytes(), store.stored_bytes());
    }

    #[test]
    fn copy_of_an_unchanged_store_is_reused() {
        let store = with_deleted_tree();
        let mut lookahead = Lookahead::default();
        let log = [Entry { index: store.index().next(), term: Term(1), payload: Payload::Noop }];
        lookahead.store(Term(1), &store, |_| log.iter());

        assert_eq!(lookahead.store(Term(1), &store, |_| [].iter()).index(), log[0].index);
    }
}
