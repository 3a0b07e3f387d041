//! `lictor snapshot restore`: restores a snapshot.

use std::ffi::OsString;
use std::io::Read;
use std::process::ExitCode;

use super::{only_file, open};
use crate::client::{Answer, Client, Error, Options};
use crate::error::{self, CommandError};

/// Restores a snapshot of the cluster's state
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Replaces the cluster's state by a snapshot, also by one that Consul saved. The agent verifies the \
                  snapshot first; an invalid\none changes nothing. The file may be - to read standard input.\n\n    $ lictor snapshot restore \
                  backup.snap\n    $ lictor snapshot restore - < backup.snap"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Snapshot file.
    file: Vec<OsString>,
}

pub(super) fn run(args: Args) -> ExitCode {
    error::status(restore(args))
}

fn restore(args: Args) -> Result<(), CommandError> {
    let failed = |error: Error| CommandError(format!("Error restoring snapshot: {error}"));
    let name = only_file(args.file)?;
    let answer = if name == "-" {
        Client::new(args.client).and_then(|client| upload(&client, std::io::stdin(), None))
    } else {
        let file = open(&name)?;
        // Only ordinary files have a length.
        let length = file.metadata().ok().filter(std::fs::Metadata::is_file).map(|data| data.len());
        Client::new(args.client).and_then(|client| upload(&client, file, length))
    };
    let left_out = answer.and_then(Answer::ok).map_err(failed)?;
    say!("Restored snapshot");
    if !left_out.is_empty() {
        say!("Consul saved it, and this has no place here: {}", String::from_utf8_lossy(&left_out));
    }
    Ok(())
}

/// Sends the archive with the generation that the cluster has now, so that a stalled server cannot apply it after a newer restore.
fn upload(client: &Client, archive: impl Read + Send + Unpin + 'static, length: Option<u64>) -> Result<Answer, Error> {
    // Every token may make this read. If it fails, the upload reports the cause.
    let seen = client.get(&format!("session/info/{}", uuid::Uuid::nil()), &[]).ok().and_then(|answer| answer.index);
    let generation = seen.map(|index| index.to_string());
    client.upload_with("snapshot", generation.as_deref().map(|index| ("generation", index)).as_slice(), archive, length)
}
