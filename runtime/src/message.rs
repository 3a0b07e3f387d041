//! Length-prefixed messages, for the connections on which an agent obtains a certificate.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

pub(crate) async fn write_message(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
    stream.flush().await
}

/// Reads a message of at most `limit` bytes. The buffer grows only as data arrives.
pub(crate) async fn read_message(stream: &mut (impl AsyncRead + Unpin), limit: usize) -> io::Result<Vec<u8>> {
    let length = u64::from(stream.read_u32().await?);
    if length > limit as u64 {
        return Err(io::Error::other(format!("the other agent's message exceeds the limit of {limit} bytes")));
    }
    let mut message = Vec::new();
    stream.take(length).read_to_end(&mut message).await?;
    Ok(message)
}
