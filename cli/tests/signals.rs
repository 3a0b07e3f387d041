//! Tests how the long-running commands `lock`, `exec` and `watch` handle signals. Each test starts its own agent.

mod support;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;

use lictor::client::Client;
use rustix::process::{Pid, Signal, kill_process};
use support::until;

/// A child process that is killed on drop.
struct Process(Child);

impl Process {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Waits for the process to exit, and returns its exit code.
    fn ended(&mut self) -> Option<i32> {
        until("the command ends", || self.0.try_wait().unwrap()).code()
    }

    /// Returns whether the process ignores SIGHUP.
    fn ignores_hangups(&self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
        u64::from_str_radix(ignored.trim(), 16).unwrap() & 1 == 1
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An agent in development mode, on ephemeral ports.
struct Agent {
    _process: Process,
    address: String,
    client: Client,
}

impl Agent {
    fn start(ip: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lictor"));
        command.args(["agent", "-dev", "-http-port=0", "-dns-port=-1", "-server-port=0"]);
        command.args(["-serf-lan-port=0", "-serf-wan-port=-1", "-hcl=disable_remote_exec=false"]);
        command.args([format!("-bind={ip}"), format!("-client={ip}")]);
        let mut process = Process(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut output = BufReader::new(process.0.stdout.take().unwrap());
        let mut line = String::new();
        let port = loop {
            line.clear();
            assert!(output.read_line(&mut line).unwrap() > 0, "the agent did not start");
            if let Some((_, ports)) = line.split_once(" (HTTP: ") {
                break ports.split([',', ')']).next().unwrap().to_owned();
            }
        };
        thread::spawn(move || output.read_to_end(&mut Vec::new()));
        let address = format!("{ip}:{port}");
        let agent = Self { _process: process, client: Client::at(address.clone()), address };
        // Sessions can be created only once the node is in the catalog.
        until("the node is in the catalog", || agent.get("health/state/passing").contains("serfHealth").then_some(()));
        agent
    }

    /// Sends a GET request. Returns the body if the status is 200, and an empty string otherwise.
    fn get(&self, path: &str) -> String {
        let body = self.client.get(path, &[]).and_then(|answer| answer.ok()).unwrap_or_default();
        String::from_utf8(body.into()).unwrap()
    }

    /// Starts a `lictor` command in a shell. The shell runs the script `before` first.
    fn run(&self, before: &str, args: &[&str]) -> Process {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{before}\nexec \"$@\""), "sh", env!("CARGO_BIN_EXE_lictor")]).args(args);
        command.env("CONSUL_HTTP_ADDR", &self.address).stdout(Stdio::null()).stderr(Stdio::null());
        Process(command.spawn().unwrap())
    }

    /// Waits until a node has acknowledged an `exec` job.
    fn wait_for_job(&self) {
        until("the job runs", || self.keys().iter().any(|key| key.ends_with("/ack")).then_some(()));
    }

    /// Returns the keys of all `exec` jobs.
    fn keys(&self) -> Vec<String> {
        self.client.call(|api| api.kv().keys("_rexec", "")).unwrap()
    }
}

/// Waits until a command has written a line to `file`, and returns the line.
fn line_in(file: &Path) -> String {
    until("the command writes a line", || fs::read_to_string(file).ok()?.strip_suffix('\n').map(str::to_owned))
}

#[test]
fn ignored_hangups_stay_ignored() {
    let agent = Agent::start("127.0.67.1");
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    let line = |name: &str| format!("echo up > {}; sleep 60", file(name).display());
    let lock = agent.run("trap '' HUP", &["lock", "p", &line("lock")]);
    let watch = agent.run("trap '' HUP", &["watch", "-type=nodes", &line("watch")]);
    let exec = agent.run("trap '' HUP", &["exec", "-wait=20s", &line("exec")]);
    for (mut process, name, code) in [(lock, "lock", 2), (watch, "watch", 0), (exec, "exec", 1)] {
        line_in(&file(name));
        assert!(process.ignores_hangups(), "{name}");
        process.signal(Signal::HUP);
        process.signal(Signal::TERM);
        assert_eq!(process.ended(), Some(code), "{name}");
    }
}

#[test]
fn sighup_and_sigquit_interrupt_an_exec_job() {
    let agent = Agent::start("127.0.67.2");
    for signal in [Signal::HUP, Signal::QUIT] {
        let mut exec = agent.run("", &["exec", "-wait=20s", "sleep 60"]);
        agent.wait_for_job();
        exec.signal(signal);
        assert_eq!(exec.ended(), Some(1), "{signal:?}");
        assert_eq!(agent.keys(), [""; 0], "{signal:?}");
    }
}

#[test]
fn background_jobs_are_killed_with_a_signalled_command() {
    let agent = Agent::start("127.0.67.3");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("job");
    let job = format!("trap \"\" HUP; echo $$ > {}; exec sleep 60", file.display());
    let line = format!("sh -c '{job}' & wait");
    let mut lock = agent.run("", &["lock", "p", &line]);
    let job = line_in(&file);
    lock.signal(Signal::HUP);
    assert_eq!(lock.ended(), Some(2));
    let command_line = || fs::read(format!("/proc/{job}/cmdline")).unwrap_or_default();
    until("the background job ends", || command_line().is_empty().then_some(()));
}

#[test]
fn lost_lock_is_a_failure_although_the_command_succeeds() {
    let agent = Agent::start("127.0.67.4");
    let directory = tempfile::tempdir().unwrap();
    for options in [&["-child-exit-code=false"][..], &[]] {
        let file = directory.path().join(options.len().to_string());
        let work = "while :; do sleep 0.01; done";
        let line = format!("trap 'exit 0' TERM; echo $LICTOR_LOCK_SESSION > {}; {work}", file.display());
        let mut lock = agent.run("", &[&["lock"], options, &["-lock-delay=0s", "p", &line]].concat());
        let session = line_in(&file);
        agent.client.call(|api| async { api.sessions().destroy(&session).await }).unwrap();
        assert_eq!(lock.ended(), Some(2), "{options:?}");
    }
}
