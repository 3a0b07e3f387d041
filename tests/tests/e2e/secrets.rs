//! Tests of the gossip key and the agent's tokens from the environment, from files and from pipes.

use std::fs;
use std::process::Command;

use lictor_tests::agent::{Signal, server_options};
use lictor_tests::{Agent, binary, until};
use serde_json::json;

use super::acl::{ROOT, ask, wait_for_tokens};
use super::tls::told;

const KEYS: [&str; 3] = ["pUqJrVyVRj5jsiYEkM/tFQ==", "3lg9DxVfKNzI8O+IQ5Ek+Q==", "cg8StVXbQJ0gPvMd9o7yrg=="];
const OTHER_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAA==";
const DENY: &str = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;

/// Starts an agent with these environment variables.
fn start<S: AsRef<str>>(variables: &[(&str, &str)], options: &[S]) -> Agent {
    let mut env = Command::new("env");
    env.envs(variables.iter().copied());
    Agent::start_by(env, options)
}

fn reload(agent: &Agent) {
    assert_eq!(ask(agent, ROOT, "PUT", "/v1/agent/reload", "").status, 200);
}

#[test]
fn variables_override_files_and_reach_no_child_or_output() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let dump = |name: &str| json!(["sh", "-c", "env >\"$0.new\" && mv \"$0.new\" \"$0\"", path(name)]);
    let config = json!({
        "acl": { "tokens": { "initial_management": "from-the-file" } },
        "check": { "name": "dump", "args": dump("check"), "interval": "1s" },
        "watches": [{ "type": "nodes", "args": dump("handler") }],
    });
    fs::write(path("agent.json"), config.to_string()).unwrap();
    fs::write(path("token"), format!("{ROOT}\n")).unwrap();
    let variables = [
        ("LICTOR_ENCRYPT", KEYS[0]),
        ("LICTOR_ACL_TOKENS_INITIAL_MANAGEMENT", ROOT),
        ("LICTOR_ACL_TOKENS_DEFAULT_FILE", &path("token")),
        ("LICTOR_ACL_TOKENS_AGENT", ""),
        ("OTHER", "inherited"),
    ];
    let agent = start(&variables, &["-dev", "-log-level=trace", DENY, &format!("-config-file={}", path("agent.json"))]);
    wait_for_tokens(&agent);
    let write = || agent.ask("PUT", "/v1/kv/a", b"1").status;
    assert_eq!((write(), ask(&agent, "from-the-file", "PUT", "/v1/kv/a", "").status), (200, 403));

    for child in ["check", "handler"] {
        let environment = until("the child has run", || fs::read_to_string(path(child)).ok());
        assert!(environment.contains("OTHER=inherited"), "{child}");
        assert!(!environment.contains("LICTOR_ENCRYPT") && !environment.contains("LICTOR_ACL"), "{child}");
    }

    // A reload keeps the variables, and the old value of an unusable file.
    fs::remove_file(path("token")).unwrap();
    reload(&agent);
    assert_eq!(write(), 200);
    agent.wait_for_output("The previous value stays in use");
    fs::write(path("token"), "another").unwrap();
    reload(&agent);
    assert_eq!(write(), 403);

    for shown in [agent.output(), ask(&agent, ROOT, "GET", "/v1/agent/self", "").text().to_owned()] {
        assert!(!shown.contains(ROOT) && !shown.contains(KEYS[0]), "{shown}");
    }
}

#[test]
fn option_overrides_the_key_and_nothing_replaces_a_stored_keyring() {
    let directory = tempfile::tempdir().unwrap();
    let key_in_use = |variable: &str, option: Option<&str>| {
        let mut options = server_options(directory.path());
        options.extend(option.map(|key| format!("-encrypt={key}")));
        let agent = start(&[("LICTOR_ENCRYPT", variable)], &options);
        agent.wait_for_leader();
        // The agent stores its keyring at the first change.
        let installed = agent.ask("POST", "/v1/operator/keyring", json!({ "Key": OTHER_KEY }).to_string().as_bytes());
        assert_eq!(installed.status, 200);
        let listed = agent.get("/v1/operator/keyring").text().to_owned();
        agent.end(Signal::TERM);
        KEYS.map(|key| listed.contains(key))
    };
    assert_eq!(key_in_use(KEYS[0], Some(KEYS[1])), [false, true, false]);
    assert_eq!(key_in_use(KEYS[2], None), [false, true, false]);
}

#[test]
fn empty_file_stops_the_agent_and_fails_validation() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("agent.json");
    fs::write(&config, "{}").unwrap();
    for arguments in [["agent", "-dev"], ["validate", config.to_str().unwrap()]] {
        let mut command = Command::new(binary::lictor());
        let output = command.args(arguments).env("LICTOR_ENCRYPT_FILE", "/dev/null").output().unwrap();
        assert!(!output.status.success() && told(&output).contains("LICTOR_ENCRYPT_FILE: "), "{output:?}");
    }
}

#[test]
fn reload_keeps_the_tokens_from_a_pipe() {
    let tokens = json!({ "acl": { "tokens": { "initial_management": ROOT, "default": ROOT } } });
    // The shell becomes the agent, so that stopping it leaves no process behind.
    let mut shell = Command::new("bash");
    shell.args(["-c", r#"exec "$@" < <(echo "$0")"#, &tokens.to_string()]);
    let agent = Agent::start_by(shell, &["-dev", DENY, "-config-file=/dev/stdin"]);
    wait_for_tokens(&agent);
    reload(&agent);
    assert_eq!(agent.ask("PUT", "/v1/kv/a", b"1").status, 200);
}
