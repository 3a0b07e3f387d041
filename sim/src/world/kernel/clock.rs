//! Simulated clocks. The world has a reference clock that only the simulator can read. Each host has its own clock,
//! which has an offset and runs slightly fast or slow. Both kinds of time are [`Instant`]s. To distinguish them, this
//! module uses the name `world` for the reference time and `local` for a host's time.

use lictor_core::time::{Duration, Instant};

const MILLION: u128 = 1_000_000;

/// A host's clock, modeled as a linear function of world time. A change of rate starts a new linear segment.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    world_start: Instant,
    local_start: Instant,
    /// The clock's speed, in local nanoseconds per million nanoseconds of true simulation time.
    rate: u128,
}

impl Clock {
    /// Creates a clock that shows `local` at world time zero and drifts by `drift_ppm` parts per million.
    pub(crate) fn new(local: Instant, drift_ppm: i32) -> Self {
        Self { world_start: Instant::ZERO, local_start: local, rate: rate(drift_ppm) }
    }

    /// Converts a world time to local time.
    pub(crate) fn local(&self, world: Instant) -> Instant {
        let passed = u128::from(world.as_nanos() - self.world_start.as_nanos());
        let shown = u128::from(self.local_start.as_nanos()) + divide(passed * self.rate, MILLION);
        Instant::from_nanos(u64::try_from(shown).unwrap_or(u64::MAX))
    }

    /// Converts a local time to world time. Returns the earliest world time at which the clock has reached `local`, or
    /// [`Instant::NEVER`].
    pub(crate) fn world(&self, local: Instant) -> Instant {
        if local == Instant::NEVER {
            return Instant::NEVER;
        }
        let ahead = u128::from(local.as_nanos().saturating_sub(self.local_start.as_nanos()));
        let passed = divide(ahead * MILLION + self.rate - 1, self.rate);
        let world = u128::from(self.world_start.as_nanos()) + passed;
        Instant::from_nanos(u64::try_from(world).unwrap_or(u64::MAX))
    }

    /// Converts a local duration to world time at the clock's current rate.
    pub(crate) fn lasts(&self, local: Duration) -> Duration {
        Duration::from_nanos(u64::try_from(divide(local.as_nanos() * MILLION, self.rate)).unwrap_or(u64::MAX))
    }

    /// Changes the clock's rate, starting at the world time `world`. The clock's reading does not jump.
    pub(crate) fn set_drift(&mut self, world: Instant, drift_ppm: i32) {
        *self = Self { world_start: world, local_start: self.local(world), rate: rate(drift_ppm) };
    }
}

/// Divides two numbers. Uses 64-bit arithmetic if the operands fit, because that is several times faster. The operands
/// fit during the first five simulated hours.
fn divide(dividend: u128, divisor: u128) -> u128 {
    match (u64::try_from(dividend), u64::try_from(divisor)) {
        (Ok(dividend), Ok(divisor)) => (dividend / divisor).into(),
        _ => dividend / divisor,
    }
}

fn rate(drift_ppm: i32) -> u128 {
    u128::try_from(1_000_000 + i64::from(drift_ppm)).expect("the clock rate should not be negative")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_world_time_convert_exactly() {
        for drift in [-20_000, -3, 0, 7, 19_999] {
            let mut clock = Clock::new(Instant::from_millis(12_345), drift);
            clock.set_drift(Instant::from_millis(100), drift / 2);
            for ahead in [0, 1, 999, 1_000_003, 5_000_000_007] {
                let local = Instant::from_nanos(clock.local(Instant::from_millis(200)).as_nanos() + ahead);
                let world = clock.world(local);
                assert!(clock.local(world) >= local);
                assert!(clock.local(Instant::from_nanos(world.as_nanos() - 1)) < local);
            }
        }
    }

    #[test]
    fn drift_change_does_not_jump() {
        let mut clock = Clock::new(Instant::ZERO, 20_000);
        let world = Instant::from_millis(1_000);
        let before = clock.local(world);
        assert_eq!(before, Instant::from_millis(1_020));
        clock.set_drift(world, -20_000);
        assert_eq!(clock.local(world), before);
        assert_eq!(clock.local(Instant::from_millis(2_000)), Instant::from_millis(2_000));
    }
}
