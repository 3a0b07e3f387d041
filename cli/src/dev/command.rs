//! Runs the user's command against the `lictor dev` cluster.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;

use lictor_runtime::guard::{Guard, Guarded, Order};
use rustix::process::Signal;

use crate::signals::Signals;

/// The exit status for a command that exists but cannot be run, as in a shell.
const CANNOT_RUN: u8 = 126;
/// The exit status for a command that does not exist, as in a shell.
const NOT_FOUND: u8 = 127;
/// The signals that a terminal sends to its whole foreground process group.
const FROM_TERMINAL: [Signal; 2] = [Signal::INT, Signal::QUIT];
/// How many bytes of a script Linux reads to find the interpreter in the `#!` line.
const SHEBANG_BYTES: u64 = 256;

/// Runs a command and forwards signals to it. The command's environment contains the cluster's address and the path of
/// the cluster's JSON file. Returns the command's exit status.
pub(super) async fn run(
    program: &OsStr,
    arguments: &[OsString],
    address: &str,
    file: &Path,
    signals: &mut Signals,
) -> Result<u8, String> {
    let failed = |error: io::Error| format!("cannot supervise {}: {error}", program.display());
    let stdin = io::stdin();
    // Only the foreground process group may read from a terminal.
    let shares_group = stdin.is_terminal();
    let order = Order { program, arguments, group: !shares_group, input: Some(stdin.as_fd()) };
    let guard = Guard::of_this_program().map_err(failed)?;
    let mut command = Guarded::spawn(&guard, &order, |command| {
        // Remove `CONSUL_HTTP_SSL`. A value that was meant for another cluster would override the scheme of this
        // address.
        command.env("CONSUL_HTTP_ADDR", address).env("LICTOR_DEV_FILE", file).env_remove("CONSUL_HTTP_SSL");
    })
    .map_err(failed)?;
    if let Err(error) = command.started().await {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let remedy = is_missing.then(|| interpreter_remedy(program)).flatten();
        let remedy = remedy.unwrap_or("Check the command that follows \"--\"");
        complain!("lictor dev: cannot run {}: {error}. {remedy}", program.display());
        return Ok(if is_missing { NOT_FOUND } else { CANNOT_RUN });
    }
    let status = loop {
        let signal = tokio::select! {
            status = command.wait() => break status.map_err(failed)?,
            signal = signals.next() => signal,
        };
        // The terminal has already sent this signal to the command. A second Ctrl-C would make test runners skip their
        // teardown.
        if !(shares_group && FROM_TERMINAL.contains(&signal)) {
            // The command may have just exited.
            let _ = command.signal(signal);
        }
    };
    // Kill any processes that remain in the command's process group.
    let _ = command.signal(Signal::KILL);
    if let Some(mut guard) = command.end() {
        guard.wait().await.map_err(failed)?;
    }
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.unwrap_or_else(|| killed_by(status.signal().unwrap_or_default())))
}

/// Returns a hint for a script that fails to start with "No such file or directory". If the script exists, this error
/// means that its interpreter is missing. Returns `None` if `program` is not an existing script.
fn interpreter_remedy(program: &OsStr) -> Option<&'static str> {
    let path = if program.as_encoded_bytes().contains(&b'/') {
        Path::new(program).to_owned()
    } else {
        env::split_paths(&env::var_os("PATH")?).map(|directory| directory.join(program)).find(|path| path.is_file())?
    };
    let mut start = Vec::new();
    File::open(path).ok()?.take(SHEBANG_BYTES).read_to_end(&mut start).ok()?;
    let line = start.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    Some(if line.ends_with(b"\r") {
        "The script's #! line ends with a carriage return: convert its line endings from CRLF to LF"
    } else {
        "The script exists: check the interpreter in its #! line"
    })
}

/// Returns the exit status that a shell reports for a process that was killed by a signal.
pub(super) fn killed_by(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
