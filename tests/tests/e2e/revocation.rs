//! Tests that withdrawing a signing key or deleting a token either works or reports failure.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::write::GzEncoder;
use lictor_tests::cluster::{joining, server_of};
use lictor_tests::{Agent, until};
use ring::signature::KeyPair as _;
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured, wait_for_tokens};
use super::login::{acl_config, jwt, key, lictor, login, secret, server, trust};

fn key_set(numbers: impl IntoIterator<Item = u8>) -> Value {
    let jwk = |number: u8| {
        let public = URL_SAFE_NO_PAD.encode(key(number).public_key());
        json!({ "kid": number.to_string(), "kty": "OKP", "crv": "Ed25519", "x": public })
    };
    json!({ "keys": numbers.into_iter().map(jwk).collect::<Vec<_>>() })
}

/// Starts an issuer that serves key 1 with gzip, and creates its auth method. Returns a function that replaces the
/// issuer's document.
fn trusted_issuer(agent: &Agent) -> impl Fn(Value) + use<> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let document = Arc::new(Mutex::new(key_set([1])));
    let served = Arc::clone(&document);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).for_each(drop);
            let head = b"HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\n\r\n".to_vec();
            let mut response = GzEncoder::new(head, Compression::fast());
            response.write_all(served.lock().unwrap().to_string().as_bytes()).unwrap();
            let _ = stream.write_all(&response.finish().unwrap());
        }
    });
    let config = json!({
        "JWKSURL": url, "JWTSupportedAlgs": ["EdDSA"], "BoundAudiences": ["lictor"],
        "ClaimMappings": { "service": "service" },
    });
    trust(agent, &config);
    move |new| *document.lock().unwrap() = new
}

#[test]
fn oversized_key_set_withdraws_the_cached_keys() {
    let directory = tempfile::tempdir().unwrap();
    let agent = server(directory.path());
    trusted_issuer(&agent)(json!({ "keys": [], "padding": " ".repeat(1 << 20) }));
    // The unknown key triggers a fetch.
    for number in [2, 1] {
        let answer = login(&agent, &jwt(number, &json!({})));
        assert!(answer.status == 500 && answer.text().contains("exceeds the limit"), "{answer:?}");
    }
}

#[test]
fn new_leader_has_the_newest_keys_while_the_issuer_is_down() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let agent = Agent::start(&configured(path, server_of(2, "s1", path), &acl_config()));
    let _other = Agent::start(&configured(path, joining(server_of(2, "s2", path), &agent), &acl_config()));
    wait_for_tokens(&agent);
    let serve = trusted_issuer(&agent);
    let transfer = || {
        until("the leader changes", || {
            (ask(&agent, ROOT, "POST", "/v1/operator/raft/transfer-leader", "").status == 200).then_some(())
        });
    };
    transfer();
    serve(key_set(2..=80));
    secret(&login(&agent, &jwt(80, &json!({}))));
    serve(json!("down for maintenance"));
    transfer();
    assert_eq!([80, 1].map(|number| login(&agent, &jwt(number, &json!({}))).status), [200, 500]);
}

#[test]
fn mistakes_are_reported_without_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let agent = server(directory.path());
    let delete = ["acl", "token", "delete", "-id=11111111-2222-3333-4444-555555555555"];
    assert!(lictor(&agent, directory.path(), &delete).unwrap_err().contains("-datacenter"));

    let token = jwt(1, &json!({}));
    let swapped = json!({ "AuthMethod": token, "BearerToken": "ci" }).to_string();
    let answer = agent.ask("POST", "/v1/acl/login", swapped.as_bytes());
    assert!(answer.text().contains(r#"auth method "***" not found"#), "{answer:?}");
    agent.get(&format!("/v1/acl/auth-method/{token}"));
    until("the request is logged", || agent.output().contains("auth-method/***").then_some(()));
    assert!(!agent.output().contains(token.rsplit('.').next().unwrap()));
}
