//! The text format of gossip encryption keys, and the keyring files that store them.
//!
//! | file | contents |
//! |---|---|
//! | `serf/local.keyring` | the keys of the LAN pool, primary key first |
//! | `serf/remote.keyring` | the same keys for the WAN pool, on servers only |
//!
//! Each file is a JSON list of base64-encoded keys, as in Consul. The format is readable on purpose, so that an
//! operator can recover a lost key from the file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::gossip::{Key, KeyError, Keyring};

/// The directory of the keyring files.
pub const FOLDER: &str = "serf/";
/// The keyring file of the LAN pool.
pub const LOCAL: &str = "serf/local.keyring";
/// The keyring file of the WAN pool.
pub const REMOTE: &str = "serf/remote.keyring";

/// Returns the keyring files of the LAN and WAN pools. In an imported data directory, [`FOLDER`] belongs to Consul.
pub(crate) const fn files(is_imported: bool) -> &'static [&'static str; 2] {
    if is_imported { &["agent/local.keyring", "agent/remote.keyring"] } else { &[LOCAL, REMOTE] }
}

/// The reason why a string is not a valid key. The messages match Consul's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// The string is not valid base64.
    #[error("illegal base64 data at input byte {at}")]
    Base64 {
        /// The byte offset that Go's decoder reports for this error.
        at: usize,
    },
    /// The decoded key has an invalid length.
    #[error(transparent)]
    Size(#[from] KeyError),
}

/// Parses a base64-encoded key of 16, 24 or 32 bytes. As in Go, line breaks are ignored anywhere in the input.
///
/// # Errors
/// Fails if the text is not valid base64 or the key has an invalid length.
pub fn parse_key(text: &str) -> Result<Key, InvalidKey> {
    let (places, line): (Vec<usize>, Vec<u8>) =
        text.bytes().enumerate().filter(|(_, byte)| !matches!(byte, b'\r' | b'\n')).unzip();
    let bytes = STANDARD.decode(&line).map_err(|error| {
        let at = match error {
            base64::DecodeError::InvalidByte(at, _) => at,
            base64::DecodeError::InvalidLastSymbol { offset, .. } => offset,
            // Report the start of the incomplete group of four characters.
            _ => line.iter().rposition(|byte| *byte != b'=').map_or(0, |last| (last + 1) / 4 * 4),
        };
        InvalidKey::Base64 { at: places.get(at).copied().unwrap_or(text.len()) }
    })?;
    Ok(Key::new(&bytes)?)
}

/// Encodes a key as base64.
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

/// Decodes the contents of a keyring file.
///
/// # Errors
/// Returns a message for the operator if the file is not a valid keyring. The message never includes any part of a key.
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
    fn invalid_keys_are_rejected_with_consuls_messages() {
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
    fn file_format_matches_consul() {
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
