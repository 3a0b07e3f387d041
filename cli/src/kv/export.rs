//! `lictor kv export`: prints the entries of a cluster or a snapshot file as JSON.

mod document;
mod pages;

use std::ffi::{OsStr, OsString};
use std::io;

use lictor_api::key_text;

use super::{CommandError, only_key};
use crate::client::{self, Client};
use crate::format::JsonOnly;
use crate::{hint, snapshot};
use document::Document;

/// How often the pages of a changing tree are read again.
const RETRIES: usize = 2;

/// Exports a tree of the key-value store as JSON
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Exports all entries under a prefix as JSON, in the format that lictor kv import reads. TTLs\n\
                  are not exported. The output is one consistent state. If the command fails, it prints nothing.\n\n    \
                  $ lictor kv export config/ > config.json\n    \
                  $ lictor kv export -snapshot=backup.snap config/ > config.json"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    #[command(flatten)]
    _format: JsonOnly,
    /// Accept an export that mixes older and newer values, if keys change while a large tree is read.
    #[arg(long)]
    allow_changes: bool,
    /// Read the keys from this snapshot of Lictor or Consul, or from standard input for -. No agent is needed.
    #[arg(long, value_name = "file", conflicts_with_all = ["allow_changes", "datacenter", "stale"])]
    snapshot: Option<OsString>,
    /// Key prefix to export. [default: all keys]
    prefix: Vec<String>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let prefix = only_key(args.prefix)?;
    let document = if let Some(file) = &args.snapshot {
        from_snapshot(file, &prefix)?
    } else {
        let client = Client::new(args.client).map_err(failed)?;
        let document = from_cluster(&client, &prefix, args.allow_changes)?;
        warn_of_unreadable_keys(&client, &prefix);
        document
    };
    if document.is_empty() && args.snapshot.is_some() {
        hint::hint(format_args!("No key in the snapshot has the prefix {prefix:?}."));
    } else if document.is_empty() {
        hint::hint(format_args!("No key that you may read has the prefix {prefix:?}."));
    }
    document.warn_of_losses();

    match document.print(&mut io::stdout().lock()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CommandError::error(format!("Cannot write to standard output: {error}")))
        }
        // A reader that has closed the pipe wants no more output.
        _ => Ok(()),
    }
}

/// Warns if the token's rules hide a part of `prefix`. Agents of earlier releases cannot tell.
fn warn_of_unreadable_keys(client: &Client, prefix: &str) {
    if client.call(|api| api.acl().check("key_prefix:read", prefix)).is_ok_and(|decision| !decision.allowed) {
        complain!(
            "Warning: the export may be incomplete, because your ACL token cannot read every key under {prefix:?}."
        );
    }
}

/// Reads the entries under `prefix` from a snapshot file.
fn from_snapshot(file: &OsStr, prefix: &str) -> Result<Document, CommandError> {
    let store = snapshot::read_store(file)?;
    let is_selected = |key: &[u8]| key.starts_with(prefix.as_bytes());
    let mut document = Document::new();
    for entry in store.contents().entries.iter().filter(|entry| is_selected(&entry.key)) {
        document.push(&key_text(&entry.key), entry.flags, &entry.value).map_err(|error| not_buffered(&error))?;
    }
    document.expiring = store.expiring_keys().filter(|(key, _)| is_selected(key)).count();
    Ok(document)
}

/// Reads the entries under `prefix` from the cluster. Fails if they are not one state, unless `allows_changes` is set.
fn from_cluster(client: &Client, prefix: &str, allows_changes: bool) -> Result<Document, CommandError> {
    let explain = |error| match error {
        client::Error::Output(error) => not_buffered(&error),
        error => failed(error),
    };
    let paged = pages::read(client, prefix).map_err(explain)?;
    if paged.is_consistent {
        return Ok(paged.document);
    }
    if allows_changes {
        complain!(
            "Warning: the keys under {prefix:?}, or your ACL token's permissions, changed during the export. The \
             output may lack keys, or mix older and newer values."
        );
        return Ok(paged.document);
    }

    // One response is always one state, but its size is limited. It does not tell which keys have a TTL.
    let expiring = paged.document.expiring;
    drop(paged);
    let cause = match pages::read_at_once(client, prefix) {
        Ok(mut document) => {
            document.expiring = expiring.min(document.len());
            return Ok(document);
        }
        Err(client::Error::Output(error)) => return Err(not_buffered(&error)),
        Err(cause) => cause,
    };
    for _ in 0..RETRIES {
        let paged = pages::read(client, prefix).map_err(explain)?;
        if paged.is_consistent {
            return Ok(paged.document);
        }
    }
    Err(CommandError::error(format!(
        "Nothing was exported: the keys under {prefix:?} keep changing, and reading them in one request failed: \
         {cause}. For a consistent copy, run `lictor snapshot save FILE` and `lictor kv export -snapshot=FILE`. To \
         accept a mix of older and newer values, pass -allow-changes."
    )))
}

fn failed(error: impl std::fmt::Display) -> CommandError {
    CommandError(format!("Error querying Lictor agent: {error}"))
}

fn not_buffered(error: &io::Error) -> CommandError {
    CommandError::error(format!(
        "Cannot write the export to a temporary file in {}: {error}. Set TMPDIR to a directory with enough space.",
        std::env::temp_dir().display()
    ))
}
