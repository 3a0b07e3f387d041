//! Shares the result of an expensive read, such as a list, between identical requests.
//!
//! Clients that block on the same list wake together. The list is read from the store for the first client, and the
//! other clients share that result until the list changes.

use std::sync::Arc;

use crate::api::{ReadOptions, Request, Response, kv};
use crate::state::background::reuse;
use crate::state::store::{self, Command, QueryResult, Store, StoreChange, StoreQuery};

/// A single-entry cache that lets identical requests share one query result. The entry is kept until a change
/// invalidates it.
#[derive(Debug, Default)]
pub(in crate::agent) struct SharedResult {
    kept: Option<(Request, Arc<QueryResult>)>,
    /// The request that a background task is evaluating. This field is cleared when a change may affect the result.
    pending: Option<Request>,
    /// Large results that are no longer needed. A background task should free them.
    obsolete: Vec<Arc<QueryResult>>,
}

impl SharedResult {
    /// Returns the result of `request`, reusing the cached result of an identical request if there is one. Otherwise
    /// reads the store. If `others_wait` is set, caches the new result for the other waiting calls.
    pub(in crate::agent) fn read(
        &mut self,
        store: &Store,
        request: &Request,
        others_wait: bool,
    ) -> Option<QueryResult> {
        if let Some(kept) = self.of(request) {
            return Some(reuse(kept, store, request));
        }
        let result = store.read(StoreQuery::of(request)?)?;
        if others_wait {
            self.keep(without_read_options(request), Arc::new(result.clone()));
        }
        Some(result)
    }

    /// Records that a background task is about to evaluate `request`. Returns the cached result of an earlier
    /// evaluation of the same request, if there is one.
    pub(in crate::agent) fn begin_read(&mut self, request: &Request) -> Option<Arc<QueryResult>> {
        self.pending = Some(without_read_options(request));
        self.of(request).cloned()
    }

    /// Completes a background read, and returns whether its result is still current. A current result is kept, so that
    /// other calls can share it. The result is discarded if a store change may have affected it.
    pub(in crate::agent) fn finish_read(&mut self, result: Option<Arc<QueryResult>>) -> bool {
        let is_current = self.pending.is_some();
        match (self.pending.take(), result) {
            (Some(request), Some(result)) => self.keep(request, result),
            (None, Some(result)) => self.retire(result),
            (_, None) => {}
        }
        is_current
    }

    /// Returns the shared result if it was computed for the same request.
    fn of(&self, request: &Request) -> Option<&Arc<QueryResult>> {
        let (list, answer) = self.kept.as_ref()?;
        (*list == without_read_options(request)).then_some(answer)
    }

    fn keep(&mut self, request: Request, result: Arc<QueryResult>) {
        // A transaction can read any key and any record, which `concerns` does not track.
        if let Request::Txn(_) = request {
            self.retire(result);
        } else if let Some((_, former)) = self.kept.replace((request, result)) {
            self.retire(former);
        }
    }

    fn retire(&mut self, result: Arc<QueryResult>) {
        if result.reply.as_ref().is_ok_and(Response::is_long) {
            self.obsolete.push(result);
        }
    }

    /// Discards the cached read result if `change` may have made it stale.
    pub(in crate::agent) fn note_change(&mut self, change: &StoreChange) {
        if self.pending.as_ref().is_some_and(|request| concerns(change, request)) {
            self.pending = None;
        }
        if let Some((_, result)) = self.kept.take_if(|(request, _)| concerns(change, request)) {
            self.retire(result);
        }
    }

    /// Discards a page of keys if `command` writes one of them. A page shows TTLs, which a put replaces even if the store
    /// reports no change.
    pub(in crate::agent) fn note_command(&mut self, command: &Command) {
        let mut requests = self.pending.iter().chain(self.kept.as_ref().map(|(request, _)| request));
        if !requests.any(|request| matches!(request, Request::Kv(kv::Request::Page { .. }))) {
            return;
        }
        for write in command.key_writes() {
            if let store::kv::Command::Put { key, .. } = write {
                self.note_change(&StoreChange::Key(key.clone()));
            }
        }
    }

    /// Drops the shared result.
    pub(in crate::agent) fn forget(&mut self) {
        self.pending = None;
        if let Some((_, result)) = self.kept.take() {
            self.retire(result);
        }
    }

    /// Removes and returns a large result that is no longer needed, so that the caller can free it in the background.
    pub(in crate::agent) fn pop_obsolete(&mut self) -> Option<Arc<QueryResult>> {
        self.obsolete.pop()
    }
}

/// Returns whether a change may alter the result of a request.
fn concerns(change: &StoreChange, request: &Request) -> bool {
    let prefix = match request {
        Request::Kv(kv::Request::List { prefix, .. } | kv::Request::Keys { prefix, .. }) => Some(prefix),
        Request::Kv(kv::Request::Page { page, .. }) => Some(&page.prefix),
        _ => None,
    };
    match (change, prefix) {
        (StoreChange::Key(key), Some(prefix)) => key.starts_with(prefix),
        (StoreChange::Tree(tree), Some(prefix)) => tree.starts_with(prefix) || prefix.starts_with(tree),
        (StoreChange::Key(_) | StoreChange::Tree(_), None) | (StoreChange::Topic(_), Some(_)) => false,
        // A change to any topic counts, because the result may include rows from other topics. For example, it may
        // include a node whose modify index has changed.
        (StoreChange::Topic(_), None) | (StoreChange::Everything, _) => true,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Protocol;
    use crate::state::store::expiry;
    use crate::time::Duration;

    #[test]
    fn page_is_not_shared_after_an_unchanged_put_has_replaced_a_ttl() {
        let put =
            store::kv::Command::Put { key: "a/k".into(), value: "v".into(), flags: 0, mode: store::kv::Mode::Set };
        let lifetime = kv::Lifetime { ttl: Duration::from_secs(5), expires_after: None };
        let with_ttl = Command::Expiry(Box::new(expiry::Command::Put { put: put.clone(), lifetime, stamp: None }));
        let page = Box::new(kv::PageRequest::entries("a/".into(), 10));
        let request = kv::Request::Page { page, read: ReadOptions::default() }.into();
        let mut store = Store::default();
        store.apply(store.index().next(), Command::Upgrade { to: Protocol::V15 });
        store.apply(store.index().next(), put.clone().into());
        let mut shared = SharedResult::default();

        for (command, expected) in [(with_ttl, Some(lifetime)), (put.into(), None)] {
            shared.read(&store, &request, true);
            shared.note_command(&command);
            assert!(store.apply(store.index().next(), command).touched.is_empty());
            let reply = shared.read(&store, &request, true).unwrap().reply;
            let Ok(Response::KvPage(read)) = reply else { panic!("{reply:?}") };
            assert_eq!(read.value.entries()[0].1, expected);
        }
    }
}
