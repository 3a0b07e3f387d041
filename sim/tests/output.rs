//! Tests how `lictor-sim` behaves when its standard output is closed or full.

use std::fs::File;
use std::process::{Command, Stdio};

// Linking this crate resets the inherited signal handling before the tests start any process.
use lictor_tests as _;

fn printing() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor-sim"));
    // This prints more than fits in a pipe's buffer.
    command.args(["run", "--seed", "1", "-vv"]).stderr(Stdio::piped());
    command
}

#[test]
fn closed_stdout_is_not_an_error() {
    let mut child = printing().stdout(Stdio::piped()).spawn().expect("the binary runs");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn lost_output_is_reported() {
    let Some(full) = lictor_tests::require("/dev/full", File::options().write(true).open("/dev/full")) else { return };
    let output = printing().stdout(full).output().expect("the binary runs");
    assert_eq!(output.status.code(), Some(1));
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(told.contains("cannot write to standard output") && !told.contains("panicked"), "{told}");
}
