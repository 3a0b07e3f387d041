//! An agent with a directory in which commands leave files.

use std::fs;
use std::process::{Child, Command, Stdio};

use lictor::client::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::until;

pub(crate) const LICTOR: &str = env!("CARGO_BIN_EXE_lictor");

/// A process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    pub(crate) fn terminate(&self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
    }

    pub(crate) fn wait(&mut self) {
        until("the process ends", || self.0.try_wait().unwrap());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) struct Fixture {
    pub(crate) agent: Process,
    address: String,
    directory: TempDir,
}

impl Fixture {
    /// Starts an agent, in a directory that has the given script as `worker`.
    pub(crate) fn start(config: &Value, worker: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("config.json"), config.to_string()).unwrap();
        fs::write(directory.path().join("worker"), worker).unwrap();

        let mut command = Command::new(LICTOR);
        command.args(["agent", "-dev", "-ports=auto", "-ready-file=ready", "-config-file=config.json"]);
        let agent = Process(command.current_dir(&directory).stdout(Stdio::null()).spawn().unwrap());
        let ready = until("the agent is ready", || fs::read(directory.path().join("ready")).ok());
        let address = serde_json::from_slice::<Value>(&ready).unwrap()["http"].as_str().unwrap().to_owned();
        Self { agent, address, directory }
    }

    /// Prepares a program that runs in the directory and uses the agent.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.directory).env("CONSUL_HTTP_ADDR", &self.address).env("SHELL", "/bin/sh");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// Returns the body of a successful GET request, or else an empty string.
    pub(crate) fn get(&self, path: &str) -> String {
        let body = Client::at(self.address.clone()).get(path, &[]).and_then(|answer| answer.ok()).unwrap_or_default();
        String::from_utf8(body.into()).unwrap()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.path().join(name), text).unwrap();
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.directory.path().join(name).exists()
    }

    /// Waits until a file has a complete line, and returns the first one.
    pub(crate) fn line(&self, name: &str) -> String {
        until(&format!("the file {name:?} has a line"), || {
            Some(fs::read_to_string(self.directory.path().join(name)).ok()?.split_once('\n')?.0.to_owned())
        })
    }
}

/// Returns the letter of a process's state, or `None` if the process has exited.
pub(crate) fn state(process: &str) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next().filter(|state| !"ZX".contains(*state))
}
