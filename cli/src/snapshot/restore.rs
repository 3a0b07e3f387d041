//! `lictor snapshot restore`: uploads a snapshot archive, which replaces the cluster's state.

use std::ffi::OsString;
use std::io::{BufRead as _, Read};
use std::process::ExitCode;

use super::{dry_run, only_file, open};
use crate::client::{self, Client, Error, Options};
use crate::error::{self, CommandError};

/// Restores a snapshot of the cluster's state
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Replaces the cluster's state with a snapshot that was saved by Lictor or by Consul. The agent\n\
                  verifies the snapshot first, and leaves the state unchanged if the snapshot is invalid. Another\n\
                  cluster's snapshot needs -from-datacenter, unless this cluster is empty. Use - as the file name to\n\
                  read from standard input.\n\n    \
                  $ lictor snapshot restore -dry-run backup.snap\n    \
                  $ lictor snapshot restore backup.snap\n    \
                  $ lictor snapshot restore - < backup.snap"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Restore the snapshot even if it exceeds the storage quota. The servers may run out of memory.
    #[arg(long)]
    force: bool,
    /// Replace this cluster's data with a snapshot of another cluster, whose datacenter has this name.
    #[arg(long, value_name = "name", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    from_datacenter: Option<String>,
    /// Show the snapshot's origin and age, and what a restore would change, without restoring it.
    #[arg(long)]
    dry_run: bool,
    /// Snapshot file, or - for standard input.
    file: Vec<OsString>,
}

pub(super) fn run(args: Args) -> ExitCode {
    error::status(restore(args))
}

fn restore(args: Args) -> Result<(), CommandError> {
    let failed = |error: Error| CommandError(format!("Error restoring snapshot: {error}"));
    let name = only_file(args.file)?;
    let from_datacenter = args.from_datacenter.as_deref();
    if args.dry_run {
        return dry_run::run(args.client, &name, from_datacenter);
    }

    let answer = if name == "-" {
        if std::io::stdin().lock().fill_buf().is_ok_and(<[u8]>::is_empty) {
            return Err(failed(Error::Unsupported("standard input is empty".to_owned())));
        }
        Client::new(args.client).and_then(|client| upload(&client, std::io::stdin(), None, from_datacenter, args.force))
    } else {
        let file = open(&name)?;
        // Only regular files have a known length.
        let length = file.metadata().ok().filter(std::fs::Metadata::is_file).map(|data| data.len());
        Client::new(args.client).and_then(|client| upload(&client, file, length, from_datacenter, args.force))
    };
    let left_out = answer.map_err(failed)?;
    say!("Restored snapshot");
    if let Some(left_out) = left_out {
        say!("The snapshot was saved by Consul. The restore skipped this unsupported data: {left_out}");
    }
    Ok(())
}

/// Uploads the archive. Returns a description of any data that the agent did not import.
fn upload(
    client: &Client,
    archive: impl Read + Send + 'static,
    length: Option<u64>,
    from_datacenter: Option<&str>,
    is_forced: bool,
) -> Result<Option<String>, Error> {
    if let Some(name) = from_datacenter {
        let body = || client::body_from(archive);
        return client.call(|api| api.operator().restore_snapshot_from(name, body(), length, is_forced));
    }
    if is_forced {
        return client.call(|api| api.operator().force_restore_snapshot(client::body_from(archive), length));
    }
    client.call(|api| api.operator().restore_snapshot(client::body_from(archive), length))
}
