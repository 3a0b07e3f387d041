//! Lets `rcgen` sign certificates with any private key that rustls can load. On its own, `rcgen` reads only PKCS#8
//! keys.

use std::sync::Arc;

use rcgen::{
    PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PKCS_RSA_SHA256, PublicKeyData, SignatureAlgorithm,
    SigningKey,
};
use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The signature algorithms that a CA key may use.
const ALGORITHMS: [(SignatureScheme, &SignatureAlgorithm); 4] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, &PKCS_ECDSA_P256_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, &PKCS_ECDSA_P384_SHA384),
    (SignatureScheme::ED25519, &PKCS_ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, &PKCS_RSA_SHA256),
];

/// A private key with which `rcgen` can sign certificates.
#[derive(Debug)]
pub struct Signer {
    key: Arc<dyn rustls::sign::SigningKey>,
    scheme: SignatureScheme,
    algorithm: &'static SignatureAlgorithm,
    /// The public key as a DER-encoded `SubjectPublicKeyInfo`.
    public_key: Vec<u8>,
}

impl Signer {
    /// Creates a signer from a private key.
    ///
    /// # Errors
    ///
    /// Fails if the key is corrupt or uses an unsupported algorithm.
    pub fn new(key: PrivateKeyDer<'static>) -> Result<Self, String> {
        let key = lictor_tls::provider().key_provider.load_private_key(key);
        Self::of(key.map_err(|error| format!("the private key cannot be used for signing: {error}"))?)
    }

    pub(super) fn of(key: Arc<dyn rustls::sign::SigningKey>) -> Result<Self, String> {
        let known = ALGORITHMS.into_iter().find(|(scheme, _)| key.choose_scheme(&[*scheme]).is_some());
        let (scheme, algorithm) = known.ok_or("the key's algorithm is not supported")?;
        let public_key = key.public_key().ok_or("cannot derive a public key from the private key")?.to_vec();
        Ok(Self { key, scheme, algorithm, public_key })
    }

    /// Returns the public key as a DER-encoded `SubjectPublicKeyInfo`.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        &self.public_key
    }
}

impl PublicKeyData for Signer {
    fn subject_public_key_info(&self) -> Vec<u8> {
        self.public_key.clone()
    }

    /// Returns the whole `SubjectPublicKeyInfo` instead of the raw key. For an issuer, `rcgen` needs the key only in
    /// this form.
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for Signer {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signer = self.key.choose_scheme(&[self.scheme]).ok_or(rcgen::Error::RemoteKeyError)?;
        signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

/// Returns whether a new certificate satisfies the name constraints of the first of `authorities`, which has signed it,
/// and of that CA's ancestors among them.
#[must_use]
pub fn satisfies_name_constraints(certificate: &CertificateDer<'_>, authorities: &[CertificateDer<'_>]) -> bool {
    lictor_tls::trust::satisfies_name_constraints(certificate, authorities, &lictor_tls::provider())
}
