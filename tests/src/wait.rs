//! Polling helpers, with which tests wait for a condition instead of sleeping.

use std::time::{Duration, Instant};

use lictor_test_require::sweep;

/// The default timeout of test operations. It is generous, to allow for busy machines.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Polls `look` until it returns a value.
///
/// # Panics
/// Panics if `look` returns no value within [`TIMEOUT`].
pub fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    until_within(TIMEOUT, what, look)
}

/// Polls `look` until it returns a value, with a custom timeout for operations that are slow by design.
///
/// # Panics
/// Panics if `look` returns no value within `timeout`.
pub fn until_within<T>(timeout: Duration, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < timeout, "timed out after {timeout:?} waiting until {what}");
        std::thread::sleep(poll_interval(start.elapsed()));
    }
}

/// Returns the pause before the next poll. It grows, because polling takes CPU time from the processes under test.
fn poll_interval(waited: Duration) -> Duration {
    let slow = (waited / 4).clamp(Duration::from_millis(5), Duration::from_millis(200));
    let fast = Duration::from_millis(if waited < Duration::from_secs(1) { 2 } else { 20 });
    pace(slow, fast)
}

/// Chooses the interval between repeated requests. The short tests of a debug build get `slow`, because each request is
/// expensive there. The long tests get `fast`, and so do the benchmarks, whose resolution depends on the interval.
pub(crate) fn pace(slow: Duration, fast: Duration) -> Duration {
    if cfg!(debug_assertions) { sweep(slow, fast) } else { fast }
}
