//! Tests the restart signal, on which an agent finishes its requests and stops without leaving, and the exit statuses
//! that a supervisor sees. `.ci/restart` tests both under systemd, which keeps the sockets meanwhile.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::binary::lictor;
use lictor_tests::cluster::{client, joining, status, wait_for_members};
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, Http, uninterrupted, until};
use serde_json::json;

/// Returns the value of a setting in the packaged unit.
fn unit_setting(name: &str) -> &'static str {
    let unit = include_str!("../../../cli/packaging/lictor.service");
    unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap()
}

/// Returns the exit status that the packaged unit accepts besides 0.
fn accepted_status() -> Option<i32> {
    Some(unit_setting("SuccessExitStatus").parse().unwrap())
}

/// Returns a wrapper command that sets one environment variable, given as `NAME=VALUE`.
fn with_variable(assignment: &str) -> Command {
    let mut command = Command::new("env");
    command.arg(assignment);
    command
}

/// Starts an agent with the environment of the packaged unit.
fn supervised<S: AsRef<str>>(options: &[S]) -> Agent {
    Agent::start_by(with_variable(unit_setting("Environment")), options)
}

/// Runs a development agent that must exit by itself, and returns its exit status and output.
fn run_to_failure(assignment: &str, options: &[&str]) -> (Option<i32>, String) {
    let mut command = with_variable(assignment);
    command.arg(lictor()).args(["agent", "-dev", "-ports=auto"]).args(options);
    let mut process = Process::run(command);
    (process.wait().code(), process.output())
}

/// Sends the signal that the packaged unit names.
fn announce_restart(agent: &Agent) {
    let kill = format!("kill -{} {}", unit_setting("RestartKillSignal"), agent.id());
    assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
}

/// Opens a connection that the agent has certainly accepted.
fn accepted(agent: &Agent) -> Http {
    let mut http = agent.http();
    assert_eq!(http.request("GET", "/v1/status/leader", b"").unwrap().status, 200);
    http
}

#[test]
fn client_agent_finishes_its_requests_and_stays_in_the_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::dev();
    let agent = Agent::start(&joining(client("restarting", directory.path()), &server));
    wait_for_members(&server, &["restarting"]);
    agent.wait_for_leader();
    agent.put("/v1/kv/app/a", b"1");
    agent.put("/v1/catalog/register", br#"{"Node": "far", "Address": "192.0.2.1", "Service": {"Service": "web"}}"#);

    let mut write = accepted(&agent);
    write.write(b"PUT /v1/kv/b HTTP/1.1\r\nHost: lictor\r\nContent-Length: 2\r\n\r\n1").unwrap();
    // A forwarded query, one that a copy answers, a cached one, and one about the agent itself.
    let targets = ["/v1/kv/app/a?raw", "/v1/kv/app/?recurse", "/v1/health/service/web?cached", "/v1/event/list?name=a"];
    let queries = targets.map(|target| {
        let current = agent.get(target);
        let mut http = accepted(&agent);
        http.send("GET", &format!("{target}&index={}&wait=5m", current.index()), b"").unwrap();
        assert!(http.is_silent(Duration::from_millis(100)), "{target} blocks");
        (target, http, current)
    });

    announce_restart(&agent);
    for (target, mut http, current) in queries {
        let answer = http.read().unwrap();
        assert_eq!((answer.status, answer.text()), (200, current.text()), "{target}");
    }
    write.write(b"2").unwrap();
    let written = write.read().unwrap();
    assert_eq!((written.status, written.header("connection")), (200, Some("close")));

    assert_eq!(agent.wait().code(), Some(1));
    assert_eq!(server.get("/v1/kv/b?raw").text(), "12");
    assert!(matches!(status(&server, "restarting"), Some("alive" | "failed")));
}

#[test]
fn change_stream_ends_with_an_error_that_clients_retry() {
    let agent = Agent::dev();
    agent.put("/v1/kv/app/a", b"1");
    let mut stream = accepted(&agent);
    stream.send("GET", "/v1/changes?prefix=app/", b"").unwrap();
    assert!(!stream.is_silent(TIMEOUT), "the stream opens");
    announce_restart(&agent);
    let answer = stream.read().unwrap();
    assert!(answer.text().lines().last().is_some_and(|event| event.contains("503")), "{answer:?}");
}

#[test]
fn sockets_go_to_systemd_only_for_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let next = || {
        let mut buffer = [0; 200];
        let length = uninterrupted(|| socket.recv(&mut buffer)).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    let mut command = Command::new("env");
    command.arg(format!("NOTIFY_SOCKET={}", path.display()));
    let agent = Agent::start_by(command, &["-dev"]);
    assert_eq!(next(), "READY=1\n");

    announce_restart(&agent);
    let address = agent.address();
    assert_eq!(agent.wait().code(), Some(1));
    // The unread notification keeps the socket open, as systemd's store would.
    Http::connect(address).expect("connections wait for the next run");
    assert_eq!(next(), "STOPPING=1\n");
    assert!(next().starts_with("FDSTORE=1\nFDNAME=lictor-sockets"));
}

#[test]
fn stop_without_leaving_has_the_status_that_the_unit_accepts() {
    let directory = tempfile::tempdir().unwrap();
    let server = supervised(&["-dev"]);
    let start_client = |name| supervised(&joining(client(name, directory.path()), &server));

    let restarting = start_client("restarting");
    announce_restart(&restarting);
    assert_eq!(restarting.wait().code(), accepted_status());
    assert_eq!(start_client("leaving").end(Signal::TERM).code(), Some(0));
    assert_eq!(server.end(Signal::TERM).code(), accepted_status());
}

#[test]
fn stop_after_a_failed_leave_has_the_status_that_the_unit_accepts() {
    let directory = tempfile::tempdir().unwrap();
    let server = |name| [client(name, directory.path()), vec!["-server".to_owned()]].concat();
    let settings = r#"-hcl=leave_on_terminate = true autopilot { server_stabilization_time = "1h" }"#;
    let voter = supervised(&[server("voter"), vec!["-bootstrap".to_owned(), settings.to_owned()]].concat());
    voter.wait_for_leader();
    let heir = Agent::start(&joining(server("heir"), &voter));
    until("the second server is a non-voter", || {
        voter.get("/v1/operator/raft/configuration").json()["Servers"].get(1).map(drop)
    });

    // The last voter does not leave while its only successor cannot take over.
    heir.signal(Signal::STOP);
    voter.signal(Signal::TERM);
    voter.wait_for_output("Error on leave");
    assert_eq!(voter.wait().code(), accepted_status());
}

#[test]
fn failures_keep_status_1_under_the_unit() {
    let failures = [
        (&["-log-level=loud"][..], "Invalid log level"),
        (&["-retry-max=1", "-retry-join=exec=false"], "agent running"),
        (&["-retry-max-wan=1", "-retry-join-wan=exec=false"], "agent running"),
    ];
    for (options, text) in failures {
        let (status, output) = run_to_failure(unit_setting("Environment"), options);
        assert_eq!(status, Some(1), "{output}");
        assert!(output.contains(text), "{output}");
    }
}

#[test]
fn invalid_stop_status_is_refused_and_an_empty_one_is_the_default() {
    for value in ["0", "256", "-1", "stopped"] {
        let (status, output) = run_to_failure(&format!("LICTOR_STOP_EXIT_STATUS={value}"), &[]);
        assert_eq!(status, Some(1), "{output}");
        assert!(output.contains(&format!("LICTOR_STOP_EXIT_STATUS is \"{value}\": use a number from 1")), "{output}");
    }
    let agent = Agent::start_by(with_variable("LICTOR_STOP_EXIT_STATUS="), &["-dev"]);
    assert_eq!(agent.end(Signal::TERM).code(), Some(1));
}

#[test]
fn commands_do_not_inherit_the_stop_status() {
    let directory = tempfile::tempdir().unwrap();
    let report = |who| json!(["sh", "-c", format!("echo {who} sees ${{LICTOR_STOP_EXIT_STATUS-nothing}}")]);
    let config = json!({
        "enable_local_script_checks": true,
        "check": { "id": "script", "name": "script", "args": report("check"), "interval": "1s" },
        "watches": [{ "type": "nodes", "args": report("handler") }],
    });
    let path = directory.path().join("agent.json");
    std::fs::write(&path, config.to_string()).unwrap();
    let agent = supervised(&["-dev", &format!("-config-file={}", path.display())]);

    let check = until("the check runs", || {
        Some(agent.get("/v1/agent/checks").text().to_string()).filter(|checks| checks.contains("check sees"))
    });
    assert!(check.contains("check sees nothing"), "{check}");
    let log = until("the handler runs", || Some(agent.output()).filter(|log| log.contains("output: handler sees")));
    assert!(log.contains("handler sees nothing"), "{log}");
}
