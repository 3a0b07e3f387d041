//! The evaluation of a read of the store's tables. A published view and the agent both call [`evaluate`].

use crate::api::refined::Refinement;
use crate::api::{ReadMeta, Reply, Request, kv};
use crate::id::Index;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::store::{QueryResult, Store, StoreQuery};

/// The treatment of a blocking query whose result has not changed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum IfUnchanged {
    /// It is answered all the same: its time is up.
    Answer,
    /// It is left to the agent, as a view cannot wait.
    Defer,
    /// It blocks. `seen` comes from its last [`Evaluation::Block`], and `has_new_rules` says that the caller's permissions have changed
    /// since then.
    Block { seen: Option<u64>, has_new_rules: bool },
}

/// The caller of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) authority: &'a Authority,
    /// The secret of the caller's token.
    pub(crate) secret: &'a str,
    /// The caller's filter. It decides here whether a query wakes, and is applied to the reply afterwards.
    pub(crate) refinement: Option<&'a Refinement>,
}

/// The outcome of [`evaluate`].
#[derive(Debug)]
pub(crate) enum Evaluation {
    /// The reply, without what the caller may not read.
    Answer(Reply),
    /// Nothing new. `seen` is a hash of the part of the result that the caller gets, unless it gets all of it.
    Block { seen: Option<u64> },
    /// No decision: see [`IfUnchanged::Defer`], and `fetch` of [`evaluate`].
    Deferred,
}

/// Evaluates an authorized read: compares its index with the result's, and filters the result.
///
/// `fetch` reads the store, and is called only if the indexes alone do not decide. It returns `None` to defer the read.
pub(crate) fn evaluate(
    store: &Store,
    Reader { authority, secret, refinement }: Reader<'_>,
    request: &Request,
    meta: ReadMeta,
    if_unchanged: IfUnchanged,
    fetch: impl FnOnce(StoreQuery<'_>) -> Option<QueryResult>,
) -> Evaluation {
    let (Some(query), Some(read)) = (StoreQuery::of(request), request.read_options()) else {
        let Request::History(request) = request else { return Evaluation::Deferred };
        return Evaluation::Answer(authorize::read_history(authority, store, request, meta));
    };
    let if_unchanged = if read.index == Index(0) { IfUnchanged::Answer } else { if_unchanged };
    let is_filtered = request.selects_rows() || refinement.is_some_and(Refinement::has_filter);
    let sees_all = authority.may_manage() && !is_filtered;
    // A filtered result changes with the caller's rules, too.
    let rules_index = authorize::rules_index(store, secret, request);
    let is_untouched = || rules_index <= read.index && !store.may_have_changed(query, read.index);
    match if_unchanged {
        IfUnchanged::Defer if is_untouched() => return Evaluation::Deferred,
        IfUnchanged::Block { seen, has_new_rules: false } if (sees_all || seen.is_some()) && is_untouched() => {
            return Evaluation::Block { seen };
        }
        _ => {}
    }

    let Some(mut result) = fetch(query) else { return Evaluation::Deferred };
    if let Request::Kv(kv::Request::Page { page, .. }) = request
        && !authority.may_manage()
    {
        // Filtering a finished page would shorten it, and its continuation marker could name an unreadable key.
        result = store.read_page(page, |key| authority.may_read_key(key));
    }
    result.index = result.index.max(rules_index);
    let is_new = || authorize::visible_change(authority, request, result.changed).max(rules_index) > read.index;
    // A change that a token or a filter hides must not wake the caller, so its part of the result is compared with the one it saw.
    let fingerprint = || {
        // A lagging server has not had the result that the client holds. An equal hash later would not prove that the client is current.
        let is_behind = store.visible_index() < read.index && authorize::may_read_target(authority, request);
        authorize::fingerprint(authority, store, request, refinement, &result).wrapping_add(u64::from(is_behind))
    };
    let visible = || (!sees_all).then(fingerprint);
    match if_unchanged {
        IfUnchanged::Defer if !is_new() => return Evaluation::Deferred,
        // The caller could read everything when it blocked, and no longer can.
        IfUnchanged::Block { seen: None, has_new_rules: true } if !sees_all => {}
        IfUnchanged::Block { seen: None, .. } if !is_new() => return Evaluation::Block { seen: visible() },
        IfUnchanged::Block { seen: before @ Some(_), has_new_rules } => {
            let seen = Some(fingerprint());
            if seen == before || !has_new_rules && result.changed.max(rules_index) <= read.index {
                return Evaluation::Block { seen: seen.filter(|_| !sees_all) };
            }
        }
        _ => {}
    }

    let filtered = authorize::filter(authority, store, request, &mut result);
    Evaluation::Answer(filtered.and_then(|()| result.into_reply(meta)))
}
