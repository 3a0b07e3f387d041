//! Tests of `lictor watch -changes`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::{Agent, binary, until};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, token, wait_for_tokens};

fn command(address: SocketAddr, args: &[&str]) -> Command {
    let mut command = Command::new(binary::lictor());
    command.args(["watch", "-changes"]).args(args).env("CONSUL_HTTP_ADDR", address.to_string());
    command
}

/// Waits for a complete line that contains `text`, and returns it.
fn line_with(watch: &Process, text: &str) -> String {
    let is_wanted = |line: &&str| line.ends_with('\n') && line.contains(text);
    until(text, || watch.output().split_inclusive('\n').find(is_wanted).map(str::to_owned))
}

/// Runs the command, which must fail, and returns its message.
fn failure(address: SocketAddr, args: &[&str]) -> String {
    let mut watch = Process::run(command(address, args));
    assert_eq!(watch.wait().code(), Some(1), "{}", watch.output());
    watch.output()
}

/// Waits until the cluster serves change streams.
fn wait_for_streams(agent: &Agent, secret: &str) {
    agent.wait_for_catalog(secret);
    let probe = || {
        let watch = Process::run(command(agent.address(), &["-key=probe", &format!("-token={secret}")]));
        line_with(&watch, "").ends_with(" state\n").then_some(())
    };
    until("the cluster serves change streams", probe);
}

#[test]
fn text_shows_the_state_and_then_each_change() {
    let agent = Agent::dev();
    wait_for_streams(&agent, "");
    agent.put("/v1/kv/app/a", b"one\ntwo");
    let mut watch = Process::run(command(agent.address(), &["-prefix=/app/", "-key=x", "-key=y", "-service=web"]));
    line_with(&watch, r#" set key app/a = "one\ntwo""#);

    agent.put("/v1/kv/other", b"unwatched");
    let txn = json!([{ "KV": { "Verb": "delete", "Key": "app/a" } }, { "KV": { "Verb": "set", "Key": "x", "Value": "/w==" } }]);
    assert_eq!(agent.ask("PUT", "/v1/txn", txn.to_string().as_bytes()).status, 200);
    let index = agent.get("/v1/kv/x").json()[0]["ModifyIndex"].clone();
    assert_eq!(line_with(&watch, "delete key"), format!("{index} delete key app/a\n"));
    assert_eq!(line_with(&watch, "key x"), format!("{index} set key x = (1 bytes of binary data)\n"));

    let web = json!({ "Node": "n1", "Address": "192.0.2.1", "Service": { "Service": "web", "Port": 80 } });
    agent.put("/v1/catalog/register", web.to_string().as_bytes());
    line_with(&watch, " set service web n1/web = 192.0.2.1:80 passing");
    watch.signal(Signal::TERM);
    assert_eq!(watch.wait().code(), Some(0));
    assert!(!watch.output().contains("unwatched"), "{}", watch.output());
}

#[test]
fn json_has_a_cursor_that_resumes_the_stream() {
    let agent = Agent::dev();
    wait_for_streams(&agent, "");
    agent.put("/v1/kv/app/a", b"1");
    agent.put("/v1/kv/app/b", b"2");
    let first_event = |args: &[&str]| -> Value {
        let watch = Process::run(command(agent.address(), &[&["-prefix=app/", "-format=json"], args].concat()));
        serde_json::from_str(&line_with(&watch, "")).unwrap()
    };
    let state = first_event(&[]);
    assert_eq!((&state["Type"], &state["Keys"][1]["Value"]), (&json!("state"), &json!("Mg==")));

    assert_eq!(agent.ask("DELETE", "/v1/kv/app/a", b"").status, 200);
    let change = first_event(&["-cursor", state["Cursor"].as_str().unwrap()]);
    assert_eq!((&change["Type"], &change["DeletedKeys"]), (&json!("change"), &json!(["app/a"])));
    assert_eq!(change["Keys"], Value::Null);
}

#[test]
fn deleting_the_token_ends_the_command() {
    let config = format!(
        r#"-hcl=acl {{ enabled = true default_policy = "deny" tokens {{ master = "{ROOT}" agent = "{ROOT}" }} }}"#
    );
    let agent = Agent::start(&["-dev", &config]);
    wait_for_tokens(&agent);
    wait_for_streams(&agent, ROOT);
    let secret = token(&agent, r#"key "app/open" { policy = "read" }"#);
    let mut watch = Process::run(command(agent.address(), &["-prefix=app/", &format!("-token={secret}")]));
    line_with(&watch, " state");
    for key in ["hidden", "open"] {
        assert_eq!(ask(&agent, ROOT, "PUT", &format!("/v1/kv/app/{key}"), "v").status, 200);
    }
    line_with(&watch, "set key app/open");

    assert_eq!(ask(&agent, ROOT, "PUT", &format!("/v1/acl/destroy/{secret}"), "").status, 200);
    assert_eq!(watch.wait().code(), Some(1));
    assert!(watch.output().contains("403") && !watch.output().contains("app/hidden"), "{}", watch.output());
}

#[test]
fn old_agents_and_invalid_options_are_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let old_agent = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).for_each(drop);
        stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").unwrap();
    });
    for (args, message) in [
        (&[][..], "requires at least one -key, -prefix or -service"),
        (&["-key=a", "-type=key"], "cannot be combined with -type"),
        (&["-key=a", "cat"], "cannot be combined with a handler command"),
        (&["-key=a"], "Consul or an older release of Lictor"),
    ] {
        let output = failure(address, args);
        assert!(output.contains(message), "{args:?}: {output}");
    }
    old_agent.join().unwrap();
}
