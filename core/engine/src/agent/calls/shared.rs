//! The answer to a long read or a list of entries, for others that ask for the same.
//!
//! Clients that block on one list wake together. The first one reads the list, and the others share its result
//! until the list changes.

use crate::api::{ReadOptions, Request, kv};
use crate::id::Index;
use crate::state::store::{QueryResult, Store, StoreChange, StoreQuery};

/// The last such answer, as long as it holds.
#[derive(Debug, Default)]
pub(in crate::agent) struct SharedResult(Option<(Request, QueryResult)>);

impl SharedResult {
    /// Returns the kept result if it answers this request. Otherwise reads the store, and keeps the result if
    /// `others_wait`.
    pub(in crate::agent) fn read(
        &mut self,
        store: &Store,
        request: &Request,
        others_wait: bool,
    ) -> Option<QueryResult> {
        self.of(store, request).or_else(|| {
            let result = store.read(StoreQuery::of(request)?)?;
            if others_wait {
                self.0 = Some((without_read_options(request), result.clone()));
            }
            Some(result)
        })
    }

    /// Returns the answer to a request, if somebody has asked for the same.
    fn of(&self, store: &Store, request: &Request) -> Option<QueryResult> {
        let (list, answer) = self.0.as_ref()?;
        if *list != without_read_options(request) {
            return None;
        }
        let mut answer = answer.clone();
        if answer.is_empty() && matches!(request, Request::Kv(_)) {
            // It has the index of the last change of any key, which must not go back.
            answer.index = answer.index.max(store.kv_changed()).max(Index(1));
        }
        Some(answer)
    }

    /// Forgets the answer if this change concerns it.
    pub(in crate::agent) fn note_change(&mut self, change: &StoreChange) {
        let prefix = match &self.0 {
            Some((Request::Kv(kv::Request::List { prefix, .. } | kv::Request::Keys { prefix, .. }), _)) => Some(prefix),
            Some((Request::Kv(kv::Request::Page { page, .. }), _)) => Some(&page.prefix),
            Some(_) => None,
            None => return,
        };
        let is_concerned = match (change, prefix) {
            (StoreChange::Key(key), Some(prefix)) => key.starts_with(prefix),
            (StoreChange::Tree(tree), Some(prefix)) => tree.starts_with(prefix) || prefix.starts_with(tree),
            (StoreChange::Key(_) | StoreChange::Tree(_), None) | (StoreChange::Topic(_), Some(_)) => false,
            // Other rows than those of its topic may be in it, such as a node whose modify index has moved.
            (StoreChange::Topic(_), None) | (StoreChange::Everything, _) => true,
        };
        if is_concerned {
            self.forget();
        }
    }

    /// Forgets the answer.
    pub(in crate::agent) fn forget(&mut self) {
        self.0 = None;
    }
}

/// Returns a request without its read options, which do not affect the result.
fn without_read_options(request: &Request) -> Request {
    let mut request = request.clone();
    if let Some(read) = request.read_options_mut() {
        *read = ReadOptions::default();
    }
    request
}
