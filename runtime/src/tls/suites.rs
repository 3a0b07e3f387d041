//! Parses and applies the `tls_cipher_suites` setting.

use rustls::crypto::{CryptoProvider, ring};
use rustls::{CipherSuite, SupportedCipherSuite};

/// The cipher suites that an agent offers and accepts. The default is all supported suites.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CipherSuites(Vec<CipherSuite>);

impl CipherSuites {
    /// Parses a comma-separated list of IANA names. Also returns the names of obsolete suites, which are skipped.
    ///
    /// # Errors
    ///
    /// Fails if a name is unknown, or if the list contains only obsolete suites.
    pub fn parse(list: &str) -> Result<(Self, Vec<&str>), String> {
        let supported = || ring::ALL_CIPHER_SUITES.iter().map(name_of).collect::<Vec<_>>().join(", ");
        let (mut suites, mut obsolete) = (Vec::new(), Vec::new());
        for given in list.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            // Go also accepts the names of the ChaCha20 suites without the `_SHA256` suffix.
            let name = given.to_ascii_uppercase().replace("POLY1305_SHA256", "POLY1305");
            let is_named =
                |suite: &&SupportedCipherSuite| name_of(suite).replace("POLY1305_SHA256", "POLY1305") == name;
            match ring::ALL_CIPHER_SUITES.iter().find(is_named) {
                Some(suite) => suites.push(suite.suite()),
                None if is_obsolete(&name) => obsolete.push(given),
                None => return Err(format!("{given:?} is not a known cipher suite: use any of {}", supported())),
            }
        }
        if suites.is_empty() && !obsolete.is_empty() {
            return Err(format!("none of the listed cipher suites is supported: add one of {}", supported()));
        }
        Ok((Self(suites), obsolete))
    }

    /// Returns a crypto provider that is restricted to these suites. As in Consul, a list of only TLS 1.2 suites does
    /// not restrict TLS 1.3.
    pub(super) fn provider(&self) -> CryptoProvider {
        let mut provider = CryptoProvider::clone(&lictor_tls::provider());
        let is_listed = |suite: &SupportedCipherSuite| self.0.contains(&suite.suite());
        let restricts_tls13 = provider.cipher_suites.iter().any(|suite| suite.tls13().is_some() && is_listed(suite));
        let is_kept = |suite: &SupportedCipherSuite| is_listed(suite) || suite.tls13().is_some() && !restricts_tls13;
        provider.cipher_suites.retain(|suite| self.0.is_empty() || is_kept(suite));
        provider
    }
}

fn name_of(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// Returns whether `name` refers to a suite that lacks forward secrecy or authenticated encryption.
fn is_obsolete(name: &str) -> bool {
    name.starts_with("TLS_") && ["TLS_RSA_WITH_", "_CBC_", "_RC4_"].iter().any(|part| name.contains(part))
}
