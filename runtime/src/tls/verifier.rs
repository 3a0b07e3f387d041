//! Custom certificate verifiers, which `Material` and `PeerTls` use in place of the rustls defaults.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};

use super::endorsement;
use super::trust::{Purpose, Trust};

/// A server verifier that requires a trusted CA but ignores the name in the certificate, because agents do not know
/// each other's host names.
#[derive(Debug)]
pub(super) struct AnyName {
    pub(super) trust: Trust,
    /// The name in the certificates of trusted servers. An `auto_encrypt` certificate is accepted only if a server with
    /// this name has endorsed it.
    pub(super) endorser: ServerName<'static>,
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if endorsement::is_claimed(intermediates) {
            endorsement::verify(&self.trust, &self.endorser, (end_entity, intermediates), now)?;
        } else {
            self.trust.verify_issuer(end_entity, intermediates, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.trust.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.trust.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// A client certificate verifier that extends the standard verifier. It also accepts the certificates that
/// `Trust::recheck` allows.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) standard: Arc<dyn ClientCertVerifier>,
    pub(super) trust: Trust,
    /// The TLS name that a server must have in order to vouch for an `auto_encrypt` certificate. `None` for HTTPS,
    /// which does not accept such certificates.
    pub(super) endorser: Option<ServerName<'static>>,
}

impl ClientCertVerifier for Clients {
    fn offer_client_auth(&self) -> bool {
        self.standard.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if let Some(endorser) = self.endorser.as_ref().filter(|_| endorsement::is_claimed(intermediates)) {
            endorsement::verify(&self.trust, endorser, (end_entity, intermediates), now)?;
            return Ok(ClientCertVerified::assertion());
        }
        self.standard.verify_client_cert(end_entity, intermediates, now).or_else(|error| {
            self.trust.recheck(error, Purpose::Client, (end_entity, intermediates), now)?;
            Ok(ClientCertVerified::assertion())
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.standard.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.standard.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
