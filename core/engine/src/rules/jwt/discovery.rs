//! The discovery document of an OpenID Connect provider, which names the provider's issuer and key set.

use serde::Deserialize;

use super::error::{Error, excerpt};
use super::parse_document;

/// The fields of a discovery document that a login needs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Discovery {
    /// The `iss` claim of the provider's JWTs.
    pub issuer: String,
    /// The URL of the provider's key set.
    pub jwks_uri: String,
}

impl Discovery {
    /// Returns the URL of the document for an `OIDCDiscoveryURL`.
    #[must_use]
    pub fn url(base: &str) -> String {
        format!("{}/.well-known/openid-configuration", base.trim_end_matches('/'))
    }

    /// Parses a fetched discovery document. `base` is the provider's `OIDCDiscoveryURL`.
    ///
    /// # Errors
    /// Fails if the document is malformed, if its issuer differs from `base`, or if an HTTPS provider's `jwks_uri` does
    /// not use TLS.
    pub fn parse(base: &str, body: &[u8]) -> Result<Self, Error> {
        const WHAT: &str = "discovery document";
        let document: Self = parse_document(WHAT, body)?;
        let has_scheme =
            |url: &str, scheme: &str| url.get(..scheme.len()).is_some_and(|s| s.eq_ignore_ascii_case(scheme));
        let problem = if document.issuer.trim_end_matches('/') != base.trim_end_matches('/') {
            format!("its issuer is {:?}: set OIDCDiscoveryURL to the issuer's URL", excerpt(&document.issuer))
        } else if has_scheme(&document.jwks_uri, "https://") {
            return Ok(document);
        } else if has_scheme(base, "https://") {
            "its jwks_uri is not an HTTPS URL".to_owned()
        } else if has_scheme(&document.jwks_uri, "http://") {
            return Ok(document);
        } else {
            "its jwks_uri is not an HTTP or HTTPS URL".to_owned()
        };
        Err(Error::InvalidDocument { what: WHAT, problem })
    }
}
