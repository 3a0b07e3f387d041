//! Handles certificates that Go programs accept but rustls rejects. This module accepts some of these certificates. For
//! the others, it returns an error that explains the remedy.
//!
//! Chain verification itself is always left to rustls and `webpki`.

use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, OtherError, RootCertStore};
use webpki::{ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

/// The `anyExtendedKeyUsage` OID, which permits every usage (RFC 5280, section 4.2.1.12).
const ANY_USAGE: KeyPurposeId<'_> = KeyPurposeId::new(&[0x55, 0x1d, 0x25, 0x00]);

/// The TLS role in which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The side that accepts the connection.
    Server,
    /// The side that opens the connection.
    Client,
}

impl Purpose {
    /// Returns the extended key usage that this role requires. A certificate that lists no usages is valid for any
    /// role.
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

/// The trusted root certificates, and the crypto provider for verifying chains against them.
#[derive(Clone, Debug)]
pub struct Trust {
    /// The trusted CAs.
    pub roots: Arc<RootCertStore>,
    /// The signature algorithms.
    pub provider: Arc<CryptoProvider>,
}

impl Trust {
    /// Verifies that a TLS server certificate chains to a trusted CA, without checking its names.
    pub fn verify_issuer(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let verified = ParsedCertificate::try_from(end_entity).and_then(|certificate| {
            let algorithms = self.provider.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&certificate, &self.roots, intermediates, now, algorithms)
        });
        verified.or_else(|error| self.recheck(error, Purpose::Server, (end_entity, intermediates), now))
    }

    /// Rechecks a certificate that rustls rejected with `error`. Accepts the certificate in either of these cases:
    ///
    /// - It becomes valid when `anyExtendedKeyUsage` is allowed.
    /// - It is itself a trusted root, such as a self-signed certificate from `openssl req -x509`.
    pub fn recheck(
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
            // rustls checks the validity period before it returns either of these errors.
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

/// An error that explains why a certificate cannot be used as an end-entity certificate, and how to replace it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unusable(String);

/// Adds the certificate's subject and a remedy to `error`, if the error means that the certificate must be replaced.
/// Other errors are returned unchanged.
fn named(error: rustls::Error, certificate: &CertificateDer<'_>) -> rustls::Error {
    match unusable(&error, certificate) {
        Some(why) => CertificateError::Other(OtherError(Arc::new(Unusable(why)))).into(),
        None => error,
    }
}

/// Explains why a certificate cannot be used as an end-entity certificate, regardless of its issuer. Returns `None` if
/// `error` has a different cause.
pub fn unusable(error: &rustls::Error, certificate: &CertificateDer<'_>) -> Option<String> {
    let why = match reason(error)? {
        webpki::Error::UnsupportedCertVersion => "uses X.509 version 1, which cannot specify a key usage",
        webpki::Error::CaUsedAsEndEntity => "is a CA certificate (CA:TRUE), not an end-entity certificate",
        _ => return None,
    };
    let subject = parsed(certificate).map_or_default(|parsed| parsed.subject().to_string());
    Some(format!(
        "the certificate of \"{subject}\" {why}. Create a new one with `lictor tls cert create -ca=<CA certificate> \
         -key=<CA key>`, adding -server for a server, -client for a client agent, or -cli for an API client. A service \
         that a health check calls needs a certificate from its own CA instead, or TLSSkipVerify on the check"
    ))
}

/// Returns whether a client certificate satisfies the name constraints of its CAs. `authorities` begins with the issuer.
/// Of the remaining certificates, only the issuer's ancestors count. Faults other than constraints are ignored.
#[must_use]
pub fn satisfies_name_constraints(
    certificate: &CertificateDer<'_>,
    authorities: &[CertificateDer<'_>],
    provider: &CryptoProvider,
) -> bool {
    let issuer = authorities.first().and_then(|issuer| webpki::anchor_from_trusted_cert(issuer).ok());
    let (Some(issuer), Ok(certificate)) = (issuer, webpki::EndEntityCert::try_from(certificate)) else { return true };
    let algorithms = provider.signature_verification_algorithms.all;
    let is_valid = |name_constraints| {
        let roots = [TrustAnchor { name_constraints, ..issuer.clone() }];
        certificate.verify_for_usage(algorithms, &roots, &[], UnixTime::now(), Purpose::Client, None, None).is_ok()
    };

    let parent = |child: &CertificateDer<'_>| authorities.iter().find(|parent| names_issuer(child, parent));
    let chain = std::iter::successors(authorities.first(), |ca| parent(ca).filter(|_| !is_self_signed(ca)));
    // CAs that have signed each other form a cycle.
    let mut anchors = chain.take(authorities.len()).filter_map(|ca| webpki::anchor_from_trusted_cert(ca).ok());
    !is_valid(None) || anchors.all(|ca| is_valid(ca.name_constraints))
}

/// Returns whether `error` means that a certificate has a name that its CA may not sign.
pub fn is_name_forbidden(error: &CertificateError) -> bool {
    let CertificateError::Other(other) = error else { return false };
    other.0.downcast_ref() == Some(&webpki::Error::NameConstraintViolation)
}

/// Returns whether a certificate's subject and issuer are equal. Does not verify the signature.
pub fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    parsed(certificate).is_some_and(|parsed| parsed.subject() == parsed.issuer())
}

/// Returns whether `certificate` names `issuer` as its issuer. Does not verify the signature.
pub fn names_issuer(certificate: &CertificateDer<'_>, issuer: &CertificateDer<'_>) -> bool {
    parsed(certificate).zip(parsed(issuer)).is_some_and(|(own, issuer)| own.issuer() == issuer.subject())
}

fn parsed<'c>(certificate: &'c CertificateDer<'_>) -> Option<X509Certificate<'c>> {
    X509Certificate::from_der(certificate).ok().map(|(_, parsed)| parsed)
}

/// Returns the `webpki` error wrapped in `error`, if there is one.
fn reason(error: &rustls::Error) -> Option<&webpki::Error> {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
        _ => None,
    }
}

/// Returns the explanation that `Trust::recheck` attached to `error`, if any.
pub(crate) fn description(error: &CertificateError) -> Option<String> {
    let CertificateError::Other(other) = error else { return None };
    other.0.downcast_ref::<Unusable>().map(ToString::to_string)
}
