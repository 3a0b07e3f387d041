//! Verifies the certificates that `auto_encrypt` issues.
//!
//! Each of these certificates comes with the following chain:
//!
//! 1. the client agent's certificate, signed by the [`Authority`](super::Authority) of one server,
//! 2. an *endorsement*: a CA certificate for that authority, signed with the key of the server's own certificate,
//! 3. the server's own certificate and its intermediates, which lead to `ca_file`.
//!
//! The issuer name of an endorsement is [`ENDORSER`], not the subject of the server's certificate. Standard
//! verification therefore never finds a path from the first certificate to `ca_file`, and only [`verify`] accepts the
//! chain.

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};
use webpki::EndEntityCert;

use super::trust::Trust;

/// The issuer's common name in every endorsement.
pub(super) const ENDORSER: &str = "Lictor server endorsing its auto_encrypt CA";

/// Returns whether a chain's intermediate certificates indicate that `auto_encrypt` issued the chain. Does not verify
/// the chain. A peer with such a chain is never treated as a server.
pub(super) fn is_claimed(intermediates: &[CertificateDer<'_>]) -> bool {
    let first = intermediates.first().and_then(|first| EndEntityCert::try_from(first).ok());
    first.is_some_and(|first| first.issuer().ends_with(ENDORSER.as_bytes()))
}

/// Verifies an `auto_encrypt` certificate chain, which must meet these conditions:
///
/// - `end_entity` is signed by a CA that a server has endorsed.
/// - That server's certificate is trusted, and is valid for `server_name`.
pub(super) fn verify(
    trust: &Trust,
    server_name: &ServerName<'_>,
    (end_entity, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let [endorsement, server, rest @ ..] = intermediates else { return Err(CertificateError::UnknownIssuer.into()) };
    trust.verify_issuer(server, rest, now)?;
    verify_server_name(&ParsedCertificate::try_from(server)?, server_name)?;
    let malformed = |_: webpki::Error| rustls::Error::from(CertificateError::BadEncoding);
    let endorser = TrustAnchor {
        subject: EndEntityCert::try_from(endorsement).map_err(malformed)?.issuer().to_vec().into(),
        ..webpki::anchor_from_trusted_cert(server).map_err(malformed)?.to_owned()
    };
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(end_entity)?,
        &RootCertStore { roots: vec![endorser] },
        std::slice::from_ref(endorsement),
        now,
        trust.provider.signature_verification_algorithms.all,
    )
}
