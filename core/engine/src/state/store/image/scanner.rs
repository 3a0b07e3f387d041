//! Reads the [`Provenance`] of an image without building its store.

use super::Damaged;
use super::frame::Header;
use super::row::Row;
use crate::protocol::Protocol;
use crate::state::store::Provenance;

/// A reader that keeps one chunk and the node IDs in memory. It verifies the checksums, but not the rows' consistency.
#[derive(Debug, Default)]
pub struct Scanner {
    buffer: Vec<u8>,
    chunks: u32,
    protocol: Option<Protocol>,
    found: Provenance,
}

impl Scanner {
    /// Reads the next bytes of the image. The input may be split at any offset.
    ///
    /// # Errors
    /// Fails if a chunk is corrupt.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), Damaged> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);

        let mut start = 0;
        while let Some(header) = Header::read(&buffer[start..], self.chunks)?
            && let Some(chunk) = buffer.get(start..start + header.piece_bytes())
        {
            let (mut rows, _) = header.open(chunk, self.chunks)?;
            while !rows.is_empty() {
                let row = Row::decode(header.protocol, &mut rows);
                self.add(row.map_err(|_| Damaged::Row { piece: self.chunks, reason: "a row is malformed" })?);
            }
            self.protocol = Some(header.protocol);
            self.chunks = self.chunks.checked_add(1).ok_or(Damaged::TooMany)?;
            start += chunk.len();
        }

        buffer.drain(..start);
        self.buffer = buffer;
        Ok(())
    }

    fn add(&mut self, row: Row<'_>) {
        match row {
            Row::Meta { meta } => self.found = Provenance::from_meta(meta),
            Row::Entry { .. } | Row::Session { .. } | Row::Query { .. } => self.found.has_data = true,
            Row::Token { token } => self.found.add_token(&token),
            Row::Node { node } => self.found.add_node(&node.id),
            Row::Ancestors { ids } => self.found.ancestors = ids,
            _ => {}
        }
    }

    /// Returns the image's protocol version once the first chunk has been read. That chunk also holds the origin.
    #[must_use]
    pub const fn protocol(&self) -> Option<Protocol> {
        self.protocol
    }

    /// Returns the facts in the chunks read so far.
    #[must_use]
    pub fn finish(self) -> Provenance {
        self.found
    }
}
