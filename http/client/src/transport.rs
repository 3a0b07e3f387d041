//! The `Transport` trait, which is the client's only access to the network, the clock and the executor.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};

/// A boxed future that is `Send`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A boxed error that is `Send` and `Sync`.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An HTTP transport to one agent, together with a clock and an executor.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request and returns the response as soon as its headers have arrived.
    ///
    /// The URI has only a path and a query. The transport adds `Host` and the framing headers, and must not send a
    /// write twice. Dropping the future or the response body cancels the request.
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<http::Response<Body>, TransportError>>;

    /// Sends a request whose body may not fit in memory. The default implementation collects the body and calls
    /// [`send`](Self::send).
    fn upload(&self, request: http::Request<Body>) -> BoxFuture<'_, Result<http::Response<Body>, TransportError>> {
        Box::pin(async {
            let (head, body) = request.into_parts();
            let body = body.collect(usize::MAX).await.map_err(TransportError::rejected)?;
            self.send(http::Request::from_parts(head, body)).await
        })
    }

    /// Returns the time since an arbitrary, fixed origin. The time never decreases. It should include time
    /// during which the machine was suspended, or a lock holder notices the loss of its lock late.
    fn now(&self) -> Duration;

    /// Returns a future that completes once `duration` has passed.
    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()>;

    /// Runs a task in the background. A held lock uses one task to renew its session.
    fn spawn(&self, task: BoxFuture<'static, ()>);
}

/// The kind of a transport failure, which shows whether the agent may have received the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The agent could not be reached, and did not receive the request.
    Unreachable,
    /// The agent did not receive the request, and a retry will not help, for example because a certificate is not
    /// trusted.
    Rejected,
    /// The request was interrupted, and the agent may have received it.
    Interrupted,
}

/// An error from a transport. Its message is the message of the underlying cause.
#[derive(Debug)]
pub struct TransportError {
    failure: Failure,
    cause: BoxError,
}

impl TransportError {
    /// Creates an error of the kind [`Failure::Unreachable`].
    pub fn unreachable(cause: impl Into<BoxError>) -> Self {
        Self { failure: Failure::Unreachable, cause: cause.into() }
    }

    /// Creates an error of the kind [`Failure::Rejected`].
    pub fn rejected(cause: impl Into<BoxError>) -> Self {
        Self { failure: Failure::Rejected, cause: cause.into() }
    }

    /// Creates an error of the kind [`Failure::Interrupted`].
    pub fn interrupted(cause: impl Into<BoxError>) -> Self {
        Self { failure: Failure::Interrupted, cause: cause.into() }
    }

    /// Returns the kind of failure.
    #[must_use]
    pub const fn failure(&self) -> Failure {
        self.failure
    }

    /// Returns the cause, for downcasting.
    #[must_use]
    pub fn into_cause(self) -> BoxError {
        self.cause
    }
}

impl fmt::Display for TransportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(f)
    }
}

impl std::error::Error for TransportError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.cause.source()
    }
}

/// An HTTP body that is streamed in chunks. Use [`From<Bytes>`] for a body that is already in memory.
pub struct Body(Pin<Box<dyn Stream<Item = Result<Bytes, TransportError>> + Send>>);

impl Body {
    /// Creates a body from a stream of chunks.
    pub fn from_stream(chunks: impl Stream<Item = Result<Bytes, TransportError>> + Send + 'static) -> Self {
        Self(Box::pin(chunks.fuse()))
    }

    /// Returns the stream of chunks.
    pub fn into_stream(self) -> impl Stream<Item = Result<Bytes, TransportError>> + Send + Unpin {
        self.0
    }

    /// Returns the next chunk, or `None` at the end of the body.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, TransportError> {
        self.0.next().await.transpose()
    }

    /// Reads the whole body. Fails if it has more than `limit` bytes.
    pub async fn collect(mut self, limit: usize) -> Result<Bytes, TransportError> {
        let (mut chunks, mut length) = (Vec::new(), 0_usize);
        while let Some(chunk) = self.chunk().await? {
            length = length.saturating_add(chunk.len());
            if length > limit {
                return Err(TransportError::interrupted(format!("the body is larger than the limit of {limit} bytes")));
            }
            chunks.push(chunk);
        }
        Ok(if chunks.len() == 1 { chunks.remove(0) } else { chunks.concat().into() })
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self::from_stream(futures_util::stream::iter([Ok(bytes)]))
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Body").finish_non_exhaustive()
    }
}
