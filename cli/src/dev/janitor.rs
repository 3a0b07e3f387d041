//! The process that owns the temporary directory of a local cluster.
//!
//! The janitor creates the directory, prints its path and reads its standard input, which is a pipe. `lictor dev` and
//! every server hold the other end open, so the input ends when the last of them has exited, for whatever reason. The
//! janitor then removes the directory.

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

/// How long `lictor dev` waits for the removal. The janitor continues after that.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A running janitor process.
pub(super) struct Janitor {
    process: Child,
    pipe: PipeWriter,
    directory: PathBuf,
}

impl Janitor {
    /// Starts a janitor, and waits until it has created the directory. It will also remove this process's `ready_file`.
    pub(super) async fn start(ready_file: Option<&Path>) -> Result<Self, String> {
        let failed = |error: io::Error| format!("cannot start the process that removes the cluster's data: {error}");
        let (input, pipe) = io::pipe().map_err(failed)?;
        let mut command = Command::new(this_program().map_err(failed)?);
        command.arg0("lictor").args(["dev", "-janitor"]);
        if let Some(path) = ready_file {
            command.arg("-ready-file").arg(path);
        }
        // In its own process group, the janitor survives a SIGKILL to the group of `lictor dev`.
        let mut process = command.stdin(input).stdout(Stdio::piped()).process_group(0).spawn().map_err(failed)?;
        let mut line = String::new();
        if let Some(output) = process.stdout.take() {
            BufReader::new(output).read_line(&mut line).await.map_err(failed)?;
        }
        // If there is no path, the janitor has printed the cause.
        let directory = serde_json::from_str(&line).map_err(|_| "the cluster was not started".to_owned())?;
        Ok(Self { process, pipe, directory })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the descriptor that a process must keep open for as long as it uses the directory.
    pub(super) fn lease(&self) -> BorrowedFd<'_> {
        self.pipe.as_fd()
    }

    /// Releases the directory and waits until it is removed.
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
