//! `lictor kv get`: prints values, entries or keys.

use std::io::{self, IsTerminal as _, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lictor_client::types::Entry;

use super::moment::Moment;
use super::selection::Selection;
use super::{CommandError, folder, hint_if_empty, only_key};
use crate::client::{self, Client};
use crate::format::{Format, print_json, printable_bytes};
use crate::hint;
use crate::line::one_line;

/// Prints a key's value, or all entries or keys with a prefix
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    #[command(flatten)]
    format: Format,
    /// Read the keys as they were at this index, RFC 3339 time, or age such as 10m. History must be enabled for them.
    #[arg(long, value_name = "index|time|age", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// Print values in base64, as the agent sends them.
    #[arg(long)]
    base64: bool,
    /// Print all fields of an entry.
    #[arg(long)]
    detailed: bool,
    /// Print the keys with the prefix, without values.
    #[arg(long)]
    keys: bool,
    /// Print all entries with the prefix.
    #[arg(long)]
    recurse: bool,
    /// With -keys, list keys only up to the first occurrence of this separator after the prefix.
    #[arg(long, value_name = "text", default_value = "/")]
    separator: String,
    /// Key or prefix.
    key: Vec<String>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let key = only_key(args.key)?;
    if key.is_empty() && !args.keys && !args.recurse {
        return Err(CommandError::error("Missing KEY argument"));
    }
    let form = PrintOptions { base64: args.base64, detailed: args.detailed, recurse: args.recurse };
    let client = Client::new(args.client).map_err(failed)?;
    let printed = if let Some(moment) = args.at {
        let keys = Selection { name: key, is_prefix: args.keys || args.recurse };
        let entries = entries_at(&client, &keys, moment.resolve(&client, &keys)?)?;
        if args.keys {
            let names = keys_up_to_separator(&entries, &keys.name, &args.separator);
            print_as(&args.format, &names, || print_keys(&names))
        } else if args.recurse {
            print_as(&args.format, &entries, || print_entries(&entries, form))
        } else {
            print_as(&args.format, &entries[0], || print_entries(&entries, form))
        }
    } else if args.keys {
        let keys = client.call(|api| api.kv().keys(&key, &args.separator)).map_err(unread)?;
        hint_if_empty(&keys, &key);
        print_as(&args.format, &keys, || print_keys(&keys))
    } else if args.recurse {
        let entries = client.call(|api| api.kv().list(&key)).map_err(unread)?;
        hint_if_empty(&entries, &key);
        print_as(&args.format, &entries, || print_entries(&entries, form))
    } else {
        let entry = client.call(|api| api.kv().get(&key)).map_err(unread)?;
        let entry = entry.ok_or_else(|| not_found(&client, &key))?;
        print_as(&args.format, &entry, || print_entries(std::slice::from_ref(&entry), form))
    };
    // The reader has closed the pipe.
    printed.or_else(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(CommandError::error(format!("Cannot write to standard output: {error}"))),
    })
}

/// Reads the entries as they were at `index`. Fails if `keys` selects a single key that did not exist at that index.
fn entries_at(client: &Client, keys: &Selection, index: u64) -> Result<Vec<Entry>, CommandError> {
    let entries = client.call(|api| keys.history(api).at(index)).map_err(keys.failure("Cannot read"))?;
    if entries.is_empty() {
        if !keys.is_prefix {
            return Err(CommandError::error(format!("The {keys} did not exist at index {index}")));
        }
        hint::hint(format_args!("At index {index}, no key that your token can read had the {keys}."));
    }
    Ok(entries)
}

/// Truncates each key at the first `separator` after `prefix`, keeping the separator. Returns the distinct results.
/// `entries` must be sorted.
fn keys_up_to_separator(entries: &[Entry], prefix: &str, separator: &str) -> Vec<String> {
    let cut = |entry: &Entry| match entry.key.strip_prefix(prefix).and_then(|rest| rest.split_once(separator)) {
        Some((name, _)) if !separator.is_empty() => format!("{prefix}{name}{separator}"),
        _ => entry.key.clone(),
    };
    let mut keys: Vec<String> = entries.iter().map(cut).collect();
    keys.dedup();
    keys
}

/// Prints `value` as JSON if that format is selected. Otherwise calls `pretty`, which may write binary data.
fn print_as(format: &Format, value: &impl serde::Serialize, pretty: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if !format.is_json() {
        return pretty();
    }
    print_json(value);
    Ok(())
}

/// Builds the error for a missing key. Also prints a hint if other keys exist under that key.
fn not_found(client: &Client, key: &str) -> CommandError {
    if hint::is_shown()
        && let Some(folder) = client.call(|api| api.kv().keys(key, "/")).ok().and_then(|keys| folder(key, &keys))
    {
        hint::hint(format_args!("There are keys below {folder:?}. To list them, use -recurse or -keys."));
    }
    CommandError::error(format!("No key exists at: {key}"))
}

/// Builds the error for a failed read. A server error keeps the agent's reason, as in all other commands. Other errors
/// keep Consul's wording.
fn unread(error: client::Error) -> CommandError {
    match error {
        client::Error::Status { status, .. } if status.is_server_error() => failed(error),
        other => failed(other.without_text()),
    }
}

fn failed(why: impl std::fmt::Display) -> CommandError {
    CommandError(format!("Error querying Lictor agent: {why}"))
}

fn print_keys(keys: &[String]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    keys.iter().try_for_each(|key| writeln!(out, "{}", one_line(key)))
}

/// Options that control how entries are printed.
#[derive(Clone, Copy, Debug)]
struct PrintOptions {
    base64: bool,
    detailed: bool,
    recurse: bool,
}

fn print_entries(entries: &[Entry], form: PrintOptions) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let escapes = out.is_terminal() && !form.base64;
    for (n, entry) in entries.iter().enumerate() {
        let escaped = escapes.then(|| for_terminal(entry));
        let entry = escaped.as_ref().unwrap_or(entry);
        if form.detailed {
            if n > 0 {
                writeln!(out)?;
            }
            write_detailed(&mut out, entry, form.base64)?;
        } else {
            if form.recurse {
                write!(out, "{}:", one_line(&entry.key))?;
            }
            out.write_all(&value(entry, form.base64))?;
            writeln!(out)?;
        }
    }
    out.flush()
}

/// Returns a copy of the entry that is safe to print on a terminal. Control characters and invalid UTF-8 in the value
/// are escaped.
fn for_terminal(entry: &Entry) -> Entry {
    let mut escaped = entry.clone();
    escaped.value = printable_bytes(&entry.value).into();
    escaped
}

/// Writes all fields of an entry, one per line.
fn write_detailed(out: &mut impl Write, entry: &Entry, base64: bool) -> io::Result<()> {
    let fields: [(&str, &dyn std::fmt::Display); 6] = [
        ("CreateIndex", &entry.create_index),
        ("Flags", &entry.flags),
        ("Key", &one_line(&entry.key)),
        ("LockIndex", &entry.lock_index),
        ("ModifyIndex", &entry.modify_index),
        ("Session", &one_line(entry.session.as_deref().unwrap_or("-"))),
    ];
    for (name, field) in fields {
        writeln!(out, "{name:<17}{field}")?;
    }
    write!(out, "{:<17}", "Value")?;
    out.write_all(&value(entry, base64))?;
    writeln!(out)
}

/// Returns the bytes to print for the entry's value.
fn value(entry: &Entry, base64: bool) -> Vec<u8> {
    if base64 { STANDARD.encode(&entry.value).into_bytes() } else { entry.value.to_vec() }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn entries_are_shown_in_detail() {
        let entry = json!({
            "CreateIndex": 5, "Flags": 18446744073709551615u64, "Key": "a", "LockIndex": 0, "ModifyIndex": 7,
            "Value": "//79+/8="
        });
        let mut out = Vec::new();
        write_detailed(&mut out, &from_value(entry).unwrap(), false).unwrap();
        let expected = b"CreateIndex      5\nFlags            18446744073709551615\nKey              a\n\
            LockIndex        0\nModifyIndex      7\nSession          -\nValue            \xff\xfe\xfd\xfb\xff\n";
        assert_eq!(out, expected);
    }

    #[test]
    fn values_are_decoded_unless_base64_is_requested() {
        let entry = from_value(json!({ "Value": "YQ==" })).unwrap();
        assert_eq!((value(&entry, false), value(&entry, true)), (b"a".to_vec(), b"YQ==".to_vec()));
    }

    #[test]
    fn control_characters_are_escaped_for_terminals() {
        let entry = from_value(json!({ "Value": STANDARD.encode(b"a\n\x1b[2J\x9b") })).unwrap();
        assert_eq!(for_terminal(&entry).value, "a\n\\x1b[2J\\x9b");
    }

    #[test]
    fn null_value_is_empty() {
        assert_eq!(value(&from_value(json!({ "Value": null })).unwrap(), false), b"");
        assert_eq!(value(&from_value(json!({ "Value": null })).unwrap(), true), b"");
    }
}
