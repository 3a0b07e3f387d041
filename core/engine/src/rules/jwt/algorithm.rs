//! The signing algorithms that Lictor verifies.

use std::fmt;

use super::error::{Error, excerpt};

/// A public-key signing algorithm from RFC 7518 or RFC 8037. This type cannot represent `none` or HMAC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Algorithm {
    /// RSA with PKCS #1 v1.5 padding and SHA-256.
    Rs256,
    /// RSA with PKCS #1 v1.5 padding and SHA-384.
    Rs384,
    /// RSA with PKCS #1 v1.5 padding and SHA-512.
    Rs512,
    /// RSA with PSS padding and SHA-256.
    Ps256,
    /// RSA with PSS padding and SHA-384.
    Ps384,
    /// RSA with PSS padding and SHA-512.
    Ps512,
    /// ECDSA with P-256 and SHA-256.
    Es256,
    /// ECDSA with P-384 and SHA-384.
    Es384,
    /// Ed25519.
    EdDsa,
}

impl Algorithm {
    pub(super) const ALL: [Self; 9] = [
        Self::Rs256,
        Self::Rs384,
        Self::Rs512,
        Self::Ps256,
        Self::Ps384,
        Self::Ps512,
        Self::Es256,
        Self::Es384,
        Self::EdDsa,
    ];

    /// Returns the name of the algorithm in the `alg` header of a JWT.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Rs384 => "RS384",
            Self::Rs512 => "RS512",
            Self::Ps256 => "PS256",
            Self::Ps384 => "PS384",
            Self::Ps512 => "PS512",
            Self::Es256 => "ES256",
            Self::Es384 => "ES384",
            Self::EdDsa => "EdDSA",
        }
    }

    /// Returns the algorithm with this name. Names are case-sensitive.
    ///
    /// # Errors
    /// Fails for `none`, for HMAC, for ES512 and for unknown names.
    pub fn parse(name: &str) -> Result<Self, Error> {
        Self::ALL.into_iter().find(|algorithm| algorithm.name() == name).ok_or_else(|| {
            let problem = match name.to_ascii_uppercase().as_str() {
                "NONE" => "is never accepted, because it has no signature",
                "HS256" | "HS384" | "HS512" => "is never accepted, because it uses a shared secret",
                "ES512" => "is not supported",
                _ => "is unknown",
            };
            Error::UnsupportedAlgorithm { name: excerpt(name), problem }
        })
    }

    /// Parses `JWTSupportedAlgs`. An empty list means RS256.
    ///
    /// # Errors
    /// Fails for the first name that [`Algorithm::parse`] rejects.
    pub fn parse_list(names: &[String]) -> Result<Vec<Self>, Error> {
        if names.is_empty() {
            return Ok(vec![Self::Rs256]);
        }
        names.iter().map(|name| Self::parse(name)).collect()
    }

    pub(super) fn list(algorithms: &[Self]) -> String {
        algorithms.iter().map(|algorithm| algorithm.name()).collect::<Vec<_>>().join(", ")
    }
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
