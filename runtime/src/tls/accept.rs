//! Accepting TLS connections.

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

/// First byte of an alert.
pub(crate) const ALERT: u8 = 0x15;

/// Longest time for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest time for which a refused client may go on sending.
const LINGER: Duration = Duration::from_secs(1);

/// Acceptor whose certificate can be replaced while connections are open. Clones share it.
#[derive(Clone, Debug)]
pub struct Acceptor(Arc<ArcSwap<ServerConfig>>);

impl Acceptor {
    /// Returns an acceptor with this configuration.
    #[must_use]
    pub fn new(config: Arc<ServerConfig>) -> Self {
        Self(Arc::new(ArcSwap::new(config)))
    }

    /// Replaces the configuration for new connections.
    pub fn replace(&self, config: Arc<ServerConfig>) {
        self.0.store(config);
    }

    /// Performs the handshake with a client. A client that is refused learns the reason.
    ///
    /// # Errors
    /// If the handshake fails or takes too long. The error is a part of a sentence.
    pub async fn accept<S>(&self, stream: S) -> Result<TlsStream<S>, String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        accept(self.0.load_full().into(), stream).await
    }
}

/// Performs the handshake with a client. An error is a part of a sentence.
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

/// Closes a connection whose client was told why. What it still sends is read: if unread bytes were left, the system
/// would reset the connection, and the client might not see the reason.
pub async fn close_after_refusal(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drain = async {
        stream.shutdown().await?;
        let mut rest = [0; 1024];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    // The connection is closed in any case.
    let _ = timeout(LINGER, drain).await;
}

/// Closes a connection between agents after an alert, by which the sender learns that its messages are refused. Without
/// encryption, it is a fatal alert of TLS that means "insufficient security".
pub(crate) async fn refuse(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    // The peer may have gone.
    let _ = stream.write_all(&[ALERT, 3, 3, 0, 2, 2, 71]).await;
    close_after_refusal(stream).await;
}
