//! The keys of an identity provider. They are Ed25519 keys, because Ed25519 signing needs no randomness.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::Value;

/// A wall-clock time, in seconds, that no simulated clock reaches.
pub const FAR_FUTURE: u64 = 20_000_000_000;

/// The bytes that precede the key in the DER encoding of an Ed25519 `SubjectPublicKeyInfo`.
const KEY_INFO_PREFIX: [u8; 12] = [0x30, 0x2A, 0x30, 0x05, 0x06, 0x03, 0x2B, 0x65, 0x70, 0x03, 0x21, 0x00];

/// Returns the key with this number.
pub fn key(number: u64) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&number.to_be_bytes().repeat(4)).expect("any 32 bytes should be a valid seed")
}

/// Returns the public part of a key in PEM format.
pub fn pem(number: u64) -> String {
    let der = STANDARD.encode([&KEY_INFO_PREFIX[..], key(number).public_key().as_ref()].concat());
    format!("-----BEGIN PUBLIC KEY-----\n{der}\n-----END PUBLIC KEY-----\n")
}

/// Encodes the header or the payload of a JWT.
pub fn encode(part: &Value) -> String {
    URL_SAFE_NO_PAD.encode(part.to_string())
}
