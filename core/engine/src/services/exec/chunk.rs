//! A buffer that splits a command's output into chunks. A chunk is due when it is full or half a second old.

use bytes::{Bytes, BytesMut};

use crate::time::{Duration, Instant};

/// The maximum time that output waits in the buffer. After this delay, a chunk is due even if it is not full.
pub(super) const FLUSH_DELAY: Duration = Duration::from_millis(500);

/// Output that has not been sent yet. The buffer's size is bounded by the command's output credit (the number of bytes
/// that the driver may report).
#[derive(Debug, Default)]
pub(super) struct Chunks {
    buffer: BytesMut,
    /// The approximate arrival time of the oldest byte in `buffer`. `FLUSH_DELAY` is counted from this time.
    oldest_at: Instant,
    /// The arrival time of the most recent output.
    newest_at: Instant,
}

impl Chunks {
    /// Appends output of the command.
    pub(super) fn push(&mut self, now: Instant, bytes: &[u8]) {
        if self.buffer.is_empty() {
            self.oldest_at = now;
        }
        self.newest_at = now;
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns whether the buffer is empty.
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns the number of bytes in the buffer.
    pub(super) fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Returns when the next chunk is due, or `None` if the buffer is empty. `max_bytes` is the size of a full chunk.
    pub(super) fn due(&self, max_bytes: usize) -> Option<Instant> {
        match self.buffer.len() {
            0 => None,
            buffer if buffer >= max_bytes => Some(self.oldest_at),
            _ => Some(self.oldest_at + FLUSH_DELAY),
        }
    }

    /// Removes and returns the next chunk of up to `max_bytes`, even if it is not due. Returns an empty chunk if the
    /// buffer is empty.
    pub(super) fn take(&mut self, max_bytes: usize) -> Bytes {
        let chunk = self.buffer.split_to(self.buffer.len().min(max_bytes)).freeze();
        // This is an approximation: the last byte arrived at `newest_at`, but the others may have arrived slightly
        // earlier.
        self.oldest_at = self.newest_at;
        // Copy the bytes so that the chunk does not keep the whole buffer in memory.
        Bytes::copy_from_slice(&chunk)
    }

    /// Drops everything in the buffer.
    pub(super) fn clear(&mut self) {
        self.buffer = BytesMut::new();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAX_BYTES: usize = 4096;

    fn at(millis: u64) -> Instant {
        Instant::from_millis(millis)
    }

    #[test]
    fn chunk_is_due_when_full_or_half_a_second_old() {
        let mut chunks = Chunks::default();
        assert_eq!((chunks.due(MAX_BYTES), chunks.take(MAX_BYTES).len()), (None, 0));
        chunks.push(at(100), b"a");
        chunks.push(at(500), b"b");
        assert_eq!(chunks.due(MAX_BYTES), Some(at(600)), "it is the first byte that counts");
        assert_eq!(chunks.take(MAX_BYTES), "ab");
        chunks.push(at(1000), &[b'x'; 10_000]);
        assert!(chunks.due(MAX_BYTES) <= Some(at(1000)));
        assert_eq!(chunks.take(MAX_BYTES).len(), 4096);
        assert!(chunks.due(MAX_BYTES) <= Some(at(1000)));
        assert_eq!(chunks.take(MAX_BYTES).len(), 4096);
        assert_eq!(chunks.due(MAX_BYTES), Some(at(1500)), "what is left may be joined by more");
        assert_eq!((chunks.take(MAX_BYTES).len(), chunks.is_empty()), (1808, true));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(32, 256)))]

        #[test]
        fn chunks_keep_all_bytes_in_order(written: Vec<(u8, bool)>) {
            let (mut chunks, mut read) = (Chunks::default(), Vec::new());
            for (length, take) in &written {
                chunks.push(at(0), &vec![*length; usize::from(*length) * 40]);
                if *take {
                    let chunk = chunks.take(MAX_BYTES);
                    prop_assert!(chunk.len() <= MAX_BYTES);
                    read.extend_from_slice(&chunk);
                }
            }
            while !chunks.is_empty() {
                read.extend_from_slice(&chunks.take(MAX_BYTES));
            }
            let expected: Vec<u8> = written.iter().flat_map(|(n, _)| vec![*n; usize::from(*n) * 40]).collect();
            prop_assert_eq!(read, expected);
        }
    }
}
