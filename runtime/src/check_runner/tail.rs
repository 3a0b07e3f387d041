//! A bounded buffer that keeps the tail of a check's output.

use bytes::Bytes;
use lictor_core::check_run::OUTPUT_BYTES;
use lictor_core::io::CheckResult;

/// The last bytes of a check's output, and the output's total length.
#[derive(Debug)]
pub(super) struct Tail {
    limit: usize,
    last: Vec<u8>,
    total: u64,
}

impl Default for Tail {
    fn default() -> Self {
        Self::new(OUTPUT_BYTES)
    }
}

impl Tail {
    /// Creates a buffer for the last `limit` bytes.
    pub(super) const fn new(limit: usize) -> Self {
        Self { limit, last: Vec::new(), total: 0 }
    }

    /// Appends a chunk of output, discarding the oldest bytes if necessary.
    pub(super) fn push(&mut self, chunk: &[u8]) {
        self.total += chunk.len() as u64;
        let chunk = &chunk[chunk.len().saturating_sub(self.limit)..];
        let excess = (self.last.len() + chunk.len()).saturating_sub(self.limit);
        self.last.drain(..excess);
        self.last.extend_from_slice(chunk);
    }

    /// Returns the buffered tail of the output.
    pub(super) fn into_last(self) -> Bytes {
        self.last.into()
    }

    /// Builds the check result from the buffered output and the command's exit code.
    pub(super) fn exited(self, code: Option<i32>) -> CheckResult {
        CheckResult::Exited { code, output: Bytes::from(self.last), total: self.total }
    }

    /// Builds the result of a command that has timed out. Only [`CheckResult::Exited`] can carry the output.
    pub(super) fn timed_out(self) -> CheckResult {
        if self.total == 0 { CheckResult::TimedOut } else { self.exited(None) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_keeps_the_last_bytes_for_any_chunk_size() {
        let all: Vec<u8> = (0..30_000_u32).map(|n| (n % 251) as u8).collect();
        for size in [1, 100, 4095, 4096, 4097, 10_000, 30_000] {
            for length in [0, 5, 4096, 30_000] {
                let mut tail = Tail::default();
                all[..length].chunks(size).for_each(|chunk| tail.push(chunk));
                let CheckResult::Exited { code: Some(0), output, total } = tail.exited(Some(0)) else { panic!() };
                assert_eq!(total, length as u64);
                assert!(output == all[length.saturating_sub(OUTPUT_BYTES)..length], "{length} by {size}");
            }
        }
    }
}
