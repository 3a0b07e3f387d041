//! Evaluates reads of the store's tables. Both published views and the agent call [`evaluate`].

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::api::refined::Refinement;
use crate::api::storage::Quota;
use crate::api::{ReadMeta, Reply, Request, Response, catalog, kv};
use crate::id::Index;
use crate::rules::acl::{Access, Authority};
use crate::state::authorize;
use crate::state::store::{QueryResult, Store, StoreQuery};

/// The result that the client of a blocked query already has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    /// A hash of the results that are visible to the caller.
    result: u64,
    /// The [`names_version`] from which the result was computed.
    names: Option<u64>,
}

/// What to do with a blocking query whose result has not changed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum IfUnchanged {
    /// Answer the query anyway, because its wait time has elapsed.
    Answer,
    /// Defer the query to the agent, because a view cannot block.
    Defer,
    /// Block the query. `seen` comes from the query's last [`Evaluation::Block`]. `has_new_rules` is true if the
    /// caller's permissions have changed since that evaluation.
    Block { seen: Option<Seen>, has_new_rules: bool },
}

/// The caller of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) authority: &'a Authority,
    /// The secret of the caller's token.
    pub(crate) secret: &'a str,
    /// The caller's result filter. At this stage, it is used only to decide whether a blocking query should wake. The
    /// reply itself is filtered later.
    pub(crate) refinement: Option<&'a Refinement>,
    /// The quota for stored data, which a listing of sizes reports.
    pub(crate) quota: Option<Quota>,
}

/// The outcome of [`evaluate`].
#[derive(Clone, Debug)]
pub(crate) enum Evaluation {
    /// The reply, without the results that the caller may not read.
    Answer(Reply),
    /// The result has not changed, so the query blocks. `seen` is `None` if nothing is hidden from the caller.
    Block { seen: Option<Seen> },
    /// The read was deferred, either by [`IfUnchanged::Defer`] or by the `fetch` argument of [`evaluate`].
    Deferred,
}

/// Evaluates an authorized read: compares the request's index with the result's index, and filters the result.
///
/// `fetch` reads the store, and is called only if the indexes alone do not determine the outcome. It can return `None`
/// to defer the read. If the filter [needs instances](Refinement::needs_instances), `fetch` is not called, and the answer
/// lists the readable instances until the filter is applied.
pub(crate) fn evaluate(
    store: &Store,
    Reader { authority, secret, refinement, quota }: Reader<'_>,
    request: &Request,
    meta: ReadMeta,
    if_unchanged: IfUnchanged,
    fetch: impl FnOnce(StoreQuery<'_>) -> Option<QueryResult>,
) -> Evaluation {
    let (Some(query), Some(read)) = (StoreQuery::of(request), request.read_options()) else {
        let Request::History(request) = request else { return Evaluation::Deferred };
        return Evaluation::Answer(authorize::read_history(authority, store, request, meta));
    };

    // A request without an index never blocks.
    let if_unchanged = if read.index == Index(0) { IfUnchanged::Answer } else { if_unchanged };
    let is_filtered = request.selects_rows() || refinement.is_some_and(Refinement::has_filter);
    let sees_all = authority.may_manage() && !is_filtered;
    // A filtered result also changes when the caller's rules change.
    let rules_index = authorize::rules_index(store, secret, request);

    let instances_on = match request {
        Request::Catalog(catalog::Request::Services { node_meta, .. }) => {
            refinement.is_some_and(Refinement::needs_instances).then_some(node_meta)
        }
        _ => None,
    };
    let may_have_changed = || store.may_have_changed_with(query, refinement, read.index);

    // Try to decide from the indexes alone. A caller that sees only a part of the result cannot block before it has a
    // fingerprint to compare later results with.
    let is_untouched = || rules_index <= read.index && !may_have_changed();
    let names = || names_version(store, request, rules_index).filter(|_| !is_filtered);
    match if_unchanged {
        IfUnchanged::Defer if is_untouched() => return Evaluation::Deferred,
        IfUnchanged::Block { seen, has_new_rules: false } if (sees_all || seen.is_some()) && is_untouched() => {
            return Evaluation::Block { seen };
        }
        // Every new instance raises the index of the list of services, but few change the list.
        IfUnchanged::Block { seen: Some(seen), has_new_rules: false }
            if seen.names.is_some() && seen.names == names() =>
        {
            return Evaluation::Block { seen: Some(seen) };
        }
        _ => {}
    }

    let fetched = match instances_on {
        Some(node_meta) => Some(store.read_instances(node_meta)),
        None => fetch(query),
    };
    let Some(mut result) = fetched else { return Evaluation::Deferred };
    if let Request::Kv(kv::Request::Page { page, .. }) = request
        && !authority.may_manage()
    {
        // Filtering a finished page would shorten it, and its continuation marker could name an unreadable key.
        result = store.read_page_as(page, authority);
    }
    if let Ok(Response::KvPage(page)) = &mut result.reply
        && let kv::PageItems::Sizes(report) = &mut page.value.items
        && authority.operator_access() >= Access::Read
    {
        report.tables = Some(store.sizes());
        report.quota = quota;
    }
    result.index = result.index.max(rules_index);

    let is_new = || authorize::visible_change(authority, request, result.changed).max(rules_index) > read.index;
    // The caller must not be woken by a change that its token or filter hides. Compare only the visible part of the
    // result with the previous one.
    let fingerprint = || {
        // A lagging server has not reached the client's index yet, so its result may differ from the client's. Alter
        // the hash in that case, because a later match would not prove that the client is up to date.
        let is_behind = store.visible_index() < read.index && authorize::may_read_target(authority, request);
        let hash = authorize::fingerprint(authority, store, request, refinement, &result);
        Seen { result: hash.wrapping_add(u64::from(is_behind)), names: names() }
    };

    match if_unchanged {
        IfUnchanged::Defer if !is_new() => return Evaluation::Deferred,
        // The caller could read everything when it blocked, but has since lost that permission.
        IfUnchanged::Block { seen: None, has_new_rules: true } if !sees_all => {}
        IfUnchanged::Block { seen: None, .. } if !is_new() => {
            return Evaluation::Block { seen: (!sees_all).then(fingerprint) };
        }
        IfUnchanged::Block { seen: Some(before), has_new_rules } => {
            let seen = fingerprint();
            let looks_the_same = seen.result == before.result;
            let is_old = !has_new_rules && result.changed.max(rules_index) <= read.index;
            if looks_the_same || is_old {
                return Evaluation::Block { seen: (!sees_all).then_some(seen) };
            }
        }
        _ => {}
    }

    let filtered = authorize::filter(authority, store, request, refinement, &mut result);
    Evaluation::Answer(filtered.and_then(|()| result.into_reply(meta)))
}

/// Returns a hash of all that determines an unfiltered list of services for one token, in constant time. Returns `None`
/// for other requests, and while the store is behind the client.
fn names_version(store: &Store, request: &Request, rules_index: Index) -> Option<u64> {
    let Request::Catalog(catalog::Request::Services { read, .. }) = request else { return None };
    let mut hasher = DefaultHasher::new();
    (store.service_names_digest(), store.restored_at(), rules_index).hash(&mut hasher);
    (store.visible_index() >= read.index).then(|| hasher.finish())
}
