//! The reasons for which a JWT, a key or a document is rejected.

use super::{Algorithm, MAX_JWT_BYTES, MAX_KEYS};

/// The reason for which a JWT, a key or a fetched document is rejected. No message contains the JWT.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The JWT exceeds [`MAX_JWT_BYTES`].
    #[error("the JWT has {0} bytes, but the limit is {MAX_JWT_BYTES}: issue it with fewer claims")]
    TooLarge(usize),
    /// The text is not a signed JWT in compact form.
    #[error("the JWT is malformed: {0}")]
    Malformed(&'static str),
    /// Lictor does not verify this algorithm.
    #[error("the signing algorithm {name:?} {problem}: use {}", Algorithm::list(&Algorithm::ALL))]
    UnsupportedAlgorithm {
        /// The name of the algorithm, shortened if necessary.
        name: String,
        /// The reason.
        problem: &'static str,
    },
    /// The auth method does not list the algorithm of the JWT.
    #[error(
        "the JWT is signed with {used}, but the auth method allows only {}: add {used} to JWTSupportedAlgs",
        Algorithm::list(allowed)
    )]
    AlgorithmNotAllowed {
        /// The algorithm of the JWT.
        used: Algorithm,
        /// The algorithms of the auth method.
        allowed: Vec<Algorithm>,
    },
    /// No key verifies the signature. If the keys were fetched, the issuer may have rotated them since.
    #[error("no key of the auth method verifies the signature of the JWT: check the keys and the token's issuer")]
    NoMatchingKey,
    /// The JWT has no claim that limits its lifetime.
    #[error("the JWT has none of the claims iat, nbf and exp: issue it with an expiry time")]
    NoTimes,
    /// The JWT has expired.
    #[error("the JWT expired {0} s ago: get a new one, or check the clocks")]
    Expired(u64),
    /// The JWT is valid only in the future.
    #[error("the JWT is not valid for another {0} s: check the clocks of the issuer and the servers")]
    NotYetValid(u64),
    /// The JWT has only `exp`, which is further ahead than `NotBeforeLeeway` allows.
    #[error(
        "the JWT has neither iat nor nbf, so it is valid only shortly before exp, in {0} s: issue it with iat or nbf, \
         or raise the auth method's NotBeforeLeeway"
    )]
    NoStart(u64),
    /// The JWT names another issuer than the auth method expects.
    #[error("the JWT has the issuer {0:?}, which the auth method does not accept: check BoundIssuer")]
    WrongIssuer(String),
    /// The JWT names none of the audiences of the auth method.
    #[error("the aud claim of the JWT contains none of the auth method's BoundAudiences")]
    WrongAudience,
    /// The JWT is meant for a particular audience, and the auth method has none.
    #[error("the JWT has an aud claim, but the auth method has no BoundAudiences: add the audience to the method")]
    UnboundAudience,
    /// A claim has a type that its use does not allow.
    #[error("the claim {claim:?} of the JWT must be {expected}")]
    InvalidClaim {
        /// The name of the claim, or its JSON pointer.
        claim: String,
        /// The allowed types.
        expected: &'static str,
    },
    /// Two claims are mapped to one name.
    #[error("{field} maps more than one claim to {name:?}: give each claim its own name")]
    DuplicateMapping {
        /// The field of the auth method.
        field: String,
        /// The repeated name.
        name: String,
    },
    /// An element of `JWTValidationPubKeys` is unusable.
    #[error("key {position} of JWTValidationPubKeys is invalid: {problem}")]
    InvalidKey {
        /// The position in the list, counted from 1.
        position: usize,
        /// The reason.
        problem: &'static str,
    },
    /// There are more than [`MAX_KEYS`] keys.
    #[error("there are more than {MAX_KEYS} keys: remove the keys that no longer sign tokens")]
    TooManyKeys,
    /// The certificate of a certificate authority is unusable.
    #[error("the CA certificate is invalid: {0}")]
    InvalidCa(&'static str),
    /// A key set or a discovery document is unusable.
    #[error("the {what} is invalid: {problem}")]
    InvalidDocument {
        /// The kind of document.
        what: &'static str,
        /// The reason.
        problem: String,
    },
}

/// Returns the beginning of a text from outside, so that an error message stays short.
pub(super) fn excerpt(text: &str) -> String {
    text.chars().take(128).collect()
}
