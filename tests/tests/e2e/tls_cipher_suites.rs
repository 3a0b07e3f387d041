//! Tests of the `tls_cipher_suites` setting.

use std::process::{Command, Stdio};

use lictor_tests::agent::Process;
use lictor_tests::{Agent, cluster, require_program, until};
use serde_json::{Value, json};

use crate::tls::{Authority, https_port, lictor, told};

#[test]
fn https_accepts_only_the_listed_suites() {
    if !require_program("curl") {
        return;
    }
    let authority = Authority::new();
    authority.run(&["cert", "create", "-server"]);
    let configure = |settings: Value| authority.config("agent.json", "dc1-server-consul-0", &settings);
    let list = "TLS_RSA_WITH_AES_128_CBC_SHA, TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
    let agent = Agent::start(&["-dev", "-https-port=0", &configure(json!({ "tls_cipher_suites": list }))]);
    until("the obsolete suite is reported", || {
        agent.output().contains("ignoring obsolete cipher suites").then_some(())
    });
    let url = format!("https://127.0.0.1:{}/v1/status/leader", https_port(&agent));
    let accepts = |options: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "--cacert", &authority.text("consul-agent-ca.pem"), &url]).args(options);
        curl.stdout(Stdio::null()).status().unwrap().success()
    };
    let accepted = || {
        ["ECDHE-ECDSA-AES256-GCM-SHA384", "ECDHE-ECDSA-CHACHA20-POLY1305"]
            .map(|suite| accepts(&["--tls-max", "1.2", "--ciphers", suite]))
    };
    assert_eq!(accepted(), [true, false]);
    assert!(accepts(&["--tlsv1.3"]));

    let own = json!({ "tls_cipher_suites": "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" });
    configure(json!({ "tls": { "defaults": { "tls_cipher_suites": list }, "https": own } }));
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").text(), "");
    assert_eq!(accepted(), [false, true]);
}

#[test]
fn reload_and_validate_warn_of_suites_that_cannot_be_used() {
    let authority = Authority::new();
    authority.run(&["cert", "create", "-server"]);
    let configure =
        |list: &str| authority.config("agent.json", "dc1-server-consul-0", &json!({ "tls_cipher_suites": list }));
    let agent = Agent::start(&["-dev", &configure("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384")]);
    let warnings = ["ignoring obsolete cipher suites", "matches the certificate's ECDSA key"];
    assert!(!warnings.iter().any(|warning| agent.output().contains(warning)), "{}", agent.output());
    configure("TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384");
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").text(), "");
    let validated = told(&lictor("", &["validate", &authority.text("agent.json")]).output().unwrap());
    for warning in warnings {
        agent.wait_for_output(warning);
        assert!(validated.contains(warning), "{validated}");
    }
}

#[test]
fn agents_need_a_suite_in_common() {
    let (authority, directory) = (Authority::new(), tempfile::tempdir().unwrap());
    authority.run(&["cert", "create", "-server"]);
    let configure = |name: &str, suites: &str| {
        let settings = json!({ "verify_outgoing": true, "tls": { "internal_rpc": { "tls_cipher_suites": suites } } });
        authority.config(name, "dc1-server-consul-0", &settings)
    };
    let server = Agent::start(&["-dev", &configure("s.json", "TLS_AES_128_GCM_SHA256")]);
    let mut options = cluster::joining(cluster::client("c", directory.path()), &server);
    options.push(configure("c.json", "TLS_AES_256_GCM_SHA384"));
    let client = Agent::start(&options);
    server.wait_for_output("supported by both sides");
    configure("c.json", "TLS_AES_256_GCM_SHA384,TLS_AES_128_GCM_SHA256");
    assert_eq!(client.ask("PUT", "/v1/agent/reload", b"").text(), "");
    until("a write succeeds", || (client.ask("PUT", "/v1/kv/a", b"1").status == 200).then_some(()));
}

#[test]
fn unusable_lists_prevent_startup() {
    for (list, why) in [
        ("TLS_RSA_WITH_AES_128_CBC_SHA", "none of the listed cipher suites is supported: add one of TLS_"),
        ("TLS_AES_128_GCM_SHA256,AES256", "\"AES256\" is not a known cipher suite"),
    ] {
        let mut process = Process::agent(&["-dev", &format!("-hcl=tls_cipher_suites = \"{list}\"")]);
        assert_eq!(process.wait().code(), Some(1), "{list}");
        assert!(process.output().contains(why), "{}", process.output());
    }
}
