//! Tests of JWT verification. `vectors.json` holds public keys and JWTs. OpenSSL signed the JWTs with the matching
//! private keys.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::*;

const SECOND: i64 = 1_000_000_000;

fn vectors() -> Value {
    serde_json::from_str(include_str!("vectors.json")).unwrap()
}

fn pem(name: &str) -> String {
    vectors()["pem"][name].as_str().unwrap().to_owned()
}

fn signed_with(algorithm: &str) -> String {
    let vectors = vectors();
    let case = vectors["signed"].as_array().unwrap().iter().find(|case| case["algorithm"] == algorithm);
    case.unwrap()["jwt"].as_str().unwrap().to_owned()
}

fn jwks(document: &Value) -> Result<KeySet, Error> {
    KeySet::from_jwks(document.to_string().as_bytes())
}

fn verify(jwt: &str, keys: &KeySet) -> Result<Claims, Error> {
    Jwt::parse(jwt)?.verify(keys, &Algorithm::ALL)
}

fn encode(part: &Value) -> String {
    URL_SAFE_NO_PAD.encode(part.to_string())
}

fn mappings(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(claim, name)| ((*claim).to_owned(), (*name).to_owned())).collect()
}

#[test]
fn every_algorithm_verifies_with_its_own_key_only() {
    let vectors = vectors();
    let fetched = jwks(&vectors["jwks"]).unwrap();
    let cases = vectors["signed"].as_array().unwrap();
    assert_eq!(cases.len(), Algorithm::ALL.len());
    for case in cases {
        let jwt = case["jwt"].as_str().unwrap();
        assert_eq!(verify(jwt, &fetched), Ok(Claims(json!({"sub": "web"}))), "{case}");
        for key in ["rsa", "p256", "p384", "ed25519"] {
            let fixed = KeySet::from_pem(&[pem(key)]).unwrap();
            assert_eq!(verify(jwt, &fixed).is_ok(), case["key"] == key, "{case} with {key}");
        }
        assert_eq!(fetched.candidates(&Jwt::parse(jwt).unwrap()), 1, "{case}");
        let altered = jwt.replace(&encode(&json!({"sub": "web"})), &encode(&json!({"sub": "db"})));
        assert_eq!(verify(&altered, &fetched), Err(Error::NoMatchingKey), "{case}");
    }
}

#[test]
fn the_algorithms_of_the_method_are_enforced() {
    let keys = KeySet::from_pem(&[pem("rsa")]).unwrap();
    let default = Algorithm::parse_list(&[]).unwrap();
    assert!(Jwt::parse(&signed_with("RS256")).unwrap().verify(&keys, &default).is_ok());
    let error = Jwt::parse(&signed_with("PS256")).unwrap().verify(&keys, &default).unwrap_err();
    assert!(error.to_string().contains("add PS256 to JWTSupportedAlgs"), "{error}");

    for name in ["none", "None", "HS256", "HS512", "ES512", "rs256"] {
        let jwt = format!("{}.{}.AAAA", encode(&json!({"alg": name})), encode(&json!({})));
        for error in [Jwt::parse(&jwt).unwrap_err(), Algorithm::parse_list(&[name.to_owned()]).unwrap_err()] {
            assert!(matches!(&error, Error::UnsupportedAlgorithm { name: named, .. } if named == name), "{error}");
        }
    }
}

#[test]
fn malformed_and_oversized_tokens_are_rejected() {
    let (header, payload) = (encode(&json!({"alg": "RS256"})), encode(&json!({})));
    let nested = URL_SAFE_NO_PAD.encode(format!("{{\"a\":{}{}}}", "[".repeat(5000), "]".repeat(5000)));
    for jwt in [
        String::new(),
        format!("{header}.{payload}"),
        format!("{header}.{payload}."),
        format!("{header}.{payload}.AAAA.AAAA.AAAA"),
        format!("{header}.{}.AAAA", encode(&json!([]))),
        format!("{header}.{nested}.AAAA"),
        format!("{payload}.{payload}.AAAA"),
        format!("\u{e4}.{payload}.AAAA"),
        format!("{}.{payload}.AAAA", encode(&json!({"alg": "RS256", "crit": ["b64"]}))),
    ] {
        assert!(matches!(Jwt::parse(&jwt), Err(Error::Malformed(_))), "{jwt}");
    }
    assert_eq!(Jwt::parse(&"a".repeat(MAX_JWT_BYTES + 1)), Err(Error::TooLarge(MAX_JWT_BYTES + 1)));
    assert!(Jwt::parse(&format!(" {header}.{payload}.AAAA\r\n")).is_ok());
}

#[test]
fn common_pem_variants_are_accepted() {
    for (text, algorithm) in [
        (pem("pkcs1"), "RS256"),
        (pem("certificate"), "ES256"),
        (format!("\u{feff}{}", pem("rsa").replace('\n', "\r\n")), "RS256"),
    ] {
        assert!(verify(&signed_with(algorithm), &KeySet::from_pem(&[text]).unwrap()).is_ok());
    }
    for (text, cause) in [
        (pem("rsa1024"), "2048"),
        (pem("p521"), "ES512"),
        (pem("rsa").replace("PUBLIC", "PRIVATE"), "private key"),
        ("/etc/key.pem".to_owned(), "not PEM"),
    ] {
        let error = KeySet::from_pem(&[pem("rsa"), text]).unwrap_err().to_string();
        assert!(error.starts_with("key 2 ") && error.contains(cause), "{error}");
    }
    assert_eq!(KeySet::from_pem(&vec![pem("rsa"); MAX_KEYS + 1]), Err(Error::TooManyKeys));
    assert_eq!(check_ca_pem(&pem("certificate").repeat(2)), Ok(()));
    assert!(check_ca_pem(&pem("rsa")).is_err() && check_ca_pem("").is_err());
}

#[test]
fn every_pem_block_of_an_entry_is_a_key() {
    let keys = KeySet::from_pem(&[["rsa", "certificate", "ed25519"].map(pem).concat()]).unwrap();
    for algorithm in ["RS256", "ES256", "EdDSA"] {
        assert!(verify(&signed_with(algorithm), &keys).is_ok(), "{algorithm}");
    }
    let full = pem("rsa").repeat(MAX_KEYS);
    assert!(KeySet::from_pem(std::slice::from_ref(&full)).is_ok());
    assert_eq!(KeySet::from_pem(&[full, pem("p256")]), Err(Error::TooManyKeys));
    let weak = KeySet::from_pem(&[["rsa", "rsa1024"].map(pem).concat()]);
    assert!(matches!(weak, Err(Error::InvalidKey { position: 1, .. })), "{weak:?}");
}

#[test]
fn truncated_certificates_are_rejected() {
    let body: String = pem("certificate").lines().filter(|line| !line.starts_with('-')).collect();
    let data = STANDARD.decode(body).unwrap();
    for length in 0..data.len() {
        let text = format!("-----BEGIN CERTIFICATE-----{}-----END CERTIFICATE-----", STANDARD.encode(&data[..length]));
        assert!(KeySet::from_pem(&[text]).is_err(), "{length}");
    }
}

#[test]
fn a_key_set_is_searched_by_key_id_and_skips_unusable_keys() {
    let key = vectors()["jwks"]["keys"][0].clone();
    let with = |field: &str, value: Value| {
        let mut key = key.clone();
        key[field] = value;
        key
    };
    let jwt = signed_with("RS256");
    let outcome = |keys: Value| verify(&jwt, &jwks(&json!({"keys": keys}))?).map(drop);
    assert_eq!(outcome(json!([7, {"kty": "oct", "k": "AAAA"}, key])), Ok(()));
    assert_eq!(outcome(json!([with("kid", Value::Null)])), Ok(()));
    assert_eq!(outcome(json!([with("kid", json!("other"))])), Err(Error::NoMatchingKey));
    let mut many = vec![with("kid", Value::Null); 1000];
    many.iter_mut().for_each(|other| other["e"] = json!("Aw"));
    many.push(key.clone());
    assert_eq!(outcome(json!(many)), Ok(()));
    assert_eq!(jwks(&json!({"keys": many})).unwrap().candidates(&Jwt::parse(&jwt).unwrap()), MAX_KEYS);
    let oversized = json!([with("x5c", json!("a".repeat(MAX_DOCUMENT_BYTES)))]);
    for keys in [json!([]), json!([with("use", json!("enc"))]), json!("private text"), oversized] {
        let error = outcome(keys).unwrap_err();
        assert!(matches!(error, Error::InvalidDocument { .. }) && !error.to_string().contains("private"), "{error}");
    }
}

#[test]
fn discovery_requires_the_configured_issuer_and_keeps_tls() {
    let base = "https://id.example/realm/";
    assert_eq!(Discovery::url(base), "https://id.example/realm/.well-known/openid-configuration");
    let parse = |issuer: &str, keys: &str| {
        Discovery::parse(base, json!({"issuer": issuer, "jwks_uri": keys}).to_string().as_bytes())
    };
    assert_eq!(parse("https://id.example/realm", "https://id.example/k").unwrap().jwks_uri, "https://id.example/k");
    assert!(parse("https://other.example", "https://id.example/k").is_err());
    assert!(parse(base, "http://id.example/k").is_err());
}

#[test]
fn the_validity_period_follows_the_claims_and_leeways() {
    let default = Expectations::default();
    let exact = Expectations { clock_skew_leeway: -1, ..default };
    let tuned = Expectations { expiration_leeway: 10 * SECOND, not_before_leeway: 20 * SECOND, ..exact };
    for (claims, expected, first, last) in [
        (json!({"nbf": 1000, "exp": 2000.9}), default, 940, 2060),
        (json!({"iat": 900, "nbf": 1000, "exp": 2000}), tuned, 1000, 2000),
        (json!({"iat": 1000}), exact, 1000, 1150),
        (json!({"iat": 1100, "nbf": 1000}), tuned, 1000, 1110),
        (json!({"exp": 2000}), exact, 1850, 2000),
        (json!({"exp": 2000}), tuned, 1980, 2000),
    ] {
        let claims = Claims(claims);
        let has_start = claims.0.get("iat").or(claims.0.get("nbf")).is_some();
        let early = claims.check(&expected, first - 1).unwrap_err().to_string();
        assert!(early.contains(if has_start { "check the clocks" } else { "NotBeforeLeeway" }), "{claims:?}: {early}");
        assert_eq!((claims.check(&expected, first), claims.check(&expected, last)), (Ok(()), Ok(())), "{claims:?}");
        assert!(matches!(claims.check(&expected, last + 1), Err(Error::Expired(_))), "{claims:?}");
    }
    assert_eq!(Claims(json!({})).check(&default, 0), Err(Error::NoTimes));
    assert_eq!(Claims(json!({"nbf": -1e300, "exp": 1e300})).check(&default, 5), Ok(()));
    assert!(matches!(Claims(json!({"iat": 5, "exp": "9"})).check(&default, 5), Err(Error::InvalidClaim { .. })));
}

#[test]
fn issuer_and_audience_must_match() {
    let check = |expected: Expectations<'_>, issuer: Value, audience: Value| {
        Claims(json!({"iat": 5, "iss": issuer, "aud": audience})).check(&expected, 5)
    };
    let audiences = ["a".to_owned(), "b".to_owned()];
    let bound = Expectations { issuer: "nomad", audiences: &audiences, ..Expectations::default() };
    assert_eq!(check(bound, json!("nomad"), json!("b")), Ok(()));
    assert_eq!(check(bound, json!("nomad"), json!(["c", "a"])), Ok(()));
    assert_eq!(check(bound, json!("nomad"), json!(["c"])), Err(Error::WrongAudience));
    assert_eq!(check(bound, json!("nomad"), Value::Null), Err(Error::WrongAudience));
    assert_eq!(check(bound, Value::Null, json!("a")), Err(Error::WrongIssuer(String::new())));

    let unbound = Expectations::default();
    assert_eq!(check(unbound, json!("any"), Value::Null), Ok(()));
    assert_eq!(check(unbound, json!("any"), json!("a")), Err(Error::UnboundAudience));
    assert_eq!(check(Expectations { allow_unbound_audience: true, ..unbound }, json!("any"), json!("a")), Ok(()));
}

#[test]
fn claims_are_mapped_by_name_and_by_pointer() {
    let claims = Claims(json!({"a/b": true, "pod": {"a/b": 2.9}, "id": u64::MAX, "groups": ["ops", "", 3]}));
    let values = mappings(&[("a/b", "flag"), ("/pod/a~1b", "number"), ("id", "id"), ("absent", "absent")]);
    let lists = mappings(&[("groups", "groups"), ("a/b", "single"), ("/no/such", "absent")]);
    let identity = claims.map(&values, &lists).unwrap();
    assert_eq!(json!(identity.values), json!({"flag": "true", "number": "2", "id": "18446744073709551615"}));
    assert_eq!(json!(identity.lists), json!({"groups": ["ops", "3"], "single": ["true"]}));

    assert!(claims.map(&mappings(&[("groups", "g")]), &BTreeMap::new()).is_err());
    assert!(claims.map(&BTreeMap::new(), &mappings(&[("pod", "p")])).is_err());
    assert_eq!(check_mappings("ClaimMappings", &values), Ok(()));
    assert!(check_mappings("ClaimMappings", &mappings(&[("a", "x"), ("b", "x")])).is_err());
}
