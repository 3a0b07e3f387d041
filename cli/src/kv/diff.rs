//! `lictor kv diff`: prints how keys differ between two indexes.

use std::fmt::Write as _;
use std::time::Duration;

use lictor_client::types::{Entry, KeyDiff, KeyDifference};
use similar::TextDiff;

use super::CommandError;
use super::moment::Moment;
use super::selection::Selection;
use crate::client::{self, Client};
use crate::format::Format;
use crate::hint;
use crate::line::one_line;

/// The timeout of the diff algorithm. After the timeout, the algorithm returns a diff that is correct but not minimal.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints how a key, or all keys with a prefix, differ between two indexes
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    #[command(flatten)]
    format: Format,
    /// First state: an index, an RFC 3339 time, or an age such as 10m.
    /// Without -from, the command shows the latest change.
    #[arg(long, value_name = "index|time|age", value_parser = Moment::parse)]
    from: Option<Moment>,
    /// Second state, in the same forms as -from. The default is the current state.
    #[arg(long, value_name = "index|time|age", value_parser = Moment::parse)]
    to: Option<Moment>,
    /// Compare all keys with the prefix.
    #[arg(long)]
    recurse: bool,
    /// Key or prefix.
    key: Vec<String>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let keys = Selection::to_read(args.key, args.recurse)?;
    if args.from.is_none() && args.to.is_some() {
        return Err(CommandError::error("The option -to requires -from"));
    }
    let failed = keys.failure("Cannot compare the versions of");
    let client = Client::new(args.client).map_err(&failed)?;
    let (from, to) = match args.from {
        Some(from) => (from.resolve(&client, &keys)?, args.to.map(|to| to.resolve(&client, &keys)).transpose()?),
        None => {
            let history = client.call(|api| keys.history(api).versions(Some(1))).map_err(&failed)?;
            match history.versions.first().filter(|latest| latest.index > history.since) {
                Some(latest) => (latest.index - 1, Some(latest.index)),
                None => (history.since, Some(history.since)),
            }
        }
    };
    let diff = client.call(|api| keys.history(api).diff(from, to)).map_err(&failed)?;
    args.format.print(&diff, unified);
    if diff.differences.is_empty() {
        if keys.lacks_versions(&client) {
            keys.hint_no_versions();
        } else {
            hint::hint(format_args!(
                "The {keys} has the same content at index {} and at index {}.",
                diff.from, diff.to
            ));
        }
    }
    Ok(())
}

/// Formats differences as a unified diff, with control characters escaped.
pub(super) fn unified(diff: &KeyDiff) -> String {
    let mut text = String::new();
    for KeyDifference { key, before, after, .. } in &diff.differences {
        for (mark, index, entry) in [("---", diff.from, before), ("+++", diff.to, after)] {
            let absent = if entry.is_none() { " (does not exist)" } else { "" };
            let _ = writeln!(text, "{mark} {} at index {index}{absent}", one_line(key));
        }
        write_changes(&mut text, before.as_ref(), after.as_ref());
    }
    text
}

fn write_changes(text: &mut String, before: Option<&Entry>, after: Option<&Entry>) {
    let [old_flags, new_flags] = [before, after].map(|entry| entry.map_or(0, |entry| entry.flags));
    if old_flags != new_flags {
        let _ = writeln!(text, "Flags: {old_flags} -> {new_flags}");
    }
    let [old, new] = [before, after].map(|entry| entry.map_or(&[][..], |entry| &entry.value[..]));
    if old == new {
        return;
    }
    let (Ok(old_text), Ok(new_text)) = (std::str::from_utf8(old), std::str::from_utf8(new)) else {
        let _ = writeln!(text, "Binary values differ: {} bytes -> {} bytes", old.len(), new.len());
        return;
    };
    // `diff_lines` would also end a line at a lone carriage return.
    let [old_lines, new_lines] = [old_text, new_text].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let lines = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_slices(&old_lines, &new_lines);
    // Most values have no trailing newline, so mark its absence only if the two sides differ in that respect.
    let marks_end = before.is_some() && after.is_some() && old_text.ends_with('\n') != new_text.ends_with('\n');
    for hunk in lines.unified_diff().iter_hunks() {
        let _ = writeln!(text, "{}", hunk.header());
        for change in hunk.iter_changes() {
            let line: &str = change.value();
            let _ = writeln!(text, "{}{}", change.tag(), one_line(line.strip_suffix('\n').unwrap_or(line)));
            if marks_end && !line.ends_with('\n') {
                text.push_str("\\ No newline at end of value\n");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(old: &'static [u8], new: &'static [u8]) -> String {
        let [old, new] = [old, new].map(|value| {
            let mut entry = Entry::default();
            entry.value = value.into();
            entry
        });
        let mut text = String::new();
        write_changes(&mut text, Some(&old), Some(&new));
        text
    }

    #[test]
    fn invisible_differences_are_shown() {
        assert_eq!(changes(b"a\nb\n", b"a\nb\r\x1b[2K\n"), "@@ -1,2 +1,2 @@\n a\n-b\n+b\\r\\x1b[2K\n");
        assert_eq!(changes(b"a", b"a\n"), "@@ -1 +1 @@\n-a\n\\ No newline at end of value\n+a\n");
        assert_eq!(changes(b"a", b"\xff\xfe"), "Binary values differ: 1 bytes -> 2 bytes\n");
    }
}
