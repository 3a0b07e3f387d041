//! Rate limiter for output: a leaky bucket with a burst.

use crate::time::{Duration, Instant};

/// A leaky bucket, kept as the time at which it would be empty.
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimiter {
    /// In bytes per second.
    rate: u64,
    burst: u64,
    /// When everything sent so far would have gone out at exactly the rate.
    drained_at: Instant,
    next_at: Instant,
}

impl RateLimiter {
    /// Allows `rate` bytes per second after an initial burst.
    pub(super) fn new(rate: u32, burst: u64) -> Self {
        Self { rate: u64::from(rate.max(1)), burst, drained_at: Instant::ZERO, next_at: Instant::ZERO }
    }

    /// Counts bytes that are sent now.
    pub(super) fn spend(&mut self, now: Instant, bytes: usize) {
        let time_of = |bytes: u64| Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.rate);
        self.drained_at = self.drained_at.max(now) + time_of(bytes as u64);
        self.next_at = self.drained_at - time_of(self.burst);
    }

    /// Returns when the next bytes may be sent.
    pub(super) const fn next_at(&self) -> Instant {
        self.next_at
    }
}
