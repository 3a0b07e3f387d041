//! `lictor snapshot inspect`: displays a snapshot's metadata, date and counts.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::process::ExitCode;

use lictor_archive::Meta;
use lictor_archive::consul::LeftOut;
use lictor_core::store::Store;
use serde_json::json;

use super::summary::{self, Counts};
use super::{Loaded, keys, load, only_file, open_seekable};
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
    /// Also show the date, the origin, and the numbers of keys, nodes, service instances, checks, sessions and tokens.
    /// These are always shown on a terminal and in JSON.
    #[arg(long)]
    detailed: bool,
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
    match load(&file) {
        Ok(snapshot) => {
            print(&args, &snapshot);
            ExitCode::SUCCESS
        }
        Err(why) => {
            complain!("Error verifying snapshot: {why}");
            ExitCode::from(INVALID_SNAPSHOT)
        }
    }
}

fn print(args: &Args, Loaded { meta, store, provenance, left_out }: &Loaded) {
    let origin = provenance.origin.as_ref();
    let date = summary::date(&meta.id);
    let counts = Counts::new(store);
    let mut json = json!({
        "Meta": meta,
        "Date": date,
        "Datacenter": origin.map(|origin| &origin.datacenter),
        "DatacenterID": origin.and_then(|origin| origin.id).map(|id| id.to_string()),
        "Counts": counts,
        "SavedBy": if left_out.is_some() { "consul" } else { "lictor" },
        "Unsupported": left_out.as_ref().filter(|left_out| !left_out.is_empty()).map(ToString::to_string),
    });

    let mut text = format_meta(meta);
    // Scripts get the same lines as from Consul, unless they ask for more.
    if args.detailed || io::stdout().is_terminal() {
        text += &format_rows([("Date", date.unwrap_or_else(|| "unknown".to_owned()))]);
        text += &format_rows([("Origin", origin.map_or_else(|| "unknown".to_owned(), ToString::to_string))]);
        text += &format_rows(counts.rows().map(|(name, count)| (name, count.to_string())));
    }
    text.push('\n');
    if let Some(left_out) = left_out {
        text += &format!("Saved by Consul. Unsupported data that a restore would skip: {}\n", none_if_empty(left_out));
    }

    if args.kvdetails || args.kvdepth.is_some() || args.kvfilter.is_some() {
        let groups = key_groups(args, store);
        text += &keys::formatted(&groups);
        json["StatsKV"] = json!(groups);
        json["TotalSizeKV"] = json!(keys::total_size(&groups));
    }
    args.format.print(&json, |_| text);
}

fn key_groups(args: &Args, store: &Store) -> Vec<keys::Group> {
    let entries = store.contents().entries;
    let prefix = args.kvfilter.as_deref().unwrap_or_default();
    let sizes = entries.iter().map(|entry| (&entry.key[..], entry.value.len()));
    let depth = usize::from(args.kvdepth.unwrap_or(DEFAULT_DEPTH));
    keys::grouped(sizes.filter(|(key, _)| key.starts_with(prefix.as_bytes())), depth)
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
    format_rows(rows)
}

fn format_rows(rows: impl IntoIterator<Item = (&'static str, String)>) -> String {
    table(&rows.into_iter().map(|(name, value)| vec![format!("{name:<11}"), value]).collect::<Vec<_>>())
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
