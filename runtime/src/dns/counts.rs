//! Counts DNS queries by class and response code, for the agent's metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use lictor_core::dns::Class;

use crate::timer::Timer;

/// The metric labels for the response codes, followed by the label for queries that got no response.
const OUTCOMES: [&str; 8] = ["noerror", "formerr", "servfail", "nxdomain", "notimp", "refused", "other", "dropped"];

/// The counter index for malformed queries. It comes after the indexes of all query classes.
const MALFORMED: usize = Class::ALL.len();

/// Cumulative query counts and durations since the server started.
#[derive(Debug, Default)]
pub struct Counts {
    /// The number of queries for each class and outcome.
    outcomes: [[AtomicU64; OUTCOMES.len()]; MALFORMED + 1],
    /// The durations of queries for names in the agent's domain.
    pub own: Timer,
    /// The durations of reverse lookups.
    pub reverse: Timer,
    /// The durations of queries for external domains.
    pub elsewhere: Timer,
}

impl Counts {
    /// Records a query that arrived at `start`, and its response. `class` is `None` if the query could not be parsed.
    pub(super) fn count(&self, class: Option<Class>, response: Option<&[u8]>, start: Instant) {
        let kind = class.map_or(MALFORMED, |class| class as usize);
        let code = response.and_then(|response| response.get(3)).map(|byte| usize::from(byte & 0xf));
        let outcome = code.map_or(OUTCOMES.len() - 1, |code| code.min(OUTCOMES.len() - 2));
        self.outcomes[kind][outcome].fetch_add(1, Ordering::Relaxed);
        match class {
            None => {}
            Some(Class::Reverse) => self.reverse.record_since(start),
            Some(Class::Elsewhere) => self.elsewhere.record_since(start),
            Some(_) => self.own.record_since(start),
        }
    }

    /// Returns the class, outcome and count for every nonzero counter.
    #[must_use]
    pub fn all(&self) -> Vec<(&'static str, &'static str, u64)> {
        let kinds = Class::ALL.iter().map(|class| class.name()).chain(["malformed"]);
        let all = kinds.zip(&self.outcomes).flat_map(|(kind, outcomes)| {
            let named = OUTCOMES.into_iter().zip(outcomes);
            named.map(move |(outcome, count)| (kind, outcome, count.load(Ordering::Relaxed)))
        });
        all.filter(|(.., count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_are_counted_by_kind_and_outcome() {
        let counts = Counts::default();
        let count = |class, code: u8| counts.count(Some(class), Some(&[0, 0, 0x80, 0x80 | code]), Instant::now());
        count(Class::Service, 0);
        count(Class::Service, 0);
        count(Class::Elsewhere, 5);
        count(Class::Elsewhere, 11);
        counts.count(None, None, Instant::now());
        let all = [
            ("service", "noerror", 2),
            ("elsewhere", "refused", 1),
            ("elsewhere", "other", 1),
            ("malformed", "dropped", 1),
        ];
        assert_eq!(counts.all(), all);
        let timed =
            [&counts.own, &counts.reverse, &counts.elsewhere].map(|timer| timer.read().histogram.get_sample_count());
        assert_eq!(timed, [2, 0, 2]);
    }
}
