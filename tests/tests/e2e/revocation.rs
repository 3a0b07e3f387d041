//! Tests that withdrawing a signing key or deleting a token either works or reports failure.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::write::GzEncoder;
use lictor_tests::cluster::{joining, own_address, server_of};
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
    let token = jwt(1, &json!({}));
    let swapped = json!({ "AuthMethod": token, "BearerToken": "ci" }).to_string();
    let answer = agent.ask("POST", "/v1/acl/login", swapped.as_bytes());
    assert!(answer.text().contains(r#"auth method "***" not found"#), "{answer:?}");
    agent.get(&format!("/v1/acl/auth-method/{token}"));
    agent.wait_for_output("auth-method/***");
    assert!(!agent.output().contains(token.rsplit('.').next().unwrap()));
}

/// Starts a primary datacenter with the policy `reader`, and a secondary one that has replicated the policy.
pub(super) fn replicating_datacenters(directory: &Path) -> [Agent; 2] {
    let addresses = [own_address(), own_address()];
    let start = |number: usize| {
        let mut config = acl_config();
        config["primary_datacenter"] = "dc1".into();
        config["acl"]["token_ttl"] = "2s".into();
        config["acl"]["enable_token_replication"] = true.into();
        config["acl"]["tokens"]["replication"] = ROOT.into();
        let mut options = server_of(1, &format!("n{number}"), directory);
        options.extend([
            format!("-datacenter=dc{number}"),
            addresses[number - 1].clone(),
            addresses[0].replace("-bind", "-retry-join-wan"),
            "-serf-wan-port=8302".to_owned(),
        ]);
        let agent = Agent::start(&configured(directory, options, &config));
        wait_for_tokens(&agent);
        agent
    };
    let run = |agent: &Agent, line: &str| lictor(agent, directory, &line.split(' ').collect::<Vec<_>>());
    let primary = start(1);
    // With one datacenter, an unknown token does not exist, so scripts can repeat a deletion.
    run(&primary, "acl token delete -id=11111111-2222-3333-4444-555555555555").unwrap();
    run(&primary, r#"acl policy create -name=reader -rules=operator="read""#).unwrap();

    let secondary = start(2);
    until("the policy is replicated", || {
        ask(&secondary, ROOT, "GET", "/v1/acl/replication", "").json()["ReplicatedIndex"]
            .as_u64()
            .filter(|index| *index > 0)
    });
    [primary, secondary]
}

#[test]
fn local_token_of_another_datacenter_is_not_revoked_silently() {
    let directory = tempfile::tempdir().unwrap();
    let [primary, secondary] = replicating_datacenters(directory.path());
    let run = |agent: &Agent, line: &str| lictor(agent, directory.path(), &line.split(' ').collect::<Vec<_>>());
    let local = json!({ "Local": true, "Policies": [{ "Name": "reader" }] }).to_string();
    let local = ask(&secondary, ROOT, "PUT", "/v1/acl/token", &local);
    let read = || ask(&secondary, &secret(&local), "GET", "/v1/operator/raft/configuration", "").status;
    let delete = format!("acl token delete -id={}", local.json()["AccessorID"].as_str().unwrap());
    assert!(run(&primary, &delete).unwrap_err().contains("-datacenter"));
    assert_eq!(read(), 200);

    run(&secondary, "acl set-agent-token replication wrong").unwrap();
    until("the frozen replica is not used", || {
        ask(&primary, ROOT, "PUT", "/v1/acl/token", "{}");
        (read() == 403).then_some(())
    });
    let (is_healthy, status) = secondary.run(&["status", &format!("-token={ROOT}")]);
    assert!(!is_healthy && status.contains("DEGRADED") && status.contains("refused"), "{status}");
}
