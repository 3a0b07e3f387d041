//! Tests `auto_encrypt`, with which client agents get their certificates from the servers.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::{Agent, cluster, require_program, until};
use serde_json::{Value, json};

use crate::audit::wait_for_status;
use crate::security_page::blocks;
use crate::tls::{Authority, https_port, lictor, told};

const RECEIVED: &str = "auto_encrypt: received a certificate";
const PAGE: &str = include_str!("../../../docs/guide/security.md");

/// A CA with a server certificate. Its directory also holds the agents' files.
struct Site(Authority);

impl Site {
    fn new() -> Self {
        let authority = Authority::new();
        authority.run(&["cert", "create", "-server"]);
        authority.run(&["cert", "create", "-client"]);
        Self(authority)
    }

    /// Writes two configuration files: an example from the security guide, and the additional `settings`. Returns the
    /// options that load both files.
    fn configure(&self, name: &str, example: usize, settings: &Value) -> [String; 2] {
        let example = blocks(PAGE, "Automatic certificates for client agents", "json")[example];
        let files = [("guide", example.replace("/etc/lictor/", &self.0.text(""))), ("own", settings.to_string())];
        files.map(|(kind, text)| {
            let path = self.0.text(&format!("{name}-{kind}.json"));
            fs::write(&path, text).unwrap();
            format!("-config-file={path}")
        })
    }

    fn server(&self, name: &str, expect: usize, settings: &Value) -> Vec<String> {
        [cluster::server_of(expect, name, &self.0.path("")), self.configure(name, 0, settings).into()].concat()
    }

    fn client(&self, name: &str, server: &Agent, settings: &Value) -> Vec<String> {
        let options = [cluster::client(name, &self.0.path("")), self.configure(name, 1, settings).into()].concat();
        let metrics = "-hcl=telemetry { prometheus_retention_time = \"1m\" }".to_owned();
        cluster::joining([options, vec![metrics]].concat(), server)
    }
}

fn metric(client: &Agent, name: &str) -> u64 {
    let (answer, prefix) = (client.get("/v1/agent/metrics?format=prometheus"), format!("lictor_auto_encrypt_{name} "));
    answer.text().lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).expect(name)
}

fn wait_for_write(agent: &Agent, token: &str) {
    let target = format!("/v1/kv/a?token={token}");
    until("a write succeeds", || (agent.ask("PUT", &target, b"1").status == 200).then_some(()));
}

fn wait_for_renewal(client: &Agent, trigger: impl FnOnce()) {
    let before = client.output().matches(RECEIVED).count();
    trigger();
    until("the certificate is renewed", || (client.output().matches(RECEIVED).count() > before).then_some(()));
}

#[test]
fn client_agent_gets_and_renews_certificates_across_server_failures() {
    let site = Site::new();
    let short = json!({ "auto_encrypt": { "cert_ttl": "5s" } });
    let mut servers = vec![Agent::start(&site.server("s0", 3, &short))];
    for name in ["s1", "s2"] {
        servers.push(Agent::start(&cluster::joining(site.server(name, 3, &short), &servers[0])));
    }
    cluster::wait_for_voters(&servers[0], &servers.iter().collect::<Vec<_>>());
    let client = Agent::start(&site.client("c", &servers[0], &json!({})));
    wait_for_write(&client, "");
    client.wait_for_output("valid for 5s");
    // A delayed renewal lets the short-lived certificate expire, and new connections then fail for a moment.
    let snapshot = until("a snapshot is saved", || Some(client.get("/v1/snapshot")).filter(|it| it.status == 200));

    let leader = until("there is a leader", || cluster::leader(&servers[0], &servers));
    wait_for_renewal(&client, || _ = servers.remove(leader).end(Signal::KILL));
    wait_for_write(&client, "");
    until("the snapshot is restored", || {
        (client.ask("PUT", "/v1/snapshot", &snapshot.body).status == 200).then_some(())
    });
    wait_for_renewal(&client, || {});

    // The restarted server has no open connections, and must verify certificates that other servers have issued.
    let ca_file = site.0.path(&format!("s{leader}/auto-encrypt/ca.pem"));
    let ca = fs::read(&ca_file).unwrap();
    let restarted = Agent::start(&cluster::joining(site.server(&format!("s{leader}"), 3, &short), &servers[0]));
    assert_eq!(fs::read(&ca_file).unwrap(), ca);
    client.end(Signal::KILL);
    wait_for_write(&Agent::start(&site.client("c", &restarted, &json!({}))), "");
}

#[test]
fn issued_certificate_serves_https_and_reaches_agents_with_files() {
    let site = Site::new();
    let server = Agent::start(&site.server("s", 1, &json!({})));
    let settings = json!({
        "verify_incoming_rpc": true, "disable_remote_exec": false,
        "auto_encrypt": { "dns_san": ["Web.Example.com"], "ip_san": ["192.0.2.7"] }
    });
    let client = Agent::start(&[site.client("c", &server, &settings), vec!["-https-port=0".to_owned()]].concat());
    wait_for_write(&client, "");
    assert_eq!(metric(&client, "expiry_seconds").div_ceil(3600), 72);
    let (address, ca) = (format!("https://127.0.0.1:{}", https_port(&client)), site.0.text("s/auto-encrypt/ca.pem"));
    let get = |ca: &str, name: &str| {
        let (ca, name) = (format!("-ca-file={ca}"), format!("-tls-server-name={name}"));
        told(&lictor(&address, &["kv", "get", &ca, &name, "a"]).output().unwrap())
    };
    for name in ["localhost", "127.0.0.1", "web.example.com", "192.0.2.7"] {
        assert_eq!(get(&ca, name), "1\n", "{name}");
    }
    assert!(get(&ca, "server.dc1.consul").contains("not for server.dc1.consul"));
    assert!(get(&site.0.text("consul-agent-ca.pem"), "localhost").contains("unknown authority"));
    if require_program("openssl") {
        // GnuTLS rejects a chain that contains the endorsement.
        let options = ["s_client", "-showcerts", "-connect", address.trim_start_matches("https://")];
        let shown = told(&Command::new("openssl").args(options).output().unwrap());
        assert_eq!(shown.matches("BEGIN CERTIFICATE").count(), 1, "{shown}");
    }

    // Client agents send the output of remote execution directly to each other.
    let verify = json!({ "verify_incoming": true, "verify_server_hostname": true });
    let mut with_files = cluster::joining(cluster::client("f", &site.0.path("")), &server);
    with_files.push(site.0.config("f.json", "dc1-client-consul-0", &verify));
    let with_files = Agent::start(&with_files);
    wait_for_write(&with_files, "");
    let exec = || lictor(&with_files.address().to_string(), &["exec", "-node=^c$", "echo", "hello"]).output().unwrap();
    until("the command runs", || told(&exec()).contains("c: hello").then_some(()));
    assert!(!with_files.output().contains("refused a"), "{}", with_files.output());

    let key_file = site.0.path("s/auto-encrypt/ca-key.pem");
    assert_eq!(fs::metadata(&key_file).unwrap().permissions().mode() & 0o777, 0o600);
    let key = fs::read_to_string(&key_file).unwrap();
    for shown in
        [server.output(), server.get("/v1/agent/self").text().into(), server.get("/v1/kv/?recurse").text().into()]
    {
        assert!(!shown.contains(key.lines().nth(2).unwrap()));
    }
    server.end(Signal::KILL);
    fs::write(&key_file, &key[..60]).unwrap();
    let mut damaged = Process::agent(&site.server("s", 1, &json!({})));
    assert_eq!(damaged.wait().code(), Some(1));
    assert!(damaged.output().contains("delete it to create a new CA"), "{}", damaged.output());
}

#[test]
fn request_needs_write_permission_for_the_node() {
    let site = Site::new();
    let acl = |tokens: Value| json!({ "acl": { "enabled": true, "default_policy": "deny", "tokens": tokens } });
    // The server must not use its own default token for a request that has no token.
    let server = Agent::start(&site.server("s", 1, &acl(json!({ "initial_management": "root", "default": "root" }))));
    wait_for_write(&server, "root");
    let token_for = |node: &str| {
        let body = json!({ "NodeIdentities": [{ "NodeName": node, "Datacenter": "dc1" }] }).to_string();
        server.ask("PUT", "/v1/acl/token?token=root", body.as_bytes()).json()["SecretID"].as_str().unwrap().to_owned()
    };
    let client = Agent::start(&site.client("c", &server, &acl(json!({}))));
    client.wait_for_output("set acl.tokens.agent to a token that has write permission for the node \"c\"");
    let use_token = |token: &str| {
        site.configure("c", 1, &acl(json!({ "agent": token })));
        client.signal(Signal::HUP);
    };
    use_token("no-such-token");
    client.wait_for_output("ACL not found: set acl.tokens.agent");
    use_token(&token_for("other"));
    until("the other node's token is refused", || {
        let output = client.output();
        output.rsplit("ACL not found: set").next()?.contains("cannot get a certificate").then_some(())
    });
    assert!(!server.output().contains("issued a certificate"), "{}", server.output());
    let token = token_for("c");
    wait_for_renewal(&client, || use_token(&token));
    wait_for_write(&client, "root");
    assert!(!server.output().contains(&token) && !client.output().contains(&token));
}

#[test]
fn failed_requests_are_explained() {
    let (site, other) = (Site::new(), Site::new());
    let unwilling = Agent::start(&site.server("u", 1, &json!({ "auto_encrypt": { "allow_tls": false } })));
    let client = Agent::start(&site.client("c1", &unwilling, &json!({})));
    client.wait_for_output("check that it has auto_encrypt.allow_tls set");
    unwilling.wait_for_output("auto_encrypt.allow_tls is not set");
    assert_eq!(metric(&client, "expiry_seconds"), 0);
    assert!(metric(&client, "failures_total") > 0);

    let server = Agent::start(&site.server("s", 1, &json!({})));
    let foreign = Agent::start(&other.client("c2", &server, &json!({})));
    foreign.wait_for_output("the certificate is signed by an unknown authority");

    let port = server.get("/v1/agent/self").json()["Member"]["Tags"]["port"].as_str().unwrap().to_owned();
    let mut plain = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
    plain.write_all(b"E and no TLS").unwrap();
    let _ = plain.read_to_end(&mut Vec::new());
    drop(plain);
    server.wait_for_output("the peer does not use TLS on this port");
    assert!(!server.output().contains("issued a certificate"));
}

#[test]
fn first_write_waits_for_the_certificate_in_a_cluster_with_a_gossip_key() {
    let (site, settings) = (Site::new(), json!({ "encrypt": "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=" }));
    let server = Agent::start(&site.server("s", 1, &settings));
    wait_for_write(&server, "");
    Agent::start(&site.client("c", &server, &settings)).put("/v1/kv/a", b"2");
}

#[test]
fn unsafe_settings_prevent_the_start() {
    let site = Site::new();
    let server = |settings: Value| site.server("s", 1, &settings);
    let client =
        |settings: Value| [cluster::client("c", &site.0.path("")), site.configure("c", 1, &settings).into()].concat();
    let refused = |options: Vec<String>, why: &str| {
        let mut process = Process::agent(&options);
        assert_eq!(process.wait().code(), Some(1), "{why}");
        assert!(process.output().contains(why), "{}", process.output());
    };
    refused(server(json!({ "auto_encrypt": { "cert_ttl": "1s" } })), "auto_encrypt.cert_ttl must be");
    refused(client(json!({ "ca_file": "" })), "ca_file or ca_path must be set");
    for (settings, why) in [
        (json!({ "allow_tls": true }), "only for servers"),
        (json!({ "dns_san": ["SERVER.dc2.consul."] }), "is reserved for servers"),
        (json!({ "dns_san": ["*.dc1.consul"] }), "is a wildcard"),
        (json!({ "ip_san": ["host"] }), "is not an IP address"),
    ] {
        refused(client(json!({ "auto_encrypt": settings })), why);
    }
}

#[test]
fn server_without_hostname_verification_starts_but_issues_nothing() {
    let site = Site::new();
    let server = Agent::start(&site.server("s", 1, &json!({ "verify_server_hostname": false })));
    server.wait_for_output("issues no certificates while verify_server_hostname is false");
    let client = Agent::start(&site.client("c", &server, &json!({})));
    wait_for_status(&server, "FAILING: No server issues a certificate to c.");
    assert!(!server.output().contains("issued a certificate"));
    site.configure("s", 0, &json!({}));
    wait_for_renewal(&client, || server.signal(Signal::HUP));
}

#[test]
fn refused_certificate_is_renewed() {
    let (site, next) = (Site::new(), Site::new());
    let both = [&site, &next].map(|site| fs::read(site.0.path("consul-agent-ca.pem")).unwrap());
    fs::write(site.0.path("both.pem"), both.concat()).unwrap();
    let server = Agent::start(&site.server("s", 1, &json!({})));
    let client = Agent::start(&site.client("c", &server, &json!({ "ca_file": site.0.text("both.pem") })));
    wait_for_write(&client, "");

    // The server comes back with another CA, and no longer trusts the certificate that it has issued.
    server.end(Signal::KILL);
    let options = [cluster::server_of(1, "s", &site.0.path("")), next.configure("s", 0, &json!({})).into()].concat();
    let _server = Agent::start(&cluster::joining(options, &client));
    wait_for_write(&client, "");
    client.wait_for_output("a peer has refused this agent's certificate");
    wait_for_status(&client, "dc1: HEALTHY");
}
