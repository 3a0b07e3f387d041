//! Tests which CAs an agent and a command trust, given `ca_file` and `ca_path`.

use std::fs;
use std::path::Path;

use lictor_tests::Agent;
use serde_json::json;

use super::{Authority, https_port, lictor};

const CA: &str = "consul-agent-ca.pem";

/// Creates a CA with a server's and a user's certificate.
fn authority() -> Authority {
    let authority = Authority::new();
    authority.run(&["cert", "create", "-server"]);
    authority.run(&["cert", "create", "-cli"]);
    authority
}

fn copy_ca(authority: &Authority, to: &Path) {
    fs::create_dir_all(to.parent().unwrap()).unwrap();
    fs::copy(authority.path(CA), to).unwrap();
}

/// Returns whether a command succeeds that presents the certificate of `user`, and has the `variables`.
fn succeeds(agent: &Agent, user: &Authority, variables: &[(&str, String)]) -> bool {
    let mut command = lictor(&format!("https://127.0.0.1:{}", https_port(agent)), &["members"]);
    command.env("CONSUL_CLIENT_CERT", user.path("dc1-cli-consul-0.pem"));
    command.env("CONSUL_CLIENT_KEY", user.path("dc1-cli-consul-0-key.pem"));
    command.envs(variables.iter().cloned()).output().unwrap().status.success()
}

#[test]
fn agent_and_commands_ignore_ca_path_beside_ca_file() {
    let (own, other) = (authority(), authority());
    copy_ca(&other, &own.path("cas/other.pem"));
    let https = json!({ "ca_path": own.text("cas"), "verify_incoming": true });
    let config = own.config("agent.json", "dc1-server-consul-0", &json!({ "tls": { "https": https } }));
    let agent = Agent::start(&["-dev", "-https-port=0", &config]);
    let admits = |user| succeeds(&agent, user, &[("CONSUL_CACERT", own.text(CA))]);
    assert!(admits(&own) && !admits(&other));

    copy_ca(&own, &other.path("cas/own.pem"));
    let ca_path = ("CONSUL_CAPATH", other.text("cas"));
    assert!(succeeds(&agent, &own, std::slice::from_ref(&ca_path)));
    assert!(!succeeds(&agent, &own, &[("CONSUL_CACERT", other.text(CA)), ca_path]));

    fs::write(own.path("cas/cut.pem"), "-----BEGIN CERTIFICATE-----\n").unwrap();
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    assert!(admits(&own) && !admits(&other));
}

#[test]
fn agent_and_commands_accept_files_and_subdirectories_as_ca_path() {
    let (own, other) = (authority(), authority());
    copy_ca(&own, &own.path("cas/root/own.pem"));
    let settings = json!({ "ca_file": "", "ca_path": own.text("cas"), "verify_incoming": true });
    let agent = Agent::start(&["-dev", "-https-port=0", &own.config("agent.json", "dc1-server-consul-0", &settings)]);

    for ca_path in [CA, "cas"] {
        let ca_path = ("CONSUL_CAPATH", own.text(ca_path));
        assert!(succeeds(&agent, &own, std::slice::from_ref(&ca_path)), "{ca_path:?}");
        assert!(!succeeds(&agent, &own, &[("CONSUL_CACERT", other.text(CA)), ca_path]));
    }
    let trusting = [("CONSUL_CACERT", own.text(CA)), ("CONSUL_CAPATH", own.text("absent"))];
    assert!(succeeds(&agent, &own, &trusting) && !succeeds(&agent, &other, &trusting));

    copy_ca(&other, &own.path("cas/other.pem"));
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    agent.wait_for_output("skips those in its subdirectories");
    assert!(succeeds(&agent, &other, &trusting) && !succeeds(&agent, &own, &trusting));

    fs::remove_file(own.path("cas/other.pem")).unwrap();
    assert!(agent.ask("PUT", "/v1/agent/reload", b"").text().contains("no longer has a certificate at its top level"));
    assert!(succeeds(&agent, &other, &trusting) && !succeeds(&agent, &own, &trusting));
}
