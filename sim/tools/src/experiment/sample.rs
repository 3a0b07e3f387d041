//! Statistics over measured durations.

use lictor_core::time::Duration;

/// The durations of a set of trials. A trial that timed out counts as longer than all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Durations of the completed trials, in ascending order.
    ended: Vec<Duration>,
    /// Number of trials.
    trials: usize,
}

impl Sample {
    /// Creates a sample from the duration of each trial. `None` represents a trial that timed out.
    pub(crate) fn new(trials: impl IntoIterator<Item = Option<Duration>>) -> Self {
        let all: Vec<Option<Duration>> = trials.into_iter().collect();
        let trials = all.len();
        let mut ended: Vec<Duration> = all.into_iter().flatten().collect();
        ended.sort_unstable();
        Self { ended, trials }
    }

    /// Returns the number of trials.
    pub(crate) const fn trials(&self) -> usize {
        self.trials
    }

    /// Returns the number of trials that timed out.
    pub(crate) const fn given_up(&self) -> usize {
        self.trials - self.ended.len()
    }

    /// Returns the given percentile of the durations, or `None` if too few trials completed.
    pub(crate) fn percentile(&self, percent: usize) -> Option<Duration> {
        let rank = (self.trials * percent).div_ceil(100).max(1);
        self.ended.get(rank - 1).copied()
    }

    /// Returns the mean, or `None` if the sample is empty or any trial timed out.
    pub(crate) fn mean(&self) -> Option<Duration> {
        let count = u32::try_from(self.trials).ok().filter(|count| *count > 0)?;
        (self.given_up() == 0).then(|| self.ended.iter().sum::<Duration>() / count)
    }

    /// Returns the cumulative distribution. Each point is a time in milliseconds and the percentage of trials that had
    /// completed by then. There are about `steps` points, which always include the shortest and the longest time.
    pub(crate) fn distribution(&self, steps: usize) -> Vec<(f64, f64)> {
        let point = |at: usize| (self.ended[at].as_secs_f64() * 1e3, 100.0 * (at + 1) as f64 / self.trials as f64);
        let stride = self.ended.len().div_ceil(steps.max(1)).max(1);
        let start = self.ended.first().map(|first| (first.as_secs_f64() * 1e3, 0.0));
        let last = self.ended.len().checked_sub(1).map(point);
        start.into_iter().chain((0..self.ended.len()).step_by(stride).map(point)).chain(last).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millis(times: &[u64]) -> Vec<Option<Duration>> {
        times.iter().map(|ms| Some(Duration::from_millis(*ms))).collect()
    }

    #[test]
    fn percentiles_are_measured_times() {
        let sample = Sample::new(millis(&[40, 10, 30, 20]));
        let at = |percent| sample.percentile(percent).map(|time| time.as_millis());
        assert_eq!([at(0), at(25), at(50), at(51), at(100)], [Some(10), Some(10), Some(20), Some(30), Some(40)]);
        assert_eq!(sample.mean(), Some(Duration::from_millis(25)));
    }

    #[test]
    fn timed_out_trials_count_as_longest() {
        let mut trials = millis(&[10, 20, 30]);
        trials.push(None);
        let sample = Sample::new(trials);
        assert_eq!(sample.percentile(75), Some(Duration::from_millis(30)));
        assert_eq!((sample.percentile(76), sample.mean(), sample.given_up()), (None, None, 1));
        assert_eq!(sample.distribution(100).last(), Some(&(30.0, 75.0)));
    }

    #[test]
    fn downsampled_distribution_keeps_its_endpoints() {
        let sample = Sample::new(millis(&(1..=1000).collect::<Vec<_>>()));
        let points = sample.distribution(10);
        assert!(points.len() <= 13);
        assert_eq!((points[0], points[points.len() - 1]), ((1.0, 0.0), (1000.0, 100.0)));
        assert!(points.is_sorted_by(|a, b| a.0 <= b.0 && a.1 <= b.1));
    }

    #[test]
    fn empty_sample_has_no_statistics() {
        let sample = Sample::new([]);
        assert_eq!((sample.percentile(50), sample.mean(), sample.distribution(10)), (None, None, vec![]));
    }
}
