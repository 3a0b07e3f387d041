//! The header of a chunk. The [parent module](super) describes its layout.

use super::Damaged;
use crate::protocol::Protocol;

/// The size of a chunk's header.
pub const HEADER_BYTES: usize = 24;

/// The maximum size of a chunk's payload. A row is only slightly larger than the command that created it, and commands
/// are bounded by the size limit of [`wire`](crate::wire).
pub const MAX_PAYLOAD_BYTES: usize = (64 << 20) + (64 << 10);

/// The store image format version for the base protocol. If an image uses a later protocol, its format version is that
/// protocol's version number.
const VERSION: u32 = 1;

pub(crate) const MAGIC: [u8; 8] = *b"LICTORIM";

/// The fields of a header.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    /// The protocol version that was active when the image was made.
    pub(super) protocol: Protocol,
    number: u32,
    payload_bytes: u32,
    checksum: u32,
}

impl Header {
    /// Fills in the header of `piece`, which must already contain its payload, and returns the checksum.
    ///
    /// # Panics
    /// Panics if the payload is longer than 4 GiB.
    pub(super) fn seal(protocol: Protocol, number: u32, piece: &mut [u8]) -> u32 {
        let (header, payload) = piece.split_at_mut(HEADER_BYTES);
        let length = u32::try_from(payload.len()).expect("a chunk is smaller than 4 GiB");
        header[0..8].copy_from_slice(&MAGIC);
        header[8..12].copy_from_slice(&protocol.of_files(VERSION).to_le_bytes());
        header[12..16].copy_from_slice(&number.to_le_bytes());
        header[16..20].copy_from_slice(&length.to_le_bytes());
        let checksum = checksum(header, payload);
        header[20..24].copy_from_slice(&checksum.to_le_bytes());
        checksum
    }

    /// Parses a chunk's header. `number` is the expected chunk number. Returns `None` if `bytes` holds only the
    /// beginning of a header.
    pub(super) fn read(bytes: &[u8], number: u32) -> Result<Option<Self>, Damaged> {
        let letters = &bytes[..bytes.len().min(MAGIC.len())];
        if !MAGIC.starts_with(letters) {
            return Err(if number == 0 { Damaged::NotAnImage } else { Damaged::Header { piece: number } });
        }
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let field =
            |at: usize| u32::from_le_bytes(*header[at..].first_chunk().expect("the range is within the header"));
        let protocol = Protocol::from_files(field(8), VERSION).ok_or(Damaged::Version(field(8)))?;
        let header = Self { protocol, number: field(12), payload_bytes: field(16), checksum: field(20) };
        if header.payload_bytes as usize > MAX_PAYLOAD_BYTES {
            return Err(Damaged::TooLong { piece: number, bytes: header.payload_bytes });
        }
        Ok(Some(header))
    }

    /// Returns the size of the chunk, including its header.
    pub(super) const fn piece_bytes(self) -> usize {
        HEADER_BYTES + self.payload_bytes as usize
    }

    /// Verifies the checksum and number of a complete chunk, and returns its payload and checksum.
    pub(super) fn open(self, piece: &[u8], number: u32) -> Result<(&[u8], u32), Damaged> {
        let (header, payload) = piece.split_at(HEADER_BYTES);
        if checksum(header, payload) != self.checksum {
            return Err(Damaged::Checksum { piece: number });
        }
        if self.number != number {
            return Err(Damaged::Order { expected: number, found: self.number });
        }
        Ok((payload, self.checksum))
    }
}

fn checksum(header: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..20]), payload)
}
