//! A simulated identity provider: it signs JWTs, rotates its keys, and serves them as a JSON Web Key Set (JWKS).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use lictor_core::jwt::MAX_JWT_BYTES;
pub(super) use lictor_model::provider::FAR_FUTURE;
use lictor_model::provider::{encode, key, pem};
use ring::signature::KeyPair as _;
use serde_json::{Value, json};

use crate::check::login::{Attempt, Flaw, OPERATORS};

const ISSUER: &str = "https://provider.test";
const AUDIENCE: &str = "lictor";

/// The number of the static key, used by auth methods that do not fetch keys. The rotating keys are numbered from 0.
const FIXED_KEY: u64 = u64::MAX;

/// The ID of a signing key that no auth method trusts.
const UNKNOWN_KEY: u64 = u64::MAX - 1;

/// A failure mode of the JWKS endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Refuses,
    Hangs,
    SendsGarbage,
}

/// The provider of one datacenter.
#[derive(Debug, Default)]
pub(super) struct Provider {
    /// The number of the current signing key. The JWKS contains this key and the previous one.
    pub(super) current_key: u64,
    pub(super) outage: Option<Outage>,
}

/// Returns the `Config` of an auth method that trusts the provider.
pub(super) fn config(fetches_keys: bool) -> String {
    let mut config = json!({
        "JWTSupportedAlgs": ["EdDSA"],
        "BoundIssuer": ISSUER,
        "BoundAudiences": [AUDIENCE],
        "ClaimMappings": { "/workload/service": "service" },
        "ListClaimMappings": { "groups": "groups" },
    });
    if fetches_keys {
        config["JWKSURL"] = format!("{ISSUER}/jwks.json").into();
    } else {
        config["JWTValidationPubKeys"] = json!([pem(FIXED_KEY)]);
    }
    config.to_string()
}

impl Provider {
    /// Returns the response of the JWKS endpoint, or `None` if the endpoint hangs.
    pub(super) fn respond(&self) -> Option<Result<Bytes, String>> {
        let jwk = |number: u64| {
            let public = URL_SAFE_NO_PAD.encode(key(number).public_key());
            json!({ "kid": number.to_string(), "kty": "OKP", "crv": "Ed25519", "x": public })
        };
        match self.outage {
            Some(Outage::Hangs) => None,
            Some(Outage::Refuses) => Some(Err("connection refused".to_owned())),
            Some(Outage::SendsGarbage) => Some(Ok(Bytes::from_static(b"<html>Down for maintenance</html>"))),
            None => {
                let keys: Vec<Value> = (self.current_key.saturating_sub(1)..=self.current_key).map(jwk).collect();
                Some(Ok(json!({ "keys": keys }).to_string().into()))
            }
        }
    }

    /// Returns the JWT for a login attempt. `fetches_keys` is true if the attempt's auth method uses the JWKS endpoint.
    pub(super) fn jwt(&self, attempt: &Attempt, fetches_keys: bool) -> String {
        let (own, other) = if fetches_keys { (self.current_key, FIXED_KEY) } else { (FIXED_KEY, self.current_key) };
        let mut header = json!({ "alg": "EdDSA", "kid": own.to_string() });
        let mut claims = json!({
            "iss": ISSUER,
            "aud": [AUDIENCE],
            "nbf": 1,
            "exp": attempt.expires.as_secs(),
            "workload": { "service": attempt.service },
            "groups": ["staff", if attempt.is_operator { OPERATORS } else { "guests" }],
        });
        let mut signer = own;
        match attempt.flaw {
            Some(Flaw::NotYetValid) => claims["nbf"] = (FAR_FUTURE - 1).into(),
            Some(Flaw::UnknownKey) => signer = UNKNOWN_KEY,
            Some(Flaw::OtherMethodsKey) => (signer, header["kid"]) = (other, other.to_string().into()),
            Some(Flaw::Unsigned) => header["alg"] = "none".into(),
            Some(Flaw::WrongIssuer) => claims["iss"] = "https://other.test".into(),
            Some(Flaw::WrongAudience) => claims["aud"] = "other".into(),
            Some(Flaw::Oversized) => claims["padding"] = "x".repeat(MAX_JWT_BYTES).into(),
            Some(Flaw::AlteredClaims | Flaw::Truncated) | None => {}
        }
        let header = encode(&header);
        let signed = format!("{header}.{}", encode(&claims));
        let signature = URL_SAFE_NO_PAD.encode(key(signer).sign(signed.as_bytes()));
        match attempt.flaw {
            Some(Flaw::AlteredClaims) => {
                claims["sub"] = "root".into();
                format!("{header}.{}.{signature}", encode(&claims))
            }
            Some(Flaw::Truncated) => signed,
            Some(Flaw::Unsigned) => format!("{signed}."),
            _ => format!("{signed}.{signature}"),
        }
    }
}
