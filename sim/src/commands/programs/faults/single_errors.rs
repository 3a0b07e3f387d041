//! Selects the requests that the fault `single-errors` fails.
//!
//! A burst of errors hides some bugs: a program that takes a failed read for a missing key does no harm while its next
//! write fails too. This fault therefore fails one request, lets the program complete its loop, and then fails another.

use std::collections::BTreeSet;
use std::time::Duration;

/// How long all requests succeed after an error, unless the copy repeats the failed request earlier.
const RESPITE: Duration = Duration::from_secs(3);

/// The errors of one copy. A request is identified by its resource, which its repetitions share.
#[derive(Debug, Default)]
pub(super) struct SingleErrors {
    failed: BTreeSet<u64>,
    /// The last failed request and the time of its error, until the copy repeats that request.
    unrepeated: Option<(u64, Duration)>,
}

impl SingleErrors {
    /// Records that the copy has sent a request.
    pub(super) fn handle_request(&mut self, resource: u64) {
        self.unrepeated.take_if(|(failed, _)| *failed == resource);
    }

    /// Returns whether an open request fails now, and records the error if so.
    pub(super) fn fail(&mut self, resource: u64, now: Duration) -> bool {
        let has_respite = self.unrepeated.is_some_and(|(_, failed_at)| now < failed_at + RESPITE);
        if has_respite || !self.failed.insert(resource) {
            return false;
        }
        self.unrepeated = Some((resource, now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a request every second, and returns the positions of those that fail.
    fn failures(resources: &[u64]) -> Vec<u64> {
        let mut errors = SingleErrors::default();
        let fails = |(second, resource): &(u64, &u64)| {
            errors.handle_request(**resource);
            errors.fail(**resource, Duration::from_secs(*second))
        };
        (0..).zip(resources).filter(fails).map(|(second, _)| second).collect()
    }

    #[test]
    fn each_request_of_a_loop_fails_once_and_the_next_one_succeeds() {
        assert_eq!(failures(&[1, 2, 1, 2, 1, 2, 1, 2, 1, 2]), [0, 3]);
    }

    #[test]
    fn request_that_is_never_repeated_does_not_protect_the_others() {
        assert_eq!(failures(&[1, 2, 2, 2, 2, 2]), [0, 3]);
    }
}
