//! Tests the limits on key TTLs and paginated reads with boundary values.

use bytes::Bytes;
use lictor_core::api::kv::{self, ExpiringPut, PageRequest, PutMode};
use lictor_core::api::{Error, ReadOptions, Request};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, OpenCall};
use crate::require;

const YEAR_MS: u64 = 365 * 24 * 3_600_000;
const TTLS_MS: [u64; 4] = [999, 1_000, YEAR_MS, YEAR_MS + 1];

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
