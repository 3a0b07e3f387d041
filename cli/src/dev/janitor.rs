//! The process that owns the temporary directory of a local cluster.
//!
//! The janitor creates the directory, prints its path, and then reads from a pipe on its standard input. `lictor dev`
//! and every server hold the write end of the pipe open. The janitor therefore sees EOF once all of these processes
//! have exited, for any reason. The janitor then removes the directory.

use std::fs::Permissions;
use std::io::{self, PipeWriter};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use lictor_agent::support::ready_file;
use lictor_runtime::guard::this_program;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// How long `lictor dev` waits for its cleanup process (the janitor) to remove the cluster's temporary directory. The
/// janitor keeps running after this timeout.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A running janitor process.
pub(super) struct Janitor {
    process: Child,
    pipe: PipeWriter,
    directory: PathBuf,
}

impl Janitor {
    /// Starts the cleanup process (the janitor), and waits until it has created the cluster's temporary directory. When
    /// the janitor later removes that directory, it also removes the caller's `ready_file`.
    pub(super) async fn start(ready_file: Option<&Path>) -> Result<Self, String> {
        let failed =
            |error: io::Error| format!("cannot start the cleanup process for the cluster's temporary data: {error}");
        let (input, pipe) = io::pipe().map_err(failed)?;
        let mut command = Command::new(this_program().map_err(failed)?);
        command.arg0("lictor").args(["dev", "-janitor"]);
        if let Some(path) = ready_file {
            command.arg("-ready-file").arg(path);
        }
        // Give the janitor its own process group, so that it survives a SIGKILL that is sent to the process group of
        // `lictor dev`.
        let mut process = command.stdin(input).stdout(Stdio::piped()).process_group(0).spawn().map_err(failed)?;
        let mut line = String::new();
        if let Some(output) = process.stdout.take() {
            BufReader::new(output).read_line(&mut line).await.map_err(failed)?;
        }
        // If the janitor printed no path, it has already reported the cause on standard error.
        let directory = serde_json::from_str(&line).map_err(|_| "the cluster was not started".to_owned())?;
        Ok(Self { process, pipe, directory })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns a file descriptor that keeps the directory alive. A process must keep the descriptor open while it uses
    /// the directory.
    pub(super) fn lease(&self) -> BorrowedFd<'_> {
        self.pipe.as_fd()
    }

    /// Tells the janitor process to remove the directory, and waits up to `REMOVAL_TIMEOUT` for it to finish.
    pub(super) async fn finish(self) {
        let Self { mut process, pipe, .. } = self;
        drop(pipe);
        // The janitor reports its own errors.
        let _ = timeout(REMOVAL_TIMEOUT, process.wait()).await;
    }
}

/// Runs the janitor process.
pub(super) fn serve(ready_file: Option<&Path>) -> Result<(), String> {
    let owner = std::os::unix::process::parent_id();
    let failed = |error: io::Error| format!("cannot create a temporary directory: {error}. Set TMPDIR to another path");
    // The servers' data may hold ACL tokens and keys.
    let private = Permissions::from_mode(0o700);
    let directory = tempfile::Builder::new().prefix("lictor-dev-").permissions(private).tempdir().map_err(failed)?;
    let path = directory.path().to_owned();
    say!("{}", serde_json::to_string(&path).map_err(|error| failed(error.into()))?);
    let waited = io::copy(&mut io::stdin(), &mut io::sink());
    if let Some(file) = ready_file {
        ready_file::remove_of(file, owner);
    }
    waited.and_then(|_| directory.close()).map_err(|error| format!("cannot remove {}: {error}", path.display()))
}
