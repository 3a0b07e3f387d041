//! Gossip encryption keys as text, and the files that hold them.
//!
//! | file | |
//! |---|---|
//! | `serf/local.keyring` | the keys of the datacenter's pool, the primary one first |
//! | `serf/remote.keyring` | the same keys, for the pool of all datacenters' servers; on servers only |
//!
//! Both are a JSON list of keys in base64, as Consul writes them. They belong to the operator as much as to the agent:
//! whoever has lost all other copies of a key finds it there.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::gossip::{Key, KeyError, Keyring};

/// The directory of the keyrings.
pub const FOLDER: &str = "serf/";
/// The keyring of the datacenter's pool.
pub const LOCAL: &str = "serf/local.keyring";
/// The keyring of the pool of all datacenters' servers.
pub const REMOTE: &str = "serf/remote.keyring";

/// The reason why a text is no key, in Consul's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// It is no base64.
    #[error("illegal base64 data at input byte {at}")]
    Base64 {
        /// The position at which Go notices it.
        at: usize,
    },
    /// It does not have the size of a key.
    #[error(transparent)]
    Size(#[from] KeyError),
}

/// Reads a key: 16, 24 or 32 bytes in base64. Line ends do not count, wherever they stand, as for Go.
///
/// # Errors
/// If it is something else.
pub fn parse_key(text: &str) -> Result<Key, InvalidKey> {
    let (places, line): (Vec<usize>, Vec<u8>) =
        text.bytes().enumerate().filter(|(_, byte)| !matches!(byte, b'\r' | b'\n')).unzip();
    let bytes = STANDARD.decode(&line).map_err(|error| {
        let at = match error {
            base64::DecodeError::InvalidByte(at, _) => at,
            base64::DecodeError::InvalidLastSymbol { offset, .. } => offset,
            // The beginning of the incomplete group of four characters.
            _ => line.iter().rposition(|byte| *byte != b'=').map_or(0, |last| (last + 1) / 4 * 4),
        };
        InvalidKey::Base64 { at: places.get(at).copied().unwrap_or(text.len()) }
    })?;
    Ok(Key::new(&bytes)?)
}

/// Writes a key in base64.
#[must_use]
pub fn format_key(key: &Key) -> String {
    STANDARD.encode(key.as_bytes())
}

/// Encodes a keyring as the content of its file.
#[must_use]
pub fn encode(keyring: &Keyring) -> Vec<u8> {
    let keys: Vec<String> = keyring.keys().iter().map(format_key).collect();
    serde_json::to_vec_pretty(&keys).expect("a list of strings can be encoded as JSON")
}

/// Decodes the content of a keyring's file.
///
/// # Errors
/// Returns a sentence for the operator if it is no keyring. It contains no part of a key.
pub fn decode(bytes: &[u8]) -> Result<Keyring, String> {
    let keys: Vec<String> =
        serde_json::from_slice(bytes).map_err(|_| "the file is not a JSON list of base64-encoded keys".to_owned())?;
    let keys: Result<Vec<Key>, InvalidKey> = keys.iter().map(|text| parse_key(text)).collect();
    let keyring = keys.and_then(|keys| Ok(Keyring::new(keys)?));
    keyring.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_keys_are_refused_in_consuls_words() {
        let key = parse_key("pUqJrVyVRj5jsiYEkM/tFQ==");
        assert!(key.is_ok());
        for broken in ["pUqJrVyVRj5jsiYEkM/tFQ==\n", "pUqJrVyVRj5j\r\nsiYEkM/tFQ==\r\n"] {
            assert_eq!(parse_key(broken), key);
        }
        assert_eq!(parse_key("aa\naa!").unwrap_err().to_string(), "illegal base64 data at input byte 5");
        let why = |text| parse_key(text).unwrap_err().to_string();
        assert_eq!(why("bad"), "illegal base64 data at input byte 0");
        assert_eq!(why("short"), "illegal base64 data at input byte 4");
        assert_eq!(why("aaaa!"), "illegal base64 data at input byte 4");
        assert_eq!(why("YWJj"), "key size must be 16, 24 or 32 bytes");
        assert_eq!(why(""), "key size must be 16, 24 or 32 bytes");
    }

    #[test]
    fn file_is_that_of_consul() {
        let text = "[\n  \"pUqJrVyVRj5jsiYEkM/tFQ==\",\n  \"3lg9DxVfKNzI8O+IQ5Ek+Q==\"\n]";
        let keyring = decode(text.as_bytes()).unwrap();
        assert_eq!(format_key(keyring.primary()), "pUqJrVyVRj5jsiYEkM/tFQ==");
        assert_eq!(encode(&keyring), text.as_bytes());
        for wrong in ["", "{}", "[]", "[1]", "[\"secret\"]", "[\"YWJj\"]"] {
            let why = decode(wrong.as_bytes()).unwrap_err();
            assert!(!why.contains("secret"), "{why}");
        }
    }
}
