//! Verification of JSON Web Tokens (JWTs), which workloads exchange for ACL tokens.
//!
//! A login takes four steps: [`Jwt::parse`], [`Jwt::verify`] with a [`KeySet`], [`Claims::check`] and [`Claims::map`].
//! Only `verify` produces [`Claims`], so no code can read the claims of a token whose signature was not verified.
//!
//! The module does no I/O and reads no clock. The caller fetches key sets and passes the time.

mod algorithm;
mod claims;
mod der;
mod discovery;
mod error;
mod keys;
mod signature;
#[cfg(test)]
mod tests;
mod token;

pub use algorithm::Algorithm;
pub use claims::{Claims, Expectations, Identity, check_mappings};
pub use discovery::Discovery;
pub use error::Error;
pub use keys::{KeySet, check_ca_pem};
pub use token::Jwt;

use crate::text_file::without_bom;

/// The maximum size of a JWT.
pub const MAX_JWT_BYTES: usize = 16 * 1024;

/// The maximum size of a JSON Web Key Set (JWKS) or an OpenID Connect discovery document.
pub const MAX_DOCUMENT_BYTES: usize = 1024 * 1024;

/// The maximum number of keys in an auth method's configuration, and of signature checks that one login can cause.
pub const MAX_KEYS: usize = 64;

/// Decodes the URL-safe base64 of JWTs and key sets. Some issuers add padding, although RFC 7515 omits it.
fn decode_base64url(text: &str) -> Option<Vec<u8>> {
    use base64::Engine as _;
    base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Parses a fetched JSON document. `what` names the document in errors.
fn parse_document<T: serde::de::DeserializeOwned>(what: &'static str, body: &[u8]) -> Result<T, Error> {
    let invalid = |problem: String| Error::InvalidDocument { what, problem };
    if body.len() > MAX_DOCUMENT_BYTES {
        return Err(invalid(format!("it has more than {MAX_DOCUMENT_BYTES} bytes")));
    }
    let json = without_bom(body);
    // Do not pass on serde's message, which can quote the body. The body may come from a host that the caller cannot
    // reach directly.
    serde_json::from_slice(json).map_err(|error| {
        let problem = if error.is_data() { "a field is missing or has the wrong type" } else { "it is not JSON" };
        invalid(format!("{problem} (line {}, column {})", error.line(), error.column()))
    })
}
