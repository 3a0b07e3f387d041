//! Errors and exit statuses of commands.

use std::fmt::Display;
use std::process::ExitCode;

use crate::explain;
use crate::format::Format;

/// The error message of a failed command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommandError(pub(crate) String);

impl CommandError {
    /// Creates an error with the prefix `Error!`, which most of Consul's messages have.
    pub(crate) fn error(what: impl Display) -> Self {
        Self(format!("Error! {what}"))
    }
}

/// Like [`status`], but prints the error to standard output. This matches the Consul 0.7 commands that used RPC instead
/// of HTTP. Existing programs expect the errors of those commands on standard output.
pub(crate) fn status_on_stdout(done: Result<(), CommandError>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(CommandError(why)) => {
            say!("{why}");
            explain::failure(&why);
            ExitCode::FAILURE
        }
    }
}

/// Returns the exit status like [`status_on_stdout`], but prints the error to standard error if the output format is
/// JSON.
pub(crate) fn status_for(format: &Format, done: Result<(), CommandError>) -> ExitCode {
    if format.is_json() { status(done) } else { status_on_stdout(done) }
}

/// Reports an error on standard error and returns the exit status.
pub(crate) fn status(done: Result<(), CommandError>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(CommandError(why)) => {
            complain!("{why}");
            explain::failure(&why);
            ExitCode::FAILURE
        }
    }
}
