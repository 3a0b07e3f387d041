//! Helpers that run git, Cargo and other programs. They serve the subcommands that rebuild the workspace: `mutants`,
//! `sample` and `coverage`.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the root of the Lictor checkout that contains the current directory.
pub(crate) fn root() -> Result<PathBuf, String> {
    let root = PathBuf::from(output(Command::new("git").args(["rev-parse", "--show-toplevel"]))?.trim_end());
    if root.join("sim/mutants").is_dir() {
        Ok(root)
    } else {
        Err(format!(
            "{} is not a checkout of Lictor: it has no folder sim/mutants. Run this command in a Lictor checkout",
            root.display()
        ))
    }
}

/// Returns a Cargo command for the workspace in `root`. The command uses `target` as its target directory.
pub(crate) fn cargo(root: &Path, target: &Path) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root).env("CARGO_TARGET_DIR", target);
    command
}

/// Runs a command and returns its standard output. If the command fails, returns its standard error as the error.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|why| format!("cannot run {program}: {why}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    match errors.trim_end() {
        _ if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        "" => Err(format!("{program} ended with {}", output.status)),
        errors => Err(errors.to_owned()),
    }
}
