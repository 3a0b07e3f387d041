//! Encryption keys, and the keyring of keys that a member accepts.
//!
//! A key has 16, 24 or 32 bytes, for AES-128, AES-192 or AES-256. The first key of a [`Keyring`] is the primary key,
//! which encrypts outgoing packets. Incoming packets may be encrypted with any key in the ring. This allows rotation
//! without downtime: every member installs the new key, then every member makes it primary, and then every member
//! removes the old key.

use std::fmt;

use aes_gcm::aead::AeadInOut;
use aes_gcm::aead::consts::U12;
use aes_gcm::aes::Aes192;
use aes_gcm::{Aes128Gcm, Aes256Gcm, AesGcm, KeyInit, Nonce, Tag};

/// The size of a nonce in bytes.
pub const NONCE_BYTES: usize = 12;
/// The size of an authentication tag in bytes.
pub const TAG_BYTES: usize = 16;
/// The maximum number of keys in a ring. Decrypting a packet may try every key, and all keys must fit in one datagram.
pub const MAX_KEYS: usize = 16;

/// The error returned for an invalid key or keyring change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is not 16, 24 or 32 bytes long.
    #[error("key size must be 16, 24 or 32 bytes")]
    Size,
    /// The requested primary key is not in the keyring.
    #[error("Requested key is not in the keyring")]
    NotInstalled,
    /// The key to remove is the primary key.
    #[error("Removing the primary key is not allowed")]
    Primary,
    /// The keyring is full.
    #[error("the keyring already has the maximum of {MAX_KEYS} keys: remove one first")]
    Full,
    /// The keyring would have no keys.
    #[error("a keyring needs at least one key")]
    Empty,
}

/// An encryption key. Its bytes are never printed.
#[derive(Clone)]
pub struct Key {
    bytes: Vec<u8>,
    cipher: Cipher,
}

/// The cipher with the expanded key.
#[derive(Clone)]
enum Cipher {
    Aes128(Box<Aes128Gcm>),
    Aes192(Box<AesGcm<Aes192, U12>>),
    Aes256(Box<Aes256Gcm>),
}

/// Binds `$cipher` to the key's AES cipher, and evaluates `$run`. Works for all three key sizes.
macro_rules! with_cipher {
    ($key:expr, $cipher:ident => $run:expr) => {
        match &$key.cipher {
            Cipher::Aes128($cipher) => $run,
            Cipher::Aes192($cipher) => $run,
            Cipher::Aes256($cipher) => $run,
        }
    };
}

impl Key {
    /// Creates a key from 16, 24 or 32 bytes.
    ///
    /// # Errors
    /// Fails if `bytes` has any other length.
    pub fn new(bytes: &[u8]) -> Result<Self, KeyError> {
        let cipher = match bytes.len() {
            16 => Aes128Gcm::new_from_slice(bytes).map(Box::new).map(Cipher::Aes128),
            24 => AesGcm::new_from_slice(bytes).map(Box::new).map(Cipher::Aes192),
            32 => Aes256Gcm::new_from_slice(bytes).map(Box::new).map(Cipher::Aes256),
            _ => return Err(KeyError::Size),
        };
        Ok(Self { bytes: bytes.to_vec(), cipher: cipher.map_err(|_| KeyError::Size)? })
    }

    /// Returns the bytes of the key.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Encrypts `text` in place, and returns the authentication tag. The tag covers both `text` and `context`.
    pub(crate) fn encrypt(&self, nonce: [u8; NONCE_BYTES], context: &[u8], text: &mut [u8]) -> [u8; TAG_BYTES] {
        let nonce = Nonce::from(nonce);
        let tag = with_cipher!(self, cipher => cipher.encrypt_inout_detached(&nonce, context, text.into()));
        // The cipher's limit is 64 GiB.
        tag.expect("a packet is smaller than the cipher's limit for one nonce").into()
    }

    /// Decrypts `text` in place. Returns `false` and leaves `text` unchanged if it was not encrypted with this key and
    /// `context`.
    fn decrypt(&self, nonce: [u8; NONCE_BYTES], context: &[u8], text: &mut [u8], tag: [u8; TAG_BYTES]) -> bool {
        let (nonce, tag) = (Nonce::from(nonce), Tag::from(tag));
        with_cipher!(self, cipher => cipher.decrypt_inout_detached(&nonce, context, text.into(), &tag)).is_ok()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({} bytes)", self.bytes.len())
    }
}

/// The keys that a member accepts. The first key is the primary key, which encrypts outgoing packets.
///
/// Invariants: there are 1 to [`MAX_KEYS`] keys, and no two are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyring {
    keys: Vec<Key>,
}

impl Keyring {
    /// Creates a keyring whose primary key is the first of `keys`. Duplicates are dropped.
    ///
    /// # Errors
    /// Fails if there are no keys, or more than `MAX_KEYS`.
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Result<Self, KeyError> {
        let mut ring = Self { keys: Vec::new() };
        for key in keys {
            ring.install(key)?;
        }
        if ring.keys.is_empty() { Err(KeyError::Empty) } else { Ok(ring) }
    }

    /// Returns all keys, starting with the primary key.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Returns the primary key, which encrypts outgoing packets.
    #[must_use]
    pub fn primary(&self) -> &Key {
        &self.keys[0]
    }

    fn position(&self, key: &Key) -> Option<usize> {
        self.keys.iter().position(|known| known == key)
    }

    /// Adds a key. Returns `false` if it was already installed.
    ///
    /// # Errors
    /// Fails if the keyring is full.
    pub fn install(&mut self, key: Key) -> Result<bool, KeyError> {
        if self.position(&key).is_some() {
            return Ok(false);
        }
        if self.keys.len() == MAX_KEYS {
            return Err(KeyError::Full);
        }
        self.keys.push(key);
        Ok(true)
    }

    /// Makes an installed key the primary key. Returns `false` if it was already primary.
    ///
    /// # Errors
    /// Fails if the key is not installed.
    pub fn make_primary(&mut self, key: &Key) -> Result<bool, KeyError> {
        let at = self.position(key).ok_or(KeyError::NotInstalled)?;
        self.keys[..=at].rotate_right(1);
        Ok(at > 0)
    }

    /// Removes a key. Returns `false` if it was not installed.
    ///
    /// # Errors
    /// Fails if the key is the primary key.
    pub fn remove(&mut self, key: &Key) -> Result<bool, KeyError> {
        match self.position(key) {
            Some(0) => Err(KeyError::Primary),
            Some(at) => {
                self.keys.remove(at);
                Ok(true)
            }
            None => Ok(false),
        }
    }

    /// Decrypts `text` in place, trying each key in turn. Returns whether any key succeeded.
    pub(crate) fn decrypt(
        &self,
        nonce: [u8; NONCE_BYTES],
        context: &[u8],
        text: &mut [u8],
        tag: [u8; TAG_BYTES],
    ) -> bool {
        self.keys.iter().any(|key| key.decrypt(nonce, context, text, tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u8) -> Key {
        Key::new(&[n; 16]).unwrap()
    }

    #[test]
    fn only_aes_key_sizes_are_accepted() {
        for size in 0..40 {
            assert_eq!(Key::new(&vec![7; size]).is_ok(), [16, 24, 32].contains(&size), "{size}");
        }
        assert_eq!(format!("{:?}", key(7)), "Key(16 bytes)");
    }

    #[test]
    fn ring_keeps_a_primary_key() {
        assert_eq!(Keyring::new([]), Err(KeyError::Empty));
        let mut ring = Keyring::new([key(1), key(1)]).unwrap();
        assert_eq!(ring.keys(), [key(1)]);
        assert_eq!(ring.make_primary(&key(2)), Err(KeyError::NotInstalled));
        assert_eq!((ring.install(key(2)), ring.install(key(3)), ring.install(key(2))), (Ok(true), Ok(true), Ok(false)));
        assert_eq!(ring.remove(&key(1)), Err(KeyError::Primary));
        assert_eq!((ring.make_primary(&key(3)), ring.make_primary(&key(3))), (Ok(true), Ok(false)));
        assert_eq!(ring.keys(), [key(3), key(1), key(2)]);
        assert_eq!((ring.remove(&key(1)), ring.remove(&key(1))), (Ok(true), Ok(false)));
        for n in 10..24 {
            assert_eq!(ring.install(key(n)), Ok(true));
        }
        assert_eq!((ring.keys().len(), ring.install(key(99))), (MAX_KEYS, Err(KeyError::Full)));
    }

    #[test]
    fn decryption_requires_the_same_key_nonce_and_context() {
        for size in [16, 24, 32] {
            let ring = Keyring::new([key(1), Key::new(&vec![9; size]).unwrap()]).unwrap();
            let mut text = *b"who is there";
            let tag = ring.keys()[1].encrypt([3; 12], b"lan", &mut text);
            assert_ne!(text, *b"who is there");
            let opens = |ring: &Keyring, nonce, context: &[u8], tag| {
                let mut text = text;
                ring.decrypt(nonce, context, &mut text, tag).then_some(text)
            };
            assert_eq!(opens(&ring, [3; 12], b"lan", tag), Some(*b"who is there"));
            assert_eq!(opens(&ring, [4; 12], b"lan", tag), None);
            assert_eq!(opens(&ring, [3; 12], b"wan", tag), None);
            assert_eq!(opens(&ring, [3; 12], b"lan", [0; 16]), None);
            assert_eq!(opens(&Keyring::new([key(1)]).unwrap(), [3; 12], b"lan", tag), None);
        }
    }
}
