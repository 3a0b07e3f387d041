//! Random choices for the generators of the simulator and of the component tests.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

/// Helpers for the random choices that the simulator makes most often.
pub trait RngExt {
    /// Returns a random number in `low..=high`.
    fn between(&mut self, low: u64, high: u64) -> u64;

    /// Returns `true` with the given probability, in parts per million.
    fn chance_ppm(&mut self, ppm: u32) -> bool;

    /// Returns `true` with the given probability, in percent.
    fn percent(&mut self, percent: u64) -> bool;

    /// Returns a random duration within an inclusive range of microseconds.
    fn micros(&mut self, range: (u64, u64)) -> Duration;

    /// Returns a random element of the slice.
    fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T;
}

impl RngExt for Rng {
    fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low) + 1)
    }

    fn chance_ppm(&mut self, ppm: u32) -> bool {
        // Most probabilities are zero, so avoid consuming a random number for them.
        ppm > 0 && self.below(1_000_000) < u64::from(ppm)
    }

    fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn micros(&mut self, (low, high): (u64, u64)) -> Duration {
        if low >= high {
            return Duration::from_micros(low);
        }
        self.duration(Duration::from_micros(low), Duration::from_micros(high + 1))
    }

    fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len() as u64) as usize]
    }
}
