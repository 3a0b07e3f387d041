//! The limit on the signature checks of logins, which run on the leader's thread and need no token.

use crate::api::Error;
use crate::error::Busy;
use crate::time::{Duration, Instant};

/// The sustained number of signature checks per second.
const PER_SECOND: u32 = 256;

/// The time for which unused checks accumulate. It allows a burst of 512.
const BURST: Duration = Duration::from_secs(2);

/// A token bucket, represented by the time at which it is full again.
#[derive(Debug, Default)]
pub(super) struct RateLimit {
    full_at: Instant,
}

impl RateLimit {
    /// Takes `checks` signature checks from the bucket. Fails and takes none if too few are left.
    pub(super) fn take(&mut self, now: Instant, checks: usize) -> Result<(), Error> {
        let cost = (Duration::from_secs(1) / PER_SECOND).saturating_mul(u32::try_from(checks).unwrap_or(u32::MAX));
        let full_at = self.full_at.max(now) + cost;
        if full_at > now + BURST {
            return Err(Error::Busy { what: Busy::Logins, limit: PER_SECOND.into() });
        }
        self.full_at = full_at;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_followed_by_the_sustained_rate() {
        let mut limit = RateLimit::default();
        let mut allowed = |seconds, checks| {
            (0..1000).filter(|_| limit.take(Instant::ZERO + Duration::from_secs(seconds), checks).is_ok()).count()
        };
        assert_eq!([allowed(0, 1), allowed(1, 1), allowed(2, 64), allowed(60, 1)], [512, 256, 4, 512]);
    }
}
