//! Results of runs that count only when they are repeated.

use crate::api::agent::CheckOptions;
use crate::api::health::{CRITICAL, WARNING};

/// How often a check has to have a result in a row until it counts, and how often it had its last one. The first result of a check counts at
/// once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Repeats {
    /// Successes before the status is that of the run.
    before_passing: u64,
    /// Failures before a warning, and before the status is critical.
    before_warning: u64,
    before_critical: u64,
    successes: u64,
    failures: u64,
}

impl Repeats {
    pub(super) const fn of(options: &CheckOptions) -> Self {
        let CheckOptions { success_before_passing, failures_before_warning, failures_before_critical, .. } = *options;
        Self {
            before_passing: success_before_passing,
            // Without a number of its own, a failure makes no warning on its way.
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

    /// Goes on where an earlier registration of the same check was, unless that wanted other numbers.
    pub(super) fn go_on(&mut self, earlier: &Self) {
        let wanted = |it: &Self| [it.before_passing, it.before_warning, it.before_critical];
        if wanted(self) == wanted(earlier) {
            *self = *earlier;
        }
    }

    /// Counts a result. Returns the status that follows from it; `None` if nothing changes yet.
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

    fn repeats(before_passing: u64, before_warning: u64, before_critical: u64) -> Repeats {
        let mut options = CheckOptions::default();
        (options.success_before_passing, options.failures_before_warning) = (before_passing, before_warning);
        options.failures_before_critical = before_critical;
        Repeats::of(&options)
    }

    #[test]
    fn results_count_when_they_are_repeated() {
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
    fn a_new_registration_goes_on_counting() {
        let mut first = repeats(0, 0, 3);
        assert_eq!([PASSING, CRITICAL, CRITICAL].map(|result| first.count(result)), [Some(PASSING), None, None]);
        let [mut same, mut other] = [repeats(0, 0, 3), repeats(0, 0, 4)];
        same.go_on(&first);
        other.go_on(&first);
        assert_eq!((same, other), (first, repeats(0, 0, 4)));
    }
}
