//! `lictor snapshot inspect`: displays a snapshot's metadata.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::process::ExitCode;

use lictor_http::archive::consul::{self, LeftOut};
use lictor_http::archive::{self, Meta};
use serde_json::json;

use super::{keys, load, only_file, open_seekable};
use crate::error;
use crate::format::Format;
use crate::table::table;

/// The exit status for a file that is not a valid snapshot, as in Consul 0.7.
const INVALID_SNAPSHOT: u8 = 2;

/// The default of `-kvdepth`.
const DEFAULT_DEPTH: u16 = 2;

/// Displays the metadata of a snapshot
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Verifies a snapshot file and displays its metadata. The command does not need a running agent. It\n\
                  also reads snapshots that were saved by Consul.\n\n    \
                  $ lictor snapshot inspect backup.snap"
)]
pub(crate) struct Args {
    #[command(flatten)]
    format: Format,
    /// Also show the number and size of the keys, grouped by prefix.
    #[arg(long)]
    kvdetails: bool,
    /// Number of path segments by which keys are grouped. Implies -kvdetails. [default: 2]
    #[arg(long, value_name = "number", value_parser = clap::value_parser!(u16).range(1..))]
    kvdepth: Option<u16>,
    /// Count only the keys with this prefix. Implies -kvdetails.
    #[arg(long, value_name = "prefix")]
    kvfilter: Option<String>,
    /// Snapshot file, or - for standard input.
    file: Vec<OsString>,
}

pub(super) fn run(mut args: Args) -> ExitCode {
    let name = only_file(std::mem::take(&mut args.file));
    let file = match name.and_then(|name| open_seekable(&name)) {
        Ok(file) => file,
        Err(why) => return error::status(Err(why)),
    };
    match inspect(&args, &file) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            complain!("Error verifying snapshot: {why}");
            ExitCode::from(INVALID_SNAPSHOT)
        }
    }
}

fn inspect(args: &Args, file: &File) -> Result<(), String> {
    let (meta, left_out) = verified(file).map_err(|error| error.to_string())?;
    let mut text = format_meta(&meta) + "\n";
    if let Some(left_out) = &left_out {
        text += &format!("Saved by Consul. Unsupported data that a restore would skip: {}\n", none_if_empty(left_out));
    }
    let mut json = json!({
        "Meta": meta,
        "SavedBy": if left_out.is_some() { "consul" } else { "lictor" },
        "Unsupported": left_out.as_ref().filter(|left_out| !left_out.is_empty()).map(ToString::to_string),
    });
    if args.kvdetails || args.kvdepth.is_some() || args.kvfilter.is_some() {
        let groups = key_groups(args, file)?;
        text += &keys::formatted(&groups);
        (json["StatsKV"], json["TotalSizeKV"]) = (json!(groups), json!(keys::total_size(&groups)));
    }
    args.format.print(&json, |_| text);
    Ok(())
}

fn key_groups(args: &Args, file: &File) -> Result<Vec<keys::Group>, String> {
    let (store, _) = load(file)?;
    let (entries, prefix) = (store.contents().entries, args.kvfilter.as_deref().unwrap_or_default());
    let sizes = entries.iter().map(|entry| (&entry.key[..], entry.value.len()));
    let depth = usize::from(args.kvdepth.unwrap_or(DEFAULT_DEPTH));
    Ok(keys::grouped(sizes.filter(|(key, _)| key.starts_with(prefix.as_bytes())), depth))
}

/// Verifies an archive as the agent does before a restore. For a Consul archive, also reports any unsupported data.
fn verified(mut file: &File) -> Result<(Meta, Option<LeftOut>), archive::Error> {
    let is_consul_archive = consul::is_one(BufReader::new(file));
    file.rewind().map_err(archive::Error::Io)?;
    if !is_consul_archive {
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
    fn metadata_is_shown_one_field_per_line() {
        let meta = Meta { version: 1, id: "2-9-148".into(), index: 9, term: 2, size: 77 };
        assert_eq!(
            format_meta(&meta),
            "ID           2-9-148\nSize         77\nIndex        9\nTerm         2\nVersion      1\n"
        );
    }
}
