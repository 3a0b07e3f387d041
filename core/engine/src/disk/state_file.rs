//! The format of state files. An agent uses these small files for all persistent state other than the log. A state file
//! is always written as a whole.
//!
//! | bytes | meaning |
//! |---|---|
//! | 0–3 | the letters `LCTK` |
//! | 4–5 | the format version, little endian |
//! | 6–7 | zero |
//! | 8–11 | the CRC-32C of the rest of the file, little endian |
//! | 12– | the value, encoded with [`wire`] |

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::peers::wire;

/// The directory of the state files.
pub const FOLDER: &str = "agent/";

/// The file that marks a data directory as imported from Consul.
pub(crate) const IMPORTED: &str = "agent/imported";

/// The suffix of a state file that is still being written.
pub const UNFINISHED: &str = ".new";

/// The maximum size of a state file that an agent reads, in bytes.
pub const MAX_BYTES: u64 = 64 << 20;

const MAGIC: [u8; 4] = *b"LCTK";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 12;

/// The reason why a state file is unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The magic bytes are missing.
    #[error("the file is not a Lictor state file")]
    Magic,
    /// The file has an unsupported format version, such as one from a newer release.
    #[error("the file has format version {0}, but this agent reads version {VERSION}")]
    Version(u16),
    /// The checksum does not match, or the value cannot be decoded.
    #[error("the file is damaged")]
    Damaged,
}

/// Encodes `value` as the content of a state file.
#[must_use]
pub fn seal<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    wire::encode_into(value, &mut bytes);
    let checksum = crc32c::crc32c(&bytes[HEADER_BYTES..]);
    bytes[0..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&VERSION.to_le_bytes());
    bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Decodes the content of a state file.
///
/// # Errors
/// Fails if the data is not a state file, has an unsupported version, or is corrupt.
pub fn open<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    let (header, value) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(Unreadable::Magic)?;
    if header[0..4] != MAGIC {
        return Err(Unreadable::Magic);
    }
    let version = u16::from_le_bytes([header[4], header[5]]);
    if version != VERSION {
        return Err(Unreadable::Version(version));
    }
    let expected = u32::from_le_bytes([header[8], header[9], header[10], header[11]]);
    if crc32c::crc32c(value) != expected {
        return Err(Unreadable::Damaged);
    }
    wire::decode(value).map_err(|_| Unreadable::Damaged)
}

/// Asserts that the encoding of `T` is compatible with released agents. `samples` is the content of the type's file in
/// `samples/state-1`.
#[cfg(test)]
pub(crate) fn assert_same<T>(samples: &str)
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    let values = lictor_samples::each_variant::<T>();
    let encoded = values.iter().map(|(name, value)| (format!("{name}:"), seal(value)));
    lictor_samples::assert_same("version 1 of this state file", samples, encoded);
    for ((_, value), (name, bytes)) in values.into_iter().zip(lictor_samples::read(samples)) {
        assert_eq!(open(&bytes), Ok(value), "{name}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_round_trips_and_damage_is_detected() {
        let bytes = seal(&("a".to_owned(), 7_u64));
        assert_eq!(open::<(String, u64)>(&bytes), Ok(("a".to_owned(), 7)));
        for at in (0..6).chain(8..bytes.len()) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x10;
            assert!(open::<(String, u64)>(&damaged).is_err(), "byte {at}");
        }
        for cut in 0..bytes.len() {
            assert!(open::<(String, u64)>(&bytes[..cut]).is_err(), "cut to {cut}");
        }
        let mut newer = bytes;
        newer[4] = 9;
        assert_eq!(open::<(String, u64)>(&newer), Err(Unreadable::Version(9)));
    }
}
