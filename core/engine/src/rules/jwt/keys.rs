//! The public keys of an auth method, read from PEM or from a JSON Web Key Set (JWKS, RFC 7517).

use std::collections::BTreeSet;

use base64::Engine as _;
use serde::Deserialize;
use serde_json::Value;

use super::signature::{PublicKey, UNSUPPORTED_P521, UNSUPPORTED_TYPE};
use super::{Error, Jwt, MAX_KEYS, decode_base64url, der, parse_document};

/// The public keys that an auth method uses to verify JWTs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    keys: Vec<Key>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The ID of the key (`kid`). A key without an ID is tried for every JWT.
    id: Option<String>,
    public: PublicKey,
}

impl KeySet {
    /// Parses `JWTValidationPubKeys`. Each PEM block in `texts` must be a public key or a certificate.
    ///
    /// # Errors
    /// Fails if a text has no block, if a block has no supported key, or if there are more than [`MAX_KEYS`] blocks.
    pub fn from_pem(texts: &[String]) -> Result<Self, Error> {
        let mut keys = Vec::new();
        for (text, position) in texts.iter().zip(1..) {
            let invalid = |problem| Error::InvalidKey { position, problem };
            for (label, data) in pem_blocks(text).map_err(invalid)? {
                if keys.len() == MAX_KEYS {
                    return Err(Error::TooManyKeys);
                }
                keys.push(Key { id: None, public: pem_key(label, &data).map_err(invalid)? });
            }
        }
        Ok(Self { keys })
    }

    /// Reads a JWKS. Keys that are unsupported or meant for encryption are skipped.
    ///
    /// # Errors
    /// Fails if the document is malformed or too large, or has no usable key.
    pub fn from_jwks(body: &[u8]) -> Result<Self, Error> {
        Self::read_jwks(body)?
    }

    /// Reads a JWKS. The outer error means that the body is not a key set, and the inner error that the set has no
    /// usable key.
    pub(crate) fn read_jwks(body: &[u8]) -> Result<Result<Self, Error>, Error> {
        #[derive(Deserialize)]
        struct Document {
            /// The field is required, but Go writes an empty list as `null`.
            #[serde(deserialize_with = "Option::deserialize")]
            keys: Option<Vec<Value>>,
        }
        const WHAT: &str = "key set";

        let document: Document = parse_document(WHAT, body)?;
        let mut keys = Vec::new();
        let mut problem = "the list is empty";
        for entry in document.keys.iter().flatten() {
            match json_key(entry) {
                Ok(public) => keys.push(Key { id: entry["kid"].as_str().map(str::to_owned), public }),
                Err(reason) => problem = reason,
            }
        }
        if keys.is_empty() {
            return Ok(Err(Error::InvalidDocument { what: WHAT, problem: format!("it has no usable key: {problem}") }));
        }
        Ok(Ok(Self { keys }))
    }

    /// Returns whether two sets have the same keys, in any order.
    pub(crate) fn has_same_keys(&self, other: &Self) -> bool {
        BTreeSet::from_iter(&self.keys) == BTreeSet::from_iter(&other.keys)
    }

    /// Returns the number of keys that [`Jwt::verify`] would try. This is an upper bound on the number of signature
    /// checks.
    #[must_use]
    pub fn candidates(&self, jwt: &Jwt) -> usize {
        self.matching(jwt).count()
    }

    /// Returns up to [`MAX_KEYS`] keys whose ID and type match the JWT's header. Exact matches come first.
    pub(super) fn matching<'a>(&'a self, jwt: &'a Jwt) -> impl Iterator<Item = &'a PublicKey> {
        let exact = self.keys.iter().filter(|key| key.id == jwt.key_id);
        let possible = self.keys.iter().filter(|key| key.id.is_some() != jwt.key_id.is_some());
        exact.chain(possible).map(|key| &key.public).filter(|key| key.fits(jwt.algorithm)).take(MAX_KEYS)
    }
}

/// Checks that a text consists of PEM certificates, as required for `JWKSCACert` and `OIDCDiscoveryCACert`.
///
/// # Errors
/// Fails if the text contains no certificate, a damaged certificate, or another kind of block.
pub fn check_ca_pem(text: &str) -> Result<(), Error> {
    let check = || {
        for (label, data) in pem_blocks(text)? {
            if label != "CERTIFICATE" {
                return Err("every PEM block must be a CERTIFICATE");
            }
            der::certificate_key_info(&data)?;
        }
        Ok(())
    };
    check().map_err(Error::InvalidCa)
}

/// Returns the label and the data of each PEM block. The list is never empty.
fn pem_blocks(text: &str) -> Result<Vec<(&str, Vec<u8>)>, &'static str> {
    const INCOMPLETE: &str = "a PEM block has no END line";
    let mut blocks = Vec::new();
    for block in text.split("-----BEGIN ").skip(1) {
        let (label, rest) = block.split_once("-----").ok_or(INCOMPLETE)?;
        if label.contains("PRIVATE") {
            return Err("it contains a private key: supply only the public part");
        }
        let (body, _) = rest.split_once("-----END ").ok_or(INCOMPLETE)?;
        let body: String = body.split_whitespace().collect();
        let data = base64::engine::general_purpose::STANDARD.decode(body);
        blocks.push((label, data.map_err(|_| "a PEM block is not valid base64")?));
    }
    if blocks.is_empty() {
        return Err("it is not PEM: supply the content of the file, including the -----BEGIN line");
    }
    Ok(blocks)
}

fn pem_key(label: &str, data: &[u8]) -> Result<PublicKey, &'static str> {
    match label {
        "PUBLIC KEY" => der::public_key(data),
        // Some tools put a `SubjectPublicKeyInfo` under this label.
        "RSA PUBLIC KEY" => der::public_key(data).or_else(|_| der::rsa_key(data)),
        "CERTIFICATE" => der::public_key(der::certificate_key_info(data)?),
        _ => Err("every PEM block must be a PUBLIC KEY or a CERTIFICATE"),
    }
}

fn json_key(entry: &Value) -> Result<PublicKey, &'static str> {
    let text = |name: &str| entry[name].as_str().unwrap_or_default();
    let bytes = |name: &str| decode_base64url(text(name)).ok_or("a key is not valid base64url");
    let point = || Ok::<_, &'static str>([vec![4], bytes("x")?, bytes("y")?].concat());
    if !matches!(text("use"), "" | "sig") {
        return Err("a key is not meant for signatures: its `use` field is not `sig`");
    }
    match (text("kty"), text("crv")) {
        ("RSA", _) => PublicKey::rsa(&bytes("n")?, &bytes("e")?),
        ("EC", "P-256") => PublicKey::p256(&point()?),
        ("EC", "P-384") => PublicKey::p384(&point()?),
        ("EC", "P-521") => Err(UNSUPPORTED_P521),
        ("OKP", "Ed25519") => PublicKey::ed25519(&bytes("x")?),
        _ => Err(UNSUPPORTED_TYPE),
    }
}
