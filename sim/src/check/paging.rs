//! Checks paginated reads of keys against the model.

use std::collections::BTreeSet;

use bytes::Bytes;
use lictor_core::api::kv::{self, Page, PageRequest};
use lictor_core::api::{Error, Read, Request, Response};
use lictor_core::config::DownPolicy;
use lictor_core::id::{CallId, Index};
use lictor_core::time::Instant;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally;

/// The secret of a token that may read only some of the keys.
pub(crate) const NARROW_TOKEN: &str = "expiry-reader";

/// The ACL rules of `NARROW_TOKEN`. They must match `is_readable`.
pub(crate) const NARROW_RULES: &str = r#"
    key "x/" { policy = "read" }
    key "x/b" { policy = "deny" }
    key "x/b/open" { policy = "read" }
    key "x/f/" { policy = "deny" }
"#;

fn is_readable(key: &[u8]) -> bool {
    key == b"x/b/open" || key.starts_with(b"x/") && !key.starts_with(b"x/b") && !key.starts_with(b"x/f/")
}

/// The checker for pages.
#[derive(Debug)]
pub(crate) struct Paging;

impl Checker for Paging {
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        if let (
            Request::Kv(kv::Request::Page { page, .. }),
            Answer::Reply(reply @ (Ok(_) | Err(Error::BadDefinition(_)))),
        ) = (&call.call.request, answer)
        {
            require!(
                reply.is_ok() == (1..=10_000).contains(&page.limit),
                "paging/range",
                [],
                "the limit was misjudged"
            );
        }
        let Answer::Reply(Ok(Response::KvPage(read))) = answer else { return Ok(()) };
        let is_narrow = call.call.token.as_deref() == Some(NARROW_TOKEN);
        // `check::access` judges other tokens.
        if call.call.datacenter.is_some()
            || !is_narrow && call.call.token != world.hosts[call.host].config.acl.master_token
        {
            return Ok(());
        }
        // The down policy `allow` shows all keys to the narrow token.
        let may_see_more = is_narrow && world.hosts[call.host].config.acl.when_down == DownPolicy::Allow;
        if tally::exempts("paging/matches-log", may_see_more && world.may_miss_primary_since(call.invoked)) {
            return Ok(());
        }
        check_page(world, call, read, is_narrow)
    }
}

fn check_page(world: &World, call: &OpenCall, read: &Read<Box<Page>>, is_narrow: bool) -> CheckOutcome {
    let (model, page, host) = (&world.record.model, &*read.value, call.host);
    let page_at = |index: Index| {
        let keys = model.at(model.log_index(index)).keys.keys().filter(|key| !is_narrow || is_readable(key)).cloned();
        match &call.call.request {
            Request::Kv(kv::Request::Page { page, .. }) => Some(expected_page(page, keys)),
            Request::Kv(kv::Request::GetWithTtl { key, .. }) => Some((keys.filter(|own| own == key).collect(), None)),
            _ => None,
        }
    };
    let Some(expected) = page_at(page.store_index) else { return Ok(()) };
    let found = (page.names().cloned().collect(), page.next.clone());
    require!(
        page.store_index >= call.low() && found == expected,
        "paging/matches-log",
        [Host(host)],
        "{} returned the result page {found:?} at index {}, but the expected page is {expected:?} at index {} or \
             later; the request was {:?}",
        name(host),
        page.store_index,
        call.low(),
        call.call.request
    );
    // A client that waits at the returned index must not miss a change.
    let index = read.meta.index;
    let is_unchanged_since = |since: Index| {
        page_at(since) == Some(expected.clone()) && page.entries().iter().all(|(it, _)| it.modify_index <= since)
    };
    require!(
        index <= page.store_index.max(Index(1)) && is_unchanged_since(index),
        "paging/index",
        [Host(host)],
        "{} returned the result page {found:?} with the index {index}, but the page at that index was {:?}",
        name(host),
        page_at(index)
    );
    let (asked, wait) = call.call.request.read_options().map_or_default(|read| (read.index, read.wait));
    if let Some(wait) = wait
        && asked > Index(0)
        && world.leader() == Some(host)
        && !tally::exempts("paging/blocks-until-change", !world.is_calm_since(call.invoked))
    {
        let waited_since = |start: Instant| world.now().since(start.max(call.invoked));
        // A change of the token's rules may also end the wait.
        let has_new_rules = || model.at(model.log_index(asked)).acl != model.latest().acl;
        let is_early = index <= asked
            && waited_since(call.invoked) < wait / 2
            && !tally::exempts("paging/blocks-until-change", has_new_rules());
        let is_late =
            !is_unchanged_since(asked) && waited_since(world.record.committed_at(model.log_index(index))) > wait / 2;
        require!(
            !is_early && !is_late,
            "paging/blocks-until-change",
            [Host(host)],
            "the leader answered a blocking query for a page too {}; the page has the index {index}",
            if is_early { "early" } else { "late" }
        );
    }
    let state = model.at(model.log_index(page.store_index));
    for (entry, lifetime) in page.entries() {
        let expected = (state.keys.get(&entry.key), state.lifetime(&entry.key));
        require!(
            (Some(entry), *lifetime) == expected,
            "paging/entry-matches-log",
            [],
            "a page contains {entry:?} with the lifetime {lifetime:?}, but the model has {expected:?}"
        );
    }
    Ok(())
}

/// Computes the expected page for `request`, given the `visible` keys. Returns the key names and the continuation
/// marker.
fn expected_page(request: &PageRequest, visible: impl Iterator<Item = Bytes>) -> (Vec<Bytes>, Option<Bytes>) {
    let separator = request.separator.as_deref().filter(|separator| !separator.is_empty());
    let fold = |key: Bytes| {
        let ends_folder = |end: &usize| separator.is_some_and(|it| key[request.prefix.len()..*end].ends_with(it));
        key.slice(..(request.prefix.len()..key.len()).find(ends_folder).unwrap_or(key.len()))
    };
    let all: BTreeSet<Bytes> = visible.filter(|key| key.starts_with(&request.prefix)).map(fold).collect();
    let mut rest = all.into_iter().filter(|name| request.after.as_ref().is_none_or(|after| name > after));
    let names: Vec<Bytes> = rest.by_ref().take(request.limit as usize).collect();
    let next = rest.next().and_then(|_| names.last().cloned());
    (names, next)
}
