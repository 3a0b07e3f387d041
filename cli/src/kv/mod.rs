//! The `lictor kv` command, whose subcommands read and write the key-value store.

mod delete;
mod diff;
mod export;
mod get;
mod history;
mod import;
mod moment;
pub(crate) mod put;
mod rollback;
mod selection;
mod ttl;

use std::process::ExitCode;

use clap::Subcommand;
pub(crate) use lictor_agent::support::go::clean_key as normalized;

use crate::error::{self, CommandError};
use crate::hint;

/// Reads and writes the key-value store
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Get(get::Args),
    Put(put::Args),
    Ttl(ttl::Args),
    Delete(delete::Args),
    Export(export::Args),
    Import(import::Args),
    History(history::Args),
    Diff(diff::Args),
    Rollback(rollback::Args),
}

pub(crate) fn run(args: Args) -> ExitCode {
    let done = match args.command {
        Commands::Get(args) => get::run(args),
        Commands::Put(args) => put::run(args),
        Commands::Ttl(args) => ttl::run(args),
        Commands::Delete(args) => delete::run(args),
        Commands::Export(args) => export::run(args),
        Commands::Import(args) => import::run(args),
        Commands::History(args) => history::run(&args),
        Commands::Diff(args) => diff::run(args),
        Commands::Rollback(args) => rollback::run(args),
    };
    error::status(done)
}

/// If `key` names a folder, returns it with a trailing slash. For example, `app` becomes `app/` if any of `keys` starts
/// with `app/`.
fn folder(key: &str, keys: &[String]) -> Option<String> {
    let folder = format!("{}/", key.trim_end_matches('/'));
    keys.iter().any(|other| other.starts_with(&folder)).then_some(folder)
}

/// Prints a hint if a listing is empty.
fn hint_if_empty<T>(found: &[T], prefix: &str) {
    if found.is_empty() {
        hint::hint(format_args!("No key that you may read has the prefix {prefix:?}."));
    }
}

/// Returns the single key argument in [`normalized`] form.
fn only_key(args: Vec<String>) -> Result<String, CommandError> {
    only_argument(args).map(|key| normalized(&key))
}

/// Returns the single argument without its leading slash, or an empty string if there is no argument. Fails if there is
/// more than one.
fn only_argument(args: Vec<String>) -> Result<String, CommandError> {
    let number = args.len();
    match <[String; 1]>::try_from(args) {
        Ok([key]) => Ok(key.strip_prefix('/').map(str::to_owned).unwrap_or(key)),
        Err(_) if number == 0 => Ok(String::new()),
        Err(_) => Err(CommandError(format!("Too many arguments (expected 1, got {number})"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_normalized_like_agent_redirects() {
        for (name, key) in [
            ("/app/", "app/"),
            ("/", ""),
            ("app//a", "app/a"),
            ("./job", "job"),
            ("a/../../b", "b"),
            (".a/..b", ".a/..b"),
        ] {
            assert_eq!(normalized(name), key, "{name}");
        }
    }

    #[test]
    fn single_key_is_accepted_without_its_leading_slash() {
        let key = |args: &[&str]| only_key(args.iter().map(ToString::to_string).collect());
        assert_eq!(key(&["/a/b"]).unwrap(), "a/b");
        assert_eq!(key(&[]).unwrap(), "");
        assert_eq!(key(&["a", "b"]).unwrap_err().0, "Too many arguments (expected 1, got 2)");
    }
}
