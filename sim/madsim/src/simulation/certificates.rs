//! The cluster's certificates. They are created inside the simulation, so the seed decides their keys.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, PKCS_ED25519};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::agent::Agent;

const VALID: &str = "the simulation's certificates should be valid";

pub(super) struct Authority(CertifiedIssuer<'static, KeyPair>);

/// Generates a key of the kind with the cheapest handshakes.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ED25519).expect(VALID)
}

impl Authority {
    pub(super) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "lictor-madsim");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, new_key()).expect(VALID))
    }

    pub(super) fn pem(&self) -> String {
        self.0.pem()
    }

    fn issue(&self, names: Vec<String>) -> (rcgen::Certificate, KeyPair) {
        let key = new_key();
        (CertificateParams::new(names).and_then(|params| params.signed_by(&key, &self.0)).expect(VALID), key)
    }

    /// Returns an agent's certificate and its key, in PEM.
    pub(super) fn issue_for(&self, agent: &Agent) -> (String, String) {
        let role = if agent.is_server { "server" } else { "client" };
        let (certificate, key) = self.issue(vec![format!("{role}.dc1.consul"), agent.host.ip().to_string()]);
        (certificate.pem(), key.serialize_pem())
    }

    /// Returns the TLS settings of clients, which have a certificate of their own.
    #[expect(deprecated, reason = "the agent's only provider is ring, too")]
    pub(super) fn connector(&self) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).expect(VALID);
        let (certificate, key) = self.issue(vec!["cli.dc1.consul".to_owned()]);
        let config = ClientConfig::builder()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
        TlsConnector::from(Arc::new(config.expect(VALID)))
    }
}
