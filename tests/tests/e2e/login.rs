//! Tests of JWT login through the CLI and the API, using an in-process key server.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, Answer, until};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured, wait_for_tokens};
use super::security_page::{blocks, run};

const PAGE: &str = include_str!("../../../docs/guide/login.md");

pub(super) fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

/// Returns a JWT for the service `web` that is valid for an hour. `changes` overrides claims and the algorithm.
pub(super) fn jwt(key_number: u8, changes: &Value) -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let mut claims = json!({ "iat": now, "exp": now + 3600, "aud": "lictor", "service": "web", "alg": "EdDSA" });
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let header = json!({ "alg": claims["alg"], "kid": key_number.to_string() });
    let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key(key_number).sign(signed.as_bytes())))
}

/// A mock issuer that serves a key set at `/keys`, a discovery document, and several invalid responses.
struct Issuer {
    url: String,
    /// The number that identifies the issuer's current signing key. The published key set contains only this key.
    key: Arc<Mutex<u8>>,
    requests: Arc<AtomicUsize>,
}

impl Issuer {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let issuer = Self { url: url.clone(), key: Arc::new(Mutex::new(1)), requests: Arc::default() };
        let (current, requests) = (issuer.key.clone(), issuer.requests.clone());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
                requests.fetch_add(1, Ordering::SeqCst);
                let (status, body) = Self::respond(&url, path, *current.lock().unwrap());
                // The agent closes the connection in the middle of an oversized body.
                let _ = write!(stream, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            }
        });
        issuer
    }

    fn respond(url: &str, path: &str, number: u8) -> (&'static str, String) {
        let public = URL_SAFE_NO_PAD.encode(key(number).public_key());
        let keys = json!({ "keys": [{ "kid": number.to_string(), "kty": "OKP", "crv": "Ed25519", "x": public }] });
        match path {
            "/keys" => ("200 OK", keys.to_string()),
            "/.well-known/openid-configuration" => {
                ("200 OK", json!({ "issuer": url, "jwks_uri": format!("{url}/moved") }).to_string())
            }
            "/moved" => ("302 Found\r\nlocation: /keys", String::new()),
            "/loop" => ("302 Found\r\nlocation: /loop", String::new()),
            "/huge" => ("200 OK", " ".repeat(2 << 20)),
            "/page" => ("200 OK", "<p>confidential</p>".to_owned()),
            _ => ("404 Not Found", "confidential".to_owned()),
        }
    }

    /// Returns the `Config` of an auth method that fetches its keys from `path` on this issuer.
    fn config(&self, field: &str, path: &str) -> Value {
        json!({
            field: format!("{}{path}", self.url), "JWTSupportedAlgs": ["EdDSA"], "BoundAudiences": ["lictor"],
            "ClaimMappings": { "service": "service" },
        })
    }
}

pub(super) fn acl_config() -> Value {
    let tokens = json!({ "initial_management": ROOT, "agent": ROOT });
    json!({ "acl": { "enabled": true, "default_policy": "deny", "tokens": tokens }, "log_level": "trace" })
}

pub(super) fn server(directory: &Path) -> Agent {
    let agent = Agent::start(&configured(directory, server_of(1, "server", directory), &acl_config()));
    wait_for_tokens(&agent);
    agent
}

/// Runs a command in `directory`. Returns its standard output if it succeeds, and otherwise its standard error.
pub(super) fn lictor(agent: &Agent, directory: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = agent.command(arguments).current_dir(directory).env("CONSUL_HTTP_TOKEN", ROOT).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn set_method(agent: &Agent, config: &Value) -> Answer {
    let method = json!({ "Name": "ci", "Type": "jwt", "Config": config });
    ask(agent, ROOT, "PUT", "/v1/acl/auth-method", &method.to_string())
}

/// Creates the auth method `ci` and a binding rule. The rule grants a service identity, whose name comes from the
/// `service` claim.
pub(super) fn trust(agent: &Agent, config: &Value) {
    let rule = json!({
        "AuthMethod": "ci", "Selector": "\"service\" in value", "BindType": "service", "BindName": "${value.service}",
    });
    for answer in [set_method(agent, config), ask(agent, ROOT, "PUT", "/v1/acl/binding-rule", &rule.to_string())] {
        assert_eq!(answer.status, 200, "{answer:?}");
    }
}

pub(super) fn login(agent: &Agent, jwt: &str) -> Answer {
    agent.ask("POST", "/v1/acl/login", json!({ "AuthMethod": "ci", "BearerToken": jwt }).to_string().as_bytes())
}

pub(super) fn secret(answer: &Answer) -> String {
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()["SecretID"].as_str().unwrap().to_owned()
}

fn register(agent: &Agent, token: &str, service: &str) -> u16 {
    ask(agent, token, "PUT", "/v1/agent/service/register", &json!({ "Name": service }).to_string()).status
}

#[test]
fn guide_commands_log_in_and_out_through_a_client_agent() {
    let (directory, issuer) = (tempfile::tempdir().unwrap(), Issuer::start());
    let path = directory.path();
    let server = server(path);
    let agent = Agent::start(&configured(path, joining(client("client", path), &server), &acl_config()));
    wait_for_tokens(&agent);
    let at_agent = |script: &str| run(&format!("export CONSUL_HTTP_ADDR={}\n{script}", agent.address()), path);
    let scripts = blocks(PAGE, "A first login", "sh");
    let config = blocks(PAGE, "A first login", "json")[0].replace("RS256", "EdDSA");
    fs::write(
        path.join("ci.json"),
        config.replace("https://ci.example.com/jwks.json", &format!("{}/keys", issuer.url)),
    )
    .unwrap();
    fs::write(path.join("management.token"), ROOT).unwrap();
    let job = |owner: &str, branch: &str| {
        jwt(1, &json!({ "iss": "https://ci.example.com", "owner_id": owner, "project": "web", "branch": branch }))
    };
    let token = job("4711", "main");
    fs::write(path.join("job.jwt"), format!("\u{feff}{token}\r\n")).unwrap();

    at_agent(scripts[0]);
    // A hosted issuer also signs the JWTs of another owner's project that has the same name.
    for (owner, branch) in [("4712", "main"), ("4711", "feature")] {
        let answer = login(&agent, &job(owner, branch));
        assert!(answer.status == 403 && answer.text().contains("no binding rule"), "{owner} {branch}: {answer:?}");
    }
    at_agent(scripts[1]);
    let sink = path.join("job.token");
    assert_eq!(fs::metadata(&sink).unwrap().permissions().mode() & 0o777, 0o600);
    let secret = fs::read_to_string(sink).unwrap();
    assert_eq!([register(&agent, &secret, "web"), register(&agent, &secret, "db")], [200, 403]);
    let shown = lictor(&agent, path, &["acl", "token", "read", "-self", "-token-file=job.token"]).unwrap();
    assert!(shown.contains("Auth Method:      ci\n") && shown.contains("Expiration Time:"), "{shown}");

    at_agent(scripts[2]);
    assert_eq!(register(&server, &secret, "web"), 403);
    let refused = lictor(&agent, path, &["logout"]).unwrap_err();
    assert!(refused.contains("not created by a login"), "{refused}");
    let signature = token.rsplit('.').next().unwrap();
    assert!([&server, &agent].iter().all(|agent| !agent.output().contains(signature)));
}

#[test]
fn bad_jwts_are_refused_quickly_and_store_nothing() {
    let (directory, issuer) = (tempfile::tempdir().unwrap(), Issuer::start());
    let agent = server(directory.path());
    trust(&agent, &issuer.config("JWKSURL", "/keys"));
    let tokens = || ask(&agent, ROOT, "GET", "/v1/acl/tokens", "");
    let (before, started) = (tokens(), Instant::now());
    let valid = jwt(1, &json!({}));
    let (signed, _) = valid.rsplit_once('.').unwrap();
    let forged = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key(9).sign(signed.as_bytes())));
    for (token, status, cause) in [
        ("not a JWT".to_owned(), 500, "malformed"),
        (format!("{signed}."), 500, "signature"),
        (jwt(1, &json!({ "padding": "x".repeat(20_000) })), 500, "limit is 16384"),
        (jwt(1, &json!({ "iat": 1, "exp": 2 })), 500, "expired"),
        (jwt(1, &json!({ "nbf": 9_999_999_998_u64, "exp": 9_999_999_999_u64 })), 500, "not valid for another"),
        (jwt(1, &json!({ "aud": "vault" })), 500, "BoundAudiences"),
        (jwt(1, &json!({ "alg": "none" })), 500, "never accepted"),
        (jwt(1, &json!({ "alg": "HS256" })), 500, "never accepted"),
        (jwt(1, &json!({ "alg": "ES512" })), 500, "ES512"),
        (jwt(1, &json!({ "alg": "RS256" })), 500, "JWTSupportedAlgs"),
        (forged, 500, "no key"),
        (jwt(9, &json!({})), 500, "no key"),
        (jwt(1, &json!({ "service": "a\" { policy = \"write\" }" })), 500, "BindName"),
        (jwt(1, &json!({ "service": null })), 403, "Permission denied"),
    ] {
        let answer = login(&agent, &token);
        assert!(answer.status == status && answer.text().contains(cause), "{cause}: {answer:?}");
    }
    // Two of the cases may wait a second for the next fetch.
    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
    assert!(issuer.requests.load(Ordering::SeqCst) <= 3);
    let after = tokens();
    assert_eq!((after.index(), after.json()), (before.index(), before.json()));
    secret(&login(&agent, &valid));
}

#[test]
fn keys_are_discovered_and_rotate_and_unusable_urls_are_refused() {
    let (directory, issuer) = (tempfile::tempdir().unwrap(), Issuer::start());
    let agent = server(directory.path());
    for (path, cause) in [("/missing", "404"), ("/page", "not JSON"), ("/huge", "limit"), ("/loop", "redirects")] {
        let answer = set_method(&agent, &issuer.config("JWKSURL", path));
        let text = answer.text();
        assert!(text.contains("error checking JWKSURL") && text.contains(cause), "{answer:?}");
        assert!(!text.contains("confidential"), "{answer:?}");
    }
    assert_eq!(ask(&agent, ROOT, "GET", "/v1/acl/auth-methods", "").json(), json!([]));

    trust(&agent, &issuer.config("OIDCDiscoveryURL", ""));
    let claims = json!({ "iss": issuer.url });
    secret(&login(&agent, &jwt(1, &claims)));
    assert!(login(&agent, &jwt(1, &json!({ "iss": "https://other.example" }))).text().contains("issuer"));
    *issuer.key.lock().unwrap() = 2;
    until("the new key is accepted", || (login(&agent, &jwt(2, &claims)).status == 200).then_some(()));
    assert_eq!(login(&agent, &jwt(1, &claims)).status, 500);
}

#[test]
fn commands_manage_methods_and_rules() {
    let (directory, issuer) = (tempfile::tempdir().unwrap(), Issuer::start());
    let (path, agent) = (directory.path(), server(directory.path()));
    let acl = |line: &str| lictor(&agent, path, &["acl"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    let json = |line: &str| serde_json::from_str::<Value>(&acl(&format!("{line} -format=json")).unwrap()).unwrap();
    let config = issuer.config("JWKSURL", "/keys");
    fs::write(path.join("config.json"), format!("\u{feff}{config}\r\n")).unwrap();

    assert!(acl("auth-method create -name=ci -type=jwt -config=config.json").unwrap_err().contains("-config=@FILE"));
    acl("auth-method create -name=ci -type=jwt -config=@config.json -max-token-ttl=1h").unwrap();
    let updated = json("auth-method update -name=ci -description=builds");
    assert_eq!((&updated["MaxTokenTTL"], &updated["Config"]), (&json!("1h0m0s"), &config));
    assert!(acl("auth-method list").unwrap().starts_with("ci:\n   Type:         jwt\n   Description:  builds\n"));
    assert_eq!(json("auth-method update -name=ci -no-merge -config=@config.json").get("MaxTokenTTL"), None);
    assert!(acl("auth-method read -name=other").unwrap_err().contains("not found"));

    assert!(acl("binding-rule create -method=ci").unwrap_err().contains("-bind-name"));
    let id = json("binding-rule create -method=ci -bind-name=${value.service}")["ID"].as_str().unwrap().to_owned();
    let updated = json(&format!("binding-rule update -id={} -description=services", &id[..8]));
    assert_eq!((&updated["BindType"], &updated["Description"]), (&json!("service"), &json!("services")));
    assert_eq!(json("binding-rule list -method=ci"), json!([updated]));
    assert_eq!(json("binding-rule list -method=other"), json!([]));

    fs::write(path.join("jwt"), jwt(1, &json!({}))).unwrap();
    let unwritable = lictor(&agent, path, &["login", "-method=ci", "-bearer-token-file=jwt", "-token-sink-file=jwt/x"]);
    assert!(unwritable.unwrap_err().contains("file sink"));
    assert_eq!(ask(&agent, ROOT, "GET", "/v1/acl/tokens?authmethod=ci", "").json(), json!([]));

    acl(&format!("binding-rule delete -id={id}")).unwrap();
    assert!(acl(&format!("binding-rule read -id={id}")).unwrap_err().contains("not found"));
    acl("auth-method delete -name=ci").unwrap();
    assert_eq!(json("auth-method list"), json!([]));
}

#[test]
fn logins_survive_a_restart_and_a_consul_snapshot_until_their_method_is_deleted() {
    let (directory, issuer) = (tempfile::tempdir().unwrap(), Issuer::start());
    let (path, agent) = (directory.path(), server(directory.path()));
    trust(&agent, &issuer.config("JWKSURL", "/keys"));
    let token = secret(&login(&agent, &jwt(1, &json!({}))));
    agent.end(Signal::TERM);
    let agent = server(path);
    assert_eq!(register(&agent, &token, "web"), 200);
    lictor(&agent, path, &["snapshot", "save", "-format=consul", "state.snap"]).unwrap();

    for is_restored in [false, true] {
        if is_restored {
            lictor(&agent, path, &["snapshot", "restore", "state.snap"]).unwrap();
            assert_eq!(register(&agent, &token, "web"), 200);
        }
        secret(&login(&agent, &jwt(1, &json!({}))));
        lictor(&agent, path, &["acl", "auth-method", "delete", "-name=ci"]).unwrap();
        assert_eq!([register(&agent, &token, "web"), login(&agent, &jwt(1, &json!({}))).status], [403, 403]);
        assert_eq!(ask(&agent, ROOT, "GET", "/v1/acl/binding-rules", "").json(), json!([]));
    }
}
