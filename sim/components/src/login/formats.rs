//! Encodes keys as PEM and as key sets, and checks which keys are accepted and which JWTs the keys verify.
//!
//! RSA and ECDSA signing is slow or needs randomness, so `signed.json` holds precomputed data: an RSA modulus, two
//! ECDSA points, and one JWT for each matching algorithm. Each of these JWTs has the key ID `a`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use lictor_core::jwt::{self, Algorithm, Discovery, Error, Jwt, KeySet};
use lictor_core::rng::Rng;
use ring::signature::KeyPair as _;
use serde_json::{Value, json};

use super::provider::{self, encode};
use super::rig::{same, sign};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "login/key-formats";

/// Each algorithm, with the family of its keys.
const ALGORITHMS: [(&str, Algorithm, &str); 9] = [
    ("RS256", Algorithm::Rs256, "RSA"),
    ("RS384", Algorithm::Rs384, "RSA"),
    ("RS512", Algorithm::Rs512, "RSA"),
    ("PS256", Algorithm::Ps256, "RSA"),
    ("PS384", Algorithm::Ps384, "RSA"),
    ("PS512", Algorithm::Ps512, "RSA"),
    ("ES256", Algorithm::Es256, "P-256"),
    ("ES384", Algorithm::Es384, "P-384"),
    ("EdDSA", Algorithm::EdDsa, "Ed25519"),
];

/// The key families that are supported, with the size of a key in bytes.
const FAMILIES: [(&str, usize); 4] = [("RSA", 256), ("P-256", 64), ("P-384", 96), ("Ed25519", 32)];

const DOCUMENT_BYTES: usize = 1 << 20;

/// The test fixtures by name. A key family's name maps to a test key, and an algorithm's name maps to a JWT signed with
/// that algorithm.
type Signed = BTreeMap<String, String>;

/// A public key, which may be invalid.
#[derive(Clone, Debug)]
struct Key {
    family: &'static str,
    /// The public key material: the modulus for RSA, the point's coordinates for ECDSA, or the raw key for Ed25519.
    bytes: Vec<u8>,
    exponent: Vec<u8>,
    /// Whether this is the key that signed the test JWTs for the algorithm family `family`.
    is_signer: bool,
    id: Option<&'static str>,
}

impl Key {
    fn signer(signed: &Signed, family: &'static str) -> Self {
        let bytes = URL_SAFE_NO_PAD.decode(&signed[family]).expect("the test keys should be base64url");
        Self { family, bytes, exponent: vec![1, 0, 1], is_signer: true, id: None }
    }

    fn draw(rng: &mut Rng, signed: &Signed) -> Self {
        let (family, size) = *rng.pick(&FAMILIES);
        let other = |family, size, exponent| Self {
            family,
            bytes: vec![0x82; size],
            exponent: vec![3; exponent],
            is_signer: false,
            id: None,
        };
        let key = match rng.below(12) {
            0 => other(*rng.pick(&["P-521", "secp256k1", "X25519"]), size, 3),
            1 => other(family, *rng.pick(&[size - 1, size + 1, size + 2]), 3),
            2 => other("RSA", *rng.pick(&[255, 256, 1024, 1025]), *rng.pick(&[0, 1, 3, 5, 6])),
            3 | 4 => other(family, size, 3),
            _ => Self::signer(signed, family),
        };
        Self { id: *rng.pick(&[None, Some("a"), Some("a"), Some("b")]), ..key }
    }

    /// Returns a substring of the error expected for this key, or `None` if the key is valid.
    fn problem(&self) -> Option<&'static str> {
        match (self.family, self.bytes.len()) {
            ("RSA", 256..=1024) => (!(1..=5).contains(&self.exponent.len())).then_some("exponent"),
            ("RSA", _) => Some("2048 to 8192 bits"),
            ("P-256", 64) | ("P-384", 96) | ("Ed25519", 32) => None,
            ("P-256" | "P-384", _) => Some("uncompressed point"),
            ("Ed25519", _) => Some("32 bytes"),
            ("P-521", _) => Some("P-521 keys"),
            _ => Some("only RSA"),
        }
    }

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
        let mut jwk = match self.family {
            "RSA" => json!({ "kty": "RSA", "n": text(&self.bytes), "e": text(&self.exponent) }),
            "Ed25519" | "X25519" => json!({ "kty": "OKP", "crv": self.family, "x": text(&self.bytes) }),
            curve => json!({ "kty": "EC", "crv": curve, "x": text(x), "y": text(y) }),
        };
        jwk["kid"] = self.id.into();
        jwk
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

/// Encodes a key as a PEM block, which is sometimes deliberately invalid. For an invalid block, also returns a
/// substring of the expected error message.
fn draw_block(rng: &mut Rng, key: &Key) -> (String, Option<&'static str>) {
    let info = key.key_info();
    let damaged = |data: &[u8]| (pem("PUBLIC KEY", data), Some("damaged or incomplete"));
    match rng.below(40) {
        0 => (pem("EC PRIVATE KEY", &info), Some("private key")),
        1 => (pem("X509 CRL", &info), Some("must be a PUBLIC KEY or a CERTIFICATE")),
        2 => damaged(&info[..info.len() - 1]),
        3 => damaged(&[&[0x31], &info[1..]].concat()),
        4 => damaged(&[&[0x30, 0x83], &info[2..]].concat()),
        5 => (pem("PUBLIC KEY", &info).replacen('\n', "\n!", 1), Some("not valid base64")),
        6..16 if key.family == "RSA" => (pem("RSA PUBLIC KEY", &key.pkcs1()), key.problem()),
        16..20 if key.problem().is_none() => (pem("RSA PUBLIC KEY", &info), None),
        20..30 => (certificate(rng, &info), key.problem()),
        _ => (pem("PUBLIC KEY", &info), key.problem()),
    }
}

/// Checks that a result is an error whose message contains `problem`, or a success if `problem` is `None`.
fn expect<T>(what: &str, result: Result<T, Error>, problem: Option<&str>) -> Result<Option<T>, String> {
    match (result, problem) {
        (Ok(value), None) => Ok(Some(value)),
        (Err(why), Some(part)) if why.to_string().contains(part) => Ok(None),
        (result, _) => {
            let what: String = what.chars().take(2_000).collect();
            Err(violation!(RULE, "{what}: expected the error {problem:?}, but got {:?}", result.err()))
        }
    }
}

fn parse(text: &str) -> Result<Jwt, String> {
    Jwt::parse(text).map_err(|why| violation!(RULE, "the valid JWT {text} was rejected: {why}"))
}

/// Checks how a key set verifies a JWT that is signed with `ALGORITHMS[number]`. `keys` lists the expected contents of
/// the set.
fn check_use(rng: &mut Rng, signed: &Signed, (set, keys): (&KeySet, &[Key]), number: usize) -> CheckOutcome {
    let (name, algorithm, family) = ALGORITHMS[number];
    let is_anonymous = family == "Ed25519" && rng.one_in(2);
    let text = if is_anonymous { sign(0, "", &json!({})) } else { signed[name].clone() };
    let (jwt, what) = (parse(&text)?, format!("{text} with the keys {keys:?}"));
    let tried = || keys.iter().filter(|key| key.family == family && (is_anonymous || key.id != Some("b")));
    same(RULE, &what, &set.candidates(&jwt), &tried().count())?;
    let expected = if tried().any(|key| key.is_signer) { Ok(()) } else { Err(Error::NoMatchingKey) };
    same(RULE, &what, &jwt.verify(set, &[algorithm]).map(drop), &expected)?;
    let others: Vec<_> = ALGORITHMS.iter().filter(|other| other.0 != name).collect();
    let allowed: Vec<Algorithm> = others.iter().map(|other| other.1).collect();
    let names: Vec<&str> = others.iter().map(|other| other.0).collect();
    let problem = format!("signed with {name}, but the auth method allows only {}:", names.join(", "));
    expect(&what, jwt.verify(set, &allowed), Some(&problem))?;
    let parts: Vec<&str> = text.split('.').collect();
    let altered = parse(&format!("{}.{}.{}", parts[0], encode(&json!({ "sub": "db" })), parts[2]))?;
    same(RULE, "a JWT with altered claims", &altered.verify(set, &[algorithm]).err(), &Some(Error::NoMatchingKey))
}

fn check_pem(rng: &mut Rng, signed: &Signed) -> CheckOutcome {
    let (mut texts, mut keys, mut failure) = (Vec::<String>::new(), Vec::new(), None);
    for _ in 0..rng.between(1, 3) {
        let key = Key { id: None, ..Key::draw(rng, signed) };
        let (block, problem) = draw_block(rng, &key);
        match texts.last_mut().filter(|_| failure.is_none() && rng.one_in(2)) {
            Some(text) => text.push_str(&block),
            None => texts.push(block),
        }
        failure = failure.or(problem.map(|problem| (texts.len(), problem)));
        keys.push(key);
    }
    let (result, what) = (KeySet::from_pem(&texts), texts.join(" and "));
    if let Some((position, _)) = failure {
        expect(&what, result.clone(), Some(&format!("key {position} of")))?;
    }
    let Some(set) = expect(&what, result, failure.map(|(_, problem)| problem))? else { return Ok(()) };
    let number = rng.below(9) as usize;
    check_use(rng, signed, (&set, &keys), number)
}

fn check_jwks(rng: &mut Rng, signed: &Signed) -> CheckOutcome {
    let (mut entries, mut keys, mut problem) = (Vec::new(), Vec::new(), Some("the list is empty"));
    for _ in 0..rng.below(4) {
        let (key, purpose) = (Key::draw(rng, signed), *rng.pick(&[None, None, Some("sig"), Some("sig"), Some("enc")]));
        let mut entry = key.jwk();
        entry["use"] = purpose.into();
        problem = if purpose == Some("enc") { Some("not meant for signatures") } else { key.problem() };
        entries.push(entry);
        keys.extend(problem.is_none().then_some(key));
    }
    let body = format!("{}{}", rng.pick(&["", "\u{feff}"]), json!({ "keys": entries }));
    let result = KeySet::from_jwks(body.as_bytes());
    let Some(set) = expect(&body, result, problem.filter(|_| keys.is_empty()))? else { return Ok(()) };
    let number = rng.below(9) as usize;
    check_use(rng, signed, (&set, &keys), number)
}

/// Checks JWT verification for every algorithm, using one key set with the public keys of all test signers.
fn check_algorithms(rng: &mut Rng, signed: &Signed) -> CheckOutcome {
    let keys = FAMILIES.map(|(family, _)| Key::signer(signed, family));
    let result = if rng.one_in(2) {
        KeySet::from_pem(&keys.each_ref().map(|key| pem("PUBLIC KEY", &key.key_info())))
    } else {
        KeySet::from_jwks(json!({ "keys": keys.each_ref().map(Key::jwk) }).to_string().as_bytes())
    };
    let set = expect("the test keys", result, None)?.unwrap_or_default();
    (0..ALGORITHMS.len()).try_for_each(|number| check_use(rng, signed, (&set, &keys), number))?;
    same(RULE, "the default algorithms", &Algorithm::parse_list(&[]), &Ok(vec![Algorithm::Rs256]))
}

fn check_limits(rng: &mut Rng, signed: &Signed) -> CheckOutcome {
    let key = Key::signer(signed, "Ed25519");
    for (count, problem) in [(64, None), (65, Some("more than 64 keys"))] {
        expect("many PEM keys", KeySet::from_pem(&vec![pem("PUBLIC KEY", &key.key_info()); count]), problem)?;
        let body = json!({ "keys": vec![key.jwk(); count] }).to_string();
        expect("many keys in a set", KeySet::from_jwks(body.as_bytes()), None)?;
    }
    for (size, problem) in [(DOCUMENT_BYTES, None), (DOCUMENT_BYTES + 1, Some("more than 1048576 bytes"))] {
        let mut body = json!({ "keys": [key.jwk()] }).to_string().into_bytes();
        body.resize(size, b' ');
        expect("a large key set", KeySet::from_jwks(&body), problem)?;
    }
    for (body, problem) in [("<html>", "it is not JSON"), (r#"{"keys": 1}"#, "has the wrong type")] {
        expect(body, KeySet::from_jwks(body.as_bytes()), Some(problem))?;
    }
    for (text, problem) in [
        (authority(rng) + &authority(rng), None),
        (authority(rng) + &pem("PUBLIC KEY", &key.key_info()), Some("must be a CERTIFICATE")),
        (pem("CERTIFICATE", &key.key_info()), Some("damaged")),
        (authority(rng).replace("END", "FIN"), Some("no END line")),
        ("ca.pem".to_owned(), Some("it is not PEM")),
    ] {
        expect(&text, jwt::check_ca_pem(&text), problem)?;
    }
    Ok(())
}

fn check_syntax(rng: &mut Rng, signed: &Signed) -> CheckOutcome {
    let valid = &signed[rng.pick(&ALGORITHMS).0];
    let parts: Vec<&str> = valid.split('.').collect();
    let with_header = |header: Value| format!("{}.{}.{}", encode(&header), parts[1], parts[2]);
    let padded = |size: usize| format!(" {valid}{}\n", "=".repeat(size - valid.len()));
    let long_name = format!("{:?} is unknown", "x".repeat(128));
    for (text, problem) in [
        (padded(16 << 10), None),
        (padded((16 << 10) + 1), Some("has 16385 bytes")),
        (parts[..2].join("."), Some("three parts")),
        (format!("{valid}.{}", parts[2]), Some("three parts")),
        (format!("{}.{}.", parts[0], parts[1]), Some("signature is missing")),
        (format!("{}.{}.{}", parts[0], encode(&json!([1])), parts[2]), Some("its payload")),
        (with_header(json!("RS256")), Some("header is not")),
        (with_header(json!({})), Some("no alg")),
        (with_header(json!({ "alg": "RS256", "crit": ["b64"] })), Some("(crit)")),
        (with_header(json!({ "alg": rng.pick(&["none", "None"]) })), Some("no signature")),
        (with_header(json!({ "alg": rng.pick(&["HS256", "HS384", "hs512"]) })), Some("shared secret")),
        (with_header(json!({ "alg": "ES512" })), Some("\"ES512\" is not supported")),
        (with_header(json!({ "alg": "rs256" })), Some("is unknown")),
        (with_header(json!({ "alg": "x".repeat(129) })), Some(&*long_name)),
    ] {
        expect(&text, Jwt::parse(&text), problem)?;
    }
    let shown = format!("{:?}", parse(valid)?);
    require!(shown.contains("algorithm") && !shown.contains("web"), RULE, "a JWT is printed as {shown:?}");
    Ok(())
}

fn check_discovery(rng: &mut Rng) -> CheckOutcome {
    let base = *rng.pick(&["https://idp.test", "https://idp.test/", "http://idp.test"]);
    let issuer = *rng.pick(&[base, base, "https://idp.test/", "https://other.test"]);
    let uri = *rng.pick(&["https://idp.test/keys", "HTTPS://idp.test/keys", "http://idp.test/keys", "keys"]);
    let is_secure = base.starts_with("https");
    let problem = match uri {
        _ if issuer != base && (issuer.contains("other") || !is_secure) => Some("its issuer is"),
        "keys" | "http://idp.test/keys" if is_secure => Some("not an HTTPS URL"),
        "keys" => Some("not an HTTP or HTTPS URL"),
        _ => None,
    };
    let body = json!({ "issuer": issuer, "jwks_uri": uri }).to_string();
    let document = expect(&format!("{body} from {base}"), Discovery::parse(base, body.as_bytes()), problem)?;
    document.map_or(Ok(()), |found| same(RULE, &body, &(&*found.issuer, &*found.jwks_uri), &(issuer, uri)))
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let mut signed: Signed = serde_json::from_str(include_str!("signed.json")).expect("the test keys should be JSON");
    signed.insert("Ed25519".to_owned(), URL_SAFE_NO_PAD.encode(provider::key(0).public_key()));
    signed.insert("EdDSA".to_owned(), sign(0, "a", &json!({ "sub": "web" })));
    for _ in 0..20 {
        check_pem(rng, &signed)?;
        check_jwks(rng, &signed)?;
        check_discovery(rng)?;
    }
    check_algorithms(rng, &signed)?;
    check_limits(rng, &signed)?;
    check_syntax(rng, &signed)
}
