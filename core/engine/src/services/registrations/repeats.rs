//! Thresholds that delay a change of a check's status until enough consecutive results agree.

use crate::api::agent::CheckOptions;
use crate::api::health::{CRITICAL, WARNING};

/// A check's thresholds and counters for consecutive results. The first result of a new check takes effect immediately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Thresholds {
    /// The number of consecutive successes required before the status changes. Both passing and warning results count
    /// as successes.
    before_passing: u64,
    /// The number of consecutive failures after which the status becomes warning. `before_critical` is the
    /// corresponding threshold for critical.
    before_warning: u64,
    before_critical: u64,
    successes: u64,
    failures: u64,
}

impl Thresholds {
    pub(super) const fn of(options: &CheckOptions) -> Self {
        let CheckOptions { success_before_passing, failures_before_warning, failures_before_critical, .. } = *options;
        Self {
            before_passing: success_before_passing,
            // Without a warning threshold, a failing check goes straight to critical.
            before_warning: if failures_before_warning == 0 {
                failures_before_critical
            } else {
                failures_before_warning
            },
            before_critical: failures_before_critical,
            successes: success_before_passing,
            failures: failures_before_critical,
        }
    }

    /// Copies the counters from an earlier registration of the same check, unless the thresholds have changed.
    pub(super) fn resume_from(&mut self, earlier: &Self) {
        let wanted = |it: &Self| [it.before_passing, it.before_warning, it.before_critical];
        if wanted(self) == wanted(earlier) {
            *self = *earlier;
        }
    }

    /// Makes the next result take effect immediately, as for a new check.
    pub(super) const fn reset(&mut self) {
        self.successes = self.before_passing;
        self.failures = self.before_critical;
    }

    /// Makes results count from zero, for a check whose status before a restart is not known yet.
    pub(super) const fn forget_status(&mut self) {
        self.successes = 0;
        self.failures = 0;
    }

    /// Continues from the status that the check had before a restart, unless the latest result contradicts it.
    pub(super) fn assume_status(&mut self, status: &str) {
        if status == CRITICAL && self.successes == 0 {
            self.failures = self.failures.max(self.before_critical);
        } else if status != CRITICAL && self.failures == 0 {
            self.successes = self.successes.max(self.before_passing);
        }
    }

    /// Adds a check result to the count of consecutive successes or failures. Returns the check's new status, or `None`
    /// if the count has not reached a threshold.
    pub(super) fn count(&mut self, status: &'static str) -> Option<&'static str> {
        if status != CRITICAL {
            (self.successes, self.failures) = (self.successes.saturating_add(1), 0);
            return (self.successes >= self.before_passing).then_some(status);
        }
        (self.successes, self.failures) = (0, self.failures.saturating_add(1));
        match self.failures {
            failures if failures >= self.before_critical => Some(CRITICAL),
            failures if failures >= self.before_warning => Some(WARNING),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::health::PASSING;

    fn repeats(before_passing: u64, before_warning: u64, before_critical: u64) -> Thresholds {
        let mut options = CheckOptions::default();
        (options.success_before_passing, options.failures_before_warning) = (before_passing, before_warning);
        options.failures_before_critical = before_critical;
        Thresholds::of(&options)
    }

    #[test]
    fn status_changes_after_enough_consecutive_results() {
        let (good, bad) = (PASSING, CRITICAL);
        for (wanted, results, expected) in [
            ((0, 0, 0), vec![bad, good, bad], vec![Some(bad), Some(good), Some(bad)]),
            ((1, 1, 1), vec![bad, good, bad], vec![Some(bad), Some(good), Some(bad)]),
            (
                (2, 0, 3),
                vec![good, bad, bad, bad, good, good],
                vec![Some(good), None, None, Some(bad), None, Some(good)],
            ),
            ((0, 2, 3), vec![good, bad, bad, bad], vec![Some(good), None, Some(WARNING), Some(bad)]),
            (
                (0, 0, 2),
                vec![bad, good, bad, good, bad, bad],
                vec![Some(bad), Some(good), None, Some(good), None, Some(bad)],
            ),
            ((3, 0, 0), vec![bad, WARNING, WARNING, good], vec![Some(bad), None, None, Some(good)]),
        ] {
            let mut repeats = repeats(wanted.0, wanted.1, wanted.2);
            let found: Vec<_> = results.iter().map(|result| repeats.count(result)).collect();
            assert_eq!(found, expected, "{wanted:?}");
        }
    }

    #[test]
    fn reregistration_keeps_the_counters() {
        let mut first = repeats(0, 0, 3);
        assert_eq!([PASSING, CRITICAL, CRITICAL].map(|result| first.count(result)), [Some(PASSING), None, None]);
        let [mut same, mut other] = [repeats(0, 0, 3), repeats(0, 0, 4)];
        same.resume_from(&first);
        other.resume_from(&first);
        assert_eq!((same, other), (first, repeats(0, 0, 4)));
    }
}
