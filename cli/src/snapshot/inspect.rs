//! `lictor snapshot inspect`: displays a snapshot's metadata.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::process::ExitCode;

use lictor_http::archive::consul::{self, LeftOut};
use lictor_http::archive::{self, Meta};

use super::{only_file, open};
use crate::error;
use crate::table::table;

/// Exit status for a file that is no valid snapshot, as in Consul 0.7.
const INVALID_SNAPSHOT: u8 = 2;

/// Displays the metadata of a snapshot
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Verifies a snapshot file and displays its metadata. The command does not need a running agent. It\n\
                  also reads snapshots that were saved by Consul.\n\n    \
                  $ lictor snapshot inspect backup.snap"
)]
pub(crate) struct Args {
    /// Snapshot file.
    file: Vec<OsString>,
}

pub(super) fn run(args: Args) -> ExitCode {
    let file = match only_file(args.file).and_then(|file| open(&file)) {
        Ok(file) => file,
        Err(why) => return error::status(Err(why)),
    };
    match verified(file) {
        Ok((meta, left_out)) => {
            say!("{}", format_meta(&meta));
            if let Some(left_out) = left_out {
                say!("Saved by Consul. Unsupported data that a restore would skip: {}", none_if_empty(&left_out));
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            complain!("Error verifying snapshot: {error}");
            ExitCode::from(INVALID_SNAPSHOT)
        }
    }
}

/// Verifies an archive as the agent does when it restores it. One of Consul may have what Lictor has not.
fn verified(mut file: File) -> Result<(Meta, Option<LeftOut>), archive::Error> {
    let is_consuls = consul::is_one(BufReader::new(&file));
    file.rewind().map_err(archive::Error::Io)?;
    if !is_consuls {
        return archive::verify_state(BufReader::new(file), u64::MAX).map(|meta| (meta, None));
    }
    let verified = consul::verify(BufReader::new(file), u64::MAX, &std::env::temp_dir());
    verified.map(|(meta, left_out)| (meta, Some(left_out)))
}

fn none_if_empty(left_out: &LeftOut) -> String {
    if left_out.is_empty() { "none".to_owned() } else { left_out.to_string() }
}

fn format_meta(meta: &Meta) -> String {
    let rows = [
        ("ID", meta.id.clone()),
        ("Size", meta.size.to_string()),
        ("Index", meta.index.to_string()),
        ("Term", meta.term.to_string()),
        ("Version", meta.version.to_string()),
    ];
    table(&rows.map(|(name, value)| vec![format!("{name:<11}"), value]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_shown_line_by_line() {
        let meta = Meta { version: 1, id: "2-9-148".into(), index: 9, term: 2, size: 77 };
        assert_eq!(
            format_meta(&meta),
            "ID           2-9-148\nSize         77\nIndex        9\nTerm         2\nVersion      1\n"
        );
    }
}
