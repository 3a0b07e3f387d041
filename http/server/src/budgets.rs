//! Charges each request to the memory of clients with a valid token, or to the separate memory of all other clients.
//!
//! Only a request that needs a charge has its token checked. The check decides nothing but the budget, so its result
//! can be kept for longer than a token's permissions.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use lictor_api::params::Params;
use lictor_core::api::{Call, Consistency, ReadOptions, Response, acl};
use tokio::time::{Instant, timeout};

use crate::backend::Backend;
use crate::memory::{Held, Memory, WAIT, busy};
use crate::response::HttpResponse;

/// The size up to which a parsed request is not charged.
pub(crate) const SMALL_REQUEST_BYTES: usize = 8 << 10;

/// The timeout for checking a token. After a timeout, the token keeps its earlier budget.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the result of a check is reused.
const VALID_FOR: Duration = Duration::from_secs(10);

/// The maximum number of remembered results.
const MAX_VERDICTS: usize = 16_384;

/// The memory of all clients.
pub(crate) struct Budgets {
    with_token: Memory,
    anonymous: Memory,
    /// The function that checks tokens, or `None` if access control is disabled.
    call: Option<Backend>,
    /// The results of recent checks, by a keyed hash of the token. Unknown tokens are not remembered.
    verdicts: Mutex<HashMap<u64, Verdict>>,
}

#[derive(Clone, Copy)]
struct Verdict {
    is_valid: bool,
    checked: Instant,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Budgets {
    #[cfg(test)]
    pub(crate) fn new(call: Option<Backend>) -> Arc<Self> {
        Self::within(call, None)
    }

    /// Creates the budgets of a process with this memory limit.
    pub(crate) fn within(call: Option<Backend>, memory_limit: Option<u64>) -> Arc<Self> {
        let with_token = Memory::new(memory_limit);
        let anonymous = Memory::anonymous(memory_limit);
        Arc::new(Self { with_token, anonymous, call, verdicts: Mutex::default() })
    }

    /// Returns whether a client with this token may use the main memory.
    async fn is_valid(&self, token: &str) -> bool {
        let Some(call) = &self.call else { return true };
        if token.is_empty() || token == acl::ANONYMOUS {
            return false;
        }
        let key = lock(&self.verdicts).hasher().hash_one(token);
        let earlier = lock(&self.verdicts).get(&key).copied();
        if let Some(verdict) = earlier.filter(|verdict| verdict.checked.elapsed() < VALID_FOR) {
            return verdict.is_valid;
        }
        // Any server answers this lookup, and no rate limit applies.
        let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let lookup = Call::new(acl::Request::Resolve { id: token.to_owned(), known: None, read });
        let is_valid = match timeout(CHECK_TIMEOUT, call.call(lookup)).await {
            Ok(Ok(Response::Tokens(found))) if found.value.is_empty() => {
                lock(&self.verdicts).remove(&key);
                return false;
            }
            Ok(Ok(_)) => true,
            _ => earlier.is_some_and(|verdict| verdict.is_valid),
        };
        let mut verdicts = lock(&self.verdicts);
        if is_valid && verdicts.len() >= MAX_VERDICTS {
            verdicts.clear();
        }
        if is_valid || verdicts.len() < MAX_VERDICTS / 2 {
            verdicts.insert(key, Verdict { is_valid, checked: Instant::now() });
        }
        is_valid
    }

    /// Returns an empty share for a request. Its token is in `query`, or else it is `header_token`.
    #[inline]
    pub(crate) fn share<'r>(&'r self, query: &'r str, header_token: Option<&'r str>) -> Share<'r> {
        Share {
            budgets: self,
            query,
            header_token,
            has_valid_token: OnceLock::new(),
            body: Mutex::default(),
            parsed: Mutex::default(),
        }
    }
}

/// The memory charged to one request. It is released on drop.
pub(crate) struct Share<'r> {
    budgets: &'r Budgets,
    query: &'r str,
    header_token: Option<&'r str>,
    has_valid_token: OnceLock<bool>,
    body: Mutex<Held>,
    parsed: Mutex<Held>,
}

impl<'r> Share<'r> {
    /// Returns the memory of the request's class of clients.
    pub(crate) async fn memory(&self) -> &'r Memory {
        if self.has_valid_token.get().is_none() {
            let token = Params::parse(self.query).token(self.header_token).unwrap_or_default().into_owned();
            // The box keeps the futures of all requests small.
            let _ = self.has_valid_token.set(Box::pin(self.budgets.is_valid(&token)).await);
        }
        if self.has_valid_token.get() == Some(&true) { &self.budgets.with_token } else { &self.budgets.anonymous }
    }

    /// Grows the charge for the request's body to a total of `bytes`. Fails with status 503 if the memory is not
    /// available within [`WAIT`].
    pub(crate) async fn grow(&self, bytes: usize) -> Result<(), HttpResponse> {
        let pool = &self.memory().await.bodies;
        let missing = bytes.min(pool.bytes).saturating_sub(lock(&self.body).bytes());
        let more = pool.take(missing, Instant::now() + WAIT).await.ok_or_else(busy)?;
        lock(&self.body).add(more);
        Ok(())
    }

    /// Like [`grow`](Self::grow), for a body that needs at most `final_bytes` once it is complete.
    ///
    /// While the pool is more than half full, the body takes all of `final_bytes` at once. Otherwise, incomplete bodies
    /// could fill the pool and wait for each other.
    pub(crate) async fn grow_towards(&self, bytes: usize, final_bytes: usize) -> Result<(), HttpResponse> {
        let pool = &self.memory().await.bodies;
        let is_crowded = pool.free_bytes() < pool.bytes / 2;
        self.grow(if is_crowded { bytes.max(final_bytes) } else { bytes }).await
    }

    /// Waits until a large write may go to the agent. The turn lasts until the result is dropped. Fails with status 503
    /// if the turn does not come within [`WAIT`].
    pub(crate) async fn await_turn(&self, bytes: usize) -> Result<Held, HttpResponse> {
        let pool = &self.memory().await.writes;
        let mut turn = Held::default();
        turn.add(pool.take(bytes, Instant::now() + WAIT).await.ok_or_else(busy)?);
        Ok(turn)
    }

    /// Charges a parsed write, which takes the place of its body. Fails with status 503 if there is no space.
    pub(crate) async fn hold_write(&self, bytes: usize) -> Result<(), HttpResponse> {
        let pool = &self.memory().await.requests;
        let more = pool.try_take(bytes.saturating_sub(lock(&self.body).bytes())).ok_or_else(busy)?;
        lock(&self.parsed).add(more);
        Ok(())
    }

    /// Charges a parsed head or read. These can stay for minutes, so they leave a quarter of the pool to writes. Fails
    /// with status 503 if there is no space.
    pub(crate) async fn hold(&self, bytes: usize) -> Result<(), HttpResponse> {
        let pool = &self.memory().await.requests;
        let more = pool.try_take(bytes.min(pool.bytes / 2));
        lock(&self.parsed).add(more.filter(|_| pool.free_bytes() >= pool.bytes / 4).ok_or_else(busy)?);
        Ok(())
    }

    /// Hands over the charge for the parsed request, for a stream that outlives this share.
    pub(crate) fn take_parsed(&self) -> Held {
        std::mem::take(&mut *lock(&self.parsed))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use lictor_core::api::{Error, Read, ReadMeta, Request};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_bodies_are_charged_as_they_arrive() {
        let budgets = Budgets::new(None);
        let [slow, large, late] = [(); 3].map(|()| budgets.share("", None));
        let pool = &budgets.with_token.bodies;
        slow.grow(2).await.unwrap();
        assert_eq!(pool.free_bytes(), pool.bytes - 1024);
        drop(slow);
        large.grow(pool.bytes / 2).await.unwrap();
        large.grow(pool.bytes).await.unwrap();
        assert_eq!(late.grow(1).await.unwrap_err().status(), 503);
        drop(large);
        late.grow(1).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn more_bodies_than_fit_do_not_wait_for_each_other() {
        const BODY_BYTES: usize = 512 << 10;
        let budgets = Budgets::within(None, Some(256 << 20));
        let receive = async |_| {
            let share = budgets.share("", None);
            for bytes in (1..=8).map(|blocks| blocks * BODY_BYTES / 8) {
                share.grow_towards(bytes, BODY_BYTES).await.unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        assert!(budgets.with_token.bodies.bytes < 100 * BODY_BYTES);
        futures_util::future::join_all((0..1000).map(receive)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn large_writes_take_turns() {
        let budgets = Budgets::new(None);
        let share = budgets.share("", None);
        let oversized = share.await_turn(8 << 20).await.unwrap();
        assert_eq!(share.await_turn(16 << 10).await.unwrap_err().status(), 503);
        drop(oversized);
        let _first = share.await_turn(2 << 20).await.unwrap();
        let _second = share.await_turn(2 << 20).await.unwrap();
    }

    #[tokio::test]
    async fn reads_leave_room_for_writes() {
        let budgets = Budgets::new(None);
        let reads = budgets.share("", None);
        while reads.hold(1 << 20).await.is_ok() {}
        budgets.share("", None).hold_write(20 << 20).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn valid_token_keeps_its_own_budget_through_an_outage() {
        static IS_DOWN: AtomicBool = AtomicBool::new(false);
        let budgets = Budgets::new(Some(Backend::new(|submission| {
            let Request::Acl(acl::Request::Resolve { id, .. }) = submission.call.request else { unreachable!() };
            let value = if id == "guess" { Vec::new() } else { vec![Arc::default()] };
            let found = Response::Tokens(Read { meta: ReadMeta::default(), value });
            crate::backend::immediate(if IS_DOWN.load(Ordering::Relaxed) { Err(Error::NoServers) } else { Ok(found) })
        })));
        let flood = budgets.share("", None);
        flood.grow(usize::MAX).await.unwrap();
        for is_down in [false, true] {
            IS_DOWN.store(is_down, Ordering::Relaxed);
            budgets.share("token=valid", None).grow(1).await.unwrap();
            for (query, header) in [("", "guess"), ("", acl::ANONYMOUS), ("token=guess", "valid")] {
                assert!(budgets.share(query, Some(header)).grow(1).await.is_err(), "{query} {header}");
            }
        }
    }
}
