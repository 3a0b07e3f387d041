//! The exit status after a signal has stopped the agent without leaving the cluster.
//!
//! As in Consul, the default is 1, which is also the status of a failure. A supervisor that must distinguish the two
//! chooses another status with an environment variable. Unlike an option, the variable survives a replaced
//! `ExecStart=`, and older releases ignore it.

use std::env;
use std::ffi::OsStr;
use std::num::NonZeroU8;
use std::process::ExitCode;

const VARIABLE: &str = "LICTOR_STOP_EXIT_STATUS";

/// Returns the status that the environment selects, and fails if the value is invalid.
///
/// Removes the variable, because it describes only this process's supervisor. Otherwise, an agent that a script check,
/// watch handler or `exec` job starts would inherit the status. Call this function before the process starts a thread.
#[expect(unsafe_code, reason = "the standard library has no safe way to remove a variable")]
pub(super) fn take_from_environment() -> Result<ExitCode, String> {
    let Some(value) = env::var_os(VARIABLE) else { return Ok(ExitCode::FAILURE) };
    // SAFETY: no other thread exists yet, so nothing reads the environment concurrently.
    unsafe { env::remove_var(VARIABLE) };
    parse(&value)
}

/// Parses the variable's value. An empty value selects the default, so that a drop-in can undo its unit's choice.
fn parse(value: &OsStr) -> Result<ExitCode, String> {
    let text = value.to_string_lossy();
    if text.is_empty() {
        return Ok(ExitCode::FAILURE);
    }
    match text.parse::<NonZeroU8>() {
        Ok(status) => Ok(ExitCode::from(status.get())),
        Err(_) => Err(format!(
            "{VARIABLE} is {text:?}: use a number from 1 to 255, or unset the variable. Status 0 is reserved for an \
             agent that has left the cluster"
        )),
    }
}
