//! Runs a test in a child process while one of its prerequisites is missing. The test harness captures the test's
//! output as usual.

use std::env;
use std::process::Command;

use lictor_test_require::{require, require_program};

const NESTED: &str = "LICTOR_TEST_REQUIRE_NESTED";
const TEST: &str = "missing_program_skips_visibly_or_fails_if_provided";

#[test]
fn missing_program_skips_visibly_or_fails_if_provided() {
    if env::var_os(NESTED).is_some() {
        assert!(!require_program("no-such-program"));
        return;
    }
    let run = |provided: &str| {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", TEST]).env(NESTED, "1").env("LICTOR_TEST_PROVIDED", provided);
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let (passed, output) = run("dig no-such");
    let line = format!("SKIPPED {TEST}: needs no-such-program: the program is not on the PATH\n");
    assert!(passed && output.contains(&line), "{output}");
    let (passed, output) = run("dig no-such-program");
    assert!(!passed && output.contains("no-such-program is listed in LICTOR_TEST_PROVIDED"), "{output}");
}

#[test]
fn available_prerequisite_is_returned() {
    assert!(require_program("sh"));
    assert_eq!(require("number", "7".parse::<u8>()), Some(7));
}
