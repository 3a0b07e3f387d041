//! The contents of the certificates that Lictor signs, for `auto_encrypt`, enrollment and `lictor tls ca create`.

use std::time::Duration;

use lictor_core::auto_encrypt::Names;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm, SigningKey,
};

use super::key::generate_key;
use crate::random::{random_bytes, random_seed};

/// The maximum length of a common name, from RFC 5280.
const COMMON_NAME_CHARS: usize = 64;

/// An agent's public key: an uncompressed point on the curve P-256.
struct PublicKey<'a>(&'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Returns parameters whose subject has only a common name, which is truncated to the maximum length.
pub(super) fn named(common_name: &str) -> CertificateParams {
    let common_name: String = common_name.chars().take(COMMON_NAME_CHARS).collect();
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters
}

/// Sets a random serial number and the validity period. Both times are durations since the Unix epoch.
pub(super) fn dated(mut parameters: CertificateParams, not_before: Duration, not_after: Duration) -> CertificateParams {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    parameters.not_before = epoch + Duration::from_secs(not_before.as_secs());
    parameters.not_after = epoch + Duration::from_secs(not_after.as_secs());
    parameters.serial_number = Some(random_bytes::<16>().to_vec().into());
    parameters
}

/// Signs an agent's certificate for `names`. `parameters` has the subject and the validity period.
pub(super) fn sign_agent(
    mut parameters: CertificateParams,
    names: &Names,
    public_key: &[u8],
    issuer: &Issuer<'_, impl SigningKey>,
) -> Result<Certificate, rcgen::Error> {
    for name in &names.dns {
        parameters.subject_alt_names.push(SanType::DnsName(name.clone().try_into()?));
    }
    parameters.subject_alt_names.extend(names.ips.iter().copied().map(SanType::IpAddress));
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Client agents also accept connections.
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    parameters.use_authority_key_identifier_extension = true;
    parameters.signed_by(&PublicKey(public_key), issuer)
}

/// Returns a common name for a new CA. The random suffix keeps the names of different CAs distinct.
#[must_use]
pub fn authority_name() -> String {
    format!("Lictor Agent CA {:016x}", random_seed())
}

/// Generates the key of a root CA and signs its certificate. `parameters` has the subject, the validity period and any
/// name constraints.
///
/// # Errors
///
/// Fails if the system's random number generator is unavailable, or if the parameters cannot be encoded.
pub fn sign_authority(mut parameters: CertificateParams) -> Result<(Certificate, KeyPair), rcgen::Error> {
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages =
        vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    let key = generate_key()?;
    Ok((parameters.self_signed(&key)?, key))
}
