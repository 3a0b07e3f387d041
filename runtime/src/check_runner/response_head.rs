//! Reads the status line and the headers of an HTTP/1 response, as leniently as Go's HTTP client, which Consul uses.
//!
//! Services that only ever answered Consul send folded lines, bare line feeds, invalid header names and control
//! characters. Leniency is safe here, because a connection carries one response, which is never forwarded.
//!
//! The reader keeps only the headers that checks need, so its memory does not grow with the response.

use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _};

use crate::error::describe;

/// The number of bytes that are kept of a line or a folded header. The rest is discarded.
const LINE_BYTES: usize = 64 << 10;

/// The number of bytes that are kept of a reason phrase.
const REASON_BYTES: usize = 256;

/// The headers that are kept in [`Head::headers`].
const KEPT_HEADERS: [&str; 3] = ["api-version", "content-encoding", "location"];

/// The status line and the relevant headers of a response.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) status: StatusCode,
    pub(super) reason: String,
    /// The first value of each of the [`KEPT_HEADERS`].
    pub(super) headers: HeaderMap,
    /// Whether the version is at least HTTP/1.1. Earlier versions have no transfer codings.
    has_codings: bool,
    is_chunked: bool,
    length: Length,
}

/// The combined value of the `Content-Length` headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Length {
    Absent,
    Known(u64),
    Invalid,
}

/// The way in which a body ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    Length(u64),
    Chunked,
    UntilClose,
}

impl Head {
    /// Reads the head of the final response, and skips informational responses. Consumes no byte of the body.
    ///
    /// Fails if the response is not HTTP, or if the heads exceed `limit` bytes. An error never quotes the response.
    pub(super) async fn read(reader: &mut (impl AsyncBufRead + Unpin), limit: usize) -> Result<Self, String> {
        let mut lines = Lines::new(reader, limit);
        loop {
            let line = lines.next().await?;
            if line.is_empty() {
                continue;
            }

            let mut head = Self::from_status_line(&line).ok_or("the response has no valid HTTP status line")?;
            let mut field = Vec::new();
            loop {
                let line = lines.next().await?;
                let is_folded = matches!(line.first(), Some(b' ' | b'\t'));
                if is_folded && !field.is_empty() {
                    field.push(b' ');
                    field.extend_from_slice(line.trim_ascii());
                    field.truncate(LINE_BYTES);
                    continue;
                }

                head.add_field(&field);
                if line.is_empty() {
                    break;
                }
                if is_folded || !line.contains(&b':') {
                    return Err("the response has a malformed header line".to_owned());
                }
                field = line;
            }

            if !head.status.is_informational() || head.status == StatusCode::SWITCHING_PROTOCOLS {
                return Ok(head);
            }
        }
    }

    /// Returns how the body ends. `is_head_request` tells whether the request's method was `HEAD`.
    ///
    /// Fails if the body depends on an invalid or ambiguous `Content-Length`.
    pub(super) fn framing(&self, is_head_request: bool) -> Result<Framing, String> {
        let has_no_body = is_head_request || matches!(self.status.as_u16(), 101 | 204 | 304);
        match self.length {
            _ if has_no_body => Ok(Framing::Length(0)),
            _ if self.is_chunked => Ok(Framing::Chunked),
            Length::Absent => Ok(Framing::UntilClose),
            Length::Known(length) => Ok(Framing::Length(length)),
            Length::Invalid => Err("the response has an invalid Content-Length".to_owned()),
        }
    }

    fn from_status_line(line: &[u8]) -> Option<Self> {
        let line = String::from_utf8_lossy(line);
        let (version, rest) = line.strip_prefix("HTTP/")?.split_once(' ')?;
        let (major, minor) = version.split_once('.')?;
        let version: (u32, u32) = (major.parse().ok()?, minor.parse().ok()?);

        let rest = rest.trim_start_matches(' ');
        let (code, reason) = rest.split_once(' ').unwrap_or((rest, ""));
        let reason = reason.trim();
        Some(Self {
            status: code.parse().ok()?,
            reason: reason[..reason.floor_char_boundary(REASON_BYTES)].to_owned(),
            headers: HeaderMap::new(),
            has_codings: version >= (1, 1),
            is_chunked: false,
            length: Length::Absent,
        })
    }

    /// Records a header, if it is relevant. As in Go, a space before the colon is part of the name.
    fn add_field(&mut self, field: &[u8]) {
        let Some(colon) = field.iter().position(|byte| *byte == b':') else { return };
        let is_named = |name: &str| field[..colon].eq_ignore_ascii_case(name.as_bytes());
        let value = field[colon + 1..].trim_ascii();
        let items = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii).filter(|item| !item.is_empty());

        if is_named("content-length") {
            self.length = items.fold(self.length, Length::with);
        } else if is_named("transfer-encoding") {
            for coding in items {
                self.is_chunked = self.has_codings && coding.eq_ignore_ascii_case(b"chunked");
            }
        } else if let Some(name) = KEPT_HEADERS.into_iter().find(|name| is_named(name))
            && let Ok(value) = HeaderValue::from_bytes(value)
        {
            self.headers.entry(name).or_insert(value);
        }
    }
}

impl Length {
    /// Adds another value, which must agree with the earlier ones.
    fn with(self, value: &[u8]) -> Self {
        let length = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        match length.map(Self::Known) {
            Some(known) if self == Self::Absent || self == known => known,
            _ => Self::Invalid,
        }
    }
}

/// A reader of lines that end with LF or CRLF, up to a total size.
pub(super) struct Lines<'a, R> {
    reader: &'a mut R,
    limit: usize,
    consumed: usize,
}

impl<'a, R: AsyncBufRead + Unpin> Lines<'a, R> {
    pub(super) const fn new(reader: &'a mut R, limit: usize) -> Self {
        Self { reader, limit, consumed: 0 }
    }

    /// Returns the first [`LINE_BYTES`] bytes of the next line, without its ending.
    pub(super) async fn next(&mut self) -> Result<Vec<u8>, String> {
        let mut line = Vec::new();
        loop {
            let buffer = self.reader.fill_buf().await.map_err(|error| read_failure(&error))?;
            if buffer.is_empty() {
                return Err(INCOMPLETE.to_owned());
            }

            let end = buffer.iter().position(|byte| *byte == b'\n');
            let length = end.unwrap_or(buffer.len());
            line.extend_from_slice(&buffer[..length.min(LINE_BYTES - line.len())]);
            let count = length + usize::from(end.is_some());
            self.reader.consume(count);
            self.consumed += count;
            if self.consumed > self.limit {
                return Err(format!("the response's headers exceed the limit of {} KiB", self.limit >> 10));
            }

            if end.is_some() {
                line.pop_if(|byte| *byte == b'\r');
                return Ok(line);
            }
        }
    }
}

/// The error for a response that ends early.
pub(super) const INCOMPLETE: &str = "the connection closed before the response was complete";

/// Describes a failed read. With TLS 1.3, a server's refusal of the handshake also arrives here.
pub(super) fn read_failure(error: &std::io::Error) -> String {
    match crate::tls::explain(error) {
        Some(why) => format!("tls: {why}"),
        None if error.kind() == std::io::ErrorKind::UnexpectedEof => INCOMPLETE.to_owned(),
        None => format!("cannot read the response: {}", describe(error)),
    }
}
