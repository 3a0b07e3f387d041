//! Tests of named commands: their configuration, their parameters, and the tokens that may run them.

use std::fs;
use std::path::Path;
use std::process::Command;

use lictor_tests::agent::server_options;
use lictor_tests::{Agent, binary, until};
use serde_json::{Value, json};

use super::{document, err, exec, out, wait_for_cleanup};
use crate::acl::{ROOT, ask, configured, token, wait_for_tokens};

/// Starts a server that runs only the named `commands`. `config` holds its other settings.
fn server(directory: &Path, commands: &Value, mut config: Value) -> Agent {
    config["disable_remote_exec"] = false.into();
    config["exec"] = json!({ "only_named_commands": true, "commands": commands });
    let agent = Agent::start(&configured(directory, server_options(directory), &config));
    agent.wait_for_catalog(if config["acl"].is_null() { "" } else { ROOT });
    agent
}

/// Runs a job on a single node, and returns that node's result.
fn result(agent: &Agent, args: &[&str]) -> Value {
    document(agent, args)["Results"][0].clone()
}

#[test]
fn parameters_never_reach_a_shell_as_code() {
    let directory = tempfile::tempdir().unwrap();
    let params = json!([{ "name": "text", "pattern": ".*" }, { "name": "other", "values": ["x"], "default": "x" }]);
    let commands = json!([
        { "name": "argument", "args": ["printf", "[%s]", "={{text}}", "{{other}}"], "params": params },
        { "name": "variable", "args": ["sh", "-c", r#"printf '[=%s][x]' "$LICTOR_PARAM_TEXT""#], "params": params },
    ]);
    let agent = server(directory.path(), &commands, json!({}));
    let marker = directory.path().join("marker");
    let touch = format!("touch {}", marker.display());
    for value in [
        format!("; {touch} # \\"),
        format!("$({touch}) `{touch}`"),
        format!("' ; {touch} ; ' \" ; {touch} ; \""),
        format!("a && {touch} | cat > {}", marker.display()),
        "* ~ $HOME ${IFS} {a,b} %s {{other}} {{text}}".to_owned(),
        String::new(),
    ] {
        for name in ["-name=argument", "-name=variable"] {
            let result = result(&agent, &["-wait-repl=0s", name, &format!("-param=text={value}")]);
            assert_eq!(result["Output"], format!("[={value}][x]"), "{name}: {result}");
        }
    }
    let newline = exec(&agent, &["-name=variable", &format!("-param=text=a\n{touch}")]);
    assert!(newline.status.code() == Some(1) && err(&newline).contains("control characters"), "{newline:?}");
    assert!(!marker.exists());
}

#[test]
fn rejected_commands_fail_with_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let commands = json!([
        { "name": "deploy", "args": ["echo", "{{version}}"], "params": [{ "name": "version", "pattern": "-?[0-9]+" }] },
        { "name": "missing", "args": ["/no/such/program"] },
    ]);
    let agent = server(directory.path(), &commands, json!({}));
    assert_eq!(result(&agent, &["-name=deploy", "-param=version=12"])["Output"], "12\n");
    for (args, reason) in [
        (&["-name=deploy"][..], "version"),
        (&["-name=deploy", "-param=version=12x"], "version"),
        (&["-name=deploy", "-param=version=-1"], "version"),
        (&["-name=deploy", "-param=version=1", "-param=colour=red"], "colour"),
        (&["-name=reboot"], "reboot"),
        (&["-name=missing"], "no such file"),
        (&["echo", "shell"], "named"),
    ] {
        let result = result(&agent, args);
        assert_eq!((&result["Status"], &result["Code"]), (&json!("could not start"), &json!(255)), "{result}");
        assert!(result["Reason"].as_str().unwrap().contains(reason), "{args:?}: {result}");
    }
    let output = exec(&agent, &["-wait=20s", "-name=reboot"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(err(&output).starts_with("0 succeeded, 1 failed, 0 skipped\n"), "{output:?}");
    let output = exec(&agent, &["-wait=20s", "echo", "-dry-run"]);
    assert!(err(&output).starts_with("Warning: -dry-run comes after the command"), "{output:?}");
    assert!(err(&output).contains(": could not start: the agent runs only the named commands"), "{output:?}");
    wait_for_cleanup(&agent);

    let changed =
        json!({ "disable_remote_exec": false, "exec": { "commands": [{ "name": "reboot", "args": ["true"] }] } });
    configured(directory.path(), server_options(directory.path()), &changed);
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    assert_eq!(result(&agent, &["-name=reboot"])["Status"], "succeeded");
    assert_eq!(result(&agent, &["echo", "shell"])["Output"], "shell\n");
    assert_eq!(result(&agent, &["-name=deploy", "-param=version=12"])["Status"], "could not start");
}

#[test]
fn tokens_are_granted_individual_commands() {
    let directory = tempfile::tempdir().unwrap();
    let marker = directory.path().join("marker");
    let commands = json!([{ "name": "greet", "args": ["echo", "hi"] }, { "name": "mark", "args": ["touch", marker] }]);
    let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": { "master": ROOT, "agent": ROOT } });
    let agent = server(directory.path(), &commands, json!({ "acl": acl }));
    wait_for_tokens(&agent);
    let rules = r#"command "greet" { policy = "write" }
        agent_prefix "" { policy = "read" }
        node_prefix "" { policy = "read" }"#;
    let policy = json!({ "Name": "greet", "Rules": rules }).to_string();
    until("the policy is created", || {
        (ask(&agent, ROOT, "PUT", "/v1/acl/policy", &policy).status == 200).then_some(())
    });
    let greeter = ask(&agent, ROOT, "PUT", "/v1/acl/token", r#"{"Policies": [{"Name": "greet"}]}"#).json();
    let greeter = greeter["SecretID"].as_str().unwrap();
    let rexec_writer = token(
        &agent,
        r#"key "_rexec" { policy = "write" } event "" { policy = "write" } session "" { policy = "write" }
        agent "" { policy = "read" } node "" { policy = "read" }"#,
    );
    let run = |token: &str, job: &str| exec(&agent, &["-wait=20s", &format!("-token={token}"), job]);

    let granted = run(greeter, "-name=greet");
    assert!(granted.status.success() && out(&granted).contains(": hi\n==> "), "{granted:?}");
    for (token, job) in [(greeter, "-name=mark"), (greeter, "uptime"), (&rexec_writer, "-name=mark")] {
        let denied = run(token, job);
        assert!(denied.status.code() == Some(1) && err(&denied).contains("403"), "{job}: {denied:?}");
    }
    assert!(!marker.exists());
    assert!(run(ROOT, "-name=mark").status.success() && marker.exists());
}

#[test]
fn validate_checks_the_definitions() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("agent.hcl");
    let validate = |command: &str| {
        let base = "data_dir = \"/var/lib/lictor\"\nbind_addr = \"127.0.0.1\"";
        fs::write(&file, format!("{base}\nexec {{ commands = [{{ name = \"deploy\", {command} }}] }}")).unwrap();
        Command::new(binary::lictor()).arg("validate").arg(&file).output().unwrap()
    };
    let params = r#"params = [{ name = "v", pattern = "[0-9]+" }]"#;
    let valid = validate(&format!(r#"args = ["/opt/deploy", "{{{{v}}}}"], {params}"#));
    assert!(valid.status.success(), "{valid:?}");
    for invalid in [
        "args = []".to_owned(),
        r#"args = ["/opt/deploy", "{{v}}"]"#.to_owned(),
        r#"args = ["/opt/deploy", "{{v}}"], params = [{ name = "v" }]"#.to_owned(),
        r#"args = ["/opt/deploy", "{{v}}"], params = [{ name = "v", pattern = "(" }]"#.to_owned(),
        format!(r#"args = ["{{{{v}}}}"], {params}"#),
        format!(r#"args = ["/bin/sh", "-c", "deploy {{{{v}}}}"], {params}"#),
    ] {
        let output = validate(&invalid);
        let text = out(&output) + &err(&output);
        assert!(!output.status.success() && text.contains("exec.commands") && text.contains("deploy"), "{output:?}");
    }
}
