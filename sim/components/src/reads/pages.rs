//! Tests the size limit of a page of keys, and the range of a key's TTL.

use bytes::Bytes;
use lictor_core::api::kv::{self, PageRequest};
use lictor_core::api::{ReadOptions, Response};
use lictor_core::rng::Rng;
use lictor_core::store::Store;
use lictor_core::store::kv::{Command, Mode};
use lictor_core::time::Duration;

use crate::harness::{CheckOutcome, RngExt as _};

const YEAR_MS: u64 = 365 * 24 * 3_600_000;
const PAGE_BYTES: usize = 1 << 20;

/// Checks the parser of the `?ttl` parameter.
pub(super) fn check_ttl_text(rng: &mut Rng) -> CheckOutcome {
    let (millis, is_valid) = *rng.pick(&[(999, false), (1_000, true), (YEAR_MS, true), (YEAR_MS + 1, false)]);
    let valid = is_valid.then(|| Duration::from_millis(millis));
    for (text, expected) in [(format!("{millis}ms"), valid), (format!("-{millis}ms"), None), (millis.to_string(), None)]
    {
        let found = kv::parse_ttl(&text).ok();
        require!(found == expected, "expiry/ranges", "the TTL {text:?} was parsed as {found:?}");
    }
    Ok(())
}

/// Checks that a page ends before the first entry that would make the page too large.
pub(super) fn check_page_bytes(rng: &mut Rng) -> CheckOutcome {
    // Each key has two bytes.
    let (first, excess) = (rng.between(1, 9_000) as usize, rng.below(2) as usize);
    let sizes = *rng.pick(&[[first, PAGE_BYTES - first - 4 + excess, 0], [PAGE_BYTES, 0, 0]]);
    let mut store = Store::default();
    for (number, size) in sizes.into_iter().enumerate() {
        let (key, value) = (format!("k{number}").into(), vec![0; size].into());
        store.apply(store.index().next(), Command::Put { key, value, flags: 0, mode: Mode::Set }.into());
    }
    let fitting = if sizes[0] + sizes[1] + 4 <= PAGE_BYTES { 2 } else { 1 };
    // Values do not count in a listing of keys.
    let pages =
        [(PageRequest::entries(Bytes::new(), 9), fitting), (PageRequest::keys(Bytes::new(), Bytes::new(), 9), 3)];
    for (page, expected) in pages {
        let request = kv::Request::Page { page: Box::new(page), read: ReadOptions::default() };
        let found = match store.read(&request).map(|result| result.reply) {
            Some(Ok(Response::KvPage(read))) => Some((read.value.len(), read.value.next.is_some())),
            _ => None,
        };
        require!(
            found == Some((expected, expected < 3)),
            "paging/size-limit",
            "with values of {sizes:?} bytes, {request:?} should return {expected} names, but returned {found:?}"
        );
    }
    Ok(())
}
