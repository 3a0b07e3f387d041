//! The clock of the HTTP transport. On Linux, it keeps running while the machine is suspended, as a session's TTL does
//! on the servers.

use std::time::Duration;

use tokio::time::Instant;

/// The longest single sleep. Tokio's timers stop during a suspension, so a sleep can end this late after one.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);

/// A monotonic clock that starts at zero.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: Instant,
    boot_origin: Duration,
    since_boot: fn() -> Duration,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { origin: Instant::now(), boot_origin: since_boot(), since_boot }
    }

    pub(crate) fn now(self) -> Duration {
        // Tokio's clock is ahead in tests that skip time.
        self.origin.elapsed().max((self.since_boot)().saturating_sub(self.boot_origin))
    }

    pub(crate) async fn sleep_until(self, deadline: Duration) {
        loop {
            tokio::time::sleep(deadline.saturating_sub(self.now()).min(LONGEST_SLEEP)).await;
            if self.now() >= deadline {
                return;
            }
        }
    }
}

#[cfg(target_os = "linux")]
fn since_boot() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().unwrap_or_default()
}

#[cfg(not(target_os = "linux"))]
const fn since_boot() -> Duration {
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suspension_advances_the_clock_and_ends_a_sleep() {
        static SECONDS: AtomicU64 = AtomicU64::new(0);
        let since_boot = || Duration::from_secs(SECONDS.load(Ordering::Relaxed));
        let clock = Clock { origin: Instant::now(), boot_origin: Duration::ZERO, since_boot };
        let suspend = async { SECONDS.store(600, Ordering::Relaxed) };
        futures_util::future::join(clock.sleep_until(Duration::from_secs(15)), suspend).await;
        assert_eq!((clock.now().as_secs(), clock.origin.elapsed()), (600, LONGEST_SLEEP));
    }
}
