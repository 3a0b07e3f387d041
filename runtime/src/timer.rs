//! Durations of one kind of operation, for metrics.

use std::collections::VecDeque;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use prometheus::core::Metric as _;
use prometheus::{Histogram, HistogramOpts, proto};

/// Upper bounds of the buckets in seconds, from a read out of memory to the longest blocking query.
const BUCKETS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 660.0];

/// Most durations that are kept one by one.
const RECENT: usize = 1024;

/// Time after its end for which an operation is recent.
const WINDOW: Duration = Duration::from_secs(60);

/// Histogram of all durations since the start, and the latest ones themselves, from which quantiles follow. It takes memory
/// only once it is used.
#[derive(Debug, Default)]
pub struct Timer {
    histogram: OnceLock<Histogram>,
    /// Ends and seconds of the latest operations, the oldest first.
    recent: Mutex<VecDeque<(Instant, f64)>>,
}

/// Content of a [`Timer`] at one moment.
#[derive(Clone, Debug)]
pub struct Times {
    /// All durations since the start, in seconds.
    pub histogram: proto::Histogram,
    /// Seconds of the operations of the last minute, the oldest first: the latest 1,024 at most.
    pub recent: Vec<f64>,
}

impl Timer {
    /// Records an operation that took so long, and had its end then.
    pub fn record(&self, duration: Duration, end: Instant) {
        let seconds = duration.as_secs_f64();
        self.histogram.get_or_init(histogram).observe(seconds);
        // The list stays valid after a panic.
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.len() == RECENT {
            recent.pop_front();
        }
        recent.push_back((end, seconds));
    }

    /// Records an operation that ends now.
    pub fn record_since(&self, start: Instant) {
        let end = Instant::now();
        self.record(end - start, end);
    }

    /// Returns what was recorded.
    #[must_use]
    pub fn read(&self) -> Times {
        let now = Instant::now();
        let histogram = self.histogram.get().cloned().unwrap_or_else(histogram).metric().get_histogram().clone();
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let recent = recent.into_iter().filter(|(end, _)| now - *end < WINDOW).map(|(_, seconds)| seconds);
        Times { histogram, recent: recent.collect() }
    }
}

/// Makes a histogram that is in no registry: whoever reads it gives it its name.
fn histogram() -> Histogram {
    let options = HistogramOpts::new("timer", "Durations.").buckets(BUCKETS.to_vec());
    Histogram::with_opts(options).expect("the buckets are in ascending order")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_durations_are_counted_and_the_latest_are_kept() {
        let (timer, now) = (Timer::default(), Instant::now());
        assert_eq!((timer.read().histogram.get_sample_count(), timer.read().recent.len()), (0, 0));
        (0..2000).for_each(|seconds| timer.record(Duration::from_secs(seconds), now + WINDOW));
        let Times { histogram, recent } = timer.read();
        assert_eq!((histogram.get_sample_count(), histogram.get_sample_sum()), (2000, 1_999_000.0));
        assert_eq!((recent.len(), recent[0], recent[RECENT - 1]), (RECENT, 976.0, 1999.0));
    }

    #[test]
    fn old_durations_are_not_recent() {
        let Some(long_ago) = Instant::now().checked_sub(WINDOW) else { return };
        let timer = Timer::default();
        timer.record(Duration::from_secs(1), long_ago);
        assert_eq!((timer.read().histogram.get_sample_count(), timer.read().recent.len()), (1, 0));
    }
}
