//! Buffer that cuts a command's output into chunks: each is full, or half a second old.

use bytes::{Bytes, BytesMut};

use crate::time::{Duration, Instant};

/// Time after which a chunk is due even if it is not full.
pub(super) const FLUSH_DELAY: Duration = Duration::from_millis(500);

/// Output that waits to be sent. The credit of the command bounds its size.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    buffer: BytesMut,
    /// The earliest time at which anything in `buffer` can have arrived.
    oldest_at: Instant,
    /// Arrival time of the latest output.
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

    /// Returns when the next chunk is due, given the size of a full one; `None` if the buffer is empty.
    pub(super) fn due(&self, max_bytes: usize) -> Option<Instant> {
        match self.buffer.len() {
            0 => None,
            buffer if buffer >= max_bytes => Some(self.oldest_at),
            _ => Some(self.oldest_at + FLUSH_DELAY),
        }
    }

    /// Removes and returns the next chunk of up to `max_bytes`, whether it is due or not. Returns an empty one if the
    /// buffer is empty.
    pub(super) fn take(&mut self, max_bytes: usize) -> Bytes {
        let chunk = self.buffer.split_to(self.buffer.len().min(max_bytes)).freeze();
        // Only the last byte is known to have arrived at that time; the others arrived a little earlier.
        self.oldest_at = self.newest_at;
        // A copy, so that a chunk does not keep the whole buffer in memory.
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
