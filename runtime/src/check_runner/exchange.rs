//! One request and its response over HTTP/1.1, on a connection of their own.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::AbortHandle;

use crate::task_tracker::TaskTracker;

/// Most header fields of a response. The length of its head is the limit in practice.
const HEADERS: usize = 4096;

/// Longest head of a response.
const HEAD_BYTES: usize = 64 << 10;

/// Connection for one exchange.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Response whose body is still to come. Dropping it closes the connection.
pub(super) struct Answer {
    pub(super) response: Response<Incoming>,
    connection: AbortHandle,
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// Aborts a connection's task, unless a response has taken it over.
pub(super) struct Guard(pub(super) Option<AbortHandle>);

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(connection) = &self.0 {
            connection.abort();
        }
    }
}

/// Sends a request and waits for the head of its response.
pub(super) async fn exchange(
    tasks: &TaskTracker,
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
) -> hyper::Result<Answer> {
    let (mut sender, connection) =
        http1::Builder::new().max_buf_size(HEAD_BYTES).max_headers(HEADERS).handshake(TokioIo::new(stream)).await?;
    let connection = tasks.spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!("a health check's connection failed: {error}");
        }
    });
    let mut guard = Guard(Some(connection.clone()));
    let response = sender.send_request(request).await?;
    guard.0 = None;
    Ok(Answer { response, connection })
}

impl Answer {
    /// Passes the body on piece by piece, until `take` returns false.
    pub(super) async fn read(&mut self, mut take: impl FnMut(&[u8]) -> bool) -> hyper::Result<()> {
        while let Some(frame) = self.response.body_mut().frame().await {
            if let Ok(piece) = frame?.into_data()
                && !take(&piece)
            {
                break;
            }
        }
        Ok(())
    }

    /// Returns the beginning of the body, up to a limit.
    pub(super) async fn beginning(&mut self, limit: usize) -> hyper::Result<Vec<u8>> {
        let mut body = Vec::new();
        self.read(|piece| {
            body.extend_from_slice(&piece[..piece.len().min(limit - body.len())]);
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
