//! Tests `lictor-sim test` and `lictor-sim serve` with real processes in real time.
//!
//! A run spends most of its time waiting, so each test starts all its commands before it waits for any of them.
//! `.ci/programs` runs the correct workers with many more seeds.

mod discovery;
mod guide;
mod processes;
mod reports;
mod rules;
mod serve;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use lictor_tests::{require, sweep};
use tempfile::TempDir;

/// A running command and the temporary folder that it runs in.
struct Running {
    child: Option<Child>,
    folder: TempDir,
}

/// A command that has exited.
struct Finished {
    status: Option<i32>,
    out: String,
    /// Standard output and standard error, for failure messages.
    all: String,
    folder: PathBuf,
    _running: Running,
}

/// Starts `lictor-sim` in a new temporary folder. If `plan` is not empty, first writes the plan to `plan.json` in that
/// folder.
fn start(plan: &str, arguments: &[&str]) -> Running {
    let folder = tempfile::tempdir().unwrap();
    if !plan.is_empty() {
        std::fs::write(folder.path().join("plan.json"), plan).unwrap();
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor-sim"));
    command.args(arguments).current_dir(folder.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Running { child: Some(command.spawn().unwrap()), folder }
}

/// Returns the option that sets the number of servers, for a test without faults on servers.
fn servers() -> &'static str {
    sweep("--servers=1", "--servers=3")
}

/// Starts `lictor-sim test` with a plan that consists of `faults`.
fn start_plan(faults: &str, arguments: &[&str]) -> Running {
    start(&format!(r#"{{ "faults": [{faults}] }}"#), &[&["test", "--plan", "plan.json", servers()], arguments].concat())
}

impl Running {
    fn child(&mut self) -> &mut Child {
        self.child.as_mut().unwrap()
    }

    fn signal(&mut self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(self.child()), signal).unwrap();
    }

    fn finish(mut self) -> Finished {
        let output = self.child.take().unwrap().wait_with_output().unwrap();
        let out = String::from_utf8(output.stdout).unwrap();
        let all = format!("{out}{}", String::from_utf8_lossy(&output.stderr));
        Finished { status: output.status.code(), out, all, folder: self.folder.path().to_owned(), _running: self }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Finished {
    #[track_caller]
    fn expect(&self, status: i32, text: &str) -> &Self {
        assert!(
            self.status == Some(status) && self.all.contains(text),
            "expected {status} and {text:?}: {:?}\n{}",
            self.status,
            self.all
        );
        self
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.folder.join(file)).unwrap()
    }
}

/// Returns the absolute path of a file in this crate.
fn source(file: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(file).to_str().unwrap().to_owned()
}

/// Returns whether an interpreter can load a library. If not, the test is reported as skipped.
fn has_library(name: &str, program: &str, arguments: [&str; 2]) -> bool {
    let loads = Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success());
    require(name, if loads { Ok(()) } else { Err(format!("{program} cannot load it")) }).is_some()
}

fn has_py_consul() -> bool {
    has_library("py-consul", "python3", ["-c", "import consul"])
}
