//! Reads request bodies within a size limit and a timeout.

use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::FusedStream;
use futures_util::{FutureExt as _, StreamExt as _};
use lictor_core::api::Error;
use tokio::time::timeout;
use warp::http::StatusCode;
use warp::http::header::{CONNECTION, HeaderValue};

use crate::budgets::Share;
use crate::response::{self, HttpResponse, Refusal};

/// The limit for draining an oversized body, as a multiple of the body size limit. The server reads and discards this
/// much data. Otherwise the connection would close while the client is still sending, and the client might never see
/// the error response.
const DISCARD_FACTOR: u64 = 32;

/// The limits on how many bytes and how much time the server spends discarding a request body. They apply if the
/// response is ready before the body has been read.
const UNREAD_BYTES: usize = 256 << 10;
const UNREAD_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum and maximum block size for buffering a body. Within these bounds, each new block is at least as large as
/// all earlier blocks combined.
const SMALLEST_BLOCK: usize = 4 << 10;
const LARGEST_BLOCK: usize = 64 << 10;

/// A request body as a stream of chunks.
pub(crate) type Body<'b> = Pin<&'b mut (dyn FusedStream<Item = Result<Bytes, warp::Error>> + Send + 'b)>;

/// The size and time limits for reading a request body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The maximum body size in bytes.
    pub(crate) bytes: usize,
    /// The timeout for receiving each chunk.
    pub(crate) stall: Duration,
}

/// The request headers that describe the body.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Announced {
    /// The value of the `Content-Length` header.
    pub(crate) length: Option<u64>,
    /// Whether the client sent `Expect: 100-continue`, and therefore waits for status 100 before sending the body.
    pub(crate) expects_continue: bool,
}

/// Reads a whole body of at most `limits.bytes` bytes. If this function fails, the caller must not use any part of the
/// body.
pub(crate) async fn read(
    mut body: Body<'_>,
    announced: Announced,
    limits: Limits,
    memory: &Share<'_>,
) -> Result<Bytes, HttpResponse> {
    let limit = limits.bytes as u64;
    let too_large = || response::failed(&Error::ValueTooLarge { limit: limits.bytes });
    if announced.length == Some(0) {
        return Ok(Bytes::new());
    }
    if announced
        .length
        .is_some_and(|length| length > limit && (announced.expects_continue || length > limit * DISCARD_FACTOR))
    {
        return Err(too_large());
    }
    // The last block may be almost empty.
    let final_bytes = announced.length.map_or(0, |length| length.min(limit) as usize + LARGEST_BLOCK);
    let mut buffer = BodyBuffer { final_bytes, ..BodyBuffer::default() };
    let mut total = 0;
    loop {
        let Some(next) = within(limits.stall, body.next()).await else { return Err(stalled().into_response()) };
        let chunk = match next {
            None => break,
            Some(Err(error)) => return Err(broken(&error).into_response()),
            Some(Ok(chunk)) => chunk,
        };
        total += chunk.len() as u64;
        if total > limit * DISCARD_FACTOR {
            return Err(too_large());
        }
        if total > limit {
            buffer = BodyBuffer::default();
        } else {
            buffer.add(chunk, memory).await?;
        }
    }
    if total > limit { Err(too_large()) } else { Ok(buffer.joined()) }
}

/// A buffer for the body bytes received so far. The buffer grows with the data instead of preallocating
/// `Content-Length` bytes.
#[derive(Default)]
struct BodyBuffer {
    /// The body's first chunk, until a second chunk arrives. Most bodies have only one chunk, and keeping it here
    /// avoids a copy.
    only: Bytes,
    blocks: Vec<BytesMut>,
    /// The most memory that the complete body can need, or 0 if its length is unknown.
    final_bytes: usize,
}

impl BodyBuffer {
    /// Appends a chunk, waiting for memory if necessary.
    async fn add(&mut self, chunk: Bytes, memory: &Share<'_>) -> Result<(), HttpResponse> {
        if self.blocks.is_empty() {
            if self.only.is_empty() {
                self.only = chunk;
                return Ok(());
            }
            // Copy the first chunk too, because it may keep the connection's whole read buffer alive.
            let first = std::mem::take(&mut self.only);
            self.copy(first, memory).await?;
        }
        self.copy(chunk, memory).await
    }

    async fn copy(&mut self, mut chunk: Bytes, memory: &Share<'_>) -> Result<(), HttpResponse> {
        while !chunk.is_empty() {
            let space = self.blocks.last().map_or(0, |block| block.capacity() - block.len());
            if space == 0 {
                let held: usize = self.blocks.iter().map(BytesMut::capacity).sum();
                let size = held.max(chunk.len()).clamp(SMALLEST_BLOCK, LARGEST_BLOCK);
                memory.grow_towards(held + size, self.final_bytes).await?;
                self.blocks.push(BytesMut::with_capacity(size));
            } else if let Some(block) = self.blocks.last_mut() {
                block.extend_from_slice(&chunk.split_to(space.min(chunk.len())));
            }
        }
        Ok(())
    }

    /// Returns the whole body.
    fn joined(mut self) -> Bytes {
        match &mut self.blocks[..] {
            [] => self.only,
            [block] => std::mem::take(block).freeze(),
            blocks => {
                let mut all = BytesMut::with_capacity(blocks.iter().map(BytesMut::len).sum());
                // Free each block as soon as it is copied.
                blocks.iter_mut().for_each(|block| all.extend_from_slice(&std::mem::take(block)));
                all.freeze()
            }
        }
    }
}

/// Drains the unread part of a request body, so that the connection can be reused. If the body cannot be drained within
/// the limits, adds `Connection: close` to the response. Without that header, the client would send its next request on
/// a closing connection and lose the request.
pub(crate) async fn finish(mut body: Body<'_>, announced: Announced, mut response: HttpResponse) -> HttpResponse {
    let is_done = body.is_terminated();
    let mut left = UNREAD_BYTES;
    let drain = async {
        while let Some(Ok(chunk)) = body.next().await {
            match left.checked_sub(chunk.len()) {
                Some(rest) => left = rest,
                None => return false,
            }
        }
        true
    };
    // Reading the body would send `100 Continue`, which asks the client for a body that is not needed.
    let is_unwanted = announced.expects_continue && announced.length != Some(0);
    let is_read = is_done || !is_unwanted && within(UNREAD_TIMEOUT, pin!(drain)).await.unwrap_or(false);
    if !is_read {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Awaits a future with the timeout `limit`. No timer is started if the future is already ready, as it is for most
/// request bodies.
async fn within<F: Future + Unpin>(limit: Duration, mut future: F) -> Option<F::Output> {
    match (&mut future).now_or_never() {
        Some(output) => Some(output),
        None => timeout(limit, future).await.ok(),
    }
}

pub(crate) fn stalled() -> Refusal {
    Refusal::new(StatusCode::REQUEST_TIMEOUT, "timed out waiting for the rest of the request body: nothing was changed")
}

pub(crate) fn broken(error: &warp::Error) -> Refusal {
    // Only the root cause describes the problem; the outer errors are generic.
    let mut cause: &dyn std::error::Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let text = format!("the request body is truncated or incorrectly encoded ({cause}): nothing was changed");
    Refusal::new(StatusCode::BAD_REQUEST, text)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::stream;

    use super::*;
    use crate::budgets::Budgets;

    const LIMITS: Limits = Limits { bytes: 8, stall: Duration::from_secs(5) };

    async fn read_chunks(pieces: &[&'static str], announced: Announced) -> Result<Bytes, u16> {
        let body = stream::iter(pieces.iter().map(|chunk| Ok(Bytes::from_static(chunk.as_bytes()))));
        read(pin!(body.fuse()), announced, LIMITS, &Budgets::new(None).share("", None))
            .await
            .map_err(|response| response.status().as_u16())
    }

    #[tokio::test]
    async fn chunks_are_joined_up_to_the_limit() {
        let unknown = Announced::default();
        assert_eq!(read_chunks(&[], unknown).await.unwrap(), "");
        assert_eq!(read_chunks(&["abc"], unknown).await.unwrap(), "abc");
        assert_eq!(read_chunks(&["abc", "", "de", "fgh"], unknown).await.unwrap(), "abcdefgh");
        assert_eq!(read_chunks(&["abcdefgh", "i"], unknown).await, Err(413));
        assert_eq!(read_chunks(&["abcdefghi"], unknown).await, Err(413));
        assert_eq!(read_chunks(&["abcdefgh"; 40], unknown).await, Err(413));
    }

    #[tokio::test]
    async fn oversized_content_length_is_rejected_immediately() {
        let never = || stream::pending::<Result<Bytes, warp::Error>>();
        for announced in [
            Announced { length: Some(9), expects_continue: true },
            Announced { length: Some(8 * DISCARD_FACTOR + 1), expects_continue: false },
        ] {
            assert_eq!(
                read(pin!(never().fuse()), announced, LIMITS, &Budgets::new(None).share("", None))
                    .await
                    .unwrap_err()
                    .status()
                    .as_u16(),
                413
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unread_body_is_drained_or_closes_the_connection() {
        let closes = async |pieces: usize, stalls: bool, announced: Announced| {
            let sent = stream::iter((0..pieces).map(|_| Ok::<_, warp::Error>(Bytes::from(vec![0; 64 << 10]))));
            let body =
                sent.chain(if stalls { stream::pending().left_stream() } else { stream::empty().right_stream() });
            let response = finish(pin!(body.fuse()), announced, response::empty()).await;
            response.headers().contains_key("connection")
        };
        let unknown = Announced::default();
        assert!(!closes(0, false, unknown).await && !closes(4, false, unknown).await);
        assert!(closes(5, false, unknown).await && closes(1, true, unknown).await);
        assert!(closes(1, false, Announced { length: Some(9), expects_continue: true }).await);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let body = stream::iter([Ok(Bytes::from_static(b"a"))]).chain(stream::pending());
        let announced = Announced { length: Some(2), expects_continue: false };
        let response =
            read(pin!(body.fuse()), announced, LIMITS, &Budgets::new(None).share("", None)).await.unwrap_err();
        assert_eq!(response.status(), StatusCode::REQUEST_TIMEOUT);
    }
}
