//! Tests that the agent process exits on request and reports why it exited. This must work even while the agent is
//! blocked on a file or on its own output.

mod support;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Pid, Signal, kill_process};
use support::until;

const IP: &str = "127.0.66.1";

/// An agent process that is killed on drop.
struct Agent {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Agent {
    fn start(options: &[String], errors: Stdio) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lictor"));
        command.args(["agent", "-dns-port=-1", "-server-port=0", "-serf-lan-port=0", "-serf-wan-port=-1"]);
        command.args([format!("-bind={IP}"), format!("-client={IP}")]).args(options);
        let mut process = command.stdout(Stdio::piped()).stderr(errors).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    /// Reads the agent's output until a line contains `text`.
    fn wait_for(&mut self, text: &str) {
        let mut line = String::new();
        while !line.contains(text) {
            line.clear();
            assert_ne!(self.output.read_line(&mut line).unwrap(), 0, "the agent ended without {text:?}");
        }
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
    }

    /// Waits for the agent to exit. Returns its exit code and the rest of its output.
    fn ended(mut self) -> (Option<i32>, String) {
        let status = until("the agent ends", || self.process.try_wait().unwrap());
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).unwrap();
        (status.code(), rest)
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Replaces a file with a named pipe, so that reading the file blocks indefinitely.
fn make_pipe(path: &Path) {
    let _ = fs::remove_file(path);
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

/// Waits until a process opens the pipe for reading. The reader stays blocked until the returned descriptor is dropped.
fn wait_for_reader(path: &Path) -> OwnedFd {
    // A non-blocking open for writing fails until the pipe has a reader.
    until("the pipe is read", || open(path, OFlags::WRONLY | OFlags::NONBLOCK, Mode::empty()).ok())
}

#[test]
fn startup_blocked_on_a_file_can_be_interrupted() {
    let directory = tempfile::tempdir().unwrap();
    let [config, certificate] = ["agent.json", "certificate"].map(|name| directory.path().join(name));
    make_pipe(&certificate);
    fs::write(&config, format!(r#"{{"cert_file": {certificate:?}, "key_file": {certificate:?}}}"#)).unwrap();
    let options = ["-dev".to_owned(), "-http-port=0".to_owned(), format!("-config-file={}", config.display())];
    let agent = Agent::start(&options, Stdio::null());
    let _pipe = wait_for_reader(&certificate);
    agent.terminate();
    let (status, output) = agent.ended();
    assert_eq!(status, Some(1), "{output}");
    assert!(output.ends_with("==> Caught signal: terminated\n"), "{output}");
}

#[test]
fn reload_blocked_on_a_file_does_not_delay_shutdown() {
    let directory = tempfile::tempdir().unwrap();
    let [config, pid_file] = ["agent.json", "pid"].map(|name| directory.path().join(name));
    fs::write(&config, "{}").unwrap();
    let options = [
        "-dev".to_owned(),
        "-http-port=0".to_owned(),
        format!("-config-file={}", config.display()),
        format!("-pid-file={}", pid_file.display()),
    ];
    let mut agent = Agent::start(&options, Stdio::null());
    agent.wait_for("Log data will now stream in");
    assert!(pid_file.exists());
    make_pipe(&config);
    kill_process(Pid::from_child(&agent.process), Signal::HUP).unwrap();
    let _pipe = wait_for_reader(&config);
    agent.terminate();
    let (status, output) = agent.ended();
    assert_eq!(status, Some(1), "{output}");
    assert!(output.contains("agent: shutdown complete"), "{output}");
    assert!(!pid_file.exists());
}

#[test]
fn failed_startup_exits_even_if_stderr_is_full() {
    let taken = TcpListener::bind((IP, 0)).unwrap();
    let (mut errors, _reader) = UnixStream::pair().unwrap();
    errors.set_nonblocking(true).unwrap();
    while errors.write(&[b' '; 1024]).is_ok() {}
    errors.set_nonblocking(false).unwrap();
    let options = ["-dev".to_owned(), format!("-http-port={}", taken.local_addr().unwrap().port())];
    let (status, output) = Agent::start(&options, OwnedFd::from(errors).into()).ended();
    assert_eq!(status, Some(1), "{output}");
}

#[test]
fn fatal_disk_error_is_reported_even_before_the_banner() {
    let directory = tempfile::tempdir().unwrap();
    let [config, data, socket] = ["agent.json", "data", "http"].map(|name| directory.path().join(name));
    fs::write(&config, format!(r#"{{"addresses": {{"http": "unix://{}"}}}}"#, socket.display())).unwrap();
    // The agent joins a listener that never responds, so it does not get as far as printing its banner.
    let silent = TcpListener::bind((IP, 0)).unwrap();
    let options = [
        format!("-config-file={}", config.display()),
        format!("-data-dir={}", data.display()),
        format!("-join={}", silent.local_addr().unwrap()),
    ];
    let mut agent = Agent::start(&options, Stdio::null());
    agent.wait_for("==> Joining cluster...");
    // Make the agent's next disk write fail.
    fs::remove_dir_all(&data).unwrap();
    let mut client = UnixStream::connect(&socket).unwrap();
    let request =
        "PUT /v1/agent/service/register HTTP/1.1\r\nHost: localhost\r\nContent-Length: 13\r\n\r\n{\"Name\": \"a\"}";
    client.write_all(request.as_bytes()).unwrap();
    let (status, output) = agent.ended();
    assert_eq!(status, Some(1), "{output}");
    assert!(output.contains("[ERR] cannot create the directory"), "{output}");
}
