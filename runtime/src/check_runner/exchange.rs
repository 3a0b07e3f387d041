//! Performs a single HTTP/1.1 request on a dedicated connection, for HTTP and Docker checks.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::AbortHandle;

use crate::task_tracker::TaskTracker;

/// The maximum number of response headers. In practice, a response reaches the `HEAD_BYTES` limit first.
const HEADERS: usize = 4096;

/// The maximum combined size of a response's status line and headers.
const HEAD_BYTES: usize = 64 << 10;

/// A connection that carries one request and its response.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A response whose body has not been read yet. Dropping the response closes the connection.
pub(super) struct Answer {
    pub(super) response: Response<Incoming>,
    connection: AbortHandle,
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// A guard that aborts a connection's task when the guard is dropped. Removing the abort handle disarms the guard.
pub(super) struct Guard(pub(super) Option<AbortHandle>);

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(connection) = &self.0 {
            connection.abort();
        }
    }
}

/// Sends a request and waits for the response headers.
pub(super) async fn exchange(
    tasks: &TaskTracker,
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
) -> hyper::Result<Answer> {
    let (mut sender, connection) =
        http1::Builder::new().max_buf_size(HEAD_BYTES).max_headers(HEADERS).handshake(TokioIo::new(stream)).await?;
    // Queue the request first: hyper reports a connection's failure only to a request that is already waiting.
    let response = sender.send_request(request);
    let connection = tasks.spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!("a health check's connection failed: {error}");
        }
    });
    let mut guard = Guard(Some(connection.clone()));
    let response = response.await?;
    guard.0 = None;
    Ok(Answer { response, connection })
}

impl Answer {
    /// Passes each chunk of the body to `take`, until the body ends or `take` returns `false`.
    pub(super) async fn read(&mut self, mut take: impl FnMut(&[u8]) -> bool) -> hyper::Result<()> {
        while let Some(frame) = self.response.body_mut().frame().await {
            if let Ok(chunk) = frame?.into_data()
                && !take(&chunk)
            {
                break;
            }
        }
        Ok(())
    }

    /// Reads and returns up to `limit` bytes of the body.
    pub(super) async fn read_up_to(&mut self, limit: usize) -> hyper::Result<Vec<u8>> {
        let mut body = Vec::new();
        self.read(|chunk| {
            body.extend_from_slice(&chunk[..chunk.len().min(limit - body.len())]);
            body.len() < limit
        })
        .await?;
        Ok(body)
    }
}

/// Formats an error with its cause.
pub(super) fn with_cause(error: &hyper::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}
