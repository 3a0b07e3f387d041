//! Tests the limits on key TTLs and paginated reads with boundary values.

use bytes::Bytes;
use lictor_core::api::kv::{self, ExpiringPut, PageRequest, PutMode};
use lictor_core::api::{Error, ReadOptions, Request, Response};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::store::Store;
use lictor_core::store::kv::{Command, Mode};
use lictor_core::time::Duration;

use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, OpenCall};
use crate::require;

const YEAR_MS: u64 = 365 * 24 * 3_600_000;
const TTLS_MS: [u64; 4] = [999, 1_000, YEAR_MS, YEAR_MS + 1];
const PAGE_BYTES: usize = 1 << 20;

fn is_valid(ttl: Duration) -> bool {
    (Duration::from_secs(1)..=Duration::from_millis(YEAR_MS)).contains(&ttl)
}

/// Generates a request whose TTL or page size is just inside or just outside its range.
pub(super) fn draw(rng: &mut Rng) -> kv::Request {
    if rng.one_in(2) {
        let page = PageRequest::entries("x/".into(), *rng.pick(&[0, 1, 10_000, 10_001]));
        return kv::Request::Page { page: Box::new(page), read: ReadOptions::default() };
    }
    // The condition never holds, because a key with the longest TTL would outlive the run.
    let (mode, ttl) = (PutMode::Cas(Index(1 << 40)), Duration::from_millis(*rng.pick(&TTLS_MS)));
    kv::Request::PutWithTtl(Box::new(ExpiringPut::new("x/a".into(), Bytes::new(), 0, mode, ttl)))
}

/// Checks the answer to a request from [`draw`]. An out-of-range page limit or TTL must be rejected as invalid, and a
/// valid one must not be.
pub(super) fn check_answer(call: &OpenCall, answer: &Answer) -> CheckOutcome {
    let is_in_range = match &call.call.request {
        Request::Kv(kv::Request::Page { page, .. }) => (1..=10_000).contains(&page.limit),
        Request::Kv(kv::Request::PutWithTtl(put)) => is_valid(put.ttl),
        _ => return Ok(()),
    };
    let is_right = match answer {
        Answer::Reply(Ok(_)) => is_in_range,
        Answer::Reply(Err(Error::BadDefinition(_))) => !is_in_range,
        _ => true,
    };
    require!(is_right, "expiry/ranges", [Host(call.host)], "{:?} was answered with {answer:?}", call.call.request);
    Ok(())
}

/// Checks the parser of the `?ttl` parameter.
pub(super) fn check_ttl_text(rng: &mut Rng) -> CheckOutcome {
    let millis = *rng.pick(&TTLS_MS);
    let valid = Some(Duration::from_millis(millis)).filter(|ttl| is_valid(*ttl));
    for (text, expected) in [(format!("{millis}ms"), valid), (format!("-{millis}ms"), None), (millis.to_string(), None)]
    {
        let found = kv::parse_ttl(&text).ok();
        require!(found == expected, "expiry/ranges", [], "the TTL {text:?} was parsed as {found:?}");
    }
    Ok(())
}

/// Checks that a page ends before the first entry that would make the page too large. The check uses a separate store,
/// because its large values would slow down the simulated cluster.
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
            [],
            "with values of {sizes:?} bytes, {request:?} should return {expected} names, but returned {found:?}"
        );
    }
    Ok(())
}
