//! `lictor keyring`: manages gossip encryption keys.

use std::fmt::Write as _;
use std::process::ExitCode;

use hyper::StatusCode;
use lictor_client::types::Keyring;

use crate::client::{AgentOptions, Client, Error};
use crate::error::{self, CommandError};
use crate::format::Format;
use crate::help;

/// Manages gossip encryption keys
#[derive(Debug, Default, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Manages the gossip encryption keys. To rotate a key, install the new key, make it the primary key\n\
                  with -use, and then remove the old key. Exactly one of -list, -install, -use and -remove is\n\
                  required.\n\n    \
                  $ lictor keyring -list\n    \
                  $ lictor keyring -install=\"$(lictor keygen)\""
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    #[command(flatten)]
    format: Format,
    /// List all keys, with the number of members that have each key.
    #[arg(long)]
    list: bool,
    /// With -list, show only the LAN pool of the agent's datacenter.
    #[arg(long)]
    local_only: bool,
    /// Has no effect, because Lictor resends a request until every member has answered. Must be between 0 and 5.
    #[arg(long = "relay-factor", value_name = "number", value_parser = clap::value_parser!(u8).range(..=5))]
    _relay_factor: Option<u8>,
    /// Install a new key, without using it yet.
    #[arg(long, value_name = "key", default_value = "")]
    install: String,
    /// Make an installed key the primary key, which is used to encrypt messages.
    #[arg(long = "use", value_name = "key", default_value = "")]
    used: String,
    /// Remove a key. The primary key cannot be removed.
    #[arg(long, value_name = "key", default_value = "")]
    remove: String,
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

/// Keyring operation.
#[derive(Debug, PartialEq, Eq)]
enum Operation {
    List,
    Install(String),
    Use(String),
    Remove(String),
}

impl Operation {
    /// Returns the line that announces the operation.
    const fn title(&self) -> &'static str {
        match self {
            Self::List => "Gathering installed encryption keys",
            Self::Install(_) => "Installing new gossip encryption key",
            Self::Use(_) => "Changing primary gossip encryption key",
            Self::Remove(_) => "Removing gossip encryption key",
        }
    }
}

pub(crate) fn run(args: Args) -> ExitCode {
    match operation(&args) {
        Ok(Some(operation)) => error::status(run_operation(args, &operation)),
        Ok(None) => help::show(&crate::definition(), &["keyring".to_owned()]),
        Err(failed) => error::status(Err(failed)),
    }
}

/// Checks that the agent is reachable, then runs the operation and prints its progress.
fn run_operation(args: Args, operation: &Operation) -> Result<(), CommandError> {
    let client = Client::of_agent(args.client).and_then(|client| client.check_connection().map(|()| client));
    let client = client.map_err(|error| connection_error(&error))?;
    if !args.format.is_json() {
        say!("==> {}...", operation.title());
    }
    let mut pools = execute(&client, operation)?;
    if args.local_only {
        // Datacenters are sorted by distance, so the first one is the agent's datacenter.
        let datacenters = client.call(|api| api.catalog().datacenters()).map_err(|error| connection_error(&error))?;
        pools.retain(|pool| !pool.wan && datacenters.first() == Some(&pool.datacenter));
    }
    args.format.print(&pools, |pools| format!("==> Done!\n{}\n", format_keys(pools)));
    Ok(())
}

fn connection_error(error: &Error) -> CommandError {
    CommandError(error.message("querying the keyring"))
}

/// Returns the requested operation, if there is one.
fn operation(args: &Args) -> Result<Option<Operation>, CommandError> {
    if args.local_only && !args.list {
        return Err(CommandError(
            "-local-only can be used only with -list, because key changes always apply to all datacenters".to_owned(),
        ));
    }
    let given = |key: &String| Some(key.clone()).filter(|key| !key.is_empty());
    let tasks = [
        args.list.then_some(Operation::List),
        given(&args.install).map(Operation::Install),
        given(&args.used).map(Operation::Use),
        given(&args.remove).map(Operation::Remove),
    ];
    let mut tasks = tasks.into_iter().flatten();
    let operation = tasks.next();
    match tasks.next() {
        Some(_) => {
            Err(CommandError("Only a single action is allowed: use one of -list, -install, -use or -remove".to_owned()))
        }
        None => Ok(operation),
    }
}

/// Runs an operation and returns the keyring of each pool. The list is empty for operations that change keys.
fn execute(client: &Client, operation: &Operation) -> Result<Vec<Keyring>, CommandError> {
    let operator = client.api().operator();
    let pools = client.call(|_| async {
        match operation {
            Operation::List => return operator.keyrings().await,
            Operation::Install(key) => operator.install_key(key).await?,
            Operation::Use(key) => operator.use_key(key).await?,
            Operation::Remove(key) => operator.remove_key(key).await?,
        }
        Ok(Vec::new())
    });
    match pools {
        Ok(pools) => Ok(pools),
        Err(Error::Status { status: StatusCode::INTERNAL_SERVER_ERROR, text }) => {
            Err(CommandError(format_errors(&text).unwrap_or_else(|| format!("error: {text}"))))
        }
        Err(error @ Error::Dial { .. }) => Err(connection_error(&error)),
        Err(error) => Err(CommandError(match error.decoding_problem() {
            Some(problem) => format!("error: cannot parse the response from operator/keyring: {problem}"),
            None => format!("error: {error}"),
        })),
    }
}

/// Formats the keys of each pool with the number of members that have each key. Also lists the members that did not
/// report their keys.
fn format_keys(pools: &[Keyring]) -> String {
    let mut text = String::new();
    for pool in pools {
        let _ = write!(text, "\n{}:\n", pool_name(pool.wan, &pool.datacenter));
        for (key, members) in &pool.keys {
            let _ = writeln!(text, "  {key} [{members}/{}]", pool.nodes);
        }
        for (member, why) in &pool.messages {
            let _ = writeln!(text, "  {member}: {why}");
        }
    }
    text
}

/// Formats the errors of an operation by pool and node. The agent returns one error per line, prefixed with `*`.
/// Returns `None` if `text` has a different format.
fn format_errors(text: &str) -> Option<String> {
    let mut formatted = String::new();
    for error in text.lines().filter_map(|line| line.trim_start().strip_prefix("* ")) {
        let is_of_pool = error.starts_with("WAN error: ") || error.contains(" (LAN) error: ");
        let _ = if is_of_pool { writeln!(formatted, "\n{error}") } else { writeln!(formatted, "  {error}") };
    }
    (!formatted.is_empty()).then_some(formatted)
}

fn pool_name(wan: bool, datacenter: &str) -> String {
    if wan { "WAN".to_owned() } else { format!("{datacenter} (LAN)") }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn args(list: bool, keys: [&str; 3]) -> Args {
        let [install, used, remove] = keys.map(str::to_owned);
        Args { list, install, used, remove, ..Args::default() }
    }

    #[test]
    fn only_one_operation_is_allowed() {
        let operation = |list, keys| operation(&args(list, keys));
        assert_eq!(operation(true, ["", "", ""]), Ok(Some(Operation::List)));
        assert_eq!(operation(false, ["", "k", ""]), Ok(Some(Operation::Use("k".into()))));
        assert_eq!(operation(false, ["", "", "k"]), Ok(Some(Operation::Remove("k".into()))));
        assert_eq!(operation(false, ["", "", ""]), Ok(None));
        for several in
            [operation(true, ["k", "", ""]), operation(false, ["k", "k", ""]), operation(false, ["", "k", "k"])]
        {
            assert_eq!(
                several,
                Err(CommandError(
                    "Only a single action is allowed: use one of -list, -install, -use or -remove".to_owned()
                ))
            );
        }
    }

    #[test]
    fn keys_are_shown_by_pool() {
        let pools = json!([
            { "WAN": true, "Datacenter": "dc1", "Keys": { "a==": 1 }, "NumNodes": 1 },
            { "WAN": false, "Datacenter": "dc1", "Messages": { "n3": "gone" }, "Keys": { "a==": 1, "b==": 2 }, "NumNodes": 3 },
        ]);
        let expected = "\nWAN:\n  a== [1/1]\n\ndc1 (LAN):\n  a== [1/3]\n  b== [2/3]\n  n3: gone\n";
        assert_eq!(format_keys(&from_value::<Vec<_>>(pools).unwrap()), expected);
    }

    #[test]
    fn errors_are_shown_by_pool_and_node() {
        let text = "4 error(s) occurred:\n\n* WAN error: 1/1 nodes reported failure\n* a.dc1: no\n\
                    * dc1 (LAN) error: 1/3 nodes reported failure\n* a: no";
        let expected = "\nWAN error: 1/1 nodes reported failure\n  a.dc1: no\n\n\
                        dc1 (LAN) error: 1/3 nodes reported failure\n  a: no\n";
        assert_eq!(format_errors(text).as_deref(), Some(expected));
        assert_eq!(format_errors("Reading keyring denied by ACLs"), None);
    }
}
