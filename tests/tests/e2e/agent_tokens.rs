//! Tests an agent's own ACL tokens, script checks under access control, and token files.

use std::fs;
use std::net::UdpSocket;

use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, uninterrupted, until};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured, token, wait_for_tokens};

/// Starts an agent whose default ACL policy is deny, with the additional settings in `more`.
pub(super) fn strict(more: Value) -> Agent {
    strict_with(more, &[])
}

fn strict_with(mut more: Value, options: &[&str]) -> Agent {
    let options = options.iter().chain(&["-dev"]).map(|option| (*option).to_owned()).collect();
    let directory = tempfile::tempdir().unwrap();
    let tokens = json!({ "initial_management": ROOT, "agent": ROOT });
    more["acl"] = json!({ "enabled": true, "default_policy": "deny", "tokens": tokens });
    let agent = Agent::start(&configured(directory.path(), options, &more));
    wait_for_tokens(&agent);
    agent
}

/// Runs a command with the management token, and returns its combined output.
fn lictor(agent: &Agent, args: &[&str]) -> String {
    let output = agent.command(args).env("CONSUL_HTTP_TOKEN", ROOT).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn status_reports_a_rejected_service_until_the_registration_token_is_set() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = json!({ "initial_management": ROOT, "agent": ROOT, "config_file_service_registration": "mistyped" });
    let config =
        json!({ "acl": { "enabled": true, "default_policy": "deny", "tokens": tokens }, "service": { "name": "web" } });
    let agent = Agent::start(&configured(directory.path(), vec!["-dev".to_owned()], &config));
    let line = "out of sync with the catalog: the servers refused service 'web': ACL not found";
    until(line, || lictor(&agent, &["status"]).contains(line).then_some(()));
    let web = token(&agent, r#"service "web" { policy = "write" }"#);
    let said = lictor(&agent, &["acl", "set-agent-token", "config_file_service_registration", &web]);
    assert!(said.contains("set successfully"), "{said}");
    until("the service is in the catalog", || {
        let screen = lictor(&agent, &["status"]);
        (screen.contains("1 service,") && !screen.contains("out of sync")).then_some(())
    });
}

#[test]
fn dns_uses_its_own_token() {
    let agent = strict_with(json!({}), &["-dns-port=0"]);
    agent.wait_for_catalog(ROOT);
    let output = agent.output();
    let port = output.split_once("DNS: ").and_then(|(_, rest)| rest.split(')').next()).unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(format!("127.0.0.1:{port}")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let addresses = || {
        socket.send(b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x06consul\x07service\x06consul\0\0\x01\0\x01").unwrap();
        let mut message = [0; 512];
        uninterrupted(|| socket.recv(&mut message)).unwrap();
        u16::from_be_bytes([message[6], message[7]])
    };
    assert_eq!(addresses(), 0);
    let reader = token(&agent, r#"service "" { policy = "read" } node "" { policy = "read" }"#);
    lictor(&agent, &["acl", "set-agent-token", "dns", &reader]);
    assert_eq!(addresses(), 1);
    assert_eq!(agent.get("/v1/catalog/services").json(), json!({}), "HTTP does not use that token");
}

#[test]
fn script_settings_decide_who_registers_scripts_over_http() {
    let service = json!({ "Name": "web", "Check": { "Args": ["true"], "Interval": "1h" } }).to_string();
    for (settings, statuses) in [
        (json!({}), [400, 400]),
        (
            json!({ "enable_local_script_checks": true, "check": { "name": "a", "args": ["true"], "interval": "1h" } }),
            [400, 400],
        ),
        (json!({ "enable_local_script_checks": true, "enable_script_checks": false }), [400, 400]),
        (json!({ "enable_local_script_checks": true, "enable_script_checks": true }), [200, 200]),
        (json!({ "enable_local_script_checks": false }), [400, 400]),
    ] {
        let agent = strict(settings.clone());
        let web = token(&agent, r#"service "web" { policy = "write" }"#);
        let register = |token| ask(&agent, token, "PUT", "/v1/agent/service/register", &service).status;
        assert_eq!([&*web, ROOT].map(register), statuses, "{settings}");
    }
}

#[test]
fn token_files_are_read_in_every_encoding() {
    let (agent, directory) = (strict(json!({})), tempfile::tempdir().unwrap());
    let secret = token(&agent, "");
    let text = format!("\u{feff}{secret}\r\n");
    let file = directory.path().join("token");
    for saved in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        fs::write(&file, saved).unwrap();
        let said = lictor(&agent, &["acl", "token", "read", "-self", &format!("-token-file={}", file.display())]);
        assert!(said.contains(&secret), "{said}");
    }
}

#[test]
fn acl_commands_print_no_control_characters() {
    let agent = strict(json!({}));
    let rules = "operator = \"write\" # \u{1b}[2K\u{9b}\u{202e}\nacl = \"read\"";
    let policy = json!({ "Name": "p", "Description": "\u{1b}[2J", "Rules": rules });
    assert_eq!(ask(&agent, ROOT, "PUT", "/v1/acl/policy", &policy.to_string()).status, 200);
    let pretty = lictor(&agent, &["acl", "policy", "read", "-name=p"]);
    assert!(pretty.contains("# \\x1b[2K\\u{9b}\\u{202e}\nacl"), "{pretty}");
    let json = lictor(&agent, &["acl", "policy", "read", "-name=p", "-format=json"]);
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["Rules"], rules);
    for said in [pretty, json, lictor(&agent, &["acl", "translate-rules", rules])] {
        assert!(!said.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{said:?}");
    }
}
