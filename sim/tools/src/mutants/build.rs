//! Builds the workspace copy for the `mutants` command. All builds share one target folder.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::merge::{Files, Merged};
use super::tree::Tree;

/// The cargo arguments that every build uses.
const ARGUMENTS: [&str; 3] = ["--locked", "--message-format", "short"];

#[derive(Debug)]
pub(super) struct Builds<'a> {
    tree: &'a Tree,
    target: PathBuf,
    /// The package whose program runs the seeds.
    package: &'static str,
}

impl<'a> Builds<'a> {
    pub(super) fn new(tree: &'a Tree, target: PathBuf, package: &'static str) -> Self {
        Self { tree, target, package }
    }

    /// Builds one simulator that contains many bugs, and copies the binary to `copy`. The build includes every bug that
    /// can be switched on at runtime. Returns the numbers of the included bugs.
    ///
    /// If a function fails to compile, its bugs are excluded and the build is retried.
    pub(super) fn merged(&self, changes: &[Files], copy: &Path) -> Result<Vec<usize>, String> {
        let mut bugs: Vec<_> = changes.iter().enumerate().collect();
        loop {
            let merged = Merged::new(|name| self.tree.text(name), &bugs);
            self.tree.reset_with(&merged.files)?;
            // `cargo check` finds errors much faster than a full build.
            match succeed(self.cargo(&["check", "-p", self.package])).and_then(|()| self.simulator()) {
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

    /// Builds the simulator from the current workspace copy, and returns the path of the binary.
    pub(super) fn simulator(&self) -> Result<PathBuf, String> {
        let build = || succeed(self.cargo(&["build", "-p", self.package, "--profile", "quick"]));
        build().or_else(|why| {
            if !why.contains("linking with") {
                return Err(why);
            }
            // A killed compiler can leave partial artifacts that fail to link, so clean and rebuild.
            succeed(self.command(&["clean", "--workspace", "--profile", "quick"]))?;
            build()
        })?;
        Ok(self.target.join("quick").join(self.package))
    }

    /// Builds a test and returns the command that runs it. The test is too short to benefit from an optimized build.
    pub(super) fn test(&self, arguments: &[String]) -> Result<Command, String> {
        let mut build = self.cargo(&["test", "--no-run"]);
        build.args(arguments);
        succeed(build)?;
        let mut test = self.cargo(&["test"]);
        // Some bugs show only in a later seed of the test.
        test.args(arguments).args(["--", "--include-ignored"]).env("LICTOR_TEST_SWEEPS", "long");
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

/// Runs a command to completion. If the command fails, returns the error lines that it printed.
fn succeed(mut command: Command) -> Result<(), String> {
    let output = command.output().map_err(|why| format!("cannot run {command:?}: {why}"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(text.lines().filter(|line| line.contains("error")).collect::<Vec<_>>().join("\n"))
}
