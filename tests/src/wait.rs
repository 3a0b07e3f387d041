//! Polling helpers, with which tests wait for a condition instead of sleeping.

use std::time::{Duration, Instant};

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
        // Poll less often after the first second, because polling takes CPU time from the processes under test.
        let pause = if start.elapsed() < Duration::from_secs(1) { 2 } else { 20 };
        std::thread::sleep(Duration::from_millis(pause));
    }
}
