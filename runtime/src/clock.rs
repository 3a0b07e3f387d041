//! The clock that the driver passes to the engine. It counts nanoseconds since the clock was started.

use lictor_core::time::{Duration, Instant};
use rustix::time::{Timespec, clock_gettime};

use crate::platform;

/// A monotonic clock that keeps running while the machine is suspended (`CLOCK_BOOTTIME`). A leader that was suspended
/// for a minute must see that its lease has expired. Otherwise it would serve stale reads after a new leader has
/// accepted writes.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Timespec,
}

impl Clock {
    /// Starts a clock at zero.
    #[must_use]
    pub fn start() -> Self {
        Self { origin: clock_gettime(platform::CLOCK) }
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Instant {
        let passed = clock_gettime(platform::CLOCK) - self.origin;
        // The clock never runs backwards, so neither part can be negative.
        let seconds = u64::try_from(passed.tv_sec).unwrap_or(0);
        let nanos = u64::try_from(passed.tv_nsec).unwrap_or(0);
        Instant::from_nanos(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
    }

    /// Returns the time left until `deadline`, or zero once it has passed.
    #[must_use]
    pub fn until(&self, deadline: Instant) -> Duration {
        deadline.since(self.now())
    }
}

/// Returns the time since the Unix epoch, or `None` if the system clock is set to an earlier date.
pub(crate) fn time_of_day() -> Option<Duration> {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_starts_near_zero_and_is_monotonic() {
        let clock = Clock::start();
        let mut before = clock.now();
        assert!(before < Instant::from_millis(60_000), "the clock began at {before}");
        for _ in 0..1_000 {
            let now = clock.now();
            assert!(now >= before);
            before = now;
        }
        assert_eq!(clock.until(Instant::ZERO), Duration::ZERO);
        assert!(clock.until(before + Duration::from_secs(60)) > Duration::from_secs(1));
    }
}
