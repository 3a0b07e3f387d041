//! Runs a watch's handler command.

use std::future::pending;
use std::io::{self, PipeWriter};
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::process::ExitStatus;

use futures_util::future::maybe_done;
use lictor_runtime::guard::Guard;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe::{Receiver, Sender};

use crate::support::child::{Child, describe_status, shell_command};
use crate::support::go::file_reason;

/// The maximum length of a line of handler output, in bytes. Longer lines are split.
const LINE_BYTES: u64 = 4096;

/// A command that receives each change as JSON on its standard input.
#[derive(Debug)]
pub struct Handler {
    program: Vec<String>,
    /// The function that receives each line of output. If it is `None`, the command inherits this program's standard
    /// output and standard error.
    log: Option<fn(&str)>,
}

impl Handler {
    /// Creates a handler. With `shell`, the words of `command` are joined and run by a shell.
    #[must_use]
    pub fn new(command: Vec<String>, shell: bool) -> Self {
        Self { program: if shell { shell_command(&command.join(" ")) } else { command }, log: None }
    }

    /// Passes each line of the command's output to `log`.
    pub(crate) fn logging(self, log: fn(&str)) -> Self {
        Self { log: Some(log), ..self }
    }

    /// Runs the command and waits for it to exit. With a `guard`, the command is also killed if this program is killed.
    /// The error is a message for the user.
    pub async fn run(&self, index: u64, json: &str, guard: Option<&Guard>) -> Result<(), String> {
        self.run_until(index, json, guard, pending::<()>()).await.unwrap_or(Ok(()))
    }

    /// Runs the command like [`run`](Self::run). If `stop` completes first, terminates the command, waits for its end and
    /// returns `None`.
    pub async fn run_until(
        &self,
        index: u64,
        json: &str,
        guard: Option<&Guard>,
        stop: impl Future,
    ) -> Option<Result<(), String>> {
        let (mut child, writer) = match self.start(index, guard).await {
            Ok(started) => started,
            Err(error) => return Some(Err(file_reason(&error))),
        };
        let mut stop = pin!(stop);
        let mut feeding = pin!(maybe_done(async {
            let Ok(mut writer) = Sender::from_owned_fd(writer.into()) else { return };
            // Ignore errors, because the command may exit without reading its input.
            let _ = writer.write_all(format!("{json}\n").as_bytes()).await;
        }));

        // The command keeps receiving its input during the grace period.
        let status = tokio::select! {
            status = wait_or_stop(&mut child, &mut stop) => status?,
            never = async { feeding.as_mut().await; pending().await } => return never,
        };
        // A background process may still be reading.
        tokio::select! {
            () = feeding => {}
            _ = stop => return None,
        }

        Some(match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(describe_status(status)),
            Err(error) => Err(error.to_string()),
        })
    }

    /// Starts the command, and returns it with the pipe to its standard input.
    async fn start(&self, index: u64, guard: Option<&Guard>) -> io::Result<(Child, PipeWriter)> {
        let (input, writer) = io::pipe()?;
        let index = [("CONSUL_INDEX", index.to_string())];
        let output = self.log.map(read_lines).transpose()?;
        let child = Child::start(&self.program, Some(input.as_fd()), output, &index, guard).await?;
        Ok((child, writer))
    }
}

/// Waits for a command's exit status. If `stop` completes first, stops the command and returns `None`.
async fn wait_or_stop(child: &mut Child, stop: impl Future) -> Option<io::Result<ExitStatus>> {
    tokio::select! {
        biased;
        _ = stop => child.terminate(),
        status = child.ended() => return Some(status),
    }
    let _ = child.ended().await;
    None
}

/// Creates a pipe and returns its write end. A spawned task reads the pipe and passes each line to `log`. The task ends
/// when all writers have closed the pipe.
fn read_lines(log: fn(&str)) -> io::Result<PipeWriter> {
    let (reader, writer) = io::pipe()?;
    let mut reader = BufReader::new(Receiver::from_owned_fd(reader.into())?);
    tokio::spawn(async move {
        let mut line = Vec::new();
        while (&mut reader).take(LINE_BYTES).read_until(b'\n', &mut line).await.is_ok_and(|length| length > 0) {
            log(String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']));
            line.clear();
        }
    });
    Ok(writer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn command_receives_json_and_index() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let line = format!("cat > {0}; echo $CONSUL_INDEX >> {0}", file.path().display());
        Handler::new(vec![line], true).run(7, "[]", None).await.unwrap();
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "[]\n7\n");
    }

    #[tokio::test]
    async fn unread_input_is_allowed_and_failed_commands_are_errors() {
        let long = "x".repeat(1 << 20);
        Handler::new(vec!["true".to_owned()], false).run(1, &long, None).await.unwrap();
        let failed = Handler::new(vec!["exit 4".to_owned()], true).run(1, "[]", None).await;
        assert_eq!(failed, Err("exit status 4".to_owned()));
        assert!(
            Handler::new(vec!["/nosuch/x".to_owned()], false)
                .run(1, "", None)
                .await
                .unwrap_err()
                .contains("no such file")
        );
    }
}
