//! Network coordinates, which estimate the round-trip time between members that have never exchanged a packet. Each
//! direct probe updates the local coordinate.
//!
//! In Vivaldi (Dabek et al., 2004), each member has a position in a low-dimensional space, plus a height that models
//! the latency of its access link. Each measured round trip acts as a spring between two positions. The spring pushes
//! the positions apart if the round trip is longer than their distance, and otherwise pulls them together. A member
//! moves further when its own error estimate is high and the other member's estimate is low.
//!
//! Three refinements come from Ledlie et al. (2007):
//!
//! - A median filter smooths the last few round trips to each member, because single measurements are noisy.
//! - An adjustment term corrects the average error that the space cannot represent.
//! - A weak gravity towards the origin keeps the positions from drifting away together.

use std::collections::{BTreeMap, VecDeque};

use super::member::Name;
use crate::coordinate::{Coordinate, DIMENSIONS, ERROR_MAX, HEIGHT_MIN, difference, length};
use lictor_base::rng::Rng;
use lictor_base::time::Duration;

/// How strongly one measurement affects the error estimate (`c_e` in the paper).
const ERROR_GAIN: f64 = 0.25;
/// How strongly one measurement affects the position (`c_c` in the paper).
const MOVE_GAIN: f64 = 0.25;
/// The number of recent measurements that are averaged into a coordinate's `adjustment`, a correction term for its
/// distance estimates.
const ADJUSTMENT_WINDOW: usize = 20;
/// The number of recent round-trip times kept per member. Using their median filters out outliers.
const FILTER_SIZE: usize = 3;
/// The scale of gravity, in seconds. At this distance from the origin, gravity moves a position by one second.
const GRAVITY_RHO: f64 = 150.0;
/// The smallest distance that counts as nonzero, in seconds.
const MIN_DISTANCE: f64 = 1e-6;
/// The maximum round-trip time to accept as a measurement. Longer round trips do not reflect network latency.
const LONGEST_ROUND_TRIP: Duration = Duration::from_secs(10);

impl Coordinate {
    /// Moves away from `other` by `force` seconds, or towards it if `force` is negative.
    pub(super) fn push(&mut self, force: f64, other: &Self, rng: &mut Rng) {
        let gap = difference(&self.vector, &other.vector);
        let far = length(&gap);
        // If both members are at the same position, move in a random direction.
        let direction = if far > MIN_DISTANCE { gap.map(|value| value / far) } else { random_direction(rng) };
        for (value, towards) in self.vector.iter_mut().zip(direction) {
            *value += towards * force;
        }
        if far > MIN_DISTANCE {
            self.height = ((self.height + other.height) * force / far + self.height).max(HEIGHT_MIN);
        }
    }
}

/// The local member's coordinate and the measurements it is based on.
#[derive(Clone, Debug, Default)]
pub struct Vivaldi {
    coordinate: Coordinate,
    /// The most recent round-trip times to each member, in seconds.
    filters: BTreeMap<Name, VecDeque<f64>>,
    /// The errors of the most recent distance estimates, in seconds.
    samples: VecDeque<f64>,
}

impl Vivaldi {
    /// Returns the local member's coordinate.
    #[must_use]
    pub const fn coordinate(&self) -> &Coordinate {
        &self.coordinate
    }

    /// Updates the local coordinate with a measured round-trip time. `name` is the member that answered, and `other` is
    /// that member's coordinate.
    pub fn learn(&mut self, name: &Name, other: &Coordinate, round_trip: Duration, rng: &mut Rng) {
        if round_trip > LONGEST_ROUND_TRIP || !other.is_valid() {
            return;
        }
        let round_trip = self.median(name, round_trip.as_secs_f64()).max(MIN_DISTANCE);
        self.spring(other, round_trip, rng);
        self.adjust(other, round_trip);
        self.apply_gravity(rng);
        if !self.coordinate.is_valid() {
            // Remote coordinates are untrusted and can make the position invalid. Reset it in that case.
            self.coordinate = Coordinate::default();
            self.samples.clear();
        }
    }

    /// Drops the measurements of a member that was removed.
    pub fn forget(&mut self, name: &Name) {
        self.filters.remove(name);
    }

    fn median(&mut self, name: &Name, round_trip: f64) -> f64 {
        let filter = self.filters.entry(name.clone()).or_default();
        filter.push_back(round_trip);
        if filter.len() > FILTER_SIZE {
            filter.pop_front();
        }
        let mut sorted: Vec<f64> = filter.iter().copied().collect();
        sorted.sort_by(f64::total_cmp);
        sorted[sorted.len() / 2]
    }

    fn spring(&mut self, other: &Coordinate, round_trip: f64, rng: &mut Rng) {
        let expected = self.coordinate.adjusted_distance(other);
        let wrong_by = (expected - round_trip).abs() / round_trip;
        let weight = self.coordinate.error / (self.coordinate.error + other.error.max(0.0)).max(MIN_DISTANCE);
        let gain = ERROR_GAIN * weight;
        self.coordinate.error = (gain * wrong_by + self.coordinate.error * (1.0 - gain)).min(ERROR_MAX);
        self.coordinate.push(MOVE_GAIN * weight * (round_trip - expected), other, rng);
    }

    fn adjust(&mut self, other: &Coordinate, round_trip: f64) {
        self.samples.push_back(round_trip - self.coordinate.raw_distance(other));
        if self.samples.len() > ADJUSTMENT_WINDOW {
            self.samples.pop_front();
        }
        // Use half of the average, because both ends apply their adjustment.
        self.coordinate.adjustment = self.samples.iter().sum::<f64>() / (2.0 * ADJUSTMENT_WINDOW as f64);
    }

    fn apply_gravity(&mut self, rng: &mut Rng) {
        let origin = Coordinate::default();
        let far = origin.adjusted_distance(&self.coordinate) / GRAVITY_RHO;
        self.coordinate.push(-far * far, &origin, rng);
    }
}

fn random_direction(rng: &mut Rng) -> [f64; DIMENSIONS] {
    let drawn: [f64; DIMENSIONS] = std::array::from_fn(|_| rng.below(1 << 32) as f64 / f64::from(1 << 30) / 4.0 - 0.5);
    let far = length(&drawn);
    if far > MIN_DISTANCE {
        return drawn.map(|value| value / far);
    }
    std::array::from_fn(|at| if at == 0 { 1.0 } else { 0.0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinate::distance;

    fn at(x: f64, height: f64, adjustment: f64) -> Coordinate {
        let mut vector = [0.0; DIMENSIONS];
        vector[0] = x;
        Coordinate { vector, error: 0.5, adjustment, height }
    }

    #[test]
    fn members_in_a_row_learn_their_distances() {
        // Twelve machines in a row, with a round trip of ten milliseconds between neighbours.
        let names: Vec<Name> = (0..12).map(|n| Name::from(format!("n{n}").as_str())).collect();
        let mut members = vec![Vivaldi::default(); 12];
        let mut rng = Rng::seeded(1);
        for _ in 0..12 * 300 {
            let (a, b) = (rng.below(12) as usize, rng.below(12) as usize);
            if a != b {
                let round_trip = Duration::from_millis(10 * a.abs_diff(b) as u64);
                let other = members[b].coordinate().clone();
                members[a].learn(&names[b], &other, round_trip, &mut rng);
            }
        }
        let mut wrong = 0.0;
        for a in 0..12_usize {
            for b in (0..12_usize).filter(|b| *b != a) {
                let (is, found) =
                    (0.010 * a.abs_diff(b) as f64, distance(&members[a].coordinate, &members[b].coordinate));
                wrong += (found.as_secs_f64() - is).abs() / is / 132.0;
            }
        }
        assert!(wrong < 0.10, "distances are wrong by {wrong} on average");
        assert!(members.iter().all(|member| member.coordinate.error < 0.3));
    }

    #[test]
    fn single_outlier_is_filtered() {
        let (mut rng, mut steps) = (Rng::seeded(2), Rng::seeded(2));
        let (name, other) = (Name::from("n2"), at(0.010, 0.001, 0.0));
        let (mut calm, mut jolted) = (Vivaldi::default(), Vivaldi::default());
        for round in 0..60 {
            calm.learn(&name, &other, Duration::from_millis(12), &mut rng);
            let spike = if round % 3 == 1 { 5000 } else { 12 };
            jolted.learn(&name, &other, Duration::from_millis(spike), &mut steps);
        }
        // When the first spike arrives, the filter holds only one other round trip and cannot suppress the spike. Its
        // effect fades over time.
        let apart = distance(&jolted.coordinate, &other).abs_diff(distance(&calm.coordinate, &other));
        assert!(apart < Duration::from_millis(40), "{apart:?}");
    }

    #[test]
    fn invalid_coordinates_are_ignored() {
        let mut rng = Rng::seeded(3);
        let mut member = Vivaldi::default();
        member.learn(&Name::from("n2"), &at(f64::MAX, 1.0, 0.0), Duration::from_millis(1), &mut rng);
        member.learn(&Name::from("n2"), &at(-f64::MAX, f64::MAX, 0.0), Duration::from_millis(1), &mut rng);
        assert!(member.coordinate.is_valid());
        member.learn(&Name::from("n3"), &at(f64::NAN, 1.0, 0.0), Duration::from_millis(1), &mut rng);
        assert_eq!(member.filters.len(), 1, "an invalid coordinate is ignored");
        member.forget(&Name::from("n2"));
        assert!(member.filters.is_empty());
    }
}
