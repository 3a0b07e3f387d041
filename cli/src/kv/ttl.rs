//! `lictor kv ttl`: prints when a key expires.

use super::{CommandError, only_key};
use crate::client::{self, Client};
use crate::format::{Format, print_json};
use crate::line::one_line;

/// Prints the TTL of a key and when the key expires
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Prints the TTL that the last write gave a key, and the earliest time at which the key expires.\nThe key is \
         normally deleted after an additional 5 % of its TTL, which allows for clock drift.\nPrints \"none\" if the \
         key does not expire. To set a TTL, use lictor kv put -ttl."
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    #[command(flatten)]
    format: Format,
    /// Key.
    key: Vec<String>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let key = only_key(args.key)?;
    if key.is_empty() {
        return Err(CommandError::error("Missing KEY argument"));
    }
    let failed = |error: client::Error| CommandError::error(format!("Cannot read the TTL of {key}: {error}"));
    let client = Client::new(args.client).map_err(failed)?;
    let found = client.call(|api| api.kv().get_with_ttl(&key)).map_err(failed)?;
    let found = found.ok_or_else(|| CommandError::error(format!("No key exists at: {key}")))?;
    if args.format.is_json() {
        print_json(&found);
    } else {
        let time = found.expires_after.map_or_default(|time| format!(" (expires after {time})"));
        say!("{}{}", one_line(found.ttl.as_deref().unwrap_or("none")), one_line(&time));
    }
    Ok(())
}
