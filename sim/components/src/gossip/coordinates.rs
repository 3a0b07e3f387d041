//! Tests the bounds of network coordinates. The tests of `lictor-gossip` check that coordinates converge.

use lictor_core::coordinate::Coordinate;
use lictor_core::gossip::Vivaldi;
use lictor_core::rng::Rng;

use crate::harness::pool::{millis, name};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "gossip/coordinates";
const ORIGIN: Coordinate = Coordinate { vector: [0.0; 8], error: 1.5, adjustment: 0.0, height: 1e-5 };

/// Draws a coordinate whose components are at most `scale` seconds.
pub(super) fn draw(rng: &mut Rng, scale: f64) -> Coordinate {
    let mut unit = || rng.between(1, 1_000) as f64 / 1_000.0;
    let vector = std::array::from_fn(|_| (unit() - 0.4995) * scale);
    Coordinate { vector, error: unit() * 1.5, adjustment: (unit() - 0.8) * scale, height: unit() * scale / 10.0 }
}

/// Checks that random measurements keep a coordinate within its bounds, and that unusable ones are ignored.
pub(super) fn updates(rng: &mut Rng) -> CheckOutcome {
    let mut vivaldi = Vivaldi::default();
    for _ in 0..30 {
        let before = vivaldi.coordinate().clone();
        let round_trip = millis(*rng.pick(&[0, 1, 30, 300, 10_000, 10_001]));
        vivaldi.learn(&name(rng.below(3) as usize), &draw(rng, 0.2), round_trip, rng);
        let after = vivaldi.coordinate();
        same!(RULE, *after == before, round_trip > millis(10_000), "whether a round trip of {round_trip:?} is ignored");
        require!(after.error <= ORIGIN.error && after.height >= ORIGIN.height, RULE, "{after:?} is out of bounds");
    }
    vivaldi.learn(&name(1), &Coordinate { vector: [f64::MAX; 8], ..ORIGIN }, millis(1), rng);
    same!(RULE, *vivaldi.coordinate(), ORIGIN, "the coordinate after an overflow");
    Ok(())
}

/// Checks that members at the same position move apart in unbiased random directions.
pub(super) fn directions(rng: &mut Rng) -> CheckOutcome {
    let mut positive = 0;
    for _ in 0..100 {
        let mut vivaldi = Vivaldi::default();
        vivaldi.learn(&name(1), &ORIGIN, millis(80), rng);
        positive += vivaldi.coordinate().vector.iter().filter(|value| **value > 0.0).count();
    }
    // The bounds are seven standard deviations from the mean.
    require!((300..=500).contains(&positive), RULE, "{positive} of 800 random components are positive");
    Ok(())
}
