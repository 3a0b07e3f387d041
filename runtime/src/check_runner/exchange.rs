//! Performs a single HTTP/1.1 request on a dedicated connection, for HTTP and Docker checks.
//!
//! hyper's client is not used, because it rejects many responses that Consul's checks accept.

use std::io;

use bytes::Bytes;
use hyper::header::{self, HeaderName};
use hyper::{Method, Request};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, ReadHalf};
use tokio::task::AbortHandle;

use super::response_head::{Framing, Head, INCOMPLETE, Lines, read_failure};
use crate::task_tracker::TaskTracker;

/// The maximum combined size of a response's status lines and headers, as in Go.
const HEAD_BYTES: usize = 10 << 20;

/// The maximum size of the line that announces a chunk.
const CHUNK_LINE_BYTES: usize = 16 << 10;

/// A connection that carries one request and its response.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A response whose body has not been read yet. Dropping the response closes the connection.
pub(super) struct Answer {
    pub(super) head: Head,
    framing: Framing,
    reader: BufReader<ReadHalf<Box<dyn Stream>>>,
    _writer: Guard,
}

/// A guard that aborts a connection's task when the guard is dropped.
pub(super) struct Guard(pub(super) AbortHandle);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Sends a request and waits for the response headers.
///
/// Header names are capitalized, unless `spellings` has another form. Some servers compare the names exactly.
pub(super) async fn exchange(
    tasks: &TaskTracker,
    stream: Box<dyn Stream>,
    request: Request<Bytes>,
    spellings: &[String],
) -> Result<Answer, String> {
    let is_head_request = request.method() == Method::HEAD;
    let bytes = encode(&request, spellings);
    let (reader, mut writer) = tokio::io::split(stream);
    // A server may respond before it has read the request, so only the reader decides whether the exchange has failed.
    let writer = Guard(tasks.spawn(async move {
        if let Err(error) = writer.write_all(&bytes).await.and(writer.flush().await) {
            tracing::debug!("a health check could not send its request: {error}");
        }
    }));

    let mut reader = BufReader::new(reader);
    let head = Head::read(&mut reader, HEAD_BYTES).await?;
    let framing = head.framing(is_head_request)?;
    Ok(Answer { head, framing, reader, _writer: writer })
}

fn encode(request: &Request<Bytes>, spellings: &[String]) -> Vec<u8> {
    let mut bytes = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri()).into_bytes();
    let mut headers: Vec<_> = request.headers().iter().collect();
    headers.sort_by_key(|(name, _)| **name != header::HOST);
    for (name, value) in headers {
        let given = spellings.iter().find(|spelling| spelling.eq_ignore_ascii_case(name.as_str()));
        let name = given.cloned().unwrap_or_else(|| capitalized(name));
        bytes.extend([name.as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }

    // Many servers answer these methods with status 411 unless the request has a length.
    let expects_body = [Method::POST, Method::PUT, Method::PATCH].contains(request.method());
    if expects_body || !request.body().is_empty() {
        bytes.extend(format!("Content-Length: {}\r\n", request.body().len()).bytes());
    }
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(request.body());
    bytes
}

/// Returns the usual form of a header's name, such as `User-Agent`.
fn capitalized(name: &HeaderName) -> String {
    let words = name.as_str().split_inclusive('-');
    words.map(|word| word[..1].to_ascii_uppercase() + &word[1..]).collect()
}

impl Answer {
    /// Returns whether the body is compressed with gzip.
    pub(super) fn is_gzip(&self) -> bool {
        let encoding =
            self.head.headers.get(header::CONTENT_ENCODING).map(|value| value.as_bytes().to_ascii_lowercase());
        matches!(encoding.as_deref(), Some(b"gzip" | b"x-gzip"))
    }

    /// Passes each part of the body to `take`, until the body ends or `take` returns `false`. Call this at most once.
    pub(super) async fn read(&mut self, mut take: impl FnMut(&[u8]) -> bool) -> Result<(), String> {
        match self.framing {
            Framing::UntilClose => self.pass_on(None, &mut take).await.map(drop),
            Framing::Length(length) => self.pass_on(Some(length), &mut take).await.map(drop),
            Framing::Chunked => loop {
                let length = self.chunk_length().await?;
                if length == 0 || !self.pass_on(Some(length), &mut take).await? {
                    return Ok(());
                }
            },
        }
    }

    /// Reads and returns up to `limit` bytes of the body.
    pub(super) async fn read_up_to(&mut self, limit: usize) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        self.read(|chunk| {
            body.extend_from_slice(&chunk[..chunk.len().min(limit - body.len())]);
            body.len() < limit
        })
        .await?;
        Ok(body)
    }

    /// Passes `left` bytes to `take`, or all bytes if `left` is `None`. Returns whether `take` wants more.
    async fn pass_on(&mut self, mut left: Option<u64>, take: &mut impl FnMut(&[u8]) -> bool) -> Result<bool, String> {
        while left != Some(0) {
            let buffer = match self.reader.fill_buf().await {
                Ok(buffer) => buffer,
                // Many servers close without a TLS `close_notify`.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => &[],
                Err(error) => return Err(read_failure(&error)),
            };
            if buffer.is_empty() {
                return if left.is_none() { Ok(false) } else { Err(INCOMPLETE.to_owned()) };
            }

            let wanted = left.and_then(|left| usize::try_from(left).ok()).unwrap_or(usize::MAX);
            let count = buffer.len().min(wanted);
            if !take(&buffer[..count]) {
                return Ok(false);
            }
            self.reader.consume(count);
            left = left.map(|left| left - count as u64);
        }
        Ok(true)
    }

    /// Reads the size of the next chunk. Skips the line ending after the previous chunk, and any chunk extensions.
    async fn chunk_length(&mut self) -> Result<u64, String> {
        let mut lines = Lines::new(&mut self.reader, CHUNK_LINE_BYTES);
        let mut line = lines.next().await?;
        if line.is_empty() {
            line = lines.next().await?;
        }

        let line = String::from_utf8_lossy(&line);
        let digits = line.split(';').next().unwrap_or_default().trim();
        u64::from_str_radix(digits, 16).map_err(|_| "the response has an invalid chunk size".to_owned())
    }
}
