//! Tests that child processes inherit no ignored or blocked signals, even if the test binary itself started with such
//! signals.

use std::env;
use std::process::Command;

use lictor_test_require::require;
use lictor_test_signals as _;

/// The environment variable that is set when the test runs as its own child process.
const NESTED: &str = "LICTOR_TEST_SIGNALS_NESTED";

/// Returns the standard signals in one of the masks of `/proc/PID/status`. `set` is the name of the mask. Real-time
/// signals are excluded, because the C library uses some of them.
fn signals(status: &str, set: &str) -> u64 {
    let bits = status.lines().find_map(|line| line.strip_prefix(set)).unwrap();
    u64::from_str_radix(bits.trim(), 16).unwrap() & 0x7fff_ffff
}

#[test]
fn children_inherit_no_ignored_or_blocked_signals() {
    if env::var_os(NESTED).is_some() {
        // The shell sends SIGHUP to this process, which must survive as `nohup` intends.
        assert!(Command::new("sh").args(["-c", "kill -HUP $PPID"]).status().unwrap().success());
        let status = String::from_utf8(Command::new("cat").arg("/proc/self/status").output().unwrap().stdout).unwrap();
        assert_eq!((signals(&status, "SigIgn:"), signals(&status, "SigBlk:")), (0, 0));
        return;
    }
    let mut command = Command::new("sh");
    command.args(["-c", "trap '' HUP INT QUIT TERM USR1; exec \"$@\"", "sh"]);
    let blocks = Command::new("env").args(["--block-signal", "true"]).output();
    let blocks = blocks.ok().filter(|output| output.status.success());
    if require("gnu-env", blocks.ok_or("`env` has no --block-signal, so only ignored signals are tested")).is_some() {
        command.args(["env", "--block-signal=INT,USR2"]);
    }
    let output = command.arg(env::current_exe().unwrap()).env(NESTED, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("1 passed"), "{}: {text}", output.status);
}
