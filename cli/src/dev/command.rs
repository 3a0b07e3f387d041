//! The user's command, which runs against the local cluster.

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
/// The number of bytes of a script in which Linux looks for the interpreter.
const SHEBANG_BYTES: u64 = 256;

/// Runs a command with the cluster's address and file in its environment, and passes signals on to it. Returns its exit
/// status.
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
        // A CONSUL_HTTP_SSL that was meant for another cluster would override the scheme of the address.
        command.env("CONSUL_HTTP_ADDR", address).env("LICTOR_DEV_FILE", file).env_remove("CONSUL_HTTP_SSL");
    })
    .map_err(failed)?;
    if let Err(error) = command.started().await {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let remedy = is_missing.then(|| interpreter_remedy(program)).flatten();
        let remedy = remedy.unwrap_or("Check the command after --");
        complain!("lictor dev: cannot run {}: {error}. {remedy}", program.display());
        return Ok(if is_missing { NOT_FOUND } else { CANNOT_RUN });
    }
    let status = loop {
        let signal = tokio::select! {
            status = command.wait() => break status.map_err(failed)?,
            signal = signals.next() => signal,
        };
        // A second Ctrl-C would make test runners skip their teardown.
        if !(shares_group && FROM_TERMINAL.contains(&signal)) {
            // The command may have just exited.
            let _ = command.signal(signal);
        }
    };
    // Kills the processes that the command has left in its group, if there are any.
    let _ = command.signal(Signal::KILL);
    if let Some(mut guard) = command.end() {
        guard.wait().await.map_err(failed)?;
    }
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.unwrap_or_else(|| killed_by(status.signal().unwrap_or_default())))
}

/// Returns the remedy for "No such file or directory" if `program` is a script that exists. The missing file is then
/// the script's interpreter.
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
