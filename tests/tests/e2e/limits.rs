//! Tests that one client cannot exhaust an agent's file descriptors or forge log lines, and that configured response
//! headers are sent.

use std::fs;
use std::net::TcpStream;

use lictor_tests::agent::server_options;
use lictor_tests::{Agent, until};

#[test]
fn idle_connections_leave_file_descriptors_for_the_raft_log() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start_with_files(200, &server_options(directory.path()));
    agent.wait_for_leader();
    let mut writer = agent.http();
    assert_eq!(writer.request("PUT", "/v1/kv/before", b"").unwrap().status, 200);
    let idle: Vec<_> = (0..400).map_while(|_| TcpStream::connect(agent.address()).ok()).collect();
    assert!(idle.len() > 100, "{}", idle.len());
    // Write enough to fill several log segments.
    let value = vec![b'x'; 500 << 10];
    for number in 0..200 {
        let answer = writer.request("PUT", &format!("/v1/kv/big/{}", number % 4), &value).unwrap();
        assert_eq!((answer.status, answer.text()), (200, "true"), "{number}: {}", agent.output());
    }
    drop(idle);
    until("others are served again", || agent.http().request("GET", "/v1/status/leader", b"").ok());
}

#[test]
fn idle_connections_to_all_ports_leave_file_descriptors_for_the_raft_log() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = server_options(directory.path());
    options.push("-dns-port=0".to_owned());
    let agent = Agent::start_with_files(300, &options);
    agent.wait_for_leader();
    let mut writer = agent.http();
    assert_eq!(writer.request("PUT", "/v1/kv/before", b"").unwrap().status, 200);
    let ports = agent.ports();
    assert!(ports.len() >= 4, "{ports:?}");
    let connect = |port| TcpStream::connect((agent.address().ip(), port)).ok();
    let idle: Vec<_> = ports.iter().flat_map(|port| (0..200).map_while(move |_| connect(*port))).collect();
    let value = vec![b'x'; 500 << 10];
    for number in 0..200 {
        let answer = writer.request("PUT", &format!("/v1/kv/big/{}", number % 4), &value).unwrap();
        assert_eq!((answer.status, answer.text()), (200, "true"), "{number}: {}", agent.output());
    }
    let refused = |port: &u16| agent.output().contains(&format!("to port {port}: "));
    until("the refusals are logged", || {
        (ports.iter().any(refused) && agent.output().contains("closed an unused connection")).then_some(())
    });
    drop(idle);
}

#[test]
fn client_input_cannot_forge_a_log_line() {
    let agent = Agent::dev();
    let forged = "a\\n    2001/01/01 00:00:00 [ERR] FORGED";
    let service = format!("{{\"Name\": \"x\", \"ID\": \"{forged}\"}}");
    assert_eq!(agent.http().request("PUT", "/v1/agent/service/register", service.as_bytes()).unwrap().status, 200);
    let line = until("the service is logged", || {
        agent.output().lines().find(|line| line.contains("FORGED")).map(str::to_owned)
    });
    assert!(line.contains(forged) && !line.trim_start().starts_with("2001/01/01"), "{line}");
}

#[test]
fn configured_headers_are_on_every_response() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("agent.json");
    fs::write(&file, r#"{"http_api_response_headers": {"Access-Control-Allow-Origin": "https://ops.example"}}"#)
        .unwrap();
    let agent = Agent::start(&["-dev", &format!("-config-file={}", file.display())]);
    for target in ["/v1/status/leader", "/v1/nosuch"] {
        assert_eq!(agent.get(target).header("access-control-allow-origin"), Some("https://ops.example"), "{target}");
    }
}
