//! The guard, a small supervisor process that runs between `lictor-sim test` and each copy of the program.
//!
//! The guard starts the program and adopts the program's orphaned descendants. The guard kills all these processes when
//! the program exits, when SIGTERM arrives, or when the guard's standard input is closed. That input is a socket to
//! `lictor-sim test`, so no process survives even if `lictor-sim test` is killed. Before the guard exits, it writes the
//! program's [`Exit`] to the socket as JSON.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, setsid, wait};
use serde::{Deserialize, Serialize};

use super::tree::signal_descendants;
use crate::interrupt::on_signal;

/// The hidden subcommand that runs a guard.
pub(super) const COMMAND: &str = "guard";

/// How long the guard tries to kill processes before giving up. For example, the guard cannot kill the processes of
/// another user.
const KILL_LIMIT: Duration = Duration::from_secs(10);

/// How a program ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::programs) enum Exit {
    Status(i32),
    Signal(i32),
    /// The program could not be started, for the given reason.
    NotStarted(String),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "exited with status {status}"),
            Self::Signal(signal) => write!(f, "was terminated by signal {signal}"),
            Self::NotStarted(why) => write!(f, "did not start: {why}"),
        }
    }
}

/// If the command line asks for a guard, runs the program, waits until it and all its descendants have exited, reports
/// how it ended, and returns true.
pub(crate) fn guard_if_asked() -> bool {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let Some(command @ [program, ..]) = arguments.strip_prefix(&[COMMAND, "--"].map(OsString::from)) else {
        return false;
    };
    let exit = supervise(command).unwrap_or_else(|error| Exit::NotStarted(describe_failure(program, &error)));
    let report = serde_json::to_vec(&exit).expect("an exit should serialize to JSON");
    // Ignore errors, because `lictor-sim test` may already have exited.
    let _ = rustix::io::write(io::stdin(), &report);
    true
}

fn describe_failure(program: &OsStr, error: &io::Error) -> String {
    let hint = match error.kind() {
        io::ErrorKind::NotFound if !Path::new(program).exists() && program.as_encoded_bytes().contains(&b' ') => {
            ". Pass the program and each argument as separate words"
        }
        io::ErrorKind::NotFound if Path::new(program).exists() => match program.as_encoded_bytes().contains(&b'/') {
            true => ". The file exists: check its #! line, which must not end in CRLF",
            false => ". The file exists: write ./ before its name",
        },
        _ => "",
    };
    format!("cannot run {program:?}: {error}{hint}")
}

fn kill_all() {
    signal_descendants(std::process::id(), Signal::KILL);
}

/// Kills the program. The main thread then reports the exit and returns. If a process cannot be killed, the guard exits
/// after `KILL_LIMIT`.
fn shut_down() {
    kill_all();
    std::thread::sleep(KILL_LIMIT);
    kill_all();
    std::process::exit(1);
}

fn supervise(command: &[OsString]) -> io::Result<Exit> {
    // In a new session, the guard does not receive Ctrl-C, and the program cannot use the user's terminal.
    setsid()?;
    super::platform::adopt_orphans()?;
    on_signal(shut_down)?;
    // With a separate process group, a script that ends with `kill 0` does not kill the guard.
    let program = Command::new(&command[0]).args(&command[1..]).stdin(Stdio::null()).process_group(0).spawn()?;
    let program = Pid::from_child(&program);
    let await_end_of_input = || {
        let _ = io::stdin().read_to_end(&mut Vec::new());
        shut_down();
    };
    std::thread::Builder::new().spawn(await_end_of_input).inspect_err(|_| kill_all())?;
    let mut exit = None;
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((process, status))) if process == program => {
                exit = status.exit_status().map(Exit::Status).or(status.terminating_signal().map(Exit::Signal));
            }
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return exit.ok_or_else(|| error.into()),
        }
        // Searching for descendants is expensive, and most commands leave none.
        if exit.is_some() && !matches!(wait(WaitOptions::NOHANG), Err(rustix::io::Errno::CHILD)) {
            kill_all();
        }
    }
}
