//! Runs the commands of `retry_join = ["exec=COMMAND"]`, and the lookups of `provider=` entries.

mod aws;
mod go_discover;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use lictor_core::discovery::{self, CloudEntry, MAX_OUTPUT_BYTES};
use lictor_core::io::Input;
use lictor_core::log_text::truncate;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::time::{Instant, timeout};

use crate::check_runner::HttpClient;
use crate::error::describe;
use crate::process::{Tracked, shell};
use crate::task_tracker::TaskTracker;
pub use aws::{check_ec2_location, ignored_aws_settings};

/// The wrapper script for a discovery command. It runs the command `$1` with the shell `$0`, prints the exit code to
/// standard error, and then kills its own process group.
///
/// The agent cannot safely kill that group. The script is the group leader, so the group's ID may be reused once the
/// agent has reaped the script.
const SUPERVISOR: &str = r#""$0" -c "$1"; printf '\nlictor-exit-code=%d\n' "$?" >&2; kill -s KILL 0"#;

/// The text that precedes the exit code in the output of [`SUPERVISOR`].
const EXIT_CODE: &str = "\nlictor-exit-code=";

/// The maximum number of bytes of standard error that an error message quotes.
const QUOTED_BYTES: usize = 512;

/// Runs a command in the background, and sends the result to the agent.
pub(crate) fn start(tasks: &TaskTracker, client: HttpClient, command: String) {
    let own = tasks.clone();
    tasks.spawn(async move {
        let output = own.unless_stopping(look_up(&own, &client, &command)).await;
        own.send(Input::Discovered { command, output });
    });
}

/// Returns the addresses that a command prints, or that go-discover would print for EC2.
async fn look_up(tasks: &TaskTracker, client: &HttpClient, command: &str) -> Result<Bytes, String> {
    match CloudEntry::from_command(command) {
        Some(entry) if entry.is_ec2() => {
            let addresses = aws::addresses(client, &entry).await.map_err(|why| format!("failed: {why}"))?;
            Ok(addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ").into())
        }
        Some(entry) => run_discover(tasks, &entry, command).await.map_err(|why| format!("failed: `discover` {why}")),
        None => run(tasks, &shell(), command, discovery::TIMEOUT).await?.into_output(),
    }
}

/// Runs go-discover, and returns the addresses that it prints.
async fn run_discover(tasks: &TaskTracker, entry: &CloudEntry, command: &str) -> Result<Bytes, String> {
    // The command is quoted for a POSIX shell, which `$SHELL` need not be.
    let started = Instant::now();
    let mut exit = run(tasks, "/bin/sh", command, discovery::TIMEOUT).await?;

    // The option `-q` also suppresses the error. The first run needs the option, because the messages about a large
    // account could exceed the limit on output.
    if !exit.is_success() && go_discover::error_message(entry, &exit.errors).is_empty() {
        let time_left = discovery::TIMEOUT.saturating_sub(started.elapsed());
        exit = run(tasks, "/bin/sh", &command.replacen(" -q ", " ", 1), time_left).await.unwrap_or(exit);
    }

    exit.errors = go_discover::error_message(entry, &exit.errors);
    let output = exit.into_output()?;
    if output.contains(&b'=') {
        return Err(
            "printed something other than addresses: for details, run `discover addrs` with the entry".to_owned()
        );
    }
    Ok(output)
}

/// The result of a command that has exited.
#[derive(Debug)]
struct Exit {
    /// The exit code, as the shell prints it.
    code: String,
    output: Vec<u8>,
    errors: String,
}

impl Exit {
    fn is_success(&self) -> bool {
        self.code == "0"
    }

    /// Returns the standard output. Fails with the exit code and the standard error unless the command has succeeded.
    fn into_output(self) -> Result<Bytes, String> {
        if self.is_success() {
            Ok(self.output.into())
        } else if self.errors.is_empty() {
            Err(format!("exited with code {}", self.code))
        } else {
            Err(format!("exited with code {}: {:?}", self.code, truncate(&self.errors, QUOTED_BYTES)))
        }
    }
}

/// Runs a command until it exits. Dropping the future stops the command.
async fn run(tasks: &TaskTracker, shell: &str, command: &str, limit: Duration) -> Result<Exit, String> {
    let late = |_| Err(format!("was killed because it did not finish within {limit:?}"));
    let (output, errors) = timeout(limit, collect(tasks, shell, command)).await.unwrap_or_else(late)?;
    let errors = String::from_utf8_lossy(&errors);
    let Some((errors, report)) = errors.rsplit_once(EXIT_CODE) else { return Err("was killed by a signal".to_owned()) };
    let code = report.lines().next().unwrap_or_default().to_owned();
    Ok(Exit { code, output, errors: errors.trim().to_owned() })
}

/// Starts a command, and returns its standard output and standard error once both streams are closed.
async fn collect(tasks: &TaskTracker, shell: &str, command: &str) -> Result<(Vec<u8>, Vec<u8>), String> {
    let failed = |error: io::Error| format!("could not be started: {}", describe(&error));
    let (errors, stderr) = io::pipe().map_err(failed)?;
    let mut errors = pipe::Receiver::from_owned_fd(errors.into()).map_err(failed)?;
    let program = ["/bin/sh", "-c", SUPERVISOR, shell, command];
    let mut process = Tracked::start(tasks, &program, &[], Some(stderr)).await.map_err(failed)?;
    tokio::try_join!(read(process.output()), read(&mut errors))
}

async fn read(reader: &mut pipe::Receiver) -> Result<Vec<u8>, String> {
    let failed = |error: io::Error| format!("produced output that could not be read: {}", describe(&error));
    let mut bytes = Vec::new();
    reader.take(MAX_OUTPUT_BYTES as u64 + 1).read_to_end(&mut bytes).await.map_err(failed)?;
    if bytes.len() > MAX_OUTPUT_BYTES {
        return Err(format!("was killed because it printed more than {} KiB", MAX_OUTPUT_BYTES >> 10));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::testing::{gone, hanging, numbers, tasks};

    #[tokio::test]
    async fn slow_command_is_killed_with_its_children() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("numbers");
        let (tasks, _end, _inbox) = tasks();
        let command = hanging(&file);
        let expire = async {
            let found = numbers(&file, 3).await;
            // A paused clock jumps to the next timer.
            tokio::time::pause();
            found
        };
        let (result, found) = tokio::join!(run(&tasks, "/bin/sh", &command, Duration::from_secs(60)), expire);
        tokio::time::resume();
        assert_eq!(result.unwrap_err(), "was killed because it did not finish within 60s");
        for number in found {
            gone(number).await;
        }
    }
}
