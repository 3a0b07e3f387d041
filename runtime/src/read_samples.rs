//! Samples the reads that other threads answer from the published view, so that they count towards the server's load.
//!
//! Each thread records its first reads of every second exactly, and a shrinking random share of the others. The counts are
//! unbiased, and a busy thread takes the lock only a few hundred times per second.

use std::cell::Cell;
use std::sync::{Mutex, PoisonError};

use lictor_core::api::load::Sample;
use lictor_core::api::{Call, Reply};
use lictor_core::time::Instant;

/// The share of sampled reads halves after about this many samples.
const SAMPLES_PER_STEP: u32 = 32;

/// The maximum number of samples that wait for the agent's thread.
const MAX_PENDING: usize = 16_384;

/// One thread's choice of samples.
#[derive(Clone, Copy, Debug)]
struct Sampler {
    /// The current interval of about a second, and the number of its reads.
    interval: u64,
    reads: u32,
    /// The state of a linear congruential generator.
    random: u64,
}

impl Sampler {
    const NEW: Self = Self { interval: 0, reads: 0, random: 0 };

    /// Returns the number of reads that the next read stands for, or `None` if it is not sampled.
    #[inline]
    fn weigh(&mut self, now: Instant) -> Option<u32> {
        let is_new = std::mem::replace(&mut self.interval, now.as_nanos() >> 30) != self.interval;
        self.reads = if is_new { 0 } else { self.reads.saturating_add(1) };
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let weight = (self.reads / (2 * SAMPLES_PER_STEP)).next_power_of_two();
        ((self.random >> 32) as u32 & (weight - 1) == 0).then_some(weight)
    }
}

thread_local! {
    static SAMPLER: Cell<Sampler> = const { Cell::new(Sampler::NEW) };
}

/// The samples that the agent has not counted yet.
#[derive(Debug, Default)]
pub(crate) struct ReadSamples(Mutex<Vec<Sample>>);

impl ReadSamples {
    /// Notes a read that a view has answered.
    #[inline]
    pub(crate) fn note(&self, now: Instant, call: &Call, reply: &Reply) {
        let mut sampler = SAMPLER.get();
        if let Some(weight) = sampler.weigh(now) {
            self.push(Sample::new(call, reply, weight));
        }
        SAMPLER.set(sampler);
    }

    fn push(&self, sample: Sample) {
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if pending.len() < MAX_PENDING {
            pending.push(sample);
        }
    }

    /// Removes the samples. Returns none if another thread holds the lock, because the agent's thread must not wait.
    pub(crate) fn take(&self) -> Vec<Sample> {
        self.0.try_lock().map_or_default(|mut pending| std::mem::take(&mut *pending))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_reads_count_exactly_and_many_approximately() {
        let mut sampler = Sampler::NEW;
        for (start, per_second, tolerance) in [(1, 100_000, 0.1), (31, 100, 0.0)] {
            let times =
                (start..start + 30).flat_map(|it| std::iter::repeat_n(Instant::from_nanos(it << 30), per_second));
            let weights: Vec<u32> = times.filter_map(|now| sampler.weigh(now)).collect();
            let ratio = f64::from(weights.iter().sum::<u32>()) / (30 * per_second) as f64;
            assert!((ratio - 1.0).abs() <= tolerance && weights.len() < 30 * 500, "{ratio} from {}", weights.len());
        }
    }
}
