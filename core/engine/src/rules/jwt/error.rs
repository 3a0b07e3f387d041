//! The errors for rejected JWTs, keys and fetched documents.

use super::{Algorithm, MAX_JWT_BYTES, MAX_KEYS};

/// The reason why a JWT, a key or a fetched document was rejected. The messages never contain the JWT.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The JWT exceeds [`MAX_JWT_BYTES`].
    #[error("the JWT has {0} bytes, but the limit is {MAX_JWT_BYTES}: issue it with fewer claims")]
    TooLarge(usize),
    /// The text is not a signed JWT in compact form.
    #[error("the JWT is malformed: {0}")]
    Malformed(&'static str),
    /// The signing algorithm is not supported.
    #[error("the signing algorithm {name:?} {problem}: use {}", Algorithm::list(&Algorithm::ALL))]
    UnsupportedAlgorithm {
        /// The name of the algorithm, shortened if necessary.
        name: String,
        /// Why the algorithm is not supported.
        problem: &'static str,
    },
    /// The auth method does not allow the JWT's algorithm.
    #[error(
        "the JWT is signed with {used}, but the auth method allows only {}: add {used} to JWTSupportedAlgs",
        Algorithm::list(allowed)
    )]
    AlgorithmNotAllowed {
        /// The algorithm of the JWT.
        used: Algorithm,
        /// The algorithms that the auth method allows.
        allowed: Vec<Algorithm>,
    },
    /// No key verifies the signature. If the keys were fetched, the issuer may have rotated them after the fetch.
    #[error(
        "no key of the auth method verifies the JWT's signature: check that the method has the issuer's current public \
         key"
    )]
    NoMatchingKey,
    /// The JWT has no claim that limits its lifetime.
    #[error("the JWT has no iat, nbf or exp claim: issue it with an expiry time (exp)")]
    NoTimes,
    /// The JWT has expired.
    #[error("the JWT expired {0} s ago: get a new one, or check the clocks")]
    Expired(u64),
    /// The JWT is not valid yet.
    #[error(
        "the JWT was used too early and is not valid for another {0} s: check the clocks of the issuer and the \
         servers"
    )]
    NotYetValid(u64),
    /// The JWT has no start time (`iat` or `nbf`) and is not valid yet. The start time of such a JWT is taken to be its
    /// expiration time minus `NotBeforeLeeway`.
    #[error(
        "the JWT was used too early and is not valid for another {0} s. A JWT without an iat or nbf claim is accepted \
         only shortly before it expires. Add one of these claims, or raise the auth method's NotBeforeLeeway"
    )]
    NoStart(u64),
    /// The JWT's issuer differs from the one that the auth method expects.
    #[error(
        "the JWT has the issuer {0:?}, which the auth method does not accept: check BoundIssuer or OIDCDiscoveryURL"
    )]
    WrongIssuer(String),
    /// The JWT contains none of the auth method's audiences.
    #[error("the aud claim of the JWT contains none of the auth method's BoundAudiences")]
    WrongAudience,
    /// The JWT has an audience, but the auth method specifies none.
    #[error("the JWT has an aud claim, but the auth method has no BoundAudiences: add the audience to the method")]
    UnboundAudience,
    /// A claim has the wrong type.
    #[error("the claim {claim:?} of the JWT must be {expected}")]
    InvalidClaim {
        /// The name of the claim, or its JSON pointer.
        claim: String,
        /// The allowed types.
        expected: &'static str,
    },
    /// Two claims are mapped to the same name.
    #[error("{field} maps more than one claim to {name:?}: give each claim its own name")]
    DuplicateMapping {
        /// The auth method's field that contains the mappings.
        field: String,
        /// The repeated name.
        name: String,
    },
    /// An element of `JWTValidationPubKeys` is unusable.
    #[error("key {position} of JWTValidationPubKeys is invalid: {problem}")]
    InvalidKey {
        /// The key's position in the list, starting at 1.
        position: usize,
        /// Why the key is invalid.
        problem: &'static str,
    },
    /// There are more than [`MAX_KEYS`] keys.
    #[error("the auth method has more than {MAX_KEYS} keys: remove the keys that the JWT issuer no longer uses")]
    TooManyKeys,
    /// A CA certificate is invalid.
    #[error("the CA certificate is invalid: {0}")]
    InvalidCa(&'static str),
    /// A key set or a discovery document is unusable.
    #[error("the {what} is invalid: {problem}")]
    InvalidDocument {
        /// The kind of document.
        what: &'static str,
        /// Why the document is invalid.
        problem: String,
    },
}

/// Truncates untrusted text, so that error messages stay short.
pub(super) fn excerpt(text: &str) -> String {
    text.chars().take(128).collect()
}
