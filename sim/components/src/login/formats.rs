//! Tests the size limits of public keys and JWTs. The engine's own tests verify signatures of every algorithm.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use lictor_core::jwt::{Discovery, Jwt, KeySet};
use lictor_core::rng::Rng;
use serde_json::{Value, json};

use super::fixtures::sign;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "login/key-formats";

/// A public key, which may be invalid.
#[derive(Clone, Debug)]
struct Key {
    family: &'static str,
    /// The public key material: the modulus for RSA, the point's coordinates for ECDSA, or the raw key for Ed25519.
    bytes: Vec<u8>,
    exponent: Vec<u8>,
}

impl Key {
    fn pkcs1(&self) -> Vec<u8> {
        der(0x30, &[&der(2, &[&[0], &self.bytes]), &der(2, &[&self.exponent])])
    }

    /// Returns the key as a `SubjectPublicKeyInfo`.
    fn key_info(&self) -> Vec<u8> {
        let id = |bytes: &[u8]| der(6, &[bytes]);
        let curve =
            |name: &[u8]| ([id(b"\x2A\x86\x48\xCE\x3D\x02\x01"), id(name)].concat(), [&[4], &*self.bytes].concat());
        let (algorithm, key) = match self.family {
            "RSA" => ([id(b"\x2A\x86\x48\x86\xF7\x0D\x01\x01\x01"), der(5, &[])].concat(), self.pkcs1()),
            "P-256" => curve(b"\x2A\x86\x48\xCE\x3D\x03\x01\x07"),
            "P-384" => curve(b"\x2B\x81\x04\x00\x22"),
            "P-521" => curve(b"\x2B\x81\x04\x00\x23"),
            "secp256k1" => curve(b"\x2B\x81\x04\x00\x0A"),
            "Ed25519" => (id(b"\x2B\x65\x70"), self.bytes.clone()),
            _ => (id(b"\x2B\x65\x6E"), self.bytes.clone()),
        };
        der(0x30, &[&der(0x30, &[&algorithm]), &der(3, &[&[0], &key])])
    }

    fn jwk(&self) -> Value {
        let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let (x, y) = self.bytes.split_at(self.bytes.len() / 2);
        match self.family {
            "RSA" => json!({ "kty": "RSA", "n": text(&self.bytes), "e": text(&self.exponent) }),
            "Ed25519" | "X25519" => json!({ "kty": "OKP", "crv": self.family, "x": text(&self.bytes) }),
            curve => json!({ "kty": "EC", "crv": curve, "x": text(x), "y": text(y) }),
        }
    }
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let head = match (content.len() as u16).to_be_bytes() {
        [0, short @ 0..0x80] => vec![tag, short],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [head, content].concat()
}

fn pem(label: &str, data: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(data))
}

/// Returns an unsigned X.509 certificate of version 1 or 3.
fn certificate(rng: &mut Rng, key_info: &[u8]) -> String {
    let version = if rng.one_in(2) { der(0xA0, &[&der(2, &[&[2]])]) } else { Vec::new() };
    let field = der(0x30, &[&vec![0; *rng.pick(&[0, 127, 128, 255, 256])]]);
    let fields = der(0x30, &[&version, &der(2, &[&[1]]), &field.repeat(4), key_info]);
    pem("CERTIFICATE", &der(0x30, &[&fields, &field, &der(3, &[&[0]])]))
}

/// Returns a valid value for `JWKSCACert`.
pub(super) fn authority(rng: &mut Rng) -> String {
    certificate(rng, &der(0x30, &[]))
}

/// Checks that exactly the keys of a supported family and size are accepted, in every encoding.
pub(super) fn key_sizes(rng: &mut Rng) -> CheckOutcome {
    for family in ["RSA", "P-256", "P-384", "Ed25519", "P-521", "secp256k1", "X25519"] {
        for size in [31, 32, 33, 63, 64, 66, 95, 96, 98, 255, 256, 1024, 1025] {
            let exponent = *rng.pick(&[0, 1, 3, 5, 6]);
            let is_valid = matches!(
                (family, size, exponent),
                ("RSA", 256..=1024, 1..=5) | ("P-256", 64, _) | ("P-384", 96, _) | ("Ed25519", 32, _)
            );
            let key = Key { family, bytes: vec![0x82; size], exponent: vec![3; exponent] };
            let results = [
                KeySet::from_pem(&[pem(rng.pick::<&str>(&["PUBLIC KEY", "RSA PUBLIC KEY"]), &key.key_info())]),
                KeySet::from_pem(&[certificate(rng, &key.key_info())]),
                KeySet::from_jwks(format!("\u{feff}{}", json!({ "keys": [key.jwk()] })).as_bytes()),
            ];
            same!(RULE, results.map(|result| result.is_ok()), [is_valid; 3], "the validity of {key:?}");
        }
    }
    Ok(())
}

/// Checks that a JWT of the maximum size is accepted, and that its claims are not printed. Also checks that an issuer
/// without TLS may serve its keys without TLS.
pub(super) fn edge_cases(_: &mut Rng) -> CheckOutcome {
    let parsed = Jwt::parse(&format!("{:=<16384}", sign(0, "a", &json!({ "sub": "web" }))));
    require!(parsed.is_ok() && !format!("{parsed:?}").contains("web"), RULE, "a JWT is parsed as {parsed:?}");
    for (uri, is_valid) in [("http://idp.test/keys", true), ("HTTPS://idp.test/keys", true), ("keys", false)] {
        let body = json!({ "issuer": "http://idp.test", "jwks_uri": uri }).to_string();
        same!(RULE, Discovery::parse("http://idp.test", body.as_bytes()).is_ok(), is_valid, "the validity of {uri}");
    }
    Ok(())
}
