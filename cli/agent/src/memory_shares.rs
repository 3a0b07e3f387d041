//! Sizes the queues and threads of an agent that has little memory. The defaults suit a few gibibytes.

use lictor_core::config::Config;

/// The memory limit for each network thread. A thread has its own stack and its own free lists in the allocator.
const BYTES_PER_THREAD: u64 = 64 << 20;

/// Lowers the limits of the engine's queues to their shares of `memory_limit`.
pub(crate) fn fit(config: &mut Config, memory_limit: u64) {
    let memory = usize::try_from(memory_limit).unwrap_or(usize::MAX);

    // The minimum leaves room for the largest transaction.
    let share = (memory / 16).max(16 << 20);
    config.limits.uncommitted_bytes = config.limits.uncommitted_bytes.min(share);
    config.snapshots.kept_bytes = config.snapshots.kept_bytes.min(share);
    config.raft.inflight_bytes = config.raft.inflight_bytes.min(share / 4);
}

/// Returns the number of network threads, or `None` if there is enough memory for one thread per processor.
pub(crate) fn threads(memory_limit: u64) -> Option<usize> {
    let most = usize::try_from(memory_limit / BYTES_PER_THREAD).ok()?.max(2);
    (most < std::thread::available_parallelism().ok()?.get()).then_some(most)
}

#[cfg(test)]
mod tests {
    use lictor_core::id::PeerId;

    use super::*;

    #[test]
    fn queues_shrink_only_with_little_memory() {
        let mebibytes = |memory: u64| {
            let mut config = Config::new(PeerId::numbered(1), "n1", "127.0.0.1:8300".parse().unwrap());
            fit(&mut config, memory << 20);
            [config.limits.uncommitted_bytes, config.snapshots.kept_bytes, config.raft.inflight_bytes]
                .map(|it| it >> 20)
        };
        assert_eq!([64, 512, 8192].map(mebibytes), [[16, 16, 4], [32, 32, 8], [64, 256, 16]]);
    }
}
