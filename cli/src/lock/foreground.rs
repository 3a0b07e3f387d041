//! Delays a command until it has the terminal, for `-pass-stdin`.
//!
//! A process group can get the terminal only once it exists. Some programs, such as `openssl`, fail if they prompt before
//! then. The command's first process therefore runs this program, waits for the terminal, and then becomes the command.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use lictor_runtime::guard::this_program;
use nix::sys::termios::tcdrain;
use nix::unistd::{getpgrp, getpid, tcgetpgrp};
use rustix::process::Signal;

use crate::client::{go_file_reason, not_ignored};

/// The first command-line argument of the waiting process. The command follows.
pub(crate) const COMMAND: &str = "lock-foreground";

/// Returns whether standard input is the controlling terminal, and this process runs in its foreground.
pub(super) fn owns_stdin() -> bool {
    tcgetpgrp(io::stdin()) == Ok(getpgrp()) && !is_background_command_of_script()
}

/// Returns whether a script has started this process with `&`, and may therefore still read from the terminal.
///
/// A shell without job control leaves such a command in the script's own process group, and marks it only by ignoring
/// SIGINT and SIGQUIT. A script that leads its session could not ask for the terminal again, because its reads fail
/// with EIO instead of raising SIGTTIN.
fn is_background_command_of_script() -> bool {
    getpgrp() != getpid() && not_ignored(&[Signal::INT, Signal::QUIT]).is_empty()
}

/// Returns a command line that runs `program` as soon as it has the terminal.
pub(super) fn delayed(program: &[String]) -> io::Result<Vec<String>> {
    Ok([&[this_program()?.to_string_lossy().into_owned(), COMMAND.to_owned()], program].concat())
}

/// Waits for the terminal, and replaces this process with the command. Returns only after a failure.
pub(crate) fn run(program: &OsStr, arguments: &[OsString]) -> ExitCode {
    // This call changes nothing, but SIGTTOU stops its caller for as long as it is in the background.
    let _ = tcdrain(io::stdin());

    let error = Command::new(program).args(arguments).exec();
    complain!("Error starting handler: {}", go_file_reason(&error));
    ExitCode::FAILURE
}
