//! `lictor kv delete`: removes entries of the key-value store.

use super::selection::Selection;
use super::{CommandError, folder, normalized, only_argument};
use crate::client::{Client, Error, Options};
use crate::{flags, hint};

/// Removes a key, or all keys with a prefix
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Remove the key only if its modify index equals -modify-index.
    #[arg(long)]
    cas: bool,
    /// Modify index for -cas.
    #[arg(long, value_name = "number", default_value_t = 0, value_parser = flags::number::<u64>)]
    modify_index: u64,
    /// Also discard the history of the removed keys. Logs and backups may still hold the values.
    #[arg(long)]
    purge: bool,
    /// Remove all keys with the prefix.
    #[arg(long)]
    recurse: bool,
    /// Key or prefix.
    key: Vec<String>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let given = only_argument(args.key)?;
    let key = normalized(&given);
    // If a script passes `app/$NAME/` and the variable is empty, the normalized prefix would delete all of `app/`.
    if args.recurse && key != given {
        return Err(CommandError::error(format!(
            "Did not delete prefix {given}: it contains an empty path segment, or a \".\" or \"..\" segment. If you \
             meant \"{key}\", specify that prefix instead"
        )));
    }
    if key.is_empty() && !args.recurse {
        return Err(CommandError::error("Missing KEY argument"));
    }
    if args.cas && args.modify_index == 0 {
        return Err(CommandError("Must specify -modify-index with -cas!".to_owned()));
    }
    if !args.cas && args.modify_index != 0 {
        return Err(CommandError("Cannot specify -modify-index without -cas!".to_owned()));
    }
    if args.cas && args.recurse {
        return Err(CommandError("Cannot specify both -cas and -recurse!".to_owned()));
    }
    let subject = if args.recurse { "prefix" } else { "key" };
    let failed = |error: Error| CommandError::error(format!("Did not delete {subject} {key}: {error}"));
    let client = Client::new(args.client).map_err(failed)?;
    if args.purge {
        let keys = Selection { name: key.clone(), is_prefix: args.recurse };
        return delete_and_purge(&client, &keys, args.cas.then_some(args.modify_index));
    }
    let before = if hint::is_shown() { keys_before(&client, &key).map_err(failed)? } else { None };
    let done = match (args.recurse, args.cas) {
        (true, _) => client.call(|api| api.kv().delete_tree(&key)),
        (false, true) => client.call(|api| api.kv().delete(&key).cas(args.modify_index)),
        (false, false) => client.call(|api| api.kv().delete(&key)),
    };
    if !done.map_err(failed)? {
        let why = if args.cas { ": CAS failed" } else { "" };
        return Err(CommandError::error(format!("Did not delete {subject} {key}{why}")));
    }
    match args.recurse {
        true => say!("Success! Deleted keys with prefix: {key}"),
        false => say!("Success! Deleted key: {key}"),
    }
    if let Some(why) = before.and_then(|keys| why_nothing(&key, args.recurse, &keys)) {
        hint::hint(format_args!("Nothing was deleted: {why}"));
    }
    Ok(())
}

fn delete_and_purge(client: &Client, keys: &Selection, cas: Option<u64>) -> Result<(), CommandError> {
    let failed = |why: &dyn std::fmt::Display| CommandError::error(format!("Did not delete or purge {keys}: {why}"));
    let why_nothing = keys.why_nothing_to_purge(client).map_err(|error| failed(&error))?;
    if !client.call(|api| keys.history(api).delete_and_purge(cas)).map_err(|error| failed(&error))? {
        return Err(failed(&"CAS failed"));
    }
    if let Some(why) = why_nothing {
        say!("The request to delete {keys} succeeded, but there was no history to purge. {why}");
    } else {
        say!("Success! Deleted {keys} and purged its history");
        hint::hint(
            "The servers' logs and snapshots, and your backups, may still hold the values. Rotate any secrets that \
             the values contained.",
        );
    }
    Ok(())
}

/// Lists the keys directly under `prefix` before they are deleted. The agent's reply to a deletion does not say whether
/// any key matched, so the command needs this list.
///
/// Returns an error if the cluster has no leader, because the deletion would only wait for a leader a second time. Any
/// other error yields `Ok(None)`.
fn keys_before(client: &Client, prefix: &str) -> Result<Option<Vec<String>>, Error> {
    match client.call(|api| api.kv().keys(prefix, "/")) {
        Err(error) if error.text() == lictor_core::api::Error::NoLeader.to_string() => Err(error),
        listed => Ok(listed.ok()),
    }
}

/// Returns an explanation if deleting `key` would remove none of `keys`.
fn why_nothing(key: &str, is_recursive: bool, keys: &[String]) -> Option<String> {
    if is_recursive {
        return keys.is_empty().then(|| format!("no key has the prefix {key:?}."));
    }
    if keys.iter().any(|other| other == key) {
        return None;
    }
    Some(match folder(key, keys) {
        Some(folder) => format!("{key:?} is not a key. To delete the keys below it, use -recurse {folder}"),
        None => format!("the key {key:?} does not exist."),
    })
}
