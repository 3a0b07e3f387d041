//! Generates the private keys of certificates.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

/// Generates an ECDSA key on the curve P-256. The `auto_encrypt` protocol requires that curve, whereas the default of
/// `rcgen` differs between its patch releases.
///
/// # Errors
///
/// Fails if the system's random number generator is unavailable.
pub fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}
