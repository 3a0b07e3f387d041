//! The binary codec for everything that agents send to each other or store on disk. Decoding enforces a size limit.
//! Malformed input causes an error, never a panic.
//!
//! bincode has been unmaintained since version 2.0.1. Only this module uses it, so that it is easy to replace.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum size of one encoded value. It must accommodate the largest append batch and the largest reply to a
/// forwarded read.
pub const MAX_BYTES: usize = 64 << 20;

/// The error returned when bytes are not a valid encoding of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the bytes cannot be decoded as the expected type")]
pub struct Invalid;

fn options() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<MAX_BYTES>()
}

/// Encodes a value.
///
/// # Panics
/// Panics if the value cannot be encoded, which never happens for Lictor's own types.
#[must_use]
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).expect("encoding an internal type cannot fail")
}

/// Encodes a value and appends it to `writer`. Returns the number of bytes written. See [`encode`].
///
/// # Panics
/// Panics if the value cannot be encoded, like [`encode`], or if the writer fails. In-memory writers never fail.
pub fn encode_into<T: Serialize>(value: &T, writer: &mut impl io::Write) -> usize {
    bincode::serde::encode_into_std_write(value, writer, bincode::config::standard())
        .expect("encoding an internal type cannot fail")
}

/// Returns the encoded size of a value in bytes, without allocating a buffer.
///
/// # Panics
/// Panics if the value cannot be encoded, like [`encode`].
#[must_use]
pub fn size<T: Serialize>(value: &T) -> usize {
    encode_into(value, &mut io::sink())
}

/// Decodes a value from the start of `bytes`. Returns the value and the number of bytes consumed.
///
/// # Errors
/// Fails if `bytes` does not start with a valid `T`.
pub fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), Invalid> {
    bincode::serde::decode_from_slice(bytes, options()).map_err(|_| Invalid)
}

/// Decodes a value that occupies all of `bytes`.
///
/// # Errors
/// Fails if `bytes` is not a valid `T`, or has trailing data.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Invalid> {
    match decode_prefix(bytes) {
        Ok((value, used)) if used == bytes.len() => Ok(value),
        _ => Err(Invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decode_accepts_exactly_one_value() {
        let value = (7_u64, "seven".to_owned(), vec![1_u8, 2, 3]);
        let bytes = encode(&value);
        assert_eq!(size(&value), bytes.len());
        assert_eq!(decode(&bytes), Ok(value.clone()));
        assert_eq!(decode::<(u64, String, Vec<u8>)>(&bytes[..bytes.len() - 1]), Err(Invalid));
        let longer = [bytes.as_slice(), &[0]].concat();
        assert_eq!(decode::<(u64, String, Vec<u8>)>(&longer), Err(Invalid));
        assert_eq!(decode_prefix(&longer), Ok((value, bytes.len())));
    }

    #[test]
    fn huge_length_prefix_does_not_allocate() {
        let mut bytes = encode(&u64::MAX);
        bytes.extend([0; 8]);
        assert_eq!(decode::<Vec<u64>>(&bytes), Err(Invalid));
    }
}
