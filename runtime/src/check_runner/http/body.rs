//! Collects the output of an HTTP check from a response body, which may be compressed.

use std::io::{self, Write};

use flate2::write::MultiGzDecoder;

use crate::check_runner::exchange::Answer;
use crate::check_runner::tail::Tail;

/// The number of bytes after which decompression stops. A small body could otherwise occupy a thread for seconds.
const DECOMPRESSED_BYTES: usize = 16 << 20;

/// Reads the body into `tail`. After an error or a cancellation, `tail` holds the part that has arrived.
pub(super) async fn read_into(answer: &mut Answer, tail: &mut Tail) -> Result<(), String> {
    if !answer.is_gzip() {
        let reading = answer.read(|chunk| {
            tail.push(chunk);
            true
        });
        return reading.await;
    }

    // The decoder writes its remaining output when it is dropped. As in Consul, invalid data only ends the output.
    let mut decoder = MultiGzDecoder::new(Limited { tail, left: DECOMPRESSED_BYTES });
    answer.read(|chunk| decoder.write_all(chunk).is_ok()).await
}

/// A writer that fails after `left` bytes.
struct Limited<'a> {
    tail: &'a mut Tail,
    left: usize,
}

impl Write for Limited<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.left = self.left.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.tail.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
