//! The limits that the sender and the receiver of large replies have in common.

use crate::peers::wire;
use crate::time::Duration;

/// The size of a chunk, and of the largest reply that travels in one message. At 1 Mbit/s, chunks still arrive often
/// enough to serve as signs of life.
pub(crate) const CHUNK_BYTES: usize = 16 << 10;

/// The number of chunks that a server sends unasked. It is also the window within a datacenter, where more chunks in
/// flight would only fill the queues of a slow link.
pub(super) const FIRST_CHUNKS: u32 = 16;
pub(super) const FIRST_BYTES: usize = FIRST_CHUNKS as usize * CHUNK_BYTES;

/// The maximum number of chunks that a download from another datacenter has in flight.
pub(super) const WINDOW: u32 = 128;

/// The maximum number of chunks of a reply.
pub(super) const MAX_CHUNKS: usize = wire::MAX_BODY_BYTES / CHUNK_BYTES;

/// How long a transfer keeps its share of the budget while the other side is silent.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The memory limit from which on the budget has its full size. It also applies if the limit is unknown.
const FULL_MEMORY: u64 = 4 << 30;

/// The number of size classes. Each has its own budget, so that a key or a service never waits for a huge listing.
pub(super) const CLASSES: usize = 2;

/// Returns the size class of a reply.
pub(super) fn class_of(bytes: usize) -> usize {
    usize::from(bytes > 1 << 20)
}

/// The memory for the replies of one size class, in one direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// The limit for running transfers. One further transfer may always run.
    pub(super) running: usize,
    /// The limit for the results that wait to be encoded.
    pub(super) waiting: usize,
}

impl Budget {
    pub(crate) fn new(memory_limit: Option<u64>) -> Self {
        let memory = memory_limit.unwrap_or(FULL_MEMORY);
        let bytes = |share: u64| usize::try_from(share).unwrap_or(usize::MAX);
        Self { running: bytes(memory.min(FULL_MEMORY) / 32), waiting: bytes(memory / 8) }
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(None)
    }
}
