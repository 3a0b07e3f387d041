//! Local health awareness, which detects that this member itself is slow (Lifeguard, section IV-A: local health aware
//! probe).
//!
//! A member that cannot process its messages in time sees all other members as failing. There are two signs that the
//! member itself is slow: it misses replies from *several* members, or other members suspect it. Each sign raises the
//! member's health score, and each successful probe lowers the score. A higher score lengthens the member's timeouts.

use lictor_base::time::Duration;

/// The local health score of a member, where 0 is healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Awareness {
    score: u32,
    /// The maximum timeout multiplier, which is one more than the maximum score.
    max: u32,
}

impl Awareness {
    /// Creates a local health score of 0, which means healthy. As the score worsens, timeouts grow by a factor of up to
    /// `max`.
    #[must_use]
    pub fn new(max: u32) -> Self {
        Self { score: 0, max: max.max(1) }
    }

    /// Raises the score by `by`, up to the maximum.
    pub fn worsen(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(self.max - 1);
    }

    /// Lowers the local health score by one, unless it is already 0. A lower score means a healthier member.
    pub fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// Returns the score, where 0 is healthy.
    #[must_use]
    pub const fn score(self) -> u32 {
        self.score
    }

    /// Returns `time * (score + 1)`, so that an unhealthy member uses longer timeouts.
    #[must_use]
    pub fn scale(self, time: Duration) -> Duration {
        time * (self.score + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn score_stays_within_bounds_and_scales_time() {
        let mut health = Awareness::new(8);
        health.improve();
        assert_eq!((health.score(), health.scale(Duration::from_secs(1))), (0, Duration::from_secs(1)));
        health.worsen(3);
        health.improve();
        assert_eq!(health.scale(Duration::from_secs(1)), Duration::from_secs(3));
        health.worsen(u32::MAX);
        assert_eq!(health.scale(Duration::from_millis(500)), Duration::from_secs(4));
    }

    #[test]
    fn maximum_of_one_disables_the_score() {
        let mut health = Awareness::new(1);
        health.worsen(5);
        assert_eq!(health.score(), 0);
        assert_eq!(Awareness::new(0), Awareness::new(1));
    }
}
