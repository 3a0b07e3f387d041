//! `lictor kv rollback`: restores keys to their state at an earlier index.

use std::fmt::Write as _;

use lictor_client::types::{KeyDiff, RollbackOutcome};
use lictor_core::api::history::{MAX_ROLLBACK_BYTES, MAX_ROLLBACK_KEYS};

use super::moment::Moment;
use super::selection::Selection;
use super::{CommandError, diff};
use crate::client::{self, Client};
use crate::format::Format;
use crate::line::one_line;
use crate::{flags, hint};

/// Restores a key, or all keys with a prefix, to the state at an earlier index
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    #[command(flatten)]
    format: Format,
    /// State to return to: an index, an RFC 3339 time, or an age such as 10m.
    /// Keys that did not exist then are deleted. Required.
    #[arg(long, value_name = "index|time|age", value_parser = Moment::parse)]
    to: Option<Moment>,
    /// Print what the rollback would change, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Roll back only if no selected key has changed after -modify-index.
    #[arg(long)]
    cas: bool,
    /// Index for -cas, such as the one that -dry-run prints.
    #[arg(long, value_name = "number", value_parser = flags::number::<u64>)]
    modify_index: Option<u64>,
    /// Roll back all keys with the prefix, in one atomic write.
    #[arg(long)]
    recurse: bool,
    /// Key or prefix. The prefix / stands for all keys.
    key: Vec<String>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let keys = Selection::to_change(args.key, args.recurse)?;
    let Some(moment) = args.to else {
        return Err(CommandError::error(
            "Missing -to=INDEX. To find an index to roll back to, run \"lictor kv history\"",
        ));
    };
    if args.cas != args.modify_index.is_some() {
        return Err(CommandError::error("Specify both -cas and -modify-index, or neither"));
    }
    if args.cas && args.dry_run {
        return Err(CommandError::error(
            "Cannot combine -dry-run with -cas: remove either -dry-run or both -cas and -modify-index",
        ));
    }
    let failed = keys.failure("Did not roll back");
    let client = Client::new(args.client).map_err(&failed)?;
    let to = moment.resolve(&client, &keys)?;
    let changes_since = || client.call(|api| keys.history(api).diff(to, None)).map_err(&failed);
    if args.dry_run {
        return dry_run(&client, &keys, changes_since()?, moment, &args.format);
    }
    let cas = match args.modify_index {
        Some(index) => index,
        None => changes_since()?.to,
    };
    let outcome = client.call(|api| keys.history(api).rollback(to, Some(cas))).map_err(|error| match error {
        client::Error::Broken { .. } => unknown_outcome(&keys, &error),
        client::Error::Status { status, .. } if status.is_server_error() => unknown_outcome(&keys, &error),
        _ => failed(error),
    })?;
    if !outcome.applied {
        return Err(CommandError::error(format!(
            "Did not roll back {keys}: CAS failed. Either a key to roll back has changed since index {cas}, or that \
             index does not exist yet. Review the changes with -dry-run, and try again"
        )));
    }
    args.format.print(&outcome, |outcome| report(&keys, to, outcome));
    if outcome.written.is_empty() && outcome.deleted.is_empty() {
        hint_unchanged(&client, &keys, to);
    }
    Ok(())
}

fn unknown_outcome(keys: &Selection, error: &client::Error) -> CommandError {
    CommandError::error(format!(
        "The rollback of {keys} was not confirmed: {error}\nTo see whether the rollback took effect, run the same \
         command with -dry-run."
    ))
}

/// Prints the changes that the rollback would make. These are the reverse of the changes since the target index. Fails
/// if the agent would reject the rollback as too large.
fn dry_run(
    client: &Client,
    keys: &Selection,
    mut changes: KeyDiff,
    to: Moment,
    format: &Format,
) -> Result<(), CommandError> {
    std::mem::swap(&mut changes.from, &mut changes.to);
    for difference in &mut changes.differences {
        std::mem::swap(&mut difference.before, &mut difference.after);
    }
    let count = changes.differences.len();
    let written = changes.differences.iter().filter_map(|difference| difference.after.as_ref());
    let key_bytes: usize = changes.differences.iter().map(|difference| difference.key.len()).sum();
    let bytes = key_bytes + written.clone().map(|entry| entry.value.len()).sum::<usize>();
    if count > MAX_ROLLBACK_KEYS || bytes > MAX_ROLLBACK_BYTES {
        return Err(CommandError::error(format!(
            "Cannot roll back {keys}: the rollback would change {count} keys and write {bytes} bytes, but the limits \
             are {MAX_ROLLBACK_KEYS} keys and {MAX_ROLLBACK_BYTES} bytes. Split the prefix into sub-prefixes, and \
             roll back each one separately"
        )));
    }
    let written = written.count();
    // An age would select a later state by the time the user repeats the command.
    let target = if matches!(to, Moment::Time(_)) { format!(", and use -to={}", changes.to) } else { String::new() };
    format.print(&changes, |changes| {
        format!(
            "{}{}Dry run: {written} to write, {} to delete. To apply exactly these changes, replace -dry-run with -cas \
             -modify-index={}{target}\n",
            diff::unified(changes),
            held_locks(changes),
            count - written,
            changes.from
        )
    });
    if count == 0 {
        hint_unchanged(client, keys, changes.to);
    }
    Ok(())
}

/// Returns a warning for each changed key that is currently locked by a session.
fn held_locks(changes: &KeyDiff) -> String {
    let mut text = String::new();
    for difference in &changes.differences {
        let Some(session) = difference.before.as_ref().and_then(|entry| entry.session.as_ref()) else { continue };
        let effect =
            if difference.after.is_some() { "replaces its value" } else { "deletes the key, which releases the lock" };
        let key = one_line(&difference.key);
        let _ = writeln!(text, "Warning: {key} is locked by session {session}. The rollback {effect}.");
    }
    text
}

fn report(keys: &Selection, to: u64, outcome: &RollbackOutcome) -> String {
    let mut text = String::new();
    for (verb, names) in [("Restored", &outcome.written), ("Deleted", &outcome.deleted)] {
        for name in names {
            let _ = writeln!(text, "{verb}: {}", one_line(name));
        }
    }
    let (written, deleted) = (outcome.written.len(), outcome.deleted.len());
    let _ = writeln!(text, "Success! Rolled back {keys} to index {to}: {written} written, {deleted} deleted");
    text
}

fn hint_unchanged(client: &Client, keys: &Selection, to: u64) {
    if keys.lacks_versions(client) {
        keys.hint_no_versions();
    } else {
        hint::hint(format_args!("The {keys} is already as it was at index {to}."));
    }
}
