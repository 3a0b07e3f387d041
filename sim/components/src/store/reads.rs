//! Compares the store's read results with the model. Also compares two indexes for each read: the index returned to the
//! client, and the index at which the result last changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use lictor_core::api::kv::{self, Key, PageRequest};
use lictor_core::api::{Read, ReadOptions, Request, Response, catalog, session};
use lictor_core::id::Index;
use lictor_core::store::catalog::CatalogTopic;
use lictor_core::store::{QueryResult, Store, StoreQuery};
use lictor_model::State;

use super::same;
use crate::harness::CheckOutcome;

/// Returns the number of rows that a read scans, or 0 for the kinds of read that touch only a few rows.
fn scanned(model: &State, query: StoreQuery<'_>) -> usize {
    use CatalogTopic as T;
    match (query, T::of(query)) {
        (StoreQuery::Kv(kv::Request::List { prefix, .. } | kv::Request::Keys { prefix, .. }), _) => {
            model.under(prefix).count()
        }
        // The estimate does not count the first session.
        (StoreQuery::Session(session::Request::List { .. }), _) => model.sessions.len().saturating_sub(1),
        (StoreQuery::Catalog(catalog::Request::Services { node_meta, .. }), _) if node_meta.is_empty() => {
            let mut names_and_tags = BTreeSet::new();
            for (_, service) in model.catalog.services() {
                names_and_tags.insert((&service.name, None));
                names_and_tags.extend(service.tags.iter().flatten().map(|tag| (&service.name, Some(tag))));
            }
            names_and_tags.len()
        }
        (StoreQuery::Catalog(_), None) | (_, Some(T::Nodes | T::Coordinates)) => model.nodes().count(),
        (_, Some(T::ServiceNames)) => model.catalog.services().count(),
        (_, Some(T::Node(name))) => model.services_of(name.as_str()).count(),
        (_, Some(T::Service(name) | T::Health(name))) => model.catalog.instances(name.as_str()).count(),
        (_, Some(topic)) => model.catalog.checks_in(&topic).count(),
        (_, None) => 0,
    }
}

/// Checks a read against the model. Compares the result, the index at which the result last changed, and the store's
/// cost estimate. `is_swept` is true if the store has no backlog of large changes left to write.
pub(super) fn check(store: &Store, model: &State, request: &Request, is_swept: bool) -> CheckOutcome {
    let (query, expected) =
        StoreQuery::of(request).zip(model.read(request)).expect("only reads of the store are generated");
    let scanned = scanned(model, query);
    let actual = store.read(query);
    same("tables/read", request, &actual.as_ref(), &Some(&expected))?;
    let changed = expected.changed;
    let has_index = !matches!(request, Request::Catalog(catalog::Request::At { .. }));
    if expected.reply.is_ok() {
        same("tables/change-index", request, &store.changed(query), &has_index.then_some(changed))?;
    }
    let bound = match request {
        Request::Kv(_) => Some(model.keys_changed),
        Request::Prepared(_) => None,
        _ => has_index.then_some(changed),
    };
    for index in [bound.unwrap_or_default(), Index(bound.unwrap_or_default().0.saturating_sub(1))] {
        let may_have_changed = bound.is_none_or(|bound| bound > index);
        same("tables/change-index", &(request, index), &store.may_have_changed(query, index), &may_have_changed)?;
    }
    if is_swept || !matches!(request, Request::Kv(_)) {
        let actual = (
            store.goes_through(query, scanned.max(1)),
            store.goes_through(query, scanned + 1),
            store.takes_long(query),
        );
        same("tables/scan-estimate", &(request, scanned), &actual, &(scanned > 0, false, false))?;
    }
    super::responses::check(store, query, &expected)
}

/// Checks one page of a listing.
pub(super) fn check_page(store: &Store, model: &State, request: &PageRequest, is_swept: bool) -> CheckOutcome {
    let (prefix, limit) = (&request.prefix, request.limit as usize);
    let separator = request.separator.as_deref().unwrap_or_default();
    let mut all = model.listing(prefix, separator);
    all.retain(|(name, _)| request.after.as_ref().is_none_or(|after| name > after));
    // The first key of the next page counts, because creating it gives this page a continuation marker.
    let read = all.iter().take(limit + 1).map(|(_, entry)| entry.modify_index);
    let changed = read.fold(model.deleted_under(prefix), Ord::max);
    let next = all.get(limit).map(|_| all[limit - 1].0.clone());
    all.truncate(limit);
    let names: Vec<&Key> = all.iter().map(|(name, _)| name).collect();
    let entries: Vec<_> = all.iter().filter(|_| request.separator.is_none()).map(|(_, entry)| *entry).collect();

    let found = store.read(&kv::Request::Page { page: Box::new(request.clone()), read: ReadOptions::default() });
    let Some(QueryResult { index, changed: precise, reply: Ok(Response::KvPage(Read { value: page, .. })) }) = &found
    else {
        return same("tables/page", request, &found.as_ref().map(|it| format!("{it:?}")), &Some("a page".to_owned()));
    };
    let listed = page.entries().iter().map(|(entry, _)| entry).collect::<Vec<_>>();
    let actual = (page.names().collect::<Vec<_>>(), listed, &page.next, page.store_index, page.len());
    same("tables/page", request, &actual, &(names, entries, &next, model.index(), all.len()))?;
    for (entry, lifetime) in page.entries() {
        same("tables/ttls", &entry.key, lifetime, &model.lifetime(&entry.key))?;
    }
    // A pending deletion may raise the index, because its rows have not been examined yet.
    let changed = if is_swept { changed } else { (*precise).min(model.keys_changed).max(changed) };
    let reported = if all.is_empty() { model.keys_changed } else { changed };
    same("tables/page", request, &(*index, *precise), &(reported.max(Index(1)), changed))
}

/// Checks a read of one key with its TTL. The indexes must equal those of a plain read.
pub(super) fn check_with_ttl(store: &Store, model: &State, key: &Key) -> CheckOutcome {
    let plain = model.read(&kv::Request::Get { key: key.clone(), read: ReadOptions::default() }.into());
    let entries: Vec<_> = model.keys.get(key).map(|it| (Arc::clone(it), model.lifetime(key))).into_iter().collect();
    let actual = match store.read(&kv::Request::GetWithTtl { key: key.clone(), read: ReadOptions::default() }) {
        Some(QueryResult { index, changed, reply: Ok(Response::KvPage(read)) }) => {
            Some((index, changed, read.value.entries().to_vec()))
        }
        _ => None,
    };
    same("tables/ttls", key, &actual, &plain.map(|plain| (plain.index, plain.changed, entries)))
}
