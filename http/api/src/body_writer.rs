//! Writes response bodies. A large body is written in chunks. Each chunk holds a memory reservation from a [`Budget`]
//! until the chunk has been sent.

use std::{fmt, io};

use bytes::Bytes;

type HttpResponse = http::Response<Bytes>;

/// The chunk size for large bodies.
pub const CHUNK_BYTES: usize = 64 << 10;

/// A memory reservation for one chunk. Dropping it releases the memory.
pub type Lease = Box<dyn Send + Sync>;

/// A shared memory budget for large bodies.
pub trait Budget: fmt::Debug {
    /// Reserves memory for one chunk. Returns `None` if the budget is exhausted.
    fn take(&self) -> Option<Lease>;
}

/// The memory limit for a response body.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub enum Room<'m> {
    /// No limit. The body is written to a single buffer.
    #[default]
    Any,
    /// The body is written only if it fits in one chunk.
    OneChunk,
    /// A shared limit. The body may use as many chunks as the budget grants.
    Shared(&'m dyn Budget),
}

/// A body that does not fit into one chunk. Such a body is stored in the response's `Extensions`.
#[derive(Clone, Debug)]
pub enum LongBody {
    /// The chunks of the body.
    Written(Vec<Bytes>),
    /// The body exceeded the available memory. The value is the body's length in bytes, if known.
    NoRoom(Option<usize>),
}

/// A complete chunk. Its memory reservation is released when the last reader drops it.
struct Chunk {
    bytes: Vec<u8>,
    _held: Lease,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A writer that builds a response body within a memory limit.
pub(crate) struct BodyWriter<'m> {
    room: Room<'m>,
    chunk: Vec<u8>,
    /// The maximum length of the current chunk, in bytes.
    limit: usize,
    /// The current chunk's reservation in the memory budget, or `None` if the chunk is not charged to a budget.
    held: Option<Lease>,
    chunks: Vec<Bytes>,
    /// The length of the body so far, or `None` while the body fits in the memory budget. Once the budget is exhausted,
    /// the writer only counts bytes and no longer stores them.
    counted: Option<usize>,
    is_truncated: bool,
}

impl<'m> BodyWriter<'m> {
    pub(crate) fn new(room: Room<'m>) -> Self {
        let (limit, capacity) = match room {
            Room::Any => (usize::MAX, 256),
            Room::OneChunk => (CHUNK_BYTES, 256),
            // Start without capacity, because each chunk must obtain a lease before it is allocated.
            Room::Shared(_) => (0, 0),
        };
        let chunk = Vec::with_capacity(capacity);
        Self { room, chunk, limit, held: None, chunks: Vec::new(), counted: None, is_truncated: false }
    }

    /// Returns a response with the written body. A body that exceeds one chunk is stored in the response's extensions.
    pub(crate) fn into_response(mut self) -> HttpResponse {
        if self.is_truncated || self.counted.is_some() {
            return with_long_body(LongBody::NoRoom(self.counted));
        }
        if self.chunks.is_empty() {
            return HttpResponse::new(self.chunk.into());
        }
        self.seal();
        with_long_body(LongBody::Written(self.chunks))
    }

    /// Completes the current chunk and appends it to `chunks`.
    fn seal(&mut self) {
        if let Some(held) = self.held.take() {
            let bytes = std::mem::take(&mut self.chunk);
            self.chunks.push(Bytes::from_owner(Chunk { bytes, _held: held }));
        }
    }

    /// Writes all of `bytes`. This is the slow path for data that does not fit into the current chunk.
    #[cold]
    fn write_all_slow(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            bytes = &bytes[io::Write::write(self, bytes)?..];
        }
        Ok(())
    }

    /// Fills the current chunk, or starts a new chunk if the budget allows. If the budget is exhausted, only counts the
    /// bytes. Fails if a new chunk is needed and the writer was created without a budget.
    #[cold]
    fn write_slow(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(counted) = &mut self.counted {
            *counted += bytes.len();
            return Ok(bytes.len());
        }
        let Room::Shared(room) = self.room else {
            self.is_truncated = true;
            return Err(io::ErrorKind::FileTooLarge.into());
        };
        let rest = self.limit - self.chunk.len();
        if rest > 0 {
            self.chunk.extend_from_slice(&bytes[..rest]);
            return Ok(rest);
        }
        self.seal();
        match room.take() {
            Some(held) => {
                (self.held, self.limit) = (Some(held), CHUNK_BYTES);
                self.chunk.reserve_exact(CHUNK_BYTES);
            }
            None => {
                self.counted = Some(std::mem::take(&mut self.chunks).iter().map(Bytes::len).sum());
                (self.chunk, self.limit) = (Vec::new(), 0);
            }
        }
        io::Write::write(self, bytes)
    }
}

impl io::Write for BodyWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() > self.limit - self.chunk.len() {
            return self.write_slow(bytes);
        }
        self.chunk.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    /// Writes all of `bytes`. This is inlined because JSON is written a few bytes at a time, so a function call would
    /// cost more than the copy.
    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > self.limit - self.chunk.len() {
            return self.write_all_slow(bytes);
        }
        self.chunk.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn with_long_body(body: LongBody) -> HttpResponse {
    let mut response = HttpResponse::new(Bytes::new());
    response.extensions_mut().insert(body);
    response
}
