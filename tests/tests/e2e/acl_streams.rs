//! Tests that streams and cached reads stop working when their ACL token is deleted.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use lictor_tests::Agent;

use super::acl::{ROOT, ask, token, wait_for_tokens};

fn guarded() -> Agent {
    let tokens = format!(r#"tokens {{ initial_management = "{ROOT}" agent = "{ROOT}" }}"#);
    let config =
        format!(r#"-hcl=disable_remote_exec = false acl {{ enabled = true default_policy = "deny" {tokens} }}"#);
    let agent = Agent::start(&["-dev", &config]);
    wait_for_tokens(&agent);
    agent.wait_for_catalog(ROOT);
    agent
}

/// Opens a stream with a new token, waits for a line that contains the text `begun`, and then deletes the token.
/// Returns all output between that line and the end of the stream.
fn rest_after_deletion(agent: &Agent, rules: &str, (method, path, body): (&str, &str, &str), begun: &str) -> String {
    let secret = token(agent, rules);
    let mut stream = TcpStream::connect(agent.address()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let head = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    write!(stream, "{method} {path}?token={secret} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    let mut lines = BufReader::new(stream).lines().map(|line| line.expect("the stream ends in time"));
    assert!(lines.any(|line| line.contains(begun)), "{path} does not begin");
    assert_eq!(ask(agent, ROOT, "PUT", &format!("/v1/acl/destroy/{secret}"), "").status, 200);
    lines.collect()
}

#[test]
fn monitor_ends_when_its_token_is_deleted() {
    let rest =
        rest_after_deletion(&guarded(), r#"agent "" { policy = "read" }"#, ("GET", "/v1/agent/monitor", ""), "200 OK");
    assert!(rest.ends_with('0'), "the last chunk is missing: {rest}");
}

#[test]
fn job_stream_ends_when_its_token_is_deleted() {
    let rules =
        ["key", "event", "session", "agent", "node"].map(|kind| format!(r#"{kind} "" {{ policy = "write" }} "#));
    let job = ("PUT", "/v1/exec", r#"{"Command": "while echo tick; do sleep 1; done", "Wait": "20s"}"#);
    let rest = rest_after_deletion(&guarded(), &(rules.concat() + r#"exec = "write""#), job, r#""Event":"line""#);
    assert!(rest.contains("ACL not found") && rest.contains(r#""Event":"over""#), "{rest}");
}

#[test]
fn cached_read_fails_when_its_token_is_deleted() {
    let agent = guarded();
    let secret = token(&agent, r#"service "" { policy = "read" } node "" { policy = "read" }"#);
    let read = || ask(&agent, &secret, "GET", "/v1/health/service/consul?cached", "");
    assert_eq!([read(), read()].map(|answer| answer.header("x-cache").map(str::to_owned).unwrap()), ["MISS", "HIT"]);
    assert_eq!(ask(&agent, ROOT, "PUT", &format!("/v1/acl/destroy/{secret}"), "").status, 200);
    assert_eq!(read().status, 403);
}
