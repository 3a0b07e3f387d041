//! The binary codec for everything that agents send to each other or store on disk. Decoding is bounded, and malformed
//! input is an error, never a panic.
//!
//! bincode is unmaintained since 2.0.1. Only this module uses it, so that it can be replaced.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The most bytes of one value: an append with the largest batch, or the answer to the largest read that is forwarded.
pub const MAX_BYTES: usize = 64 << 20;

/// The error for bytes that are not a value of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the bytes cannot be decoded as the expected type")]
pub struct Invalid;

fn options() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<MAX_BYTES>()
}

/// Encodes a value.
///
/// # Panics
/// If the value cannot be encoded, which is true of no value of these crates.
#[must_use]
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).expect("encoding an internal type cannot fail")
}

/// Encodes a value into a writer, behind what it already holds. Returns the number of bytes. See [`encode`].
///
/// # Panics
/// As [`encode`] does, and if the writer fails, which memory does not.
pub fn encode_into<T: Serialize>(value: &T, writer: &mut impl io::Write) -> usize {
    bincode::serde::encode_into_std_write(value, writer, bincode::config::standard())
        .expect("encoding an internal type cannot fail")
}

/// Returns the number of bytes of an encoded value, without encoding it.
///
/// # Panics
/// As [`encode`] does.
#[must_use]
pub fn size<T: Serialize>(value: &T) -> usize {
    encode_into(value, &mut io::sink())
}

/// Decodes the value that `bytes` begins with. Returns it with the number of bytes that it took.
///
/// # Errors
/// If the bytes do not begin with such a value.
pub fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), Invalid> {
    bincode::serde::decode_from_slice(bytes, options()).map_err(|_| Invalid)
}

/// Decodes a value that fills `bytes` exactly.
///
/// # Errors
/// If the bytes are not such a value, or more follow it.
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
    fn announced_length_reserves_no_memory() {
        let mut bytes = encode(&u64::MAX);
        bytes.extend([0; 8]);
        assert_eq!(decode::<Vec<u64>>(&bytes), Err(Invalid));
    }
}
