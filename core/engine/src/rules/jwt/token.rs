//! A JWT in compact form (RFC 7515), before its signature is verified.

use std::fmt;

use serde_json::Value;

use super::{Algorithm, Claims, Error, KeySet, MAX_JWT_BYTES, decode_base64url};

/// A well-formed JWT whose signature has not been verified.
#[derive(Clone, PartialEq, Eq)]
pub struct Jwt {
    pub(super) algorithm: Algorithm,
    pub(super) key_id: Option<String>,
    /// The header and payload exactly as received, which is the text that the signature covers.
    signed: String,
    /// The claims, a JSON object.
    payload: Value,
    signature: Vec<u8>,
}

/// Omits the content, because a JWT is a credential.
impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

impl Jwt {
    /// Parses a JWT. Whitespace around it is ignored.
    ///
    /// # Errors
    /// Fails if the text is too large or malformed, or names an algorithm that Lictor does not verify.
    pub fn parse(text: &str) -> Result<Self, Error> {
        const PARTS: Error = Error::Malformed("it must have three parts that are separated by dots");
        let text = text.trim();
        if text.len() > MAX_JWT_BYTES {
            return Err(Error::TooLarge(text.len()));
        }
        let (signed, signature) = text.rsplit_once('.').ok_or(PARTS)?;
        let (header, payload) = signed.split_once('.').filter(|(_, payload)| !payload.contains('.')).ok_or(PARTS)?;

        let header = object(header).ok_or(Error::Malformed("its header is not a JSON object in base64url"))?;
        let algorithm = Algorithm::parse(header["alg"].as_str().ok_or(Error::Malformed("its header has no alg"))?)?;
        // RFC 7515 requires a verifier to reject critical extensions that it does not implement.
        if header.get("crit").is_some() {
            return Err(Error::Malformed("its header requires an extension (crit) that is not supported"));
        }
        Ok(Self {
            algorithm,
            key_id: header["kid"].as_str().filter(|id| !id.is_empty()).map(str::to_owned),
            signed: signed.to_owned(),
            payload: object(payload).ok_or(Error::Malformed("its payload is not a JSON object in base64url"))?,
            signature: decode_base64url(signature)
                .filter(|signature| !signature.is_empty())
                .ok_or(Error::Malformed("its signature is missing or not base64url"))?,
        })
    }

    /// Checks only the algorithm, so that a caller can reject the JWT before it fetches keys.
    ///
    /// # Errors
    /// Fails if the algorithm of the JWT is not in `allowed`.
    pub fn check_algorithm(&self, allowed: &[Algorithm]) -> Result<(), Error> {
        if allowed.contains(&self.algorithm) {
            return Ok(());
        }
        Err(Error::AlgorithmNotAllowed { used: self.algorithm, allowed: allowed.to_vec() })
    }

    /// Verifies the signature and returns the claims. Keys and URLs in the header of the JWT are never used.
    ///
    /// # Errors
    /// Fails as [`Jwt::check_algorithm`] does, or with [`Error::NoMatchingKey`].
    pub fn verify(&self, keys: &KeySet, allowed: &[Algorithm]) -> Result<Claims, Error> {
        self.check_algorithm(allowed)?;
        if !keys.matching(self).any(|key| key.verifies(self.algorithm, self.signed.as_bytes(), &self.signature)) {
            return Err(Error::NoMatchingKey);
        }
        Ok(Claims(self.payload.clone()))
    }
}

/// Decodes a JSON object. serde_json rejects more than 128 levels of nesting.
fn object(part: &str) -> Option<Value> {
    serde_json::from_slice(&decode_base64url(part)?).ok().filter(Value::is_object)
}
