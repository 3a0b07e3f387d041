//! A minimal HTTP client that sends exact bytes, and a helper that starts the server under test.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use lictor_core::api::{Call, Completion, Reply, Submission};
use lictor_http::{Hooks, Options};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The HTTP server under test, listening on a free port.
pub(crate) struct Server {
    address: SocketAddr,
    server: lictor_http::Server,
}

impl Server {
    pub(crate) fn start<F, Fut>(call: F) -> Self
    where
        F: Fn(Call) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Reply> + Send + 'static,
    {
        Self::start_with(&Options::default(), call)
    }

    pub(crate) fn start_with<F, Fut>(options: &Options, call: F) -> Self
    where
        F: Fn(Call) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Reply> + Send + 'static,
    {
        Self::start_hooked(options, Hooks::default(), call)
    }

    pub(crate) fn start_hooked<F, Fut>(options: &Options, hooks: Hooks, call: F) -> Self
    where
        F: Fn(Call) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Reply> + Send + 'static,
    {
        let listener = lictor_http::listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let call = move |submission: Submission| call(submission.call).map(Completion::from);
        Self { address, server: lictor_http::Server::start(vec![listener], options, hooks, call) }
    }

    /// Opens a connection.
    pub(crate) fn client(&self) -> Client {
        let stream = std::net::TcpStream::connect(self.address).unwrap();
        stream.set_nonblocking(true).unwrap();
        Client { stream: TcpStream::from_std(stream).unwrap(), unread: Vec::new() }
    }

    pub(crate) async fn drain(&mut self) {
        self.server.drain(TIMEOUT).await;
    }

    pub(crate) async fn shutdown(self, grace: Duration) {
        self.server.shutdown(grace).await;
    }
}

pub(crate) struct Client {
    stream: TcpStream,
    unread: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().skip(1).filter_map(|line| line.split_once(": "));
        headers.find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

impl Client {
    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        timeout(TIMEOUT, self.stream.write_all(bytes)).await.unwrap().unwrap();
    }

    pub(crate) async fn finish_writing(&mut self) {
        self.stream.shutdown().await.unwrap();
    }

    /// Closes the connection with a reset, which the server cannot take for a half-close.
    pub(crate) fn reset(self) {
        self.stream.set_zero_linger().unwrap();
    }

    pub(crate) async fn send(&mut self, request: &[u8]) -> Answer {
        self.write(request).await;
        self.read().await.expect("the connection was closed without an answer")
    }

    pub(crate) async fn request(&mut self, method: &str, target: &str, body: &[u8]) -> Answer {
        let head = format!("{method} {target} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", body.len());
        self.write(&[head.as_bytes(), body].concat()).await;
        if method == "HEAD" {
            let (status, head) = self.read_head().await.unwrap();
            return Answer { status, head, body: Vec::new() };
        }
        self.read().await.expect("the connection was closed without an answer")
    }

    pub(crate) async fn get(&mut self, target: &str) -> Answer {
        self.request("GET", target, b"").await
    }

    /// Reads the status code and headers of the next response. Returns `None` if the connection was closed.
    pub(crate) async fn read_head(&mut self) -> Option<(u16, String)> {
        loop {
            if let Some(end) = self.unread.windows(4).position(|w| w == b"\r\n\r\n") {
                let head: Vec<u8> = self.unread.drain(..end + 4).collect();
                let head = String::from_utf8(head).unwrap();
                return Some((head[9..12].parse().unwrap(), head));
            }
            self.fill().await?;
        }
    }

    /// Reads the next response. Returns `None` if the connection was closed.
    pub(crate) async fn read(&mut self) -> Option<Answer> {
        let (status, head) = self.read_head().await?;
        let mut answer = Answer { status, head, body: Vec::new() };
        if answer.header("transfer-encoding") == Some("chunked") {
            answer.body = self.read_chunks().await?;
            return Some(answer);
        }
        let length: usize = answer.header("content-length").unwrap_or("0").parse().unwrap();
        while self.unread.len() < length {
            self.fill().await?;
        }
        answer.body = self.unread.drain(..length).collect();
        Some(answer)
    }

    /// Reads a chunked body. Returns `None` if the connection was closed before the end of the body.
    async fn read_chunks(&mut self) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            match self.read_chunk().await? {
                last if last.is_empty() => return Some(body),
                chunk => body.extend(chunk),
            }
        }
    }

    /// Reads the next chunk, which is empty at the end of the body. Returns `None` if the connection was closed.
    pub(crate) async fn read_chunk(&mut self) -> Option<Vec<u8>> {
        let line = loop {
            match self.unread.windows(2).position(|w| w == b"\r\n") {
                Some(end) => break self.unread.drain(..end + 2).collect::<Vec<u8>>(),
                None => self.fill().await?,
            }
        };
        let length = usize::from_str_radix(std::str::from_utf8(&line).unwrap().trim(), 16).unwrap();
        while self.unread.len() < length + 2 {
            self.fill().await?;
        }
        Some(self.unread.drain(..length + 2).take(length).collect())
    }

    /// Waits for data, discards it and returns its length. Returns `None` if the connection was closed.
    pub(crate) async fn read_some(&mut self) -> Option<usize> {
        self.fill().await?;
        Some(std::mem::take(&mut self.unread).len())
    }

    /// Returns `true` if no data arrives within `span`.
    pub(crate) async fn is_silent(&mut self, span: Duration) -> bool {
        timeout(span, self.fill()).await.is_err()
    }

    /// Shuts down the write half of the connection.
    pub(crate) async fn close_half(&mut self) {
        self.stream.shutdown().await.expect("the connection is open");
    }

    async fn fill(&mut self) -> Option<()> {
        let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.unread)).await.expect("no answer in time");
        matches!(read, Ok(1..)).then_some(())
    }
}

/// Polls `condition` until it holds. Panics after `TIMEOUT`.
pub(crate) async fn until(mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for the condition");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
