//! Simulates an unreliable connection between a coordinator and its agent. Agents hold requests during most faults
//! of the cluster, so only these faults exercise the coordinator's retries regularly.

use std::ops::Range;

use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

/// The behaviour of one user's connection.
#[derive(Debug)]
pub(super) enum Connection {
    Reliable,
    /// Some requests and replies are lost.
    Lossy,
    /// Replies are delayed, and therefore reordered.
    Slow,
    /// All requests and replies are lost during this period.
    Interrupted(Range<Instant>),
}

impl Connection {
    pub(super) fn draw(rng: &mut Rng, now: Instant) -> Self {
        match rng.below(10) {
            0 => Self::Lossy,
            1 => Self::Slow,
            2 => {
                let from = now + rng.duration(Duration::from_millis(50), Duration::from_millis(1_500));
                let longest = Duration::from_secs(if rng.one_in(5) { 25 } else { 4 });
                Self::Interrupted(from..from + rng.duration(longest / 4, longest))
            }
            _ => Self::Reliable,
        }
    }

    pub(super) const fn is_reliable(&self) -> bool {
        matches!(self, Self::Reliable)
    }

    /// Decides whether a request or a reply is lost.
    pub(super) fn loses(&self, rng: &mut Rng, now: Instant) -> bool {
        match self {
            Self::Lossy => rng.one_in(16),
            Self::Interrupted(period) => period.contains(&now),
            Self::Reliable | Self::Slow => false,
        }
    }

    /// Draws the delay of a reply.
    pub(super) fn delay(&self, rng: &mut Rng) -> Option<Duration> {
        (matches!(self, Self::Slow) && rng.one_in(3)).then(|| rng.duration(Duration::ZERO, Duration::from_millis(700)))
    }
}
