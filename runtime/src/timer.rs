//! Records the durations of operations for the agent's metrics.

use std::collections::VecDeque;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use prometheus::core::Metric as _;
use prometheus::{Histogram, HistogramOpts, proto};

/// The upper bounds of the histogram buckets, in seconds. They range from an in-memory read to the longest blocking
/// query.
const BUCKETS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 660.0];

/// The maximum number of individual samples that a timer keeps.
const RECENT: usize = 1024;

/// How long an operation counts as recent after it has finished.
const WINDOW: Duration = Duration::from_secs(60);

/// Records the durations of one kind of operation. A timer keeps a cumulative histogram, plus the most recent samples
/// for computing quantiles. It allocates nothing until it is first used.
#[derive(Debug, Default)]
pub struct Timer {
    histogram: OnceLock<Histogram>,
    /// The end time and the duration in seconds of each recent operation, oldest first.
    recent: Mutex<VecDeque<(Instant, f64)>>,
}

/// The contents of a [`Timer`] at one point in time.
#[derive(Clone, Debug)]
pub struct Times {
    /// The histogram of all recorded durations, in seconds.
    pub histogram: proto::Histogram,
    /// The duration of each operation that finished in the last minute, in seconds, oldest first. At most the latest
    /// 1,024 are kept.
    pub recent: Vec<f64>,
}

impl Timer {
    /// Records an operation that took `duration` and finished at `end`.
    pub fn record(&self, duration: Duration, end: Instant) {
        let seconds = duration.as_secs_f64();
        self.histogram.get_or_init(histogram).observe(seconds);
        // A panic cannot leave the queue inconsistent, so poisoning is ignored.
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.len() == RECENT {
            recent.pop_front();
        }
        recent.push_back((end, seconds));
    }

    /// Records an operation that began at `start` and has just finished.
    pub fn record_since(&self, start: Instant) {
        let end = Instant::now();
        self.record(end - start, end);
    }

    /// Returns the histogram and the recent samples.
    #[must_use]
    pub fn read(&self) -> Times {
        let now = Instant::now();
        let histogram = self.histogram.get().cloned().unwrap_or_else(histogram).metric().get_histogram().clone();
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let recent = recent.into_iter().filter(|(end, _)| now - *end < WINDOW).map(|(_, seconds)| seconds);
        Times { histogram, recent: recent.collect() }
    }
}

/// Creates an unregistered histogram. Its name is a placeholder, because the code that exports the metric supplies the
/// real name.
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
    fn old_durations_are_excluded_from_recent_samples() {
        let Some(long_ago) = Instant::now().checked_sub(WINDOW) else { return };
        let timer = Timer::default();
        timer.record(Duration::from_secs(1), long_ago);
        assert_eq!((timer.read().histogram.get_sample_count(), timer.read().recent.len()), (1, 0));
    }
}
