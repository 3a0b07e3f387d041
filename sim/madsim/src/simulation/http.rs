//! The client's side of an HTTP/1.1 connection, with control over every read and write.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use lictor_machine::net::TcpStream;
use lictor_machine::stand_ins::socket2::{SockRef, TcpKeepalive};
use lictor_machine::time::{elapsed, timeout};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::agent::Agent;
use super::run::Run;
use crate::layout::{CLIENT_TOKEN, MANAGEMENT_TOKEN};

/// How long a client waits for the handshake of TCP.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval of TCP's keepalive, through which a waiting client learns that its agent has lost power.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// The number of bytes that one read asks for.
const READ_BYTES: usize = 16 << 10;

#[derive(Clone, Debug)]
pub(super) struct Request {
    method: &'static str,
    target: String,
    body: Bytes,
    token: &'static str,
    /// Whether the request changes the cluster's data.
    pub(super) is_write: bool,
    /// Whether the response may exceed 64 KiB, and so need memory from the agent's budget.
    pub(super) is_large: bool,
    /// How long the request asks to block.
    pub(super) wait: Duration,
}

impl Request {
    pub(super) fn get(target: impl Into<String>) -> Self {
        Self {
            method: "GET",
            target: target.into(),
            body: Bytes::new(),
            token: CLIENT_TOKEN,
            is_write: false,
            is_large: false,
            wait: Duration::ZERO,
        }
    }

    pub(super) fn put(target: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self { method: "PUT", body: body.into(), is_write: true, ..Self::get(target) }
    }

    pub(super) fn put_json(target: impl Into<String>, body: &Value) -> Self {
        Self::put(target, body.to_string())
    }

    pub(super) fn delete(target: impl Into<String>) -> Self {
        Self { method: "DELETE", is_write: true, ..Self::get(target) }
    }

    /// Marks a PUT that needs no commit, such as a transaction that only reads.
    pub(super) fn read_only(self) -> Self {
        Self { is_write: false, ..self }
    }

    /// Returns whether the rules allow the request to take effect at any later time. A late restore or deregistration
    /// would be a disturbance that the run does not know of.
    pub(super) fn may_outlive_client(&self) -> bool {
        self.is_write || self.method == "GET"
    }

    pub(super) fn large(self) -> Self {
        Self { is_large: true, ..self }
    }

    pub(super) fn by_operator(self) -> Self {
        Self { token: MANAGEMENT_TOKEN, ..self }
    }

    /// Turns a read without parameters into a blocking query.
    pub(super) fn after(self, index: u64, wait: Duration) -> Self {
        Self { target: format!("{}?index={index}&wait={}ms", self.target, wait.as_millis()), wait, ..self }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.target)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Response {
    pub(super) status: u16,
    /// The value of `X-Consul-Index`, or 0.
    pub(super) index: u64,
    /// Whether the response ends its connection.
    pub(super) closes: bool,
    pub(super) body: Bytes,
}

impl Response {
    /// Parses the body. Returns `null` if it is not JSON.
    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// Formats the status, and the start of an error's text.
impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.body[..self.body.len().min(200)]);
        match text.lines().next().filter(|_| self.status >= 400) {
            Some(reason) => write!(f, "status {} ({reason})", self.status),
            None => write!(f, "status {}", self.status),
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// The part of a response's body that has not been read.
#[derive(Clone, Copy)]
enum Rest {
    Length(usize),
    /// The next thing is the size of a chunk.
    ChunkSize,
    /// These many bytes of a chunk remain, and then its line break.
    Chunk(usize),
}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    host: IpAddr,
    buffer: BytesMut,
    rest: Rest,
    pub(super) opened_at: Duration,
    /// The time of the last bytes from the agent.
    pub(super) received_at: Option<Duration>,
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the response has a malformed {what}"))
}

/// Opens a TCP connection to an agent's API.
pub(super) async fn connect(run: &Run, agent: &Agent) -> io::Result<TcpStream> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect((agent.host.ip(), run.port()))).await?
}

impl Connection {
    pub(super) async fn open(run: &Run, agent: &Agent) -> io::Result<Self> {
        let opened_at = elapsed();
        let host = IpAddr::from(agent.host.ip());
        let plain = connect(run, agent).await?;
        SockRef::from(&plain).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        let stream: Box<dyn Stream> = match &run.connector {
            Some(connector) => Box::new(connector.connect(host.into(), plain).await?),
            None => Box::new(plain),
        };
        Ok(Self { stream, host, buffer: BytesMut::new(), rest: Rest::Length(0), opened_at, received_at: None })
    }

    /// Returns whether an idle connection can still be used, as far as the client knows.
    pub(super) fn is_open(&mut self) -> bool {
        self.receive().now_or_never().is_none()
    }

    pub(super) async fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Returns the head and the body of a request.
    pub(super) fn encode<'a>(&self, request: &'a Request) -> (String, &'a [u8]) {
        let Request { token, body, .. } = request;
        let host = self.host;
        let length = body.len();
        let head = format!(
            "{request} HTTP/1.1\r\nHost: {host}\r\nX-Consul-Token: {token}\r\nContent-Length: {length}\r\n\r\n"
        );
        (head, body)
    }

    pub(super) async fn send(&mut self, request: &Request) -> io::Result<()> {
        let (head, body) = self.encode(request);
        self.send_bytes(&[head.as_bytes(), body].concat()).await
    }

    async fn receive(&mut self) -> io::Result<()> {
        self.buffer.reserve(READ_BYTES);
        if (&mut self.stream).take(READ_BYTES as u64).read_buf(&mut self.buffer).await? == 0 {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the agent closed the connection"));
        }
        self.received_at = Some(elapsed());
        Ok(())
    }

    /// Reads a response without its body. This method is cancel safe.
    pub(super) async fn read_head(&mut self) -> io::Result<Response> {
        loop {
            let mut headers = [httparse::EMPTY_HEADER; 64];
            let mut head = httparse::Response::new(&mut headers);
            let httparse::Status::Complete(length) = head.parse(&self.buffer).map_err(|_| malformed("head"))? else {
                self.receive().await?;
                continue;
            };
            let header = |name: &str| {
                let found = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
                found.and_then(|header| str::from_utf8(header.value).ok()).unwrap_or_default()
            };
            let response = Response {
                status: head.code.unwrap_or_default(),
                index: header("x-consul-index").parse().unwrap_or_default(),
                closes: header("connection") == "close",
                body: Bytes::new(),
            };
            self.rest = match header("transfer-encoding") {
                "chunked" => Rest::ChunkSize,
                _ => Rest::Length(header("content-length").parse().map_err(|_| malformed("length"))?),
            };
            self.buffer.advance(length);
            return Ok(response);
        }
    }

    /// Reads the next part of the body, or returns `None` at its end. This method is cancel safe.
    pub(super) async fn read_part(&mut self) -> io::Result<Option<Bytes>> {
        const LINE_BREAK: usize = 2;
        loop {
            match self.rest {
                Rest::Length(0) => return Ok(None),
                Rest::Length(left) | Rest::Chunk(left) if left > 0 && !self.buffer.is_empty() => {
                    let part = self.buffer.split_to(left.min(self.buffer.len())).freeze();
                    let rest = if matches!(self.rest, Rest::Length(_)) { Rest::Length } else { Rest::Chunk };
                    self.rest = rest(left - part.len());
                    return Ok(Some(part));
                }
                Rest::Chunk(0) if self.buffer.len() >= LINE_BREAK => {
                    self.buffer.advance(LINE_BREAK);
                    self.rest = Rest::ChunkSize;
                }
                Rest::ChunkSize => match httparse::parse_chunk_size(&self.buffer).map_err(|_| malformed("chunk"))? {
                    httparse::Status::Complete((length, 0)) if self.buffer.len() >= length + LINE_BREAK => {
                        self.buffer.advance(length + LINE_BREAK);
                        self.rest = Rest::Length(0);
                    }
                    httparse::Status::Complete((length, size @ 1..)) => {
                        self.buffer.advance(length);
                        self.rest = Rest::Chunk(size as usize);
                    }
                    _ => self.receive().await?,
                },
                _ => self.receive().await?,
            }
        }
    }

    /// Reads the body of `response`.
    pub(super) async fn read_body(&mut self, response: Response) -> io::Result<Response> {
        let mut body = Vec::new();
        while let Some(part) = self.read_part().await? {
            body.extend_from_slice(&part);
        }
        Ok(Response { body: body.into(), ..response })
    }

    /// Sends a request, and reads its response.
    pub(super) async fn exchange(&mut self, request: &Request) -> io::Result<Response> {
        // An agent may refuse a request before it has read the whole body.
        let sent = self.send(request).await;
        let head = self.read_head().await.or_else(|error| sent.and(Err(error)))?;
        self.read_body(head).await
    }
}
