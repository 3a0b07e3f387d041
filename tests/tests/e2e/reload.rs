//! Tests of reloading the configuration of a running agent.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use lictor_tests::{Agent, binary, require_program, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::acl::{ROOT, ask, wait_for_tokens};
use super::dns::{dig, port, register};

/// A dev-mode agent with one configuration file.
struct Configured {
    agent: Agent,
    file: PathBuf,
    _directory: TempDir,
}

impl Configured {
    fn start(config: &Value) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("agent.json");
        fs::write(&file, config.to_string()).unwrap();
        let agent =
            Agent::start(&["-dev", "-node=n", "-dns-port=0", &format!("-config-dir={}", directory.path().display())]);
        Self { agent, file, _directory: directory }
    }

    /// Replaces the configuration and runs `lictor reload`. Returns what the command prints on standard error.
    fn reload(&self, config: &Value) -> String {
        fs::write(&self.file, config.to_string()).unwrap();
        let options = [format!("-http-addr={}", self.agent.address()), format!("-token={ROOT}")];
        let output = Command::new(binary::lictor()).arg("reload").args(options).output().unwrap();
        assert_eq!(output.stdout, b"Configuration reload triggered\n", "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}

#[test]
fn reload_changes_tokens_and_lists_settings_that_need_a_restart() {
    let config = |policy: &str, default: &str| {
        let tokens = json!({ "initial_management": ROOT, "default": default });
        json!({ "acl": { "enabled": true, "default_policy": policy, "tokens": tokens } })
    };
    let running = Configured::start(&config("deny", ""));
    wait_for_tokens(&running.agent);
    let write = || running.agent.ask("PUT", "/v1/kv/a", b"1").status;
    assert_eq!(write(), 403);
    assert_eq!((running.reload(&config("deny", ROOT)), write()), (String::new(), 200));
    let said = running.reload(&config("allow", ""));
    assert_eq!(
        said,
        "These settings have changed but will take effect only after a restart: acl_default_policy (acl.default_policy)\n"
    );
    assert_eq!(write(), 403);
    let answer = ask(&running.agent, ROOT, "PUT", "/v1/agent/reload", "");
    assert_eq!(answer.json(), json!({ "RestartRequired": ["acl_default_policy (acl.default_policy)"] }));
}

#[test]
fn commands_are_turned_off_at_once_and_on_only_with_their_guards() {
    let enabling = |mut config: Value| {
        config["disable_remote_exec"] = false.into();
        config["enable_script_checks"] = true.into();
        config
    };
    let running = Configured::start(&enabling(json!({ "exec": { "only_named_commands": true } })));
    let script = br#"{"Name": "a", "Args": ["true"], "Interval": "1h"}"#;
    // The job is malformed, so an agent that accepts jobs answers 400.
    let statuses = || {
        [
            running.agent.ask("PUT", "/v1/exec", b"[").status,
            running.agent.ask("PUT", "/v1/agent/check/register", script).status,
        ]
    };
    assert_eq!(statuses(), [400, 200]);
    assert_eq!(running.reload(&json!({})), "");
    assert_eq!(statuses(), [403, 400]);

    for _ in 0..2 {
        let said = running.reload(&enabling(json!({ "acl": { "enabled": true } })));
        assert!(said.ends_with("restart: enable_script_checks, disable_remote_exec, acl.enabled\n"), "{said}");
        assert_eq!(statuses(), [403, 400]);
    }

    // Only the engine can tell that the service is missing.
    let orphan = enabling(json!({ "check": { "name": "b", "ttl": "1h", "service_id": "missing" } }));
    fs::write(&running.file, orphan.to_string()).unwrap();
    assert_eq!(running.agent.ask("PUT", "/v1/agent/reload", b"").status, 500);
    assert_eq!(statuses(), [403, 400]);

    assert_eq!(running.reload(&enabling(json!({}))), "");
    assert_eq!(statuses(), [400, 200]);
}

#[test]
fn reload_changes_dns_settings_but_not_the_domain() {
    if !require_program("dig") {
        return;
    }
    let (running, other) =
        (Configured::start(&json!({})), Agent::start(&["-dev", "-node=far", "-dns-port=0", "-domain=example"]));
    register(&running.agent, "web", 0, "passing");
    register(&running.agent, "web", 1, "warning");
    let answers = |question: &str| {
        let printed = dig(&running.agent, &format!("+noall +answer {question}"));
        printed.lines().map(|line| line.split_whitespace().nth(1).unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!((answers("web.service.consul"), answers("far.node.example").len()), (vec!["0".to_owned(); 2], 0));
    let said = running.reload(&json!({
        "domain": "other",
        "recursors": [format!("127.0.0.1:{}", port(&other))],
        "dns_config": { "only_passing": true, "service_ttl": { "*": "30s" } },
    }));
    assert!(said.ends_with("restart: domain\n"), "{said}");
    assert_eq!(answers("web.service.consul"), ["30"]);
    until("the recursor is asked", || (answers("far.node.example").len() == 1).then_some(()));
}

#[test]
fn reload_changes_the_connection_limit() {
    let running = Configured::start(&json!({}));
    let mut open: Vec<_> = (0..3).map(|_| running.agent.http()).collect();
    running.reload(&json!({ "limits": { "http_max_conns_per_client": 3 } }));
    let shown = open[0].request("GET", "/v1/agent/self", b"").unwrap().json();
    assert_eq!(shown["DebugConfig"]["HTTPMaxConnsPerClient"], 3);

    // An incomplete body keeps each connection in use.
    for http in &mut open {
        http.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n").unwrap();
    }
    until("the limit applies", || {
        let answer = running.agent.http().request("GET", "/v1/status/leader", b"").ok()?;
        (answer.status == 429).then_some(())
    });
    open[0].write(b"x").unwrap();
    assert_eq!(open[0].read().unwrap().status, 200);

    fs::write(&running.file, "{}").unwrap();
    assert_eq!(open[0].request("PUT", "/v1/agent/reload", b"").unwrap().status, 200);
    assert_eq!(running.agent.http().request("GET", "/v1/status/leader", b"").unwrap().status, 200);
}

#[test]
fn changed_files_are_reloaded_automatically_and_a_broken_one_changes_nothing() {
    let config = |rack: &str| json!({ "auto_reload_config": true, "node_meta": { "rack": rack } });
    let running = Configured::start(&config("1"));
    let wait_for_rack = |rack: &str| {
        until(&format!("the catalog has rack {rack}"), || {
            (running.agent.get("/v1/catalog/node/n").json()["Node"]["Meta"]["rack"] == rack).then_some(())
        });
    };
    wait_for_rack("1");
    fs::write(&running.file, "{").unwrap();
    running.agent.wait_for_output("reload failed");
    wait_for_rack("1");
    fs::write(&running.file, config("2").to_string()).unwrap();
    wait_for_rack("2");
}

#[test]
fn output_of_a_watch_handler_goes_through_the_log() {
    let watch = json!({ "type": "nodes", "handler": "echo plain words; echo more words >&2" });
    let running = Configured::start(&json!({}));
    running.reload(&json!({ "watches": [watch] }));
    for words in ["plain words", "more words"] {
        let line = format!("[INFO] watch: handler output: {words}");
        running.agent.wait_for_output(&line);
    }
}

#[test]
fn token_in_the_environment_applies_only_to_watches() {
    let acl =
        format!(r#"-hcl=acl {{ enabled = true default_policy = "deny" tokens {{ initial_management = "{ROOT}" }} }}"#);
    let watch = r#"-hcl=watches = [{ type = "services", handler = "tr -d ' \\n'" }]"#;
    let mut command = Command::new("env");
    command.arg(format!("CONSUL_HTTP_TOKEN={ROOT}"));
    let agent = Agent::start_by(command, &["-dev", &acl, watch]);
    agent.wait_for_output("handler output: {\"consul\"");
    assert_eq!(agent.get("/v1/catalog/services").json(), json!({}));
}

#[test]
fn watch_without_a_token_follows_the_default_token() {
    let config = |default: &str| {
        let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": { "initial_management": ROOT, "default": default } });
        json!({ "acl": acl, "watches": [{ "type": "services", "handler": "tr -d ' \\n'" }] })
    };
    let running = Configured::start(&config(""));
    let wait_for = |text: &str| running.agent.wait_for_output(text);
    wait_for("handler output: {}");
    running.reload(&config(ROOT));
    wait_for("handler output: {\"consul\"");
}
