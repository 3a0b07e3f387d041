//! Limits the memory of long request heads. The token of a request is unknown until its head is complete, so all
//! clients share this limit.

use std::io;

use crate::memory::{Held, Pool};

/// The total memory limit for long heads.
pub(crate) const HEAD_BYTES: usize = 64 << 20;

/// The length up to which a head is not charged.
const SHORT_BYTES: usize = 16 << 10;

/// The charge for one connection's read buffer. The buffer does not shrink, so the charge lasts until the connection
/// is closed.
pub(crate) struct HeadBuffer {
    pool: Pool,
    held: Held,
    /// The number of requests before the current head.
    requests: usize,
    /// The bytes of the current head that were read so far.
    length: usize,
}

impl HeadBuffer {
    pub(crate) fn new(pool: Pool) -> Self {
        Self { pool, held: Held::default(), requests: 0, length: 0 }
    }

    /// Counts `bytes` that were read for the head after `requests` requests. Fails if the head is long and the pool is
    /// exhausted.
    #[inline]
    pub(crate) fn add(&mut self, requests: usize, bytes: usize) -> io::Result<()> {
        let earlier = if requests == self.requests { self.length } else { 0 };
        self.requests = requests;
        self.length = earlier + bytes;
        // Only the earlier bytes are known to belong to the head. The new ones may be the start of the body.
        if earlier > SHORT_BYTES {
            // The buffer grows by doubling.
            let more = self.pool.try_take((2 * self.length).saturating_sub(self.held.bytes()));
            self.held
                .add(more.ok_or_else(|| io::Error::other("the memory limit for long request headers is reached"))?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_heads_are_charged() {
        let pool = Pool::new(8 * SHORT_BYTES);
        let [mut long, mut other] = [(); 2].map(|()| HeadBuffer::new(pool.clone()));
        assert_eq!((0..9).take_while(|_| long.add(0, SHORT_BYTES).is_ok()).count(), 4);
        assert!((0..9).all(|requests| other.add(requests, 2 * SHORT_BYTES).is_ok()));
        drop(long);
        assert_eq!(pool.free_bytes(), pool.bytes);
    }
}
