//! Seeded random number streams. Each purpose has a separate stream, so an extra random choice in the network does not
//! change what a client does next. Similar plans therefore produce similar runs, which makes it possible to shrink a
//! fault schedule.

use lictor_core::rng::Rng;
use lictor_core::time::Duration;

/// The purpose of a random number stream.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stream {
    /// Generation of the plan.
    Plan,
    /// Network latencies and losses.
    Network,
    /// The targets and parameters of faults.
    Faults,
    /// The random choices for gossip encryption: whether it is enabled, and how unknown peers then behave.
    UnknownPeers,
    /// The random stream of one host. It determines the host's processing times, and seeds each agent that starts on
    /// the host.
    Host(usize),
    /// A host's disk.
    Disk(usize),
    /// The random numbers for one component of a workload, such as a client. The fields are the workload's name and the
    /// component's number.
    Workload(&'static str, usize),
}

/// Returns the random number generator for the given seed and purpose.
pub(crate) fn stream(seed: u64, stream: Stream) -> Rng {
    let (kind, number) = match stream {
        Stream::Plan => (1, 0),
        Stream::Network => (2, 0),
        Stream::Faults => (3, 0),
        Stream::UnknownPeers => (6, 0),
        Stream::Host(n) => (4, n),
        Stream::Disk(n) => (5, n),
        // Setting bit 32 avoids collisions with the kernel's stream numbers.
        Stream::Workload(name, n) => (u64::from(crc32c::crc32c(name.as_bytes())) | 1 << 32, n),
    };
    let mut root = Rng::seeded(seed ^ kind.rotate_right(8) ^ ((number as u64) << 40));
    Rng::seeded(root.u64())
}

/// Helpers for the random choices that the simulator makes most often.
pub(crate) trait RngExt {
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
