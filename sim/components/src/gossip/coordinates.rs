//! Compares network coordinates with a model of Vivaldi that uses Serf's parameters.

use std::collections::BTreeMap;

use lictor_core::coordinate::{self, Coordinate};
use lictor_core::gossip::Vivaldi;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::rig::{ms, name};
use super::{CheckOutcome, RngExt as _, holds};

const RULE: &str = "gossip/coordinates";
const ORIGIN: Coordinate = Coordinate { vector: [0.0; 8], error: 1.5, adjustment: 0.0, height: 1e-5 };

fn gap(a: &Coordinate, b: &Coordinate) -> f64 {
    a.vector.iter().zip(b.vector).map(|(a, b)| (a - b) * (a - b)).sum::<f64>().sqrt()
}

fn estimate(a: &Coordinate, b: &Coordinate) -> f64 {
    let plain = gap(a, b) + a.height + b.height;
    Some(plain + a.adjustment + b.adjustment).filter(|adjusted| *adjusted > 0.0).unwrap_or(plain)
}

fn is_close(a: f64, b: f64) -> bool {
    (a - b).abs() <= 1e-7 * a.abs().max(1.0)
}

/// Draws a coordinate whose components are at most `scale` seconds.
pub(super) fn draw(rng: &mut Rng, scale: f64) -> Coordinate {
    let mut unit = || rng.between(1, 1_000) as f64 / 1_000.0;
    let vector = std::array::from_fn(|_| (unit() - 0.4995) * scale);
    Coordinate { vector, error: unit() * 1.5, adjustment: (unit() - 0.8) * scale, height: unit() * scale / 10.0 }
}

/// The measurements from which the model predicts the next coordinate.
#[derive(Debug, Default)]
pub(super) struct Measurements {
    round_trips: BTreeMap<usize, Vec<f64>>,
    residuals: Vec<f64>,
}

impl Measurements {
    /// Checks a Vivaldi coordinate update against the model. Applying the measured `round_trip` to `before` must
    /// produce `after`.
    pub(super) fn check(
        &mut self,
        (before, after): (&Coordinate, &Coordinate),
        (peer, other): (usize, &Coordinate),
        round_trip: Duration,
    ) -> CheckOutcome {
        let all = self.round_trips.entry(peer).or_default();
        all.push(round_trip.as_secs_f64());
        let mut recent: Vec<f64> = all.iter().rev().take(3).copied().collect();
        recent.sort_by(f64::total_cmp);
        let measured = recent[recent.len() / 2].max(1e-6);
        let push = |own: &mut Coordinate, from: &Coordinate, force: f64| {
            let length = gap(own, from);
            if length > 1e-6 {
                own.vector =
                    std::array::from_fn(|at| own.vector[at] + (own.vector[at] - from.vector[at]) / length * force);
                own.height = (own.height + (own.height + from.height) * force / length).max(1e-5);
            }
        };
        let (mut own, miss) = (before.clone(), measured - estimate(before, other));
        let weight = 0.25 * before.error / (before.error + other.error);
        own.error = (own.error + weight * (miss.abs() / measured - own.error)).min(1.5);
        if gap(before, other) <= 1e-6 {
            // Members at the same position move apart in a random direction.
            let (moved, force) = (gap(before, after), (weight * miss).abs());
            self.residuals.push(measured - force - before.height - other.height);
            return holds(
                RULE,
                (moved - force).abs() < 1e-6,
                format_args!("a member moved by {moved}, not by {force}"),
            );
        }
        push(&mut own, other, weight * miss);
        self.residuals.push(measured - gap(&own, other) - own.height - other.height);
        own.adjustment = self.residuals.iter().rev().take(20).sum::<f64>() / 40.0;
        let pull = estimate(&own, &ORIGIN) / 150.0;
        push(&mut own, &ORIGIN, -pull * pull);
        let parts = |it: &Coordinate| it.vector.into_iter().chain([it.error, it.adjustment, it.height]);
        let agrees = parts(&own).zip(parts(after)).all(|(a, b)| is_close(a, b));
        holds(RULE, agrees, format_args!("a round trip of {round_trip:?} led to {after:?}, but expected {own:?}"))
    }
}

/// Feeds random measurements to Vivaldi.
pub(super) fn updates(rng: &mut Rng) -> CheckOutcome {
    let (mut vivaldi, mut model) = (Vivaldi::default(), Measurements::default());
    let scale = *rng.pick(&[0.01, 0.2, 4.0]);
    let mut before = ORIGIN;
    if rng.one_in(2) {
        vivaldi.learn(&name(9), &ORIGIN, ms(80), rng);
        model.check((&before, vivaldi.coordinate()), (9, &ORIGIN), ms(80))?;
        before = vivaldi.coordinate().clone();
    }
    for _ in 0..30 {
        let (peer, mut other) = (rng.below(3) as usize, draw(rng, scale));
        let usual = rng.between(1, 300);
        let round_trip = ms(if rng.one_in(8) { *rng.pick(&[0, 10_000, 10_001]) } else { usual });
        let seconds = coordinate::distance(&before, &other).as_secs_f64();
        holds(RULE, is_close(seconds, estimate(&before, &other)), format_args!("a distance of {seconds} s is wrong"))?;
        if rng.one_in(12) {
            vivaldi.forget(&name(peer));
            model.round_trips.remove(&peer);
        }
        let is_invalid = rng.one_in(15);
        other.height = if is_invalid { f64::NAN } else { other.height };
        vivaldi.learn(&name(peer), &other, round_trip, rng);
        if is_invalid || round_trip > ms(10_000) {
            holds(RULE, *vivaldi.coordinate() == before, "an unusable measurement changed the coordinate")?;
        } else {
            model.check((&before, vivaldi.coordinate()), (peer, &other), round_trip)?;
        }
        before = vivaldi.coordinate().clone();
        if estimate(&before, &ORIGIN) > 100.0 {
            // Further out, gravity amplifies rounding errors.
            break;
        }
    }
    let remote = Coordinate { vector: [f64::MAX; 8], ..ORIGIN };
    holds(RULE, coordinate::distance(&before, &remote) == Duration::MAX, "a huge distance does not saturate")?;
    vivaldi.learn(&name(1), &remote, ms(1), rng);
    holds(RULE, *vivaldi.coordinate() == ORIGIN, "a coordinate that overflowed was not reset")
}

/// Checks that members at the same position move apart in unbiased random directions.
pub(super) fn directions(rng: &mut Rng) -> CheckOutcome {
    let mut positive = 0;
    for _ in 0..100 {
        let mut vivaldi = Vivaldi::default();
        vivaldi.learn(&name(1), &ORIGIN, ms(80), rng);
        positive += vivaldi.coordinate().vector.iter().filter(|value| **value > 0.0).count();
    }
    // The bounds are seven standard deviations from the mean.
    holds(RULE, (300..=500).contains(&positive), format_args!("{positive} of 800 random components are positive"))
}
