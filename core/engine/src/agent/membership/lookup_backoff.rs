//! Spaces the lookups of an agent that knows a live server, but no leader.
//!
//! Every agent is in that state when the servers lose their quorum. If each kept asking its cloud provider at every
//! `retry_interval`, a large cluster would use up the rate limit that the replacement of the servers also needs.
//!
//! The lookups cannot stop altogether. The known server may be the last one of a cluster that has been replaced.

use crate::time::{Duration, Instant};

/// The maximum time between the starts of two lookups, unless `retry_interval` is longer. It leaves a lookup ten
/// seconds to find new servers within a minute.
const MAX_PAUSE: Duration = Duration::from_secs(50);

/// The exponential backoff of the `retry_join` attempts that run a discovery command or ask a cloud provider.
#[derive(Debug, Default)]
pub(super) struct LookupBackoff {
    /// The start of the last lookup and the pause that follows it, or `None` before the first lookup.
    last: Option<(Instant, Duration)>,
}

impl LookupBackoff {
    /// Returns the time at which to decide again if a lookup must wait. Otherwise, records that a lookup starts.
    ///
    /// The returned time is at most `interval` away, so that the backoff ends soon after the last server has failed.
    pub(super) fn postpone(&mut self, now: Instant, interval: Duration) -> Option<Instant> {
        let pause = match self.last {
            Some((started, pause)) if now < started + pause => return Some((started + pause).min(now + interval)),
            Some((_, pause)) => pause,
            None => interval,
        };
        self.last = Some((now, pause.saturating_mul(2).min(MAX_PAUSE)));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which lookups start during ten minutes, if each attempt lasts `duration` seconds.
    fn starts(interval: u64, duration: u64) -> Vec<u64> {
        let interval = Duration::from_secs(interval);
        let mut backoff = LookupBackoff::default();
        let mut now = Instant::ZERO;
        let mut starts = Vec::new();
        while now.since(Instant::ZERO).as_secs() < 600 {
            if let Some(due) = backoff.postpone(now, interval) {
                assert!(now < due && due <= now + interval);
                now = due;
            } else {
                starts.push(now.since(Instant::ZERO).as_secs());
                now = now + Duration::from_secs(duration) + interval;
            }
        }
        starts
    }

    #[test]
    fn pause_doubles_up_to_its_limit() {
        assert_eq!(starts(5, 0)[..6], [0, 10, 30, 70, 120, 170]);
        assert_eq!(starts(30, 0)[..3], [0, 50, 100]);
    }

    #[test]
    fn lookups_stay_less_than_a_minute_apart() {
        // An attempt lasts ten seconds if a listed server does not respond.
        for (interval, duration) in [(1, 0), (1, 10), (7, 3), (30, 0), (30, 10), (49, 0)] {
            let starts = starts(interval, duration);
            assert!(starts.len() >= 12 && starts.windows(2).all(|pair| pair[1] - pair[0] <= 50), "{starts:?}");
        }
    }

    #[test]
    fn longer_interval_is_kept() {
        assert_eq!(starts(200, 0), [0, 200, 400]);
    }
}
