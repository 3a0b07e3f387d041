//! Runs a test in a child process while one of its prerequisites is missing. The test harness captures the test's
//! output as usual.

use std::process::{self, Command};
use std::{env, fs, thread};

use lictor_test_require::{require, require_full_size, require_program, sweep};

const NESTED: &str = "LICTOR_TEST_REQUIRE_NESTED";

/// Runs `test` in a child process with the given `LICTOR_TEST_SWEEPS` and `LICTOR_TEST_PROVIDED`. Returns whether the
/// test passed, and its output.
fn run(test: &str, sweeps: &str, provided: &str) -> (bool, String) {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", test]).env(NESTED, "1");
    let output = command.env("LICTOR_TEST_SWEEPS", sweeps).env("LICTOR_TEST_PROVIDED", provided).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn missing_program_skips_visibly_or_fails_if_provided() {
    const TEST: &str = "missing_program_skips_visibly_or_fails_if_provided";
    if env::var_os(NESTED).is_some() {
        assert!(!require_program("no-such-program"));
        return;
    }
    let (passed, output) = run(TEST, "short", "dig no-such");
    let line = format!("SKIPPED {TEST}: needs no-such-program: the program is not on the PATH\n");
    assert!(passed && output.contains(&line), "{output}");
    let (passed, output) = run(TEST, "short", "dig no-such-program");
    assert!(!passed && output.contains("no-such-program is listed in LICTOR_TEST_PROVIDED"), "{output}");
}

#[test]
fn large_test_runs_only_in_the_long_mode_and_cannot_skip_in_ci() {
    const TEST: &str = "large_test_runs_only_in_the_long_mode_and_cannot_skip_in_ci";
    if env::var_os(NESTED).is_some() {
        assert_eq!(require_full_size("fills a disk"), env::var("LICTOR_TEST_SWEEPS").unwrap() == "long");
        return;
    }
    let (passed, output) = run(TEST, "long", "long-sweeps");
    assert!(passed && !output.contains("SKIPPED"), "{output}");
    let (passed, output) = run(TEST, "short", "");
    assert!(
        passed && output.contains(&format!("SKIPPED {TEST}: needs long-sweeps: the test fills a disk")),
        "{output}"
    );
    let (passed, output) = run(TEST, "short", "long-sweeps");
    assert!(!passed && output.contains("long-sweeps is listed in LICTOR_TEST_PROVIDED"), "{output}");
}

#[test]
fn available_prerequisite_is_returned() {
    assert!(require_program("sh"));
    assert_eq!(require("number", "7".parse::<u8>()), Some(7));
}

#[test]
fn sweep_records_its_executable_and_thread() {
    const TEST: &str = "sweep_records_its_executable_and_thread";
    if env::var_os(NESTED).is_some() {
        assert_eq!(sweep(1, 2), 1);
        assert_eq!(thread::spawn(|| sweep(1, 2)).join().unwrap(), 1);
        return;
    }
    let executable = env::current_exe().unwrap();
    let log = format!("{}/sweeps-{}", env!("CARGO_TARGET_TMPDIR"), process::id());
    let mut command = Command::new(&executable);
    command.args(["--exact", TEST, "--test-threads=2"]).env(NESTED, "1").env_remove("LICTOR_TEST_SWEEPS");
    let output = command.env("LICTOR_TEST_SWEEP_LOG", &log).output().unwrap();
    let recorded = fs::read_to_string(&log).unwrap();
    fs::remove_file(&log).unwrap();

    assert!(output.status.success(), "{output:?}");
    assert_eq!(recorded, format!("{0}\t{TEST}\n{0}\t\n", executable.display()));
}
