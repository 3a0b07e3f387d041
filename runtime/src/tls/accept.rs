//! Accepts TLS connections. A refused connection is closed gracefully, which gives the client time to read the reason.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::explain;

/// The first byte of a TLS alert record.
pub(crate) const ALERT: u8 = 0x15;

/// The timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to keep reading from a refused client before closing the connection.
const LINGER: Duration = Duration::from_secs(1);

/// A TLS acceptor whose configuration can be replaced without affecting open connections. Clones share the
/// configuration.
#[derive(Clone, Debug)]
pub struct Acceptor(Arc<ArcSwap<ServerConfig>>);

impl Acceptor {
    /// Creates an acceptor that uses `config`.
    #[must_use]
    pub fn new(config: Arc<ServerConfig>) -> Self {
        Self(Arc::new(ArcSwap::new(config)))
    }

    /// Replaces the configuration for new connections.
    pub fn replace(&self, config: Arc<ServerConfig>) {
        self.0.store(config);
    }

    /// Performs the TLS handshake with a client. A refused client receives an alert with the reason.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails or times out. The error text is meant to be embedded in a log message.
    pub async fn accept<S>(&self, stream: S) -> Result<TlsStream<S>, String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        accept(self.0.load_full().into(), stream).await
    }
}

/// Performs the TLS handshake with a client. The error text is meant to be embedded in a log message.
pub(crate) async fn accept<S>(acceptor: TlsAcceptor, stream: S) -> Result<TlsStream<S>, String>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream).into_fallible()).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err((error, stream))) => {
            close_after_refusal(stream).await;
            Err(explain(&error).unwrap_or_else(|| format!("the TLS handshake failed: {error}")))
        }
        Err(_) => Err(format!("the TLS handshake timed out after {HANDSHAKE_TIMEOUT:?}")),
    }
}

/// Closes a refused connection, once the reason for the refusal has been sent. Drains incoming data first, because
/// closing a socket with unread bytes resets the connection. After a reset, the client might never see the reason.
pub async fn close_after_refusal(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drain = async {
        stream.shutdown().await?;
        let mut rest = [0; 1024];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    // The connection is closed whether or not draining succeeds.
    let _ = timeout(LINGER, drain).await;
}

/// Notifies another agent that its messages are refused, then closes the connection. The notification is encoded as a
/// fatal TLS `insufficient_security` alert, which is valid on an unencrypted connection.
pub(crate) async fn refuse(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    // Ignore errors, because the peer may have disconnected.
    let _ = stream.write_all(&[ALERT, 3, 3, 0, 2, 2, 71]).await;
    close_after_refusal(stream).await;
}
