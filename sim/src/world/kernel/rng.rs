//! Seeded random number streams. Each purpose has a separate stream, so an extra random choice in the network does not
//! change what a client does next. Similar plans therefore produce similar runs, which makes it possible to shrink a
//! fault schedule.

use lictor_core::rng::Rng;
pub use lictor_model::random::RngExt;

/// The purpose of a random number stream.
#[derive(Clone, Copy, Debug)]
pub enum Stream {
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
pub fn stream(seed: u64, stream: Stream) -> Rng {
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
