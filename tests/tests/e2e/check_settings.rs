//! Tests of the settings that apply to all checks: the agent's certificate, the output and the default timeout.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::process::Command;

use lictor_tests::{Agent, until};
use serde_json::{Value, json};

use super::tls::{Authority, https_port};

fn register(agent: &Agent, id: &str, mut check: Value) {
    check["Name"] = id.into();
    assert_eq!(agent.ask("PUT", "/v1/agent/check/register", check.to_string().as_bytes()).status, 200, "{check}");
}

/// Waits until the check has this status and an output that contains `text`. Returns the output.
fn wait_for(agent: &Agent, id: &str, status: &str, text: &str) -> String {
    until(&format!("{id} is {status} with {text:?}"), || {
        let check = &agent.get("/v1/agent/checks").json()[id];
        check["Output"].as_str().filter(|output| check["Status"] == status && output.contains(text)).map(str::to_owned)
    })
}

fn reload(agent: &Agent) {
    let answer = agent.ask("PUT", "/v1/agent/reload", b"");
    assert_eq!((answer.status, answer.text()), (200, ""));
}

#[test]
fn checks_use_the_agents_certificates_only_with_the_setting() {
    let [own, public] = [(); 2].map(|()| Authority::new());
    let target = |authority: &Authority, verifies: bool| {
        authority.run(&["cert", "create", "-server"]);
        let settings = json!({ "verify_incoming_https": verifies });
        Agent::start(&["-dev", "-https-port=0", &authority.config("target.json", "dc1-server-consul-0", &settings)])
    };
    let (mutual, open) = (target(&own, true), target(&public, false));
    let configure = |is_enabled: bool| {
        own.config("agent.json", "dc1-server-consul-0", &json!({ "enable_agent_tls_for_checks": is_enabled }))
    };
    let mut env = Command::new("env");
    env.env("SSL_CERT_FILE", public.path("consul-agent-ca.pem")).env_remove("SSL_CERT_DIR");
    let agent = Agent::start_by(env, &["-dev", &configure(true)]);

    let check = |target: &Agent, skips: bool| {
        let url = format!("https://localhost:{}/v1/status/leader", https_port(target));
        json!({ "HTTP": url, "Interval": "1s", "Timeout": "30s", "TLSSkipVerify": skips })
    };
    register(&agent, "mutual", check(&mutual, false));
    register(&agent, "unverified", check(&mutual, true));
    register(&agent, "public", check(&open, false));
    for id in ["mutual", "unverified", "public"] {
        wait_for(&agent, id, "passing", "200 OK");
    }

    configure(false);
    reload(&agent);
    for id in ["mutual", "unverified"] {
        wait_for(&agent, id, "critical", "https://localhost");
    }
    wait_for(&agent, "public", "passing", "200 OK");
}

#[test]
fn output_is_limited_or_discarded_also_for_registered_checks() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let configure = |config: Value| fs::write(file.path(), config.to_string()).unwrap();
    configure(json!({ "check_output_max_size": 10_000 }));
    let agent =
        Agent::start(&["-dev", "-node=n", "-enable-script-checks", &format!("-config-file={}", file.path().display())]);
    agent.wait_for_leader();
    let script = json!({ "Args": ["sh", "-c", "yes private | head -c 20000"], "Interval": "1s" });
    let mut lowered = script.clone();
    lowered["OutputMaxSize"] = 100.into();
    register(&agent, "script", script);
    register(&agent, "lowered", lowered);
    register(&agent, "ttl", json!({ "TTL": "1h" }));
    let report = |status: &str| {
        let body = json!({ "Status": status, "Output": "private ".repeat(2_500) }).to_string();
        assert_eq!(agent.ask("PUT", "/v1/agent/check/update/ttl", body.as_bytes()).status, 200);
    };
    report("passing");
    assert!(wait_for(&agent, "script", "passing", "Captured 10000 of 20000 bytes").len() > 10_000);
    wait_for(&agent, "lowered", "passing", "Captured 100 of 20000 bytes");
    wait_for(&agent, "ttl", "passing", "captured 10000 of 20000 bytes");

    configure(json!({ "discard_check_output": true }));
    reload(&agent);
    report("warning");
    for target in ["/v1/agent/checks", "/v1/health/node/n"] {
        until("no check has output", || {
            Some(()).filter(|()| {
                agent.get(target).text().contains("warning") && !agent.get(target).text().contains("private")
            })
        });
    }

    configure(json!({}));
    reload(&agent);
    wait_for(&agent, "script", "passing", "Captured 4096 of 20000 bytes");
}

#[test]
fn default_timeout_applies_to_requests_without_their_own() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    let longer = Agent::start(&["-dev", r#"-hcl=check_default_timeout = "1500ms""#]);
    register(&longer, "default", json!({ "HTTP": url, "Interval": "1s" }));
    register(&longer, "own", json!({ "HTTP": url, "Interval": "1s", "Timeout": "200ms" }));

    // A silent UDP check passes at its timeout.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let endless = Agent::start(&["-dev", r#"-hcl=check_default_timeout = "1h""#]);
    register(&endless, "udp", json!({ "UDP": socket.local_addr().unwrap().to_string(), "Interval": "1s" }));

    wait_for(&longer, "default", "critical", "Timed out (1.5s)");
    wait_for(&longer, "own", "critical", "Timed out (200ms)");
    wait_for(&endless, "udp", "passing", "");
}

#[test]
fn mistakes_in_settings_that_were_once_ignored_only_warn() {
    let hcl = "-hcl=ui_config { content_path = [1] }";
    let output = Agent::start(&["-dev", "-check_output_max_size=plenty", hcl]).output();
    for key in ["content_path", "check_output_max_size"] {
        assert!(output.contains(key), "{key}: {output}");
    }
}
