//! Certificates that the library refuses, although users of Go's programs have them: which are accepted all the same, and what is said of the
//! others.
//!
//! The library verifies each chain, and nothing here does.

use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, OtherError, RootCertStore};
use webpki::{ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

/// Usage "any", which includes all others (RFC 5280, section 4.2.1.12).
const ANY_USAGE: KeyPurposeId<'_> = KeyPurposeId::new(&[0x55, 0x1d, 0x25, 0x00]);

/// Purpose for which a certificate is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    /// Returns the usage that a certificate must have, unless it lists none.
    fn usage(self) -> KeyPurposeId<'static> {
        match self {
            Self::Server => KeyPurposeId::new(&[0x2b, 6, 1, 5, 5, 7, 3, 1]),
            Self::Client => KeyPurposeId::new(&[0x2b, 6, 1, 5, 5, 7, 3, 2]),
        }
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let mut present = Vec::new();
        for usage in usages {
            let usage = usage?;
            if usage == self.usage() || usage == ANY_USAGE {
                return Ok(());
            }
            present.push(usage.to_decoded_oid());
        }
        let required = match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        };
        let refused = RequiredEkuNotFoundContext { required, present };
        if refused.present.is_empty() { Ok(()) } else { Err(webpki::Error::RequiredEkuNotFoundContext(refused)) }
    }
}

/// Trusted certificates.
#[derive(Clone, Debug)]
pub(super) struct Trust {
    pub(super) roots: Arc<RootCertStore>,
    pub(super) provider: Arc<CryptoProvider>,
}

impl Trust {
    /// Verifies that a trusted authority has signed a certificate for accepting connections, whatever its names.
    pub(super) fn verify_issuer(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let verified = ParsedCertificate::try_from(end_entity).and_then(|certificate| {
            let algorithms = self.provider.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&certificate, &self.roots, intermediates, now, algorithms)
        });
        verified.or_else(|error| self.judge_again(error, Purpose::Server, (end_entity, intermediates), now))
    }

    /// Judges a certificate that the library has refused. It is accepted if it has the usage "any", or is one of those that are trusted, as
    /// `openssl req -x509` makes them.
    pub(super) fn judge_again(
        &self,
        error: rustls::Error,
        purpose: Purpose,
        chain: (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let (end_entity, intermediates) = chain;
        let is_accepted = match &error {
            rustls::Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
            ) => {
                let algorithms = self.provider.signature_verification_algorithms.all;
                webpki::EndEntityCert::try_from(end_entity).is_ok_and(|parsed| {
                    let roots = &self.roots.roots;
                    parsed.verify_for_usage(algorithms, roots, intermediates, now, purpose, None, None).is_ok()
                })
            }
            // The library has found its dates valid before it says this.
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => self.is_trusted_itself(end_entity),
            error if reason(error) == Some(&webpki::Error::CaUsedAsEndEntity) => self.is_trusted_itself(end_entity),
            _ => false,
        };
        if is_accepted { Ok(()) } else { Err(named(error, end_entity)) }
    }

    fn is_trusted_itself(&self, certificate: &CertificateDer<'_>) -> bool {
        let anchor = webpki::anchor_from_trusted_cert(certificate);
        anchor.is_ok_and(|own| {
            self.roots.roots.iter().any(|root| {
                (&root.subject, &root.subject_public_key_info) == (&own.subject, &own.subject_public_key_info)
            })
        })
    }
}

/// Description of a certificate that cannot be its owner's, with what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unusable(String);

/// Names the certificate in an error, where its owner has to make another one.
fn named(error: rustls::Error, certificate: &CertificateDer<'_>) -> rustls::Error {
    match unusable(&error, certificate) {
        Some(why) => CertificateError::Other(OtherError(Arc::new(Unusable(why)))).into(),
        None => error,
    }
}

/// Describes a certificate that cannot be its owner's, whoever has signed it; returns `None` if the error has another reason.
pub(super) fn unusable(error: &rustls::Error, certificate: &CertificateDer<'_>) -> Option<String> {
    let why = match reason(error)? {
        webpki::Error::UnsupportedCertVersion => "uses X.509 version 1, which cannot specify a key usage",
        webpki::Error::CaUsedAsEndEntity => "is a CA certificate (CA:TRUE), not an end-entity certificate",
        _ => return None,
    };
    let subject = parsed(certificate).map(|parsed| parsed.subject().to_string()).unwrap_or_default();
    Some(format!(
        "the certificate of \"{subject}\" {why}. Create a new one with `lictor tls cert create -ca=<CA certificate> \
         -key=<CA key>`, adding -server for a server, -client for a client agent, or -cli for an API client"
    ))
}

/// Returns whether a certificate says that its owner has signed it.
pub(super) fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    parsed(certificate).is_some_and(|parsed| parsed.subject() == parsed.issuer())
}

fn parsed<'c>(certificate: &'c CertificateDer<'_>) -> Option<X509Certificate<'c>> {
    X509Certificate::from_der(certificate).ok().map(|(_, parsed)| parsed)
}

/// Returns the library's reason, if the error has it.
fn reason(error: &rustls::Error) -> Option<&webpki::Error> {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
        _ => None,
    }
}

/// Returns the description in an error of [`Trust::judge_again`].
pub(super) fn description(error: &CertificateError) -> Option<String> {
    let CertificateError::Other(other) = error else { return None };
    other.0.downcast_ref::<Unusable>().map(ToString::to_string)
}
