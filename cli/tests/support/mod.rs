//! Helpers shared by the tests that run `lictor` as a process.

use std::thread;
use std::time::{Duration, Instant};

use lictor_test_signals as _;

/// The timeout of `until`.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Polls `look` until it returns a value. Panics after `TIMEOUT`.
pub(crate) fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(5));
    }
}
