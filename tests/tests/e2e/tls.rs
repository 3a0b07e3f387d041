//! Tests of certificate creation with `lictor tls`, the API over HTTPS and Unix sockets, and mutual TLS between agents.

mod authorities;
mod server_names;
mod status;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use lictor_tests::agent::{Process, Signal};
use lictor_tests::{Agent, binary, cluster, until};
use serde_json::{Value, json};

/// A temporary directory with a certificate authority and the certificates that it has signed.
pub(super) struct Authority(tempfile::TempDir);

impl Authority {
    pub(super) fn new() -> Self {
        let authority = Self(tempfile::tempdir().unwrap());
        authority.run(&["ca", "create"]);
        authority
    }

    pub(super) fn run(&self, args: &[&str]) -> String {
        let output = Command::new(binary::lictor()).arg("tls").args(args).current_dir(self.0.path()).output().unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Writes a configuration file that uses `certificate` and adds `settings`. Returns the `-config-file` option for
    /// it.
    pub(super) fn config(&self, name: &str, certificate: &str, settings: &Value) -> String {
        let mut config = json!({
            "ca_file": self.text("consul-agent-ca.pem"),
            "cert_file": self.text(&format!("{certificate}.pem")),
            "key_file": self.text(&format!("{certificate}-key.pem")),
        });
        config.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        fs::write(self.path(name), config.to_string()).unwrap();
        format!("-config-file={}", self.text(name))
    }
}

pub(super) fn https_port(agent: &Agent) -> u16 {
    let output = agent.output();
    let (_, rest) = output.split_once("HTTPS: ").unwrap_or_else(|| panic!("no HTTPS: {output}"));
    rest.split([',', ')']).next().unwrap().parse().unwrap()
}

/// Returns a `lictor` command whose environment contains only the agent's address.
pub(super) fn lictor(address: &str, args: &[&str]) -> Command {
    let mut command = Command::new(binary::lictor());
    command.env_clear().env("CONSUL_HTTP_ADDR", address).args(args);
    command
}

pub(super) fn told(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[test]
fn tls_commands_create_certificates_and_never_overwrite_them() {
    let authority = Authority::new();
    let mode = |name: &str| fs::metadata(authority.path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode("consul-agent-ca-key.pem"), 0o600);
    let made = authority.run(&["cert", "create", "-server"]);
    assert!(made.contains("Saved dc1-server-consul-0.pem\n==> Saved dc1-server-consul-0-key.pem"), "{made}");
    assert_eq!(mode("dc1-server-consul-0-key.pem"), 0o600);
    let key = fs::read(authority.path("dc1-server-consul-0-key.pem")).unwrap();
    assert!(authority.run(&["cert", "create", "-server"]).contains("Saved dc1-server-consul-1.pem"));
    assert_eq!(fs::read(authority.path("dc1-server-consul-0-key.pem")).unwrap(), key);
    assert!(authority.run(&["cert", "create", "-client", "-dc=east"]).contains("Saved east-client-consul-0.pem"));
    let refused = |args: &[&str]| {
        let output = Command::new(binary::lictor()).arg("tls").args(args).current_dir(authority.0.path()).output();
        let output = output.unwrap();
        assert_eq!(output.status.code(), Some(1), "{args:?}");
        told(&output)
    };
    assert!(refused(&["ca", "create"]).contains("consul-agent-ca.pem already exists."));
    assert!(refused(&["cert", "create"]).contains("Please provide either -server, -client, or -cli"));
    assert!(refused(&["cert", "create", "-cli", "-key=dc1-server-consul-0-key.pem"]).contains("does not match"));
    assert!(refused(&["cert", "create", "-cli", "-days=0"]).contains("-days must be"));
    let server = "-additional-dnsname=server.dc1.consul";
    assert!(refused(&["cert", "create", "-client", server]).contains("use -server"));
}

#[test]
fn https_serves_verifying_clients_and_explains_failures() {
    let (authority, other) = (Authority::new(), Authority::new());
    authority.run(&["cert", "create", "-server"]);
    let config = authority.config("agent.json", "dc1-server-consul-0", &json!({}));
    let agent = Agent::start(&["-dev", "-https-port=0", &config]);
    agent.wait_for_leader();
    let address = format!("https://127.0.0.1:{}", https_port(&agent));
    let ca = format!("-ca-file={}", authority.text("consul-agent-ca.pem"));
    let put = lictor(&address, &["kv", "put", &ca, "a", "1"]).output().unwrap();
    assert!(put.status.success(), "{put:?}");
    assert_eq!(agent.get("/v1/kv/a?raw").text(), "1");
    let by_variables = lictor(address.strip_prefix("https://").unwrap(), &["kv", "get", "a"])
        .env("CONSUL_HTTP_SSL", "true")
        .env("CONSUL_CACERT", authority.text("consul-agent-ca.pem"))
        .output();
    assert_eq!(told(&by_variables.unwrap()), "1\n");
    let unverified = lictor(&address, &["kv", "get", "a"]).env("CONSUL_HTTP_SSL_VERIFY", "false").output();
    assert_eq!(told(&unverified.unwrap()), "1\n");

    let refused = |address: &str, options: &[&str]| {
        let output = lictor(address, &[&["kv", "get"], options, &["a"]].concat()).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        told(&output)
    };
    let wrong_ca = format!("-ca-file={}", other.text("consul-agent-ca.pem"));
    let unknown = refused(&address, &[&wrong_ca]);
    assert!(unknown.contains("signed by an unknown authority (set -ca-file"), "{unknown}");
    let wrong_name = refused(&address, &[&ca, "-tls-server-name=server.dc2.consul"]);
    assert!(wrong_name.contains("localhost") && wrong_name.contains("not for server.dc2.consul"), "{wrong_name}");
    let plain = refused(&address.replace("https", "http"), &[]);
    assert!(plain.contains("Client sent an HTTP request to an HTTPS server"), "{plain}");
    let no_tls = refused(&format!("https://{}", agent.address()), &[&ca]);
    assert!(no_tls.contains("does not use TLS on this port"), "{no_tls}");
    for why in ["it does not trust the CA that signed our certificate", "the client did not use TLS"] {
        agent.wait_for_output(why);
    }
}

#[test]
fn local_clients_get_gzip_only_over_https() {
    if !lictor_tests::require_program("curl") {
        return;
    }
    let authority = Authority::new();
    authority.run(&["cert", "create", "-server"]);
    let config = authority.config("agent.json", "dc1-server-consul-0", &json!({}));
    let agent = Agent::start(&["-dev", "-https-port=0", &config]);
    agent.wait_for_leader();
    agent.put("/v1/kv/a", &vec![b'x'; 400_000]);
    let secure = format!("https://127.0.0.1:{}", https_port(&agent));
    for (origin, is_compressed) in [(secure, true), (format!("http://{}", agent.address()), false)] {
        let mut curl = std::process::Command::new("curl");
        curl.args(["-si", "--noproxy", "*", "--compressed", "--cacert", &authority.text("consul-agent-ca.pem")]);
        let output = String::from_utf8(curl.arg(format!("{origin}/v1/kv/a")).output().unwrap().stdout).unwrap();
        let (head, body) = output.split_once("\r\n\r\n").unwrap();
        assert_eq!(head.contains("Content-Encoding: gzip"), is_compressed, "{head}");
        assert!(body == agent.get("/v1/kv/a").text(), "{head}");
    }
}

#[test]
fn verify_incoming_https_requires_a_client_certificate() {
    let (authority, other) = (Authority::new(), Authority::new());
    authority.run(&["cert", "create", "-server"]);
    authority.run(&["cert", "create", "-cli"]);
    other.run(&["cert", "create", "-cli"]);
    let settings = json!({ "verify_incoming_https": true });
    let agent =
        Agent::start(&["-dev", "-https-port=0", &authority.config("agent.json", "dc1-server-consul-0", &settings)]);
    agent.wait_for_leader();
    agent.put("/v1/kv/a", b"1");
    let address = format!("https://127.0.0.1:{}", https_port(&agent));
    let get = |with: Option<&Authority>| {
        let mut command = lictor(&address, &["kv", "get", "a"]);
        command.env("CONSUL_CACERT", authority.text("consul-agent-ca.pem"));
        if let Some(with) = with {
            command.env("CONSUL_CLIENT_CERT", with.text("dc1-cli-consul-0.pem"));
            command.env("CONSUL_CLIENT_KEY", with.text("dc1-cli-consul-0-key.pem"));
        }
        told(&command.output().unwrap())
    };
    assert_eq!(get(Some(&authority)), "1\n");
    let get_by_library = |unset: &str| {
        let config = lictor_client::Config::from_variables(|name| match name {
            _ if name.contains(unset) => None,
            "CONSUL_HTTP_ADDR" => Some(address.clone()),
            "CONSUL_CACERT" => Some(authority.text("consul-agent-ca.pem")),
            "CONSUL_CLIENT_CERT" => Some(authority.text("dc1-cli-consul-0.pem")),
            "CONSUL_CLIENT_KEY" => Some(authority.text("dc1-cli-consul-0-key.pem")),
            _ => None,
        });
        let client = lictor_client::Client::from_config(&config.unwrap())?;
        tokio::runtime::Runtime::new().unwrap().block_on(client.kv().get("a").into_future())
    };
    assert_eq!(get_by_library("TOKEN").unwrap().unwrap().text(), Some("1"));
    for variable in ["CONSUL_CACERT", "CONSUL_CLIENT_KEY"] {
        let error = get_by_library(variable).unwrap_err().to_string();
        assert!(error.contains(variable), "{error}");
    }
    let refused = get_by_library("CLIENT").unwrap_err();
    assert!(refused.to_string().contains("it requires a client certificate") && !refused.is_transient(), "{refused}");
    assert!(refused.to_string().contains("CONSUL_CLIENT_CERT"), "{refused}");
    let without = get(None);
    assert!(without.contains("it requires a client certificate"), "{without}");
    let foreign = get(Some(&other));
    assert!(foreign.contains("does not trust the CA that signed our certificate"), "{foreign}");
    for why in ["the peer did not present a certificate", "the certificate is signed by an unknown authority"] {
        agent.wait_for_output(why);
    }
    for verifies in [false, true] {
        let settings = json!({ "verify_incoming_https": verifies });
        authority.config("agent.json", "dc1-server-consul-0", &settings);
        assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").text(), "");
        assert_eq!(get(None) == "1\n", !verifies, "after a reload");
    }
}

#[test]
fn certificates_are_reloaded_without_dropping_connections() {
    let (old, new) = (Authority::new(), Authority::new());
    old.run(&["cert", "create", "-server"]);
    new.run(&["cert", "create", "-server"]);
    let config = old.config("agent.json", "dc1-server-consul-0", &json!({}));
    let agent = Agent::start(&["-dev", "-https-port=0", &config]);
    agent.wait_for_leader();
    let address = format!("https://127.0.0.1:{}", https_port(&agent));
    let trusting = |authority: &Authority, args: &[&str]| {
        let mut command = lictor(&address, args);
        command.env("CONSUL_CACERT", authority.text("consul-agent-ca.pem"));
        command
    };
    let is_accepted = |authority| trusting(authority, &["info"]).output().unwrap().status.success();
    assert!(is_accepted(&old) && !is_accepted(&new));
    let monitor = Process::run(trusting(&old, &["monitor"]));
    // Each failed handshake logs a line. Keep causing failed handshakes until the monitor is connected and shows such a
    // line.
    until("the log is followed", || {
        let _ = is_accepted(&new);
        monitor.output().contains("http: refused a connection").then_some(())
    });
    for name in ["dc1-server-consul-0.pem", "dc1-server-consul-0-key.pem"] {
        fs::copy(new.path(name), old.path(name)).unwrap();
    }
    agent.signal(Signal::HUP);
    until("the new certificate is used", || is_accepted(&new).then_some(()));
    monitor.wait_for_output("configuration reloaded");

    // Reloading a damaged file keeps the current certificate.
    fs::write(old.path("dc1-server-consul-0.pem"), "-----BEGIN CERTIFICATE-----\n").unwrap();
    agent.signal(Signal::HUP);
    let why = "dc1-server-consul-0.pem: the file is incomplete";
    agent.wait_for_output(why);
    assert!(is_accepted(&new));
}

#[test]
fn unix_sockets_serve_the_api_and_are_removed_at_the_end() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("http.sock");
    let config = directory.path().join("agent.json");
    let address = format!("unix://{}", socket.display());
    let settings = json!({
        "addresses": { "http": format!("127.0.0.1 {address}") },
        "unix_sockets": { "mode": "0600" },
    });
    fs::write(&config, settings.to_string()).unwrap();
    let options = ["-dev".to_owned(), format!("-config-file={}", config.display())];
    let agent = Agent::start(&options);
    agent.wait_for_leader();
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
    let put = lictor(&address, &["kv", "put", "a", "1"]).output().unwrap();
    assert!(put.status.success(), "{put:?}");
    assert_eq!(agent.get("/v1/kv/a?raw").text(), "1");

    let mut second = Process::agent(&options);
    assert_eq!(second.wait().code(), Some(1));
    assert!(second.output().contains("another process is listening on this socket"), "{}", second.output());

    // A stale socket from a killed agent does not prevent the next agent from starting.
    agent.end(Signal::KILL);
    assert!(socket.exists());
    let gone = told(&lictor(&address, &["info"]).output().unwrap());
    assert!(gone.contains(&format!("dial unix {}: connect: connection refused", socket.display())), "{gone}");
    Agent::start(&options).end(Signal::TERM);
    assert!(!socket.exists());
}

#[test]
fn https_may_use_a_certificate_from_another_ca() {
    let (agents, web) = (Authority::new(), Authority::new());
    for authority in [&agents, &web] {
        authority.run(&["cert", "create", "-server"]);
    }
    let own = json!({
        "cert_file": web.text("dc1-server-consul-0.pem"), "key_file": web.text("dc1-server-consul-0-key.pem")
    });
    let settings = json!({ "verify_outgoing": true, "tls": { "https": own } });
    let agent =
        Agent::start(&["-dev", "-https-port=0", &agents.config("agent.json", "dc1-server-consul-0", &settings)]);
    agent.wait_for_leader();
    let address = format!("https://127.0.0.1:{}", https_port(&agent));
    let trusting = |authority: &Authority| {
        let ca = format!("-ca-file={}", authority.text("consul-agent-ca.pem"));
        lictor(&address, &["kv", "put", &ca, "a", "1"]).output().unwrap()
    };
    assert!(trusting(&web).status.success());
    assert!(told(&trusting(&agents)).contains("signed by an unknown authority"));
}

#[test]
fn invalid_tls_settings_prevent_startup() {
    let directory = tempfile::tempdir().unwrap();
    let started = |settings: Value| {
        let config = directory.path().join("agent.json");
        fs::write(&config, settings.to_string()).unwrap();
        let mut process = Process::agent(&["-dev".to_owned(), format!("-config-file={}", config.display())]);
        assert_eq!(process.wait().code(), Some(1), "{settings}");
        process.output()
    };
    for (settings, why) in [
        (json!({ "verify_incoming": true }), "verify_incoming is enabled, so ca_file or ca_path must be set"),
        (json!({ "verify_outgoing": true }), "verify_outgoing is enabled, so ca_file or ca_path must be set"),
        (json!({ "ca_file": "/nosuch.pem" }), "cannot read /nosuch.pem: no such file or directory"),
        (json!({ "tls_min_version": "tls10" }), "tls10 is no longer secure"),
        (json!({ "auto_encrypt": { "tls": true } }), "auto_encrypt.tls is only for client agents"),
    ] {
        let output = started(settings);
        assert!(output.contains(why), "{output}");
    }
}

/// Returns the options for a server or client agent that uses the TLS configuration `config`.
fn member(name: &str, directory: &Path, config: &str, server: bool) -> Vec<String> {
    let mut options = if server { cluster::server_of(2, name, directory) } else { cluster::client(name, directory) };
    options.push(config.to_owned());
    options
}

#[test]
fn agents_with_certificates_form_a_cluster_and_others_are_refused() {
    let authority = Authority::new();
    authority.run(&["cert", "create", "-server"]);
    authority.run(&["cert", "create", "-client"]);
    let verify = json!({ "verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true });
    let for_servers = authority.config("server.json", "dc1-server-consul-0", &verify);
    let for_clients = authority.config("client.json", "dc1-client-consul-0", &verify);
    let directory = tempfile::tempdir().unwrap();
    let first = Agent::start(&member("s1", directory.path(), &for_servers, true));
    let second = cluster::joining(member("s2", directory.path(), &for_servers, true), &first);
    let second = Agent::start(&second);
    cluster::wait_for_voters(&first, &[&first, &second]);
    let client = cluster::joining(member("c1", directory.path(), &for_clients, false), &first);
    let client = Agent::start(&client);
    client.wait_for_leader();
    client.put("/v1/kv/a", b"1");
    assert_eq!(second.get("/v1/kv/a?raw&consistent").text(), "1");
    let shown = &client.get("/v1/agent/self").json()["Config"];
    assert_eq!((&shown["VerifyIncoming"], &shown["VerifyOutgoing"]), (&json!(true), &json!(true)));

    // An agent without a certificate learns the members through gossip, which TLS does not cover. All of its other
    // requests are rejected.
    let outsider = cluster::joining(cluster::client("x", directory.path()), &first);
    let outsider = Agent::start(&outsider);
    cluster::wait_for_members(&outsider, &["s1", "s2", "c1"]);
    assert_ne!(outsider.get("/v1/kv/a").status, 200);
    until("the stranger is refused", || {
        let told = |agent: &Agent| agent.output().contains("TLS, which verify_incoming requires");
        (told(&first) || told(&second)).then_some(())
    });
    let why = "the peer requires authentication: set encrypt (the gossip key) or verify_outgoing (TLS)";
    outsider.wait_for_output(why);
}

#[test]
fn reloads_switch_a_cluster_over_to_tls() {
    let authority = Authority::new();
    authority.run(&["cert", "create", "-server"]);
    let configure = |settings: &Value| authority.config("all.json", "dc1-server-consul-0", settings);
    let (config, directory) = (configure(&json!({})), tempfile::tempdir().unwrap());
    let first = Agent::start(&member("s1", directory.path(), &config, true));
    let second = Agent::start(&cluster::joining(member("s2", directory.path(), &config, true), &first));
    cluster::wait_for_voters(&first, &[&first, &second]);
    let plain_file = directory.path().join("plain.json");
    fs::write(&plain_file, "{}").unwrap();
    let plain = member("plain", directory.path(), &format!("-config-file={}", plain_file.display()), false);
    let plain = Agent::start(&cluster::joining(plain, &first));
    let wait_for_write = |agent: &Agent| {
        until("a write succeeds", || (agent.ask("PUT", "/v1/kv/a", b"1").status == 200).then_some(()));
    };
    wait_for_write(&plain);

    for verify_incoming in [false, true] {
        configure(&json!({ "verify_server_hostname": true, "verify_incoming": verify_incoming }));
        for server in [&first, &second] {
            assert_eq!(server.ask("PUT", "/v1/agent/reload", b"").text(), "");
            assert_eq!(server.get("/v1/agent/self").json()["Config"]["VerifyIncoming"], verify_incoming);
        }
        [&first, &second].into_iter().for_each(wait_for_write);
    }
    assert_ne!(plain.ask("PUT", "/v1/kv/a", b"2").status, 200);
    assert_eq!(first.get("/v1/kv/a?raw&stale").text(), "1");

    fs::copy(authority.path("all.json"), &plain_file).unwrap();
    let answer = plain.ask("PUT", "/v1/agent/reload", b"").json();
    assert_eq!(answer, json!({ "RestartRequired": ["tls (it was off when the agent started)"] }));
}
