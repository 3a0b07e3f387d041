//! `lictor kv export`: prints entries as JSON.

use std::io::{self, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::ser::{PrettyFormatter, Serializer};

use super::{CommandError, hint_if_empty, only_key};
use crate::client::{self, Client};
use crate::format::JsonOnly;

/// Exports a tree of the key-value store as JSON
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Exports all entries under a prefix as JSON, in the format that lictor kv import reads.\n\n    \
                  $ lictor kv export config/ > config.json"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    #[command(flatten)]
    _format: JsonOnly,
    /// Key prefix to export. [default: all keys]
    prefix: Vec<String>,
}

/// Exported entry.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Exported {
    pub(super) key: String,
    #[serde(default)]
    pub(super) flags: u64,
    /// Value in base64.
    #[serde(default)]
    pub(super) value: String,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let prefix = only_key(args.prefix)?;
    let failed = |error: client::Error| CommandError(format!("Error querying Lictor agent: {error}"));
    let client = Client::new(args.client).map_err(failed)?;
    let entries = client.call(|api| api.kv().list(&prefix)).map_err(failed)?;
    hint_if_empty(&entries, &prefix);
    let exported: Vec<Exported> = entries
        .into_iter()
        .map(|entry| Exported { key: entry.key, flags: entry.flags, value: STANDARD.encode(entry.value) })
        .collect();
    match print(&exported) {
        // The reader has closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        printed => printed.map_err(|error| CommandError::error(format!("Cannot write to standard output: {error}"))),
    }
}

fn print(entries: &[Exported]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(&serialize(entries))?;
    writeln!(out)?;
    out.flush()
}

/// Serializes entries as JSON, indented by tabs.
fn serialize(entries: &[Exported]) -> Vec<u8> {
    let mut text = Vec::new();
    let mut serializer = Serializer::with_formatter(&mut text, PrettyFormatter::with_indent(b"\t"));
    entries.serialize(&mut serializer).expect("serializing JSON to memory cannot fail");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_laid_out_with_tabs() {
        let entry = Exported { key: "a".into(), flags: 7, value: "MQ==".into() };
        let expected = "[\n\t{\n\t\t\"key\": \"a\",\n\t\t\"flags\": 7,\n\t\t\"value\": \"MQ==\"\n\t}\n]";
        assert_eq!(String::from_utf8(serialize(&[entry])).unwrap(), expected);
        assert_eq!(serialize(&[]), b"[]");
    }
}
