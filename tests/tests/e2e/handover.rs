//! Tests the restart signal, on which an agent finishes its requests and stops without leaving. `.ci/restart` tests the
//! sockets that systemd keeps meanwhile.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use lictor_tests::cluster::{client, joining, status, wait_for_members};
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, Http};

/// Sends the signal that the packaged unit names.
fn announce_restart(agent: &Agent) {
    let unit = include_str!("../../../cli/packaging/lictor.service");
    let signal = unit.lines().find_map(|line| line.strip_prefix("RestartKillSignal=")).unwrap();
    let kill = format!("kill -{signal} {}", agent.id());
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
        let length = socket.recv(&mut buffer).unwrap();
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
