//! The part of a segment file that recovery holds in memory while it reads the file.

use super::format::{self, SECTOR_BYTES};

/// The bytes of a segment from some sector onward. All offsets are those of the file.
///
/// Trailing zeros are only counted until they are [loaded](Self::load), because a preallocated tail can be tens of
/// megabytes long.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The offset of the first byte in `bytes`, a multiple of the sector size.
    start: usize,
    bytes: Vec<u8>,
    /// The number of bytes read from the file. Those after `bytes` are zeros.
    file_bytes: usize,
}

impl Window {
    /// Returns the number of bytes read from the file.
    pub(super) const fn file_bytes(&self) -> usize {
        self.file_bytes
    }

    /// Appends the next block of the file.
    pub(super) fn push(&mut self, block: &[u8]) {
        if let Some(end) = format::end_of_data(block) {
            self.load(self.file_bytes);
            self.bytes.extend_from_slice(&block[..end]);
        }
        self.file_bytes += block.len();
    }

    /// Makes the bytes before `end` available to [`tail`](Self::tail), as far as they have been read.
    pub(super) fn load(&mut self, end: usize) {
        let length = end.min(self.file_bytes).saturating_sub(self.start);
        self.bytes.resize(length.max(self.bytes.len()), 0);
    }

    /// Returns the bytes from `offset` onward. They may lack trailing zeros that were not loaded.
    ///
    /// # Panics
    /// Panics if the byte at `offset` was released.
    pub(super) fn tail(&self, offset: usize) -> &[u8] {
        let skipped = offset.checked_sub(self.start).expect("recovery does not return to released bytes");
        self.bytes.get(skipped..).unwrap_or_default()
    }

    /// Returns the offset just past the last nonzero byte, or `None` if the window has only zeros.
    pub(super) fn end_of_data(&self) -> Option<usize> {
        format::end_of_data(&self.bytes).map(|end| self.start + end)
    }

    /// Returns whether the loaded frame from `offset` to `body_end` looks like a torn write.
    pub(super) fn is_torn(&self, offset: usize, body_end: usize) -> bool {
        format::is_torn(&self.bytes, offset - self.start, body_end - self.start)
    }

    /// Allows the window to drop the bytes before `offset`.
    pub(super) fn release(&mut self, offset: usize) {
        let unneeded = offset.saturating_sub(self.start).min(self.bytes.len()) / SECTOR_BYTES * SECTOR_BYTES;

        // Moving the rest costs no more than reading the dropped bytes did.
        if unneeded >= self.bytes.len() / 2 {
            self.bytes.drain(..unneeded);
            self.start += unneeded;
        }
    }

    /// Returns the number of bytes in memory.
    #[cfg(test)]
    pub(super) const fn held_bytes(&self) -> usize {
        self.bytes.len()
    }
}
