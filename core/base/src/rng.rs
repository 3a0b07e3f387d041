//! A seeded random number generator that produces the same numbers on every machine and in every build.

use rand::rngs::ChaCha8Rng;
use rand::{Rng as _, SeedableRng as _};
use uuid::Uuid;

use crate::time::Duration;

/// A seeded ChaCha8 generator. `StdRng` is unsuitable because its algorithm may change between releases.
#[derive(Debug)]
pub struct Rng(ChaCha8Rng);

/// A clone produces the same sequence as the original from that point on.
impl Clone for Rng {
    fn clone(&self) -> Self {
        Self(ChaCha8Rng::deserialize_state(&self.0.serialize_state()))
    }
}

impl Rng {
    /// Creates a generator whose output is determined entirely by `seed`.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Creates a generator from 32 random bytes. Use this function if the output must never repeat across runs. With
    /// 64-bit seeds, a collision would be likely after a few billion runs.
    #[must_use]
    pub fn from_entropy(entropy: [u8; 32]) -> Self {
        Self(ChaCha8Rng::from_seed(entropy))
    }

    /// Creates a generator for secrets from `seed` and 32 bytes of `entropy`. The entropy keeps an attacker from
    /// guessing the output by trying all 64-bit seeds. If `entropy` is all zeros, this function is equivalent to
    /// [`seeded`](Self::seeded).
    #[must_use]
    pub fn seeded_with_entropy(seed: u64, entropy: [u8; 32]) -> Self {
        let key = ChaCha8Rng::seed_from_u64(seed).get_seed();
        Self::from_entropy(std::array::from_fn(|at| key[at] ^ entropy[at]))
    }

    /// Returns an array of random bytes.
    pub fn bytes<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.0.fill_bytes(&mut bytes);
        bytes
    }

    /// Returns 64 random bits.
    pub fn u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random number less than `bound`, which must not be 0.
    ///
    /// This method uses a multiplication and a shift instead of rejection sampling. The bias is below 2⁻³² for every
    /// bound that Lictor uses. Each call consumes exactly one random number, which keeps the sequence easy to follow.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the upper bound must be greater than 0");
        ((u128::from(self.u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns `true` with a probability of one in `n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns a random duration in the range `low..high`, or `low` if the range is empty.
    pub fn duration(&mut self, low: Duration, high: Duration) -> Duration {
        let span = u64::try_from(high.saturating_sub(low).as_nanos()).unwrap_or(u64::MAX);
        if span == 0 { low } else { low + Duration::from_nanos(self.below(span)) }
    }

    /// Returns a random (version 4) UUID.
    pub fn uuid(&mut self) -> Uuid {
        uuid::Builder::from_random_bytes(self.bytes()).into_uuid()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeded_stream_never_changes() {
        let mut rng = Rng::seeded(1);
        // Changing the generator would invalidate every recorded simulator seed.
        assert_eq!(rng.u64(), 0x6709_4cea_8ca4_0db1);
        rng.uuid();
        assert_eq!(rng.u64(), 0x3825_a7dc_6308_0d42);
        assert_eq!(Rng::seeded(0).u64(), 0xb585_f767_a79a_3b6c);
    }

    #[test]
    fn each_byte_of_entropy_changes_the_stream() {
        let first = |entropy| Rng::seeded_with_entropy(1, entropy).u64();
        assert_eq!(first([0; 32]), Rng::seeded(1).u64());
        for changed in 0..32 {
            assert_ne!(first(std::array::from_fn(|at| u8::from(at == changed))), first([0; 32]));
        }
    }

    #[test]
    fn clone_continues_the_stream() {
        let mut rng = Rng::seeded(1);
        rng.bytes::<13>();
        let mut clone = rng.clone();
        assert_eq!(clone.bytes::<99>(), rng.bytes::<99>());
    }

    #[test]
    fn below_reaches_all_values_under_the_bound() {
        let mut rng = Rng::seeded(7);
        let mut seen = [false; 5];
        for _ in 0..200 {
            seen[usize::try_from(rng.below(5)).unwrap()] = true;
        }
        assert_eq!(seen, [true; 5]);
    }

    #[test]
    fn durations_stay_within_their_bounds() {
        let mut rng = Rng::seeded(3);
        let (low, high) = (Duration::from_millis(150), Duration::from_millis(300));
        for _ in 0..100 {
            let drawn = rng.duration(low, high);
            assert!(low <= drawn && drawn < high);
        }
        assert_eq!(rng.duration(high, low), high);
    }
}
