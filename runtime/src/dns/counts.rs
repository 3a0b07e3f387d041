//! Counts of questions, by what they are about and how they were answered.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use lictor_core::dns::Class;

use crate::timer::Timer;

/// Names of the response codes, and of no response at all.
const OUTCOMES: [&str; 8] = ["noerror", "formerr", "servfail", "nxdomain", "notimp", "refused", "other", "dropped"];

/// Kinds of questions: what a name is about, or that there is none.
const MALFORMED: usize = Class::ALL.len();

/// Numbers and durations of the questions since the start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Questions of each kind with each outcome.
    outcomes: [[AtomicU64; OUTCOMES.len()]; MALFORMED + 1],
    /// Questions about names of the agent's own domain.
    pub own: Timer,
    /// Questions about the names of an address.
    pub reverse: Timer,
    /// Questions about other domains.
    pub elsewhere: Timer,
}

impl Counts {
    /// Counts a question that arrived at `start`, with its response. One that could not be read has no class.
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

    /// Returns each kind and outcome that there was, with the number of its questions.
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
