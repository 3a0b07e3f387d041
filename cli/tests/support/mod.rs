//! What the tests of processes share.

use std::thread;
use std::time::{Duration, Instant};

use lictor_test_signals as _;

/// Longest wait for anything.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Looks again and again until there is something, and returns it.
pub(crate) fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "waited in vain: {what}");
        thread::sleep(Duration::from_millis(5));
    }
}
