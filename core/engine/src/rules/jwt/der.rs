//! Extraction of public keys from DER, the binary encoding inside PEM keys and certificates.
//!
//! The reader follows one fixed path through each structure and never recurses.

use super::signature::{PublicKey, UNSUPPORTED_P521, UNSUPPORTED_TYPE};

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OBJECT_IDENTIFIER: u8 = 0x06;
const SEQUENCE: u8 = 0x30;
const CERTIFICATE_VERSION: u8 = 0xA0;

const RSA: &[u8] = &[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 0x01, 0x01, 0x01];
const ELLIPTIC_CURVE: &[u8] = &[0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x02, 0x01];
const ED25519: &[u8] = &[0x2B, 0x65, 0x70];
const P256: &[u8] = &[0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07];
const P384: &[u8] = &[0x2B, 0x81, 0x04, 0x00, 0x22];
const P521: &[u8] = &[0x2B, 0x81, 0x04, 0x00, 0x23];

const DAMAGED: &str = "the data between the BEGIN and END lines is damaged or incomplete";

/// The unread elements of a sequence.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Reads the next element, which must have this tag, and returns its content.
    fn take(&mut self, tag: u8) -> Result<&'a [u8], &'static str> {
        let (length, rest) = match self.0 {
            [found, ..] if *found != tag => return Err(DAMAGED),
            [_, length @ 0..=0x7F, rest @ ..] | [_, 0x81, length, rest @ ..] => (usize::from(*length), rest),
            [_, 0x82, high, low, rest @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), rest),
            _ => return Err(DAMAGED),
        };
        let (content, rest) = rest.split_at_checked(length).ok_or(DAMAGED)?;
        self.0 = rest;
        Ok(content)
    }

    fn sequence(&mut self) -> Result<Self, &'static str> {
        self.take(SEQUENCE).map(Self)
    }
}

/// Returns the part of an X.509 certificate that starts at its `SubjectPublicKeyInfo`. The result includes the fields
/// that follow.
pub(super) fn certificate_key_info(der: &[u8]) -> Result<&[u8], &'static str> {
    let mut fields = Reader(der).sequence()?.sequence()?;
    if fields.0.first() == Some(&CERTIFICATE_VERSION) {
        fields.take(CERTIFICATE_VERSION)?;
    }
    // Skip the serial number, signature algorithm, issuer, validity and subject.
    for tag in [INTEGER, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE] {
        fields.take(tag)?;
    }
    Ok(fields.0)
}

/// Returns the key of a `SubjectPublicKeyInfo` (RFC 5280).
pub(super) fn public_key(der: &[u8]) -> Result<PublicKey, &'static str> {
    let mut info = Reader(der).sequence()?;
    let mut algorithm = info.sequence()?;
    let [0, key @ ..] = info.take(BIT_STRING)? else { return Err(DAMAGED) };
    match algorithm.take(OBJECT_IDENTIFIER)? {
        RSA => rsa_key(key),
        ED25519 => PublicKey::ed25519(key),
        ELLIPTIC_CURVE => match algorithm.take(OBJECT_IDENTIFIER) {
            Ok(P256) => PublicKey::p256(key),
            Ok(P384) => PublicKey::p384(key),
            Ok(P521) => Err(UNSUPPORTED_P521),
            _ => Err(UNSUPPORTED_TYPE),
        },
        _ => Err(UNSUPPORTED_TYPE),
    }
}

/// Returns the key of an `RSAPublicKey` (PKCS #1).
pub(super) fn rsa_key(der: &[u8]) -> Result<PublicKey, &'static str> {
    let mut numbers = Reader(der).sequence()?;
    let modulus = numbers.take(INTEGER)?;
    PublicKey::rsa(modulus, numbers.take(INTEGER)?)
}
