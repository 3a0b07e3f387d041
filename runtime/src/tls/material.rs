//! Loads certificates and keys, and builds rustls configurations from them.

use std::sync::Arc;

use lictor_core::status::Validity;
use lictor_tls::{Credentials, provider, system_roots, verifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, SignatureAlgorithm,
    SupportedProtocolVersion, WantsVerifier,
};

use super::authority::validity;
use super::issued::LeafOnly;
use super::trust::{self, Trust};
use super::verifier::Clients;
use super::{CaPathWarning, CipherSuites, Error, Files, Issued, MinVersion};

static NEWEST: [&SupportedProtocolVersion; 1] = [&TLS13];

/// The TLS credentials of an agent or a CLI command: its trusted CAs, and its own certificate and key.
#[derive(Clone, Debug, Default)]
pub struct Material {
    pub(super) roots: Option<Arc<RootCertStore>>,
    pub(super) identity: Option<Arc<CertifiedKey>>,
    /// The certificate from `auto_encrypt`, which is used if `identity` is `None`.
    pub(super) issued: Option<Arc<Issued>>,
    /// The name in the certificates of trusted servers. A client's `auto_encrypt` certificate is accepted only if a
    /// server with this name has endorsed it.
    pub(super) endorser: Option<ServerName<'static>>,
    ca_validity: Option<Validity>,
    ca_path_warning: Option<CaPathWarning>,
    min_version: MinVersion,
    suites: CipherSuites,
}

/// Whether a server requests or requires client certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientCertificates {
    Ignored,
    /// A client may omit its certificate, but a certificate that it presents must be valid.
    Optional,
    Required,
}

impl Material {
    /// Loads the certificates and the key from `files`.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or corrupt, if the key does not match the certificate, or if only one of
    /// `cert_file` and `key_file` is set.
    pub fn load(files: &Files) -> Result<Self, Error> {
        let credentials = Credentials::load(files)?;
        let ca_path_warning = credentials.ca_path_warning();
        let Credentials { roots, authorities, identity, .. } = credentials;
        let chain = identity.as_ref().map_or(&[][..], |identity| &identity.cert);
        let ranked = authorities.iter().map(|ca| (chain.iter().any(|own| trust::names_issuer(own, ca)), validity(ca)));
        let ca_validity = ranked.max().and_then(|(_, validity)| validity);
        Ok(Self { roots, identity, ca_validity, ca_path_warning, min_version: files.min_version, ..Self::default() })
    }

    /// Returns a warning if Consul may trust more CAs of `ca_path`.
    #[doc(hidden)]
    #[must_use]
    pub const fn ca_path_warning(&self) -> Option<&CaPathWarning> {
        self.ca_path_warning.as_ref()
    }

    /// Returns the validity of the certificate in `cert_file` that expires first.
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        self.identity.as_ref()?.cert.iter().filter_map(|der| validity(der)).min()
    }

    /// Returns the validity of the trusted CA that issued `cert_file`, or else of the trusted CA that expires last. A
    /// retired CA that is still in the bundle therefore does not count.
    #[must_use]
    pub const fn ca_validity(&self) -> Option<Validity> {
        self.ca_validity
    }

    /// Restricts the cipher suites of all configurations.
    #[must_use]
    pub fn with_cipher_suites(self, suites: CipherSuites) -> Self {
        Self { suites, ..self }
    }

    /// Uses the certificate from `auto_encrypt`, unless a certificate was loaded from a file.
    #[must_use]
    pub fn with_issued(self, issued: Option<Arc<Issued>>) -> Self {
        Self { issued: issued.filter(|_| self.identity.is_none()), ..self }
    }

    /// Adds an enrolled agent's CAs, of which the first signs, and its certificate unless one was loaded from a file.
    pub(crate) fn with_enrolled(mut self, certificate: CertifiedKey, authorities: &[Vec<u8>]) -> Self {
        self.identity.get_or_insert_with(|| Arc::new(certificate));
        if let Some(signing) = authorities.first() {
            let roots = self.roots.get_or_insert_with(|| Arc::new(RootCertStore::empty()));
            Arc::make_mut(roots).add_parsable_certificates(authorities.iter().map(|der| der.as_slice().into()));
            self.ca_validity = validity(signing).into_iter().chain(self.ca_validity).min();
        }
        self
    }

    /// Returns whether there is a certificate to present. Also returns `true` if the certificate will come from
    /// `auto_encrypt` but has not been issued yet.
    pub(super) const fn has_identity(&self) -> bool {
        self.identity.is_some() || self.issued.is_some()
    }

    /// Returns credentials that trust the CAs in `authorities` and have no certificate to present.
    pub(crate) fn trusting(authorities: impl IntoIterator<Item = rustls::pki_types::CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities);
        Self { roots: Some(Arc::new(roots)), ..Self::default() }
    }

    /// Returns a warning if peers would currently reject our certificate, for example because it has expired.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let (certificate, intermediates) = self.identity.as_ref()?.cert.split_first()?;
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        // Only some agents must trust their own issuer. `Inspection::own_lockout` decides which.
        let no_roots = RootCertStore::empty();
        let verified = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            self.roots.as_deref().unwrap_or(&no_roots),
            intermediates,
            UnixTime::now(),
            provider().signature_verification_algorithms.all,
        );
        match verified {
            Err(rustls::Error::InvalidCertificate(
                why @ (CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }),
            )) => super::explain(&rustls::Error::InvalidCertificate(why)),
            Err(rustls::Error::InvalidCertificate(
                CertificateError::BadSignature
                | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            )) if !trust::is_self_signed(certificate) => Some(
                "its CA's signature cannot be verified. Issue a certificate with SHA-256, from a CA whose key is P-256, \
                 P-384, or RSA with at least 2,048 bits"
                    .to_owned(),
            ),
            Err(rustls::Error::InvalidCertificate(why)) if trust::is_name_forbidden(&why) => {
                super::explain(&rustls::Error::InvalidCertificate(why))
            }
            // Do not warn about a self-signed certificate, because peers may trust it directly.
            Err(error) if !trust::is_self_signed(certificate) => trust::unusable(&error, certificate),
            _ => None,
        }
    }

    /// Returns whether the certificate in `cert_file` is valid for a name.
    pub(super) fn has_name(&self, name: &str) -> bool {
        let certificate = self.identity.as_ref().and_then(|identity| identity.cert.first());
        let parsed = certificate.and_then(|certificate| ParsedCertificate::try_from(certificate).ok());
        let name = ServerName::try_from(name).ok();
        parsed.zip(name).is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok())
    }

    /// Returns a warning if our certificate is not valid for the name that peers expect of a server.
    #[must_use]
    pub fn name_warning(&self, name: &str) -> Option<String> {
        if self.identity.is_none() || self.has_name(name) {
            return None;
        }
        Some(format!(
            "peers will reject this server's certificate, because {name} is not among its subject alternative names: \
             create a new one with `lictor tls cert create -server`"
        ))
    }

    /// Returns a warning if TLS 1.2 is enabled but none of its configured cipher suites supports our key type.
    #[must_use]
    pub fn cipher_suite_warning(&self) -> Option<String> {
        let issued = self.issued.as_ref().map(|_| SignatureAlgorithm::ECDSA);
        let key = self.identity.as_ref().map(|identity| identity.key.algorithm()).or(issued)?;
        let mut suites = self.suites.provider().cipher_suites;
        suites.retain(|suite| suite.tls13().is_none() && self.min_version == MinVersion::Tls12);
        if suites.is_empty() || suites.iter().any(|suite| suite.usable_for_signature_algorithm(key)) {
            return None;
        }
        let family = if key == SignatureAlgorithm::RSA { "RSA" } else { "ECDSA" };
        Some(format!(
            "none of the TLS 1.2 suites in tls_cipher_suites matches the certificate's {key:?} key, so only TLS 1.3 \
             connections are accepted: add a suite that begins with TLS_ECDHE_{family}_WITH_"
        ))
    }

    /// Builds a server configuration. It is meant for clients that verify the server's name, such as HTTP API clients.
    ///
    /// # Errors
    ///
    /// Fails if there is no certificate, or if `verify_clients` is set and there is no trusted CA.
    pub fn server(&self, verify_clients: bool) -> Result<Arc<ServerConfig>, Error> {
        let clients = if verify_clients { ClientCertificates::Required } else { ClientCertificates::Ignored };
        let mut config = self.server_asking(clients)?;
        if let Some(issued) = &self.issued {
            Arc::make_mut(&mut config).cert_resolver = Arc::new(LeafOnly(Arc::clone(issued)));
        }
        Ok(config)
    }

    pub(super) fn server_asking(&self, clients: ClientCertificates) -> Result<Arc<ServerConfig>, Error> {
        let missing = || Error::Incomplete("cert_file and key_file are not set".to_owned());
        let identity: Arc<dyn ResolvesServerCert> = match &self.identity {
            Some(identity) => Arc::new(SingleCertAndKey::from(identity.clone())),
            None => self.issued.clone().ok_or_else(missing)?,
        };
        let verifier = match clients {
            ClientCertificates::Ignored => WebPkiClientVerifier::no_client_auth(),
            _ => self.client_verifier(clients == ClientCertificates::Required)?,
        };
        let builder =
            ServerConfig::builder_with_provider(self.suites.provider().into()).with_protocol_versions(self.versions());
        let builder =
            builder.expect("the crypto provider supports these TLS versions").with_client_cert_verifier(verifier);
        Ok(Arc::new(builder.with_cert_resolver(identity)))
    }

    /// Builds the verifier for client certificates. Clients without a certificate are rejected if `is_required` is set.
    pub(super) fn client_verifier(&self, is_required: bool) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let missing = || Error::Incomplete("neither ca_file nor ca_path is set".to_owned());
        let roots = self.roots.clone().ok_or_else(missing)?;
        let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let builder = if is_required { builder } else { builder.allow_unauthenticated() };
        let standard = builder.build().map_err(|error| {
            Error::Incomplete(format!("cannot set up the verification of client certificates: {error}"))
        })?;
        Ok(Arc::new(Clients {
            standard,
            trust: Trust { roots, provider: provider() },
            endorser: self.endorser.clone(),
        }))
    }

    /// Builds a client configuration that verifies the server's name. If no CAs are configured, the system's CAs are
    /// trusted.
    #[must_use]
    pub fn client(&self) -> Arc<ClientConfig> {
        self.client_trusting(self.roots.clone().unwrap_or_else(|| Arc::new(system_roots())))
    }

    /// Builds a client configuration that trusts both the configured CAs and those of the system.
    pub(crate) fn client_trusting_system(&self) -> Arc<ClientConfig> {
        let mut roots = system_roots();
        roots.extend(self.roots.iter().flat_map(|own| own.roots.iter().cloned()));
        self.client_trusting(Arc::new(roots))
    }

    /// Returns the same certificates, for connections with any TLS version and cipher suite.
    pub(crate) fn without_restrictions(&self) -> Self {
        Self { min_version: MinVersion::default(), suites: CipherSuites::default(), ..self.clone() }
    }

    pub(super) fn client_trusting(&self, roots: Arc<RootCertStore>) -> Arc<ClientConfig> {
        self.with_identity(verifier::trusting(self.client_builder(), roots))
    }

    pub(super) fn client_builder(&self) -> ConfigBuilder<ClientConfig, WantsVerifier> {
        let builder =
            ClientConfig::builder_with_provider(self.suites.provider().into()).with_protocol_versions(self.versions());
        builder.expect("the crypto provider supports these TLS versions")
    }

    /// Completes a client configuration by adding our certificate, if there is one.
    pub(super) fn with_identity(
        &self,
        builder: ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>,
    ) -> Arc<ClientConfig> {
        Arc::new(match (&self.identity, &self.issued) {
            (Some(identity), _) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.clone())))
            }
            (None, Some(issued)) => builder.with_client_cert_resolver(issued.clone()),
            (None, None) => builder.with_no_client_auth(),
        })
    }

    fn versions(&self) -> &'static [&'static SupportedProtocolVersion] {
        match self.min_version {
            MinVersion::Tls12 => rustls::ALL_VERSIONS,
            MinVersion::Tls13 => &NEWEST,
        }
    }
}

/// Builds a client configuration that accepts any server certificate. The client presents the certificate in
/// `material`, if there is one.
#[must_use]
pub fn unverified(material: &Material) -> Arc<ClientConfig> {
    material.with_identity(verifier::unverified(material.client_builder()))
}
