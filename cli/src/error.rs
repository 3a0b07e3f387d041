//! Errors and exit statuses of commands.

use std::fmt::Display;
use std::process::ExitCode;

use crate::explain;
use crate::format::Format;

/// Message of a failed command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommandError(pub(crate) String);

impl CommandError {
    /// Makes an error with the prefix of most of Consul's messages.
    pub(crate) fn error(what: impl Display) -> Self {
        Self(format!("Error! {what}"))
    }
}

/// Like [`status`], but reports the error on standard output. Consul 0.7 does so in the commands that do not use HTTP,
/// and programs look for it there.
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

/// Like [`status_on_stdout`], unless standard output is reserved for JSON.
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
