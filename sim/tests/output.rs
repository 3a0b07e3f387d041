//! What the command does if nobody reads on, or its output has no room.

use std::fs::File;
use std::process::{Command, Stdio};

// Resets the signal handling that the tests have inherited, before they start any process.
use lictor_tests as _;

fn printing() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor-sim"));
    // More than a pipe holds.
    command.args(["run", "--seed", "1", "-vv"]).stderr(Stdio::piped());
    command
}

#[test]
fn a_reader_that_goes_is_no_failure() {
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
