//! `lictor kv history`: lists the versions of keys, and manages the prefixes for which history is kept.

use std::time::Duration;

use lictor_client::types::{Entry, HistoryPrefix, KeyHistory, KeyVersion};
use lictor_core::duration;
use serde_json::json;

use super::selection::Selection;
use super::{CommandError, only_argument};
use crate::client::{self, Client};
use crate::format::Format;
use crate::line::one_line;
use crate::table::table;
use crate::{flags, hint};

/// The length, in characters, to which values are truncated in the version table.
const PREVIEW_CHARS: usize = 40;

/// Lists the versions of keys, or enables and disables history for a prefix
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    #[command(flatten)]
    format: Format,
    /// List the versions of all keys with the prefix. With -purge, purge all of those keys.
    #[arg(long)]
    recurse: bool,
    /// List only this many of the newest versions.
    #[arg(long, value_name = "number", value_parser = flags::number::<usize>)]
    limit: Option<usize>,
    /// Discard the earlier versions and keep the current value.
    #[arg(long)]
    purge: bool,
    /// List the prefixes that have history enabled, with their bounds.
    #[arg(long, help_heading = SETTINGS)]
    list: bool,
    /// Keep history for the prefix, or change its bounds. Bounds that are not given stay as they are.
    #[arg(long, help_heading = SETTINGS)]
    enable: bool,
    /// Stop keeping history for the prefix, and discard its earlier versions.
    #[arg(long, help_heading = SETTINGS)]
    disable: bool,
    /// With -enable, the maximum number of versions to keep for each key, including the current version. The default
    /// is 20.
    #[arg(long, value_name = "number", value_parser = flags::number::<u32>, help_heading = SETTINGS)]
    max_versions: Option<u32>,
    /// With -enable, how long a version is kept after it was replaced. The default is 720h.
    #[arg(long, value_name = "duration", value_parser = age, help_heading = SETTINGS)]
    max_age: Option<Duration>,
    /// With -enable, the maximum total size of the earlier versions under the prefix. The default is 64MiB.
    #[arg(long, value_name = "size", value_parser = bytes, help_heading = SETTINGS)]
    max_bytes: Option<u64>,
    /// Key or prefix. The prefix / stands for all keys.
    key: Vec<String>,
}

const SETTINGS: &str = "History settings";

fn age(text: &str) -> Result<Duration, String> {
    duration::parse_positive(text).flatten().ok_or_else(|| "use a positive duration such as 90m or 720h".to_owned())
}

/// Parses a size. `KB`, `MB` and `GB` are powers of 1000. `KiB` or `K`, and so on, are powers of 1024.
fn bytes(text: &str) -> Result<u64, String> {
    let with_unit = || {
        let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
        let factor: u64 = match &*unit.to_ascii_lowercase() {
            "b" => 1,
            "kb" => 1_000,
            "mb" => 1_000_000,
            "gb" => 1_000_000_000,
            "k" | "ki" | "kib" => 1 << 10,
            "m" | "mi" | "mib" => 1 << 20,
            "g" | "gi" | "gib" => 1 << 30,
            _ => return None,
        };
        let number = number.trim();
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let scaled = format!("{whole}{fraction}").parse::<u64>().ok()?.checked_mul(factor)?;
        Some(scaled / 10_u64.checked_pow(fraction.len().try_into().ok()?)?)
    };
    flags::number(text).ok().or_else(with_unit).ok_or_else(|| "use a size such as 65536, 500KB or 64MiB".to_owned())
}

impl Args {
    /// Rejects options that the chosen action would ignore.
    fn validate(&self) -> Result<(), CommandError> {
        let is_about_settings = self.list || self.enable || self.disable;
        let actions = [self.list, self.enable, self.disable, self.purge].into_iter().filter(|given| *given).count();
        let has_bounds = self.max_versions.is_some() || self.max_age.is_some() || self.max_bytes.is_some();
        Err(CommandError::error(if actions > 1 {
            "Specify only one of -list, -enable, -disable and -purge"
        } else if has_bounds && !self.enable {
            "The options -max-versions, -max-age and -max-bytes require -enable"
        } else if self.limit.is_some() && actions > 0 {
            "The option -limit applies only to a list of versions: remove it"
        } else if self.recurse && is_about_settings {
            "History is enabled and disabled per prefix, so -recurse does not apply: remove it"
        } else if self.list && !self.key.is_empty() {
            "The option -list takes no argument: remove the argument, or remove -list to list versions"
        } else {
            return Ok(());
        }))
    }
}

pub(super) fn run(args: &Args) -> Result<(), CommandError> {
    args.validate()?;
    let (format, words) = (&args.format, args.key.clone());
    let connect = || Client::new(args.client.clone()).map_err(CommandError::error);
    if args.list {
        list_prefixes(&connect()?, format)
    } else if args.enable {
        enable(&connect()?, &Selection::to_change(words, true)?, args)
    } else if args.disable {
        disable(&connect()?, &Selection::to_change(words, true)?, format)
    } else if args.purge {
        purge(&connect()?, &Selection::to_change(words, args.recurse)?, format)
    } else if !args.recurse && only_argument(words.clone())?.is_empty() {
        Err(CommandError::error("Missing KEY argument. To list the prefixes that have history, use -list"))
    } else {
        list_versions(&connect()?, &Selection::to_read(words, args.recurse)?, args.limit, format)
    }
}

fn prefixes(client: &Client) -> Result<Vec<HistoryPrefix>, client::Error> {
    client.call(|api| api.history().prefixes())
}

fn list_prefixes(client: &Client, format: &Format) -> Result<(), CommandError> {
    let failed = |error| CommandError::error(format!("Cannot list the prefixes with history: {error}"));
    let prefixes = prefixes(client).map_err(failed)?;
    format.print(prefixes.as_slice(), prefix_table);
    if prefixes.is_empty() {
        hint::hint(
            "History is not enabled for any prefix that your token can read. To enable it, run \"lictor kv history \
             -enable PREFIX\".",
        );
    }
    Ok(())
}

fn enable(client: &Client, keys: &Selection, args: &Args) -> Result<(), CommandError> {
    let failed = keys.failure("Did not enable history for");
    // Resend the current bounds, because the agent replaces all bounds at once. An omitted bound would be reset to its
    // default, which could discard versions.
    let current = prefixes(client).map_err(&failed)?.into_iter().find(|known| known.prefix == keys.name);
    let current = current.as_ref();
    let mut request = client.api().history().enable(&keys.name);
    if let Some(versions) = args.max_versions.or(current.map(|current| current.max_versions)) {
        request = request.max_versions(versions);
    }
    if let Some(age) = args.max_age.or_else(|| age(&current?.max_age).ok()) {
        request = request.max_age(age);
    }
    if let Some(bytes) = args.max_bytes.or(current.map(|current| current.max_bytes)) {
        request = request.max_bytes(bytes);
    }
    client.call(|_| request).map_err(&failed)?;
    let done = if current.is_some() { "Updated the history retention limits" } else { "Enabled history" };
    args.format.print(&json!({ "Prefix": keys.name, "Enabled": true }), |_| format!("Success! {done} for {keys}\n"));
    Ok(())
}

fn disable(client: &Client, keys: &Selection, format: &Format) -> Result<(), CommandError> {
    if !client.call(|api| api.history().disable(&keys.name)).map_err(keys.failure("Did not disable history for"))? {
        return Err(CommandError::error(format!(
            "Did not disable history for {keys}: history was not enabled for exactly this prefix. Specify the same \
             prefix that was used with -enable. To list the prefixes that have history, run \
             \"lictor kv history -list\""
        )));
    }
    format.print(&json!({ "Prefix": keys.name, "Enabled": false }), |_| {
        format!("Success! Disabled history for {keys}\n")
    });
    Ok(())
}

fn purge(client: &Client, keys: &Selection, format: &Format) -> Result<(), CommandError> {
    let failed = keys.failure("Did not purge the history of");
    let why_nothing = keys.why_nothing_to_purge(client).map_err(&failed)?;
    client.call(|api| keys.history(api).purge()).map_err(failed)?;
    format.print(&json!({ "Purged": why_nothing.is_none() }), |_| match why_nothing {
        Some(why) => format!("Found no history to purge for {keys}. {why}\n"),
        None => format!("Success! Purged the history of {keys}\n"),
    });
    Ok(())
}

fn list_versions(client: &Client, keys: &Selection, limit: Option<usize>, format: &Format) -> Result<(), CommandError> {
    let history = client.call(|api| keys.history(api).versions(limit));
    let history = history.map_err(keys.failure("Cannot read the history of"))?;
    format.print(&history, version_table);
    if history.versions.is_empty() {
        keys.hint_no_versions();
    } else if history.next.is_some() {
        hint::hint("There are older versions. To list them, raise or remove -limit.");
    }
    Ok(())
}

/// Formats a table, or nothing if there are no rows.
fn table_of<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<_> = std::iter::once(header.map(str::to_owned)).chain(rows).map(Vec::from).collect();
    if rows.len() > 1 { table(&rows) } else { String::new() }
}

fn prefix_table(prefixes: &[HistoryPrefix]) -> String {
    let row = |prefix: &HistoryPrefix| {
        [
            if prefix.prefix.is_empty() { "/".to_owned() } else { prefix.prefix.clone() },
            prefix.max_versions.to_string(),
            prefix.max_age.clone(),
            prefix.max_bytes.to_string(),
            prefix.since.to_string(),
            prefix.keys.to_string(),
            prefix.bytes.to_string(),
        ]
    };
    table_of(["Prefix", "MaxVersions", "MaxAge", "MaxBytes", "Since", "Keys", "Bytes"], prefixes.iter().map(row))
}

fn version_table(history: &KeyHistory) -> String {
    let row = |version: &KeyVersion| {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        [
            version.index.to_string(),
            or_dash(version.time.as_deref().map(whole_seconds)),
            or_dash(version.accessor_id.clone()),
            version.key.clone(),
            version.entry.as_ref().map_or_else(|| "(deleted)".to_owned(), describe),
        ]
    };
    table_of(["Index", "Time", "AccessorID", "Key", "Value"], history.versions.iter().map(row))
}

/// Removes the fractional seconds from a UTC timestamp.
fn whole_seconds(time: &str) -> String {
    time.split_once('.').filter(|_| time.ends_with('Z')).map_or_else(|| time.to_owned(), |(head, _)| format!("{head}Z"))
}

/// Returns a preview of an entry's value, followed by the session that holds its lock, if any.
fn describe(entry: &Entry) -> String {
    let lock = entry.session.as_ref().map(|session| format!(" (locked by session {session})"));
    preview(&entry.value) + &lock.unwrap_or_default()
}

/// Returns the beginning of a value in quotes. If the value is not text, returns its size instead.
fn preview(value: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(value) else { return format!("(binary, {} bytes)", value.len()) };
    match text.char_indices().nth(PREVIEW_CHARS) {
        Some((end, _)) => format!("\"{}\"... ({} bytes)", one_line(&text[..end]), value.len()),
        None => format!("\"{}\"", one_line(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preview_is_one_short_line() {
        assert_eq!(preview(b"a\n\x1b[2J"), r#""a\n\x1b[2J""#);
        assert_eq!(preview(b"\xff\0"), "(binary, 2 bytes)");
        assert_eq!(preview("\u{e4}".repeat(41).as_bytes()), format!("\"{}\"... (82 bytes)", "\u{e4}".repeat(40)));
    }

    #[test]
    fn sizes_may_have_units() {
        for (text, size) in [("4096", 4096), ("0x1b", 27), ("64MiB", 64 << 20), ("2 kb", 2000), ("0.5G", 1 << 29)] {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
        for text in ["", "MiB", "-1K", "1.5", "1,5M", "1XB", "99999999999999GiB"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }
}
