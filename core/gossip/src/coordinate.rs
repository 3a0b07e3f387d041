//! Network coordinates and the distances between them. [`vivaldi`](crate::vivaldi) describes how a member computes its
//! coordinate.

use serde::{Deserialize, Serialize};

use lictor_base::time::Duration;

/// The number of dimensions of the coordinate space.
pub const DIMENSIONS: usize = 8;

/// The maximum error, which a member has when it knows nothing about its position.
pub const ERROR_MAX: f64 = 1.5;

/// The minimum height, in seconds.
pub const HEIGHT_MIN: f64 = 10e-6;

/// A position in the network. All distances are in seconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Coordinate {
    /// The position in the Euclidean coordinate space.
    pub vector: [f64; DIMENSIONS],
    /// The estimated relative error of the distances that are computed from this coordinate. It ranges from 0 to 1.5.
    pub error: f64,
    /// A correction that is added to every distance from this coordinate.
    pub adjustment: f64,
    /// The latency of the machine's access link, which is added to every distance.
    pub height: f64,
}

impl Default for Coordinate {
    fn default() -> Self {
        Self { vector: [0.0; DIMENSIONS], error: ERROR_MAX, adjustment: 0.0, height: HEIGHT_MIN }
    }
}

impl Coordinate {
    /// Returns whether all values are finite.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.vector.iter().chain([&self.error, &self.adjustment, &self.height]).all(|value| value.is_finite())
    }

    /// Returns the [`distance`] in seconds, without adjustments.
    pub(crate) fn raw_distance(&self, other: &Self) -> f64 {
        length(&difference(&self.vector, &other.vector)) + self.height + other.height
    }

    /// Returns the [`distance`] in seconds.
    pub(crate) fn adjusted_distance(&self, other: &Self) -> f64 {
        let raw = self.raw_distance(other);
        let adjusted = raw + self.adjustment + other.adjustment;
        // Adjustments are averages, so they may make the distance between close members negative.
        if adjusted > 0.0 { adjusted } else { raw }
    }
}

/// Returns the estimated round-trip time between two coordinates, or [`Duration::MAX`] if it is too large to represent.
#[must_use]
pub fn distance(a: &Coordinate, b: &Coordinate) -> Duration {
    let seconds = a.adjusted_distance(b);
    let beyond = if seconds > 0.0 { Duration::MAX } else { Duration::ZERO };
    Duration::try_from_secs_f64(seconds).unwrap_or(beyond)
}

/// Returns the vector from `b` to `a`.
pub(crate) fn difference(a: &[f64; DIMENSIONS], b: &[f64; DIMENSIONS]) -> [f64; DIMENSIONS] {
    std::array::from_fn(|at| a[at] - b[at])
}

/// Returns the length of a vector, in seconds.
pub(crate) fn length(vector: &[f64; DIMENSIONS]) -> f64 {
    vector.iter().map(|value| value * value).sum::<f64>().sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(x: f64, height: f64, adjustment: f64) -> Coordinate {
        let mut vector = [0.0; DIMENSIONS];
        vector[0] = x;
        Coordinate { vector, error: 0.5, adjustment, height }
    }

    #[test]
    fn distance_adds_heights_and_adjustments() {
        assert_eq!(distance(&at(0.0, 0.001, 0.0), &at(0.010, 0.002, 0.0)), Duration::from_micros(13_000));
        assert_eq!(distance(&at(0.0, 0.001, 0.001), &at(0.010, 0.002, -0.002)), Duration::from_micros(12_000));
        let close = distance(&at(0.0, 0.001, -0.004), &at(0.0, 0.002, 0.0));
        assert_eq!(close, Duration::from_micros(3_000), "an adjustment may not make a distance vanish");
    }

    #[test]
    fn distance_out_of_range_is_the_maximum() {
        assert_eq!(distance(&at(0.0, 0.001, 0.0), &at(1e300, 0.001, 0.0)), Duration::MAX);
        assert_eq!(distance(&at(0.0, -1.0, 0.0), &at(0.0, -1.0, 0.0)), Duration::ZERO);
    }
}
