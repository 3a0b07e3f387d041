//! Limits the memory that writes occupy on the leader, beside the stored data itself.
//!
//! An uncommitted entry exists several times: in its call, in the log, in the disk's queue and in a message to each
//! follower. A snapshot that is being written or sent also keeps every value that has been replaced since it began.
//! Large writes are refused first, so that sessions, locks and other small writes pass during a flood of large values.

use crate::api::Error;
use crate::error::Busy;

/// The size up to which a write counts as small.
const SMALL_WRITE_BYTES: usize = 8 << 10;

/// The memory that a busy leader needs without any data: stacks, queues, and the allocator's partly used pages.
const BASE_BYTES: u64 = 128 << 20;

/// The leader's memory use at the time of a write, in bytes.
#[derive(Clone, Copy, Debug)]
pub(in crate::agent) struct WriteMemory {
    /// The size of the uncommitted entries.
    pub(in crate::agent) uncommitted: usize,
    pub(in crate::agent) max_uncommitted: usize,
    /// The size of the stored data.
    pub(in crate::agent) stored: u64,
    /// The size of the log in memory, and of the replaced data that snapshots still refer to.
    pub(in crate::agent) retained: u64,
    /// The memory limit of the process, if it is known.
    pub(in crate::agent) limit: Option<u64>,
}

impl WriteMemory {
    /// Returns whether an entry of `bytes` must leave space for small writes.
    pub(in crate::agent) const fn is_large(bytes: usize) -> bool {
        bytes > SMALL_WRITE_BYTES
    }

    /// Checks that there is room for an entry of `bytes`. With `is_urgent`, the entry may use the room that is left
    /// for small writes.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] if the write must be retried later.
    pub(in crate::agent) fn admit(&self, bytes: usize, is_urgent: impl FnOnce() -> bool) -> Result<(), Error> {
        let busy = |limit| Err(Error::Busy { what: Busy::UncommittedBytes, limit });
        if self.uncommitted + bytes > self.max_uncommitted {
            return busy(self.max_uncommitted as u64);
        }
        if !Self::is_large(bytes) || is_urgent() {
            return Ok(());
        }

        let max_large = self.max_uncommitted / 2;
        if self.uncommitted > max_large {
            return busy(max_large as u64);
        }
        match self.max_retained() {
            Some(max_retained) if self.retained > max_retained => busy(max_retained),
            _ => Ok(()),
        }
    }

    /// Returns the limit of `retained`. The minimum exceeds what the log holds while no snapshot is in progress, so that
    /// a refusal always ends.
    fn max_retained(&self) -> Option<u64> {
        const MIN_BYTES: u64 = 32 << 20;

        let limit = self.limit?;
        let for_data = limit.saturating_sub(BASE_BYTES) / 4 * 3;
        Some(for_data.saturating_sub(self.stored).max(limit / 8).max(MIN_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: WriteMemory = WriteMemory {
        uncommitted: 0,
        max_uncommitted: 16 << 20,
        stored: 48 << 20,
        retained: 0,
        limit: Some(256 << 20),
    };

    /// Returns whether a small write, a large one and an urgent large one are admitted.
    fn admitted(memory: WriteMemory) -> [bool; 3] {
        [(100, false), (512 << 10, false), (512 << 10, true)]
            .map(|(bytes, urgent)| memory.admit(bytes, || urgent).is_ok())
    }

    #[test]
    fn large_writes_leave_half_of_the_uncommitted_bytes_to_others() {
        assert_eq!(admitted(WriteMemory { uncommitted: 8 << 20, ..IDLE }), [true; 3]);
        assert_eq!(admitted(WriteMemory { uncommitted: 9 << 20, ..IDLE }), [true, false, true]);
        assert_eq!(admitted(WriteMemory { uncommitted: 16 << 20, ..IDLE }), [false; 3]);
    }

    #[test]
    fn large_writes_pause_while_snapshots_retain_too_much() {
        assert_eq!(admitted(WriteMemory { retained: 48 << 20, ..IDLE }), [true; 3]);
        assert_eq!(admitted(WriteMemory { retained: 49 << 20, ..IDLE }), [true, false, true]);
        assert_eq!(admitted(WriteMemory { retained: 1 << 40, limit: None, ..IDLE }), [true; 3]);
    }

    #[test]
    fn stored_data_alone_refuses_no_write() {
        assert_eq!(admitted(WriteMemory { stored: 1 << 30, retained: 32 << 20, ..IDLE }), [true; 3]);
    }
}
