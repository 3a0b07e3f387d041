//! The TLS handshake for connections to the HTTPS port.

use std::sync::Arc;
use std::time::Duration;

use lictor_http::listener::{BoxedStream, Handshake, Secured};
use lictor_runtime::tls::{self, Acceptor};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

/// The timeout for the first byte of a connection.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(10);

/// The response to a plaintext request, in the wording of Go's HTTP server.
const PLAIN_TEXT: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// Returns a handshake function that secures connections with `acceptor`.
pub(crate) fn handshake(acceptor: Acceptor) -> Handshake {
    Arc::new(move |stream| Box::pin(secure(acceptor.clone(), stream)))
}

async fn secure(acceptor: Acceptor, stream: BoxedStream) -> Secured {
    // The buffer holds only the first byte. All later reads are larger, and bypass it.
    let mut stream = BufReader::with_capacity(1, stream);
    match timeout(FIRST_BYTE_TIMEOUT, stream.fill_buf()).await {
        Ok(Ok([tls::HELLO])) => {}
        Ok(Ok([_])) => {
            // Ignore a write error, because the client may have disconnected.
            let _ = stream.write_all(PLAIN_TEXT).await;
            tls::close_after_refusal(stream).await;
            return Err("the client did not use TLS, which this port requires".to_owned());
        }
        // A port scan or a TCP health check sends no data, so this is not an error.
        _ => return Ok(None),
    }
    Ok(Some(Box::new(acceptor.accept(stream).await?)))
}
