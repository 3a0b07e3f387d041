//! Tests how `lictor-sim` behaves when its standard output is closed or full.

use std::fs::File;
use std::process::{Command, Stdio};

use lictor_tests::sweep;
use tempfile::TempDir;

/// Returns a command that prints more than fits in a pipe's buffer, and the folder that the command runs in.
fn printing() -> (Command, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let plan = r#"{ "clients": 1, "raft_multiplier": 1, "duration": "1s", "recovery": "3s" }"#;
    std::fs::write(folder.path().join("plan.json"), plan).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor-sim"));
    command.args(["run", sweep("--plan=plan.json", "--seed=1"), "-vv"]).current_dir(&folder).stderr(Stdio::piped());
    (command, folder)
}

#[test]
fn closed_stdout_is_not_an_error() {
    let (mut command, _folder) = printing();
    let mut child = command.stdout(Stdio::piped()).spawn().expect("the binary runs");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn lost_output_is_reported() {
    let Some(full) = lictor_tests::require("/dev/full", File::options().write(true).open("/dev/full")) else { return };
    let (mut command, _folder) = printing();
    let output = command.stdout(full).output().expect("the binary runs");
    assert_eq!(output.status.code(), Some(1));
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(told.contains("cannot write to standard output") && !told.contains("panicked"), "{told}");
}
