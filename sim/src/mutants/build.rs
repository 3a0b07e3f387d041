//! Builds of the copy, all in one target folder.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::merge::{Files, Merged};
use super::tree::Tree;

/// Arguments of every build.
const ARGUMENTS: [&str; 3] = ["--locked", "--message-format", "short"];

#[derive(Debug)]
pub(super) struct Builds<'a> {
    tree: &'a Tree,
    target: PathBuf,
}

impl<'a> Builds<'a> {
    pub(super) fn new(tree: &'a Tree, target: PathBuf) -> Self {
        Self { tree, target }
    }

    /// Builds the simulator with all bugs in it that can be turned on, and copies it. Returns the numbers of these bugs.
    ///
    /// Where the compiler finds an error, the bugs of that function are left out.
    pub(super) fn merged(&self, changes: &[Files], copy: &Path) -> Result<Vec<usize>, String> {
        let mut bugs: Vec<_> = changes.iter().enumerate().collect();
        loop {
            let merged = Merged::new(|name| self.tree.text(name), &bugs);
            self.tree.hold(&merged.files)?;
            // A check finds the errors in a fraction of the time that a build takes.
            match succeed(self.cargo(&["check", "-p", "lictor-sim"])).and_then(|()| self.simulator()) {
                Ok(simulator) => {
                    std::fs::copy(simulator, copy).map_err(|why| format!("cannot copy the simulator: {why}"))?;
                    return Ok(merged.bugs().collect());
                }
                Err(errors) => {
                    let wrong = merged.bugs_with_errors(&errors);
                    if wrong.is_empty() {
                        return Err(errors);
                    }
                    bugs.retain(|(bug, _)| !wrong.contains(bug));
                }
            }
        }
    }

    /// Builds the simulator from the copy as it is.
    pub(super) fn simulator(&self) -> Result<PathBuf, String> {
        let build = || succeed(self.cargo(&["build", "-p", "lictor-sim", "--profile", "quick"]));
        build().or_else(|why| {
            if !why.contains("linking with") {
                return Err(why);
            }
            // A compiler that was killed has left half of its results behind.
            let packages =
                ["base", "raft", "gossip", "core", "api", "client", "sim"].map(|name| format!("-plictor-{name}"));
            let mut clean = self.command(&["clean", "--profile", "quick"]);
            clean.args(packages);
            succeed(clean)?;
            build()
        })?;
        Ok(self.target.join("quick/lictor-sim"))
    }

    /// Builds a test, and returns the command that runs it. It runs too briefly to gain by optimisation.
    pub(super) fn test(&self, arguments: &[String]) -> Result<Command, String> {
        let mut build = self.cargo(&["test", "--no-run"]);
        build.args(arguments);
        succeed(build)?;
        let mut test = self.cargo(&["test"]);
        test.args(arguments);
        Ok(test)
    }

    fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(arguments);
        command.args(ARGUMENTS);
        command
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = crate::workspace::cargo(self.tree.path(), &self.target);
        command.args(arguments);
        command
    }
}

/// Runs a command to its end. Returns the errors that it printed if it failed.
fn succeed(mut command: Command) -> Result<(), String> {
    let output = command.output().map_err(|why| format!("cannot run {command:?}: {why}"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(text.lines().filter(|line| line.contains("error")).collect::<Vec<_>>().join("\n"))
}
