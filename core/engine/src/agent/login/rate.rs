//! Rate limits for logins. A login needs no token and is verified on the leader's agent thread, so unlimited logins
//! could overload the leader.

use std::collections::BTreeMap;

use crate::api::Error;
use crate::error::Busy;
use crate::id::Ticket;
use crate::time::{Duration, Instant};

/// The sustained number of signature checks per second.
const PER_SECOND: u32 = 256;

/// The burst size, in seconds' worth of signature checks. This value allows a burst of 512 checks.
const BURST: Duration = Duration::from_secs(2);

/// The maximum number of logins that can wait for a key fetch. It equals the rate limit's burst size, so all waiting
/// logins can be verified at once.
const MAX_WAITERS: usize = 512;

/// The number of logins per auth method that can wait even beyond [`MAX_WAITERS`], so that a flood at one method does
/// not block a key rotation at another.
const RESERVED_WAITERS: usize = 8;

const BUSY: Error = Error::Busy { what: Busy::Logins, limit: PER_SECOND as u64 };

/// The logins that are waiting for keys, each with its auth method. Finished logins are removed lazily.
#[derive(Debug, Default)]
pub(in crate::agent) struct Waiters(BTreeMap<Ticket, String>);

impl Waiters {
    /// Adds a login to the set of waiting logins. If the set is full, first removes the logins for which `is_waiting`
    /// returns false. Fails if the set is still full and the method has used its reserve.
    pub(in crate::agent) fn admit(
        &mut self,
        ticket: Ticket,
        method: &str,
        is_waiting: impl Fn(Ticket) -> bool,
    ) -> Result<(), Error> {
        self.0.remove(&ticket);
        if self.0.len() >= MAX_WAITERS {
            self.0.retain(|other, _| is_waiting(*other));
        }
        if self.0.len() >= MAX_WAITERS && self.0.values().filter(|other| *other == method).count() >= RESERVED_WAITERS {
            return Err(BUSY);
        }
        self.0.insert(ticket, method.to_owned());
        Ok(())
    }
}

/// A token bucket for signature checks. Instead of a token count, it stores the time at which it will be full again.
///
/// An auth method that has recently refused a JWT for any reason may use only half of the bucket. A flood of invalid
/// JWTs for one method therefore leaves capacity for the other methods.
#[derive(Debug, Default)]
pub(super) struct RateLimit {
    full_at: Instant,
    /// For each auth method, the last time that a JWT was refused after a signature check.
    failed_at: BTreeMap<String, Instant>,
}

impl RateLimit {
    /// Charges the rate limiter for `checks` signature verifications. Fails and charges nothing if that would exceed
    /// the limit. An auth method with a recent failure may use only half of the burst capacity.
    pub(super) fn take(&mut self, now: Instant, method: &str, checks: usize) -> Result<(), Error> {
        let cost = (Duration::from_secs(1) / PER_SECOND).saturating_mul(u32::try_from(checks).unwrap_or(u32::MAX));
        let full_at = self.full_at.max(now) + cost;
        let has_failed = self.failed_at.get(method).is_some_and(|at| now < *at + BURST);
        if full_at > now + if has_failed { BURST / 2 } else { BURST } {
            return Err(BUSY);
        }
        self.full_at = full_at;
        Ok(())
    }

    /// Records a signature check that led to no token.
    pub(super) fn record_failure(&mut self, now: Instant, method: &str) {
        self.failed_at.retain(|_, at| now < *at + BURST);
        self.failed_at.insert(method.to_owned(), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_login_keeps_its_place_until_it_ends() {
        let mut waiters = Waiters::default();
        assert_eq!((0..1000).filter(|n| waiters.admit(Ticket(*n), "a", |_| true).is_ok()).count(), MAX_WAITERS);
        assert_eq!(waiters.admit(Ticket(0), "a", |_| true), Ok(()));
        assert_eq!(waiters.admit(Ticket(1000), "a", |other| other != Ticket(0)), Ok(()));
        assert_eq!((2000..3000).filter(|n| waiters.admit(Ticket(*n), "b", |_| true).is_ok()).count(), RESERVED_WAITERS);
    }

    #[test]
    fn burst_is_followed_by_the_sustained_rate() {
        let mut limit = RateLimit::default();
        let mut allowed = |seconds, checks| {
            (0..1000).filter(|_| limit.take(Instant::ZERO + Duration::from_secs(seconds), "a", checks).is_ok()).count()
        };
        assert_eq!([allowed(0, 1), allowed(1, 1), allowed(2, 64), allowed(60, 1)], [512, 256, 4, 512]);
    }

    #[test]
    fn wrong_signatures_leave_half_of_the_checks_for_other_methods() {
        let mut limit = RateLimit::default();
        limit.record_failure(Instant::ZERO, "flooded");
        let mut allowed = |method| (0..1000).filter(|_| limit.take(Instant::ZERO, method, 1).is_ok()).count();
        assert_eq!([allowed("flooded"), allowed("other")], [256, 256]);
    }
}
