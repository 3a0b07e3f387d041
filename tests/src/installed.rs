//! Sets up the binary like an installed program: on the `PATH`, under the names `lictor` and `consul`.

use std::ffi::OsStr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use serde_json::Value;
use tempfile::TempDir;

use crate::agent::Process;
use crate::binary::lictor;
use crate::http::{Answer, Http};
use crate::wait::until;

/// A temporary directory with the subdirectories `bin` and `tmp`. `bin` contains the binary under the names `lictor`
/// and `consul`.
#[derive(Debug)]
pub struct Installed(TempDir);

impl Installed {
    /// Creates the directory.
    ///
    /// # Panics
    /// Panics if a directory or a symbolic link cannot be created.
    #[must_use]
    pub fn create() -> Self {
        let installed = Self(tempfile::tempdir().expect("a temporary directory"));
        for directory in ["bin", "tmp"] {
            fs::create_dir(installed.path(directory)).expect("a new directory");
        }
        for name in ["bin/lictor", "bin/consul"] {
            symlink(lictor(), installed.path(name)).expect("a new link");
        }
        installed
    }

    /// Returns a path within the directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns a command that runs in the directory, with `bin` on the `PATH` and `tmp` as `TMPDIR`.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
        let path = format!("{}:{}", self.path("bin").display(), env::var("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        command.args(arguments).current_dir(self.0.path()).env("PATH", path).env("TMPDIR", self.path("tmp"));
        command.stdin(Stdio::null());
        command
    }

    /// Starts a program in the directory.
    #[must_use]
    pub fn start(&self, program: &str, arguments: &[&str]) -> Process {
        Process::run(self.command(program, arguments))
    }

    /// Runs a program in the directory, and returns its exit status and output.
    #[must_use]
    pub fn run(&self, program: &str, arguments: &[&str]) -> (Option<i32>, String) {
        finished(self.start(program, arguments))
    }
}

/// Waits for a process to exit, and returns its exit status and output.
#[must_use]
pub fn finished(mut process: Process) -> (Option<i32>, String) {
    (process.wait().code(), process.output())
}

/// Waits until `process` has written the ready file `path`, and returns its content.
///
/// # Panics
/// Panics if the process exits first, or if the file is ever seen incomplete.
#[must_use]
pub fn ready_file(process: &Process, path: &Path) -> Value {
    until("the ready file exists", || {
        assert!(!process.has_ended(), "the process has ended:\n{}", process.output());
        let content: Value = serde_json::from_slice(&fs::read(path).ok()?).expect("a complete ready file");
        (content["pid"] == process.id()).then_some(content)
    })
}

/// Sends one HTTP request to an agent. `ready` is the agent's parsed ready file, which contains its HTTP address.
///
/// # Panics
/// Panics if there is no response.
pub fn ask(ready: &Value, method: &str, target: &str, body: &[u8]) -> Answer {
    let address = ready["http"].as_str().and_then(|address| address.parse().ok()).expect("an HTTP address");
    Http::connect(address).and_then(|mut http| http.request(method, target, body)).expect("a response")
}
