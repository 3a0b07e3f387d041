//! A rate limiter for command output: a leaky bucket that allows an initial burst.

use crate::time::{Duration, Instant};

/// A leaky bucket. Instead of a fill level, it stores the time at which the bucket will be empty.
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimiter {
    /// The rate in bytes per second.
    rate: u64,
    burst: u64,
    /// The time at which the bucket will be empty, if the bytes sent so far drain at exactly `rate`.
    drained_at: Instant,
    next_at: Instant,
}

impl RateLimiter {
    /// Creates a limiter that allows `rate` bytes per second after an initial burst of `burst` bytes.
    pub(super) fn new(rate: u32, burst: u64) -> Self {
        Self { rate: u64::from(rate.max(1)), burst, drained_at: Instant::ZERO, next_at: Instant::ZERO }
    }

    /// Records that `bytes` bytes were sent at `now`.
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
