//! Tests the Docker client against a fake Docker daemon.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Mutex;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

use super::*;
use crate::process::testing::{TIMEOUT, tasks};

/// A fake Docker daemon that sends a fixed sequence of responses and records the requests.
struct Engine {
    seen: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Engine {
    fn start(socket: &Path, answers: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let listener = UnixListener::bind(socket).unwrap();
        let (seen, mut answers) = (Arc::new(Mutex::new(Vec::new())), answers.into_iter().collect::<VecDeque<_>>());
        let log = seen.clone();
        let task = tokio::spawn(async move {
            while let Some(answer) = answers.pop_front() {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                loop {
                    let text = String::from_utf8_lossy(&request).into_owned();
                    if let Some((head, body)) = text.split_once("\r\n\r\n") {
                        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
                        if body.len() == length.map_or(0, |length| length.parse().unwrap()) {
                            log.lock().unwrap().push(text);
                            break;
                        }
                    }
                    assert!(stream.read_buf(&mut request).await.unwrap() > 0, "half a request: {text}");
                }
                // The client closes the connection early if it needs only the headers.
                for chunk in answer.chunks(5) {
                    let _ = stream.write_all(chunk).await;
                    tokio::task::yield_now().await;
                }
                let _ = stream.shutdown().await;
            }
            // After the last scripted response, the daemon stops responding.
            let _silent = listener.accept().await;
            std::future::pending::<()>().await;
        });
        Self { seen, task }
    }

    fn seen(&self) -> Vec<String> {
        self.seen.lock().unwrap().clone()
    }
}

fn answer(status: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        .into()
}

/// Builds the daemon's response for a command's output. Each of the `frames` is a stream ID and the text written to
/// that stream.
fn output(frames: &[(u8, &str)]) -> Vec<u8> {
    let mut bytes = b"HTTP/1.1 200 OK\r\ncontent-type: application/vnd.docker.raw-stream\r\n\r\n".to_vec();
    for (which, text) in frames {
        bytes.extend([*which, 0, 0, 0]);
        bytes.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
        bytes.extend(text.bytes());
    }
    bytes
}

async fn run(socket: &Path, command: &Command, shell: &str) -> CheckResult {
    run_by(Some("1.24"), socket, command, shell).await
}

async fn run_by(version: Option<&str>, socket: &Path, command: &Command, shell: &str) -> CheckResult {
    let (tasks, _end, _inbox) = tasks();
    let endpoint = Arc::new(Ok(Endpoint::Unix(socket.to_owned())));
    let version = version.map(str::to_owned);
    let docker = Docker { tasks, resolver: Resolver::new(), endpoint, tls: None, version };
    tokio::time::timeout(TIMEOUT, docker.run("web 1", command, shell, &mut Tail::default())).await.unwrap()
}

#[tokio::test]
async fn docker_command_reports_its_exit_code() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("docker.sock");
    let answers = [
        answer("201 Created", r#"{"Id":"e1"}"#),
        output(&[(1, "out\n"), (2, ""), (2, "err\n"), (1, "more than one read brings\n")]),
        answer("200 OK", r#"{"Running":true,"ExitCode":null}"#),
        answer("200 OK", r#"{"Running":false,"ExitCode":2}"#),
    ];
    let engine = Engine::start(&socket, answers);
    let found = run(&socket, &Command::Shell("check it".to_owned()), "/bin/bash").await;
    let text = "out\nerr\nmore than one read brings\n";
    assert_eq!(found, CheckResult::Exited { code: Some(2), output: text.into(), total: text.len() as u64 });

    let seen = engine.seen();
    let lines: Vec<_> = seen.iter().map(|request| request.lines().next().unwrap()).collect();
    let inspect = "GET /v1.24/exec/e1/json HTTP/1.1";
    assert_eq!(
        lines,
        ["POST /v1.24/containers/web%201/exec HTTP/1.1", "POST /v1.24/exec/e1/start HTTP/1.1", inspect, inspect]
    );
    let body = |n: usize| serde_json::from_str::<Value>(seen[n].split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_eq!(body(0)["Cmd"], json!(["/bin/bash", "-c", "check it"]));
    assert_eq!((&body(0)["AttachStdout"], &body(0)["AttachStderr"]), (&json!(true), &json!(true)));
    assert_eq!(body(1), json!({ "Detach": false, "Tty": false }));
}

#[tokio::test]
async fn docker_api_version_is_taken_from_the_daemon() {
    let directory = tempfile::tempdir().unwrap();
    for (ping, base) in [("200 OK\r\nApi-Version: 1.52", "/v1.52"), ("200 OK", "")] {
        let socket = directory.path().join(format!("docker{}.sock", base.len()));
        let answers = [
            answer(ping, "OK"),
            answer("201 Created", r#"{"Id":"e1"}"#),
            output(&[]),
            answer("200 OK", r#"{"ExitCode":0}"#),
        ];
        let engine = Engine::start(&socket, answers);
        let found = run_by(None, &socket, &Command::Shell("true".to_owned()), "").await;
        assert_eq!(found, CheckResult::Exited { code: Some(0), output: Bytes::new(), total: 0 });
        let seen = engine.seen();
        assert!(
            seen[0].starts_with("GET /_ping ") && seen[1].starts_with(&format!("POST {base}/containers/")),
            "{seen:?}"
        );
        assert!(seen[3].starts_with(&format!("GET {base}/exec/e1/json ")), "{seen:?}");
    }
}

#[tokio::test]
async fn docker_error_is_reported_verbatim() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("docker.sock");
    let program = Command::Program(vec!["/check".to_owned(), "a b".to_owned()]);
    let absent = CheckResult::Failed {
        reason: format!("Unable to create Exec, error: dial unix {}: no such file or directory", socket.display()),
    };
    assert_eq!(run(&socket, &program, "").await, absent);

    let refused = |reason: &str| CheckResult::Failed { reason: reason.to_owned() };
    let engine = Engine::start(
        &socket,
        [
            answer("404 Not Found", r#"{"message":"No such container: web 1"}"#),
            answer("201 Created", r#"{"Id":"e1"}"#),
            answer("409 Conflict", "it is paused\n"),
            answer("201 Created", r#"{"Id":"e1"}"#),
            output(&[]),
            answer("200 OK", "nothing of use"),
        ],
    );
    let found = run(&socket, &program, "").await;
    assert_eq!(found, refused("Unable to create Exec, error: No such container: web 1"));
    let found = run(&socket, &program, "").await;
    assert_eq!(found, refused("Unable to start Exec, error: 409 Conflict: it is paused"));
    let CheckResult::Failed { reason } = run(&socket, &program, "").await else { panic!() };
    assert!(reason.starts_with("Unable to inspect Exec, error: Docker's response is not valid JSON"), "{reason}");
    assert!(engine.seen()[0].ends_with(r#""Cmd":["/check","a b"],"Tty":false}"#), "{}", engine.seen()[0]);
}

#[test]
fn docker_host_is_parsed() {
    assert_eq!(endpoint(""), Ok(Endpoint::Unix(SOCKET.into())));
    assert_eq!(endpoint("unix:///run/other.sock"), Ok(Endpoint::Unix("/run/other.sock".into())));
    assert_eq!(endpoint("tcp://10.0.0.1:2375"), Ok(Endpoint::Tcp("10.0.0.1".to_owned(), 2375)));
    assert_eq!(endpoint("tcp://[::1]:2375/"), Ok(Endpoint::Tcp("::1".to_owned(), 2375)));
    for wrong in ["ssh://host", "tcp://host", "tcp://host:port", "/run/docker.sock"] {
        assert!(endpoint(wrong).is_err(), "{wrong}");
    }
}
