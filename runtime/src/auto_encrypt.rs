//! The network connections of `auto_encrypt`. The logic is in [`lictor_core::auto_encrypt`].
//!
//! A client agent connects to a server's port, sends the byte [`ENTRANCE`], and starts TLS without a client
//! certificate. Each side then sends one length-prefixed message. Data on such a connection is never interpreted as a
//! message between agents.

mod client;
mod server;

use std::io;
use std::time::Duration;

use lictor_core::auto_encrypt::MAX_MESSAGE_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

pub(crate) use client::keep_certified;
pub(crate) use server::Issuer;

/// The first byte of a connection that requests a certificate.
pub(crate) const ENTRANCE: u8 = b'E';

/// The timeout for a whole exchange.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The label for the TLS keying material exporter. Client and server export the same secret from their TLS session.
/// That secret is an input to the client's proof that it holds a gossip key.
const KEY_PROOF_LABEL: &[u8] = b"EXPORTER-lictor-auto-encrypt";

async fn write_message(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
    stream.flush().await
}

async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = u64::from(stream.read_u32().await?);
    if length > MAX_MESSAGE_BYTES as u64 {
        return Err(io::Error::other(format!(
            "the other agent's message exceeds the limit of {MAX_MESSAGE_BYTES} bytes"
        )));
    }
    let mut message = Vec::new();
    stream.take(length).read_to_end(&mut message).await?;
    Ok(message)
}
