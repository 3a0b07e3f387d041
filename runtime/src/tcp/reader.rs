//! Reads frames from a connection. Many connections share one memory budget for their frames.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use lictor_core::wire::{self, Content, HEADER_BYTES, Malformed};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// The maximum total size of the messages queued for the agent, across all connections. At the limit, reading pauses,
/// which applies backpressure to the senders.
const UNREAD_BYTES: usize = 2 * wire::MAX_BODY_BYTES;

/// The maximum total size of partially received frames, across all connections. Reading pauses while this limit is
/// reached. If a frame then times out, its connection is closed.
const UNFINISHED_BYTES: usize = 2 * wire::MAX_BODY_BYTES;

/// The size limit of a small frame. Partial frames up to this size do not count toward `UNFINISHED_BYTES`.
const SMALL_BYTES: usize = READ_BYTES;

/// The number of bytes that one semaphore permit represents. The semaphore enforces [`UNREAD_BYTES`]. A permit covers
/// more than one byte because permit counts are limited to 32 bits.
const SHARE_BYTES: usize = 1024;

/// The timeout for receiving a connection's first frame. Also the timeout for completing any partially received frame.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// The minimum size of a large frame. Large frames are decoded on a blocking thread, so that they do not delay other
/// connections.
const LONG_FRAME_BYTES: usize = 4 << 20;

/// Size of the read buffer.
const READ_BYTES: usize = 64 << 10;

/// The initial size of the read buffer. It is small because most client agents send little data at a time. The buffer
/// grows when a read fills it.
const FIRST_READ_BYTES: usize = 2 << 10;

/// The memory budget for the frames of a group of connections. Clones share the budget.
#[derive(Clone)]
pub(super) struct Memory {
    unread: Arc<Semaphore>,
    /// The capacity of `unread`, in bytes.
    unread_bytes: usize,
    unfinished: Arc<Semaphore>,
}

impl Default for Memory {
    fn default() -> Self {
        Self::new(UNREAD_BYTES)
    }
}

impl Memory {
    /// Creates a budget that queues up to `unread_bytes` of messages for the agent, or one larger message.
    pub(super) fn new(unread_bytes: usize) -> Self {
        let unread_bytes = unread_bytes.clamp(SMALL_BYTES, UNREAD_BYTES) / SHARE_BYTES * SHARE_BYTES;
        let semaphore = |bytes| Arc::new(Semaphore::new(bytes / SHARE_BYTES));
        Self { unread: semaphore(unread_bytes), unread_bytes, unfinished: semaphore(UNFINISHED_BYTES) }
    }
}

/// The reason why no more frames can be read from a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("the peer closed the connection")]
    Closed,
    #[error(transparent)]
    Lost(#[from] io::Error),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("no complete and valid message was received in the last {:?}", TIMEOUT)]
    TimedOut,
    #[error("the memory limit for partially received messages has been reached")]
    NoMemory,
}

/// A reader for the frames of one connection.
pub(super) struct FrameReader<'a> {
    memory: &'a Memory,
    buffer: BytesMut,
    /// The number of free bytes that the buffer must have before each read.
    read_bytes: usize,
    /// The deadline for the first frame. This is `None` once that frame has arrived, or if the peer is not required to
    /// send a frame.
    first_by: Option<Instant>,
    /// This reader's reservation in the memory budget for partial frames.
    held: Option<OwnedSemaphorePermit>,
}

impl<'a> FrameReader<'a> {
    /// Creates a frame reader. If `first_by` is set, the first frame must arrive by that deadline, or the read fails.
    pub(super) fn new(memory: &'a Memory, first_by: Option<Instant>) -> Self {
        Self { memory, buffer: BytesMut::new(), read_bytes: FIRST_READ_BYTES, first_by, held: None }
    }

    /// Returns the bytes that have arrived after the last complete frame.
    pub(super) fn rest(&self) -> &[u8] {
        &self.buffer
    }

    /// Returns the next frame and a permit. The permit counts the frame toward the memory limit for unread messages.
    /// Cancelling the call may lose a frame.
    pub(super) async fn next(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<(Content, OwnedSemaphorePermit), ReadError> {
        loop {
            if let Some((frame, length)) = next_frame(&mut self.buffer).await? {
                self.first_by = None;
                return Ok((frame, self.share(length).await));
            }
            let deadline = self.first_by.or_else(|| (!self.buffer.is_empty()).then(|| Instant::now() + TIMEOUT));
            self.hold(deadline).await?;
            self.buffer.reserve(self.read_bytes);
            let read = stream.read_buf(&mut self.buffer);
            let count = match deadline {
                Some(deadline) => timeout_at(deadline, read).await.map_err(|_| ReadError::TimedOut)??,
                None => read.await?,
            };
            if count == 0 {
                return Err(ReadError::Closed);
            }
            if count >= self.read_bytes {
                self.read_bytes = READ_BYTES;
            }
        }
    }

    /// Reserves memory for the unfinished frame in the buffer. Fails if the memory is not available by the deadline.
    async fn hold(&mut self, deadline: Option<Instant>) -> Result<(), ReadError> {
        let length = self.buffer.len();
        if length <= SMALL_BYTES {
            self.held = None;
            return Ok(());
        }
        let held = self.held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = length.div_ceil(SHARE_BYTES).saturating_sub(held);
        let more = u32::try_from(missing).expect("the frame size limit keeps the number of permits within u32");
        let deadline = deadline.unwrap_or_else(|| Instant::now() + TIMEOUT);
        let Ok(Ok(permit)) = timeout_at(deadline, self.memory.unfinished.clone().acquire_many_owned(more)).await else {
            return Err(ReadError::NoMemory);
        };
        match &mut self.held {
            Some(held) => held.merge(permit),
            none => *none = Some(permit),
        }
        Ok(())
    }

    /// Waits until the agent's message queue has space for `length` more bytes, and reserves that space.
    async fn share(&self, length: usize) -> OwnedSemaphorePermit {
        let shares = u32::try_from(length.min(self.memory.unread_bytes).div_ceil(SHARE_BYTES))
            .expect("the frame size limit keeps the number of permits within u32");
        self.memory.unread.clone().acquire_many_owned(shares).await.expect("the semaphore is never closed")
    }
}

/// Removes the next complete frame from the buffer. The header is validated as soon as it arrives, so an invalid frame
/// closes the connection immediately and reserves no memory.
async fn next_frame(buffer: &mut BytesMut) -> Result<Option<(Content, usize)>, Malformed> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let length = HEADER_BYTES + wire::body_length(header)?;
    if buffer.len() < length {
        return Ok(None);
    }
    if length >= LONG_FRAME_BYTES {
        let (header, bytes) = (*header, buffer.split_to(length));
        let decoding = tokio::task::spawn_blocking(move || wire::decode_content(&header, &bytes[HEADER_BYTES..]));
        return Ok(Some((decoding.await.map_err(|_| Malformed::Body)??, length)));
    }
    let frame = wire::decode_content(header, &buffer[HEADER_BYTES..length])?;
    buffer.advance(length);
    Ok(Some((frame, length)))
}
