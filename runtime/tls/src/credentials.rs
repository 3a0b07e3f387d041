//! Loads the trusted CAs, and the certificate and key to present.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use crate::authorities::{Authorities, CaPathWarning, skipped_warning};
use crate::{Error, Files, explain, pem, trust, verifier};

/// The contents of [`Files`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Credentials {
    /// The trusted CAs, or `None` if none are configured.
    pub roots: Option<Arc<RootCertStore>>,
    /// The certificates of those CAs.
    pub authorities: Vec<CertificateDer<'static>>,
    /// The certificate to present, with its key.
    pub identity: Option<Arc<CertifiedKey>>,
    /// The `ca_path`, if only its top level was read.
    flat_ca_path: Option<PathBuf>,
}

impl Credentials {
    /// Reads the files.
    ///
    /// # Errors
    /// Fails if a file is unusable, or if the certificate and the key do not form a pair.
    pub fn load(files: &Files) -> Result<Self, Error> {
        let trusted = Authorities::load(files)?;
        let identity = match (&files.cert_file, &files.key_file) {
            (None, None) => None,
            (Some(certificate), Some(key)) => {
                let chain = pem::certificates(certificate)?;
                let own = chain.first().cloned();
                let made = CertifiedKey::from_der(chain, pem::private_key(key)?, &provider());
                Some(Arc::new(made.map_err(|error| match error {
                    rustls::Error::InconsistentKeys(_) => pem::content(
                        key,
                        format!("the key does not match the certificate in {}", certificate.display()),
                    ),
                    rustls::Error::InvalidCertificate(_) => {
                        let named = own.and_then(|own| trust::unusable(&error, &own));
                        pem::content(certificate, named.or_else(|| explain(&error)).unwrap_or_default())
                    }
                    _ => pem::content(key, format!("the key cannot be used: {error}")),
                })?))
            }
            (Some(_), None) => {
                return Err(Error::Incomplete("a certificate file is set, but its key file is not".to_owned()));
            }
            (None, Some(_)) => {
                return Err(Error::Incomplete("a key file is set, but its certificate file is not".to_owned()));
            }
        };
        Ok(match trusted {
            Some(Authorities { roots, certificates, flat_ca_path }) => {
                Self { roots: Some(Arc::new(roots)), authorities: certificates, identity, flat_ca_path }
            }
            None => Self { roots: None, authorities: Vec::new(), identity, flat_ca_path: None },
        })
    }

    /// Returns a warning if Consul may trust more CAs of `ca_path`. May read its subdirectories.
    #[must_use]
    pub fn ca_path_warning(&self) -> Option<CaPathWarning> {
        skipped_warning(self.flat_ca_path.as_ref()?, self.roots.as_deref()?)
    }

    /// Builds a client configuration. If no CAs are configured, a client that `verifies` trusts the system's CAs.
    #[must_use]
    pub fn into_client(self, verifies: bool) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("the crypto provider supports these TLS versions");
        let builder = match verifies {
            true => verifier::trusting(builder, self.roots.unwrap_or_else(|| Arc::new(system_roots()))),
            false => verifier::unverified(builder),
        };
        match self.identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        }
    }
}

/// Returns the implementation of the cryptography.
#[must_use]
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but it builds with only a C compiler")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Returns the system's trusted root certificates. `SSL_CERT_FILE` and `SSL_CERT_DIR` override the system's store if
/// they are set.
#[must_use]
pub fn system_roots() -> RootCertStore {
    let found = rustls_native_certs::load_native_certs();
    for error in found.errors {
        tracing::warn!("cannot read some of the system's CA certificates: {error}");
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    roots
}
