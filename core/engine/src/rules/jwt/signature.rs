//! Public keys and signature verification with `ring`, which needs no randomness for either.

use ring::signature::{self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey};

use super::Algorithm;

pub(super) const UNSUPPORTED_TYPE: &str = "only RSA, ECDSA with P-256 or P-384, and Ed25519 keys are supported";
pub(super) const UNSUPPORTED_P521: &str = "P-521 keys (ES512) are not supported: use P-256 or P-384";

/// A public key whose size has been validated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PublicKey {
    /// An RSA key. The numbers are big-endian, without leading zeros.
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// A P-256 key, as an uncompressed point.
    P256(Vec<u8>),
    /// A P-384 key, as an uncompressed point.
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl PublicKey {
    pub(super) fn rsa(modulus: &[u8], exponent: &[u8]) -> Result<Self, &'static str> {
        let trimmed = |number: &[u8]| number.iter().copied().skip_while(|byte| *byte == 0).collect::<Vec<u8>>();
        let (modulus, exponent) = (trimmed(modulus), trimmed(exponent));
        if !(256..=1024).contains(&modulus.len()) {
            return Err("an RSA key must have 2048 to 8192 bits");
        }
        if !(1..=5).contains(&exponent.len()) {
            return Err("the exponent of the RSA key is zero or too large: use a key with the exponent 65537");
        }
        Ok(Self::Rsa { modulus, exponent })
    }

    pub(super) fn p256(point: &[u8]) -> Result<Self, &'static str> {
        uncompressed(point, 32).map(Self::P256)
    }

    pub(super) fn p384(point: &[u8]) -> Result<Self, &'static str> {
        uncompressed(point, 48).map(Self::P384)
    }

    pub(super) fn ed25519(key: &[u8]) -> Result<Self, &'static str> {
        if key.len() == 32 { Ok(Self::Ed25519(key.to_vec())) } else { Err("an Ed25519 key must have 32 bytes") }
    }

    /// Returns whether the algorithm uses keys of this type.
    pub(super) fn fits(&self, algorithm: Algorithm) -> bool {
        match algorithm {
            Algorithm::Es256 => matches!(self, Self::P256(_)),
            Algorithm::Es384 => matches!(self, Self::P384(_)),
            Algorithm::EdDsa => matches!(self, Self::Ed25519(_)),
            _ => matches!(self, Self::Rsa { .. }),
        }
    }

    /// Returns whether `signature` is valid for this key. A key of the wrong type for the algorithm never matches.
    pub(super) fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let verified = match (self, algorithm) {
            (Self::Rsa { modulus, exponent }, _) => {
                let parameters = match algorithm {
                    Algorithm::Rs256 => &ring_signature::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::Rs384 => &ring_signature::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::Rs512 => &ring_signature::RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::Ps256 => &ring_signature::RSA_PSS_2048_8192_SHA256,
                    Algorithm::Ps384 => &ring_signature::RSA_PSS_2048_8192_SHA384,
                    Algorithm::Ps512 => &ring_signature::RSA_PSS_2048_8192_SHA512,
                    Algorithm::Es256 | Algorithm::Es384 | Algorithm::EdDsa => return false,
                };
                RsaPublicKeyComponents { n: modulus, e: exponent }.verify(parameters, message, signature)
            }
            (Self::P256(point), Algorithm::Es256) => {
                UnparsedPublicKey::new(&ring_signature::ECDSA_P256_SHA256_FIXED, point).verify(message, signature)
            }
            (Self::P384(point), Algorithm::Es384) => {
                UnparsedPublicKey::new(&ring_signature::ECDSA_P384_SHA384_FIXED, point).verify(message, signature)
            }
            (Self::Ed25519(key), Algorithm::EdDsa) => {
                UnparsedPublicKey::new(&ring_signature::ED25519, key).verify(message, signature)
            }
            _ => return false,
        };
        verified.is_ok()
    }
}

fn uncompressed(point: &[u8], coordinate_bytes: usize) -> Result<Vec<u8>, &'static str> {
    match point {
        [4, coordinates @ ..] if coordinates.len() == 2 * coordinate_bytes => Ok(point.to_vec()),
        _ => Err("an ECDSA key must be in uncompressed point format, with the right length for its curve"),
    }
}
