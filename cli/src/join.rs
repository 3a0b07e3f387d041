//! `lictor join`: joins the agent to a cluster.

use std::process::ExitCode;

use lictor_client::endpoints::agent::Pool;

use crate::client::{AgentOptions, Client, Error};
use crate::error::{self, CommandError};
use crate::help;

/// Joins the agent to a cluster
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Joins the agent to a cluster by contacting existing members. The command succeeds if at least one\n\
                  of the given members responds.\n\n    \
                  $ lictor join 10.0.0.1 10.0.0.2:8301"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    /// Join the WAN pool, which connects the servers of all datacenters.
    #[arg(long)]
    wan: bool,
    /// Addresses or host names of members, with or without their gossip port.
    address: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    let joined = join(args);
    error::status_on_stdout(joined.map(|number| say!("Successfully joined cluster by contacting {number} nodes.")))
}

/// Asks the agent to join each address, and returns the number of addresses that responded. Fails if none responded.
fn join(args: Args) -> Result<usize, CommandError> {
    if args.address.is_empty() {
        return Err(help::after("At least one address to join must be specified.", &["join"]));
    }
    let client = Client::of_agent(args.client).map_err(|error| CommandError(error.message("joining the cluster")))?;
    let pool = if args.wan { Pool::Wan } else { Pool::Lan };
    count_joined(args.address.iter().map(|address| client.call(|api| api.agent().join(pool, address))))
}

/// Returns the number of successful joins, or the combined errors if all joins failed. One join can yield several
/// errors if the target has several addresses.
fn count_joined(joined: impl Iterator<Item = Result<(), Error>>) -> Result<usize, CommandError> {
    let (mut number, mut errors) = (0, Vec::new());
    for one in joined {
        match one {
            Ok(()) => number += 1,
            Err(error @ Error::Status { .. }) => errors.extend(split_errors(&error.text())),
            Err(error) => return Err(CommandError(error.message("joining the cluster"))),
        }
    }
    if number > 0 {
        return Ok(number);
    }
    let failed = errors.len();
    Err(CommandError(format!("Error joining the cluster: {failed} error(s) occurred:\n\n* {}", errors.join("\n* "))))
}

/// Splits an agent's combined error message into the individual errors.
fn split_errors(text: &str) -> Vec<String> {
    match text.split_once(" error(s) occurred:") {
        Some((_, list)) => {
            list.split("\n* ").map(str::trim).filter(|error| !error.is_empty()).map(str::to_owned).collect()
        }
        None => vec![text.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;

    #[test]
    fn one_successful_join_is_enough() {
        let refused = || {
            let text = "2 error(s) occurred:\n\n* Failed to join 10.0.0.1: a\n* Failed to join 10.0.0.2: b".to_owned();
            Err(Error::Status { status: StatusCode::INTERNAL_SERVER_ERROR, text })
        };
        assert_eq!(count_joined([refused(), Ok(())].into_iter()), Ok(1));
        let CommandError(why) = count_joined([refused(), refused()].into_iter()).unwrap_err();
        assert!(why.starts_with("Error joining the cluster: 4 error(s) occurred:\n\n* Failed to join 10.0.0.1: a\n* "));
    }

    #[test]
    fn errors_are_split() {
        assert_eq!(split_errors("1 error(s) occurred:\n\n* Failed to join x: a\n"), ["Failed to join x: a"]);
        assert_eq!(split_errors("2 error(s) occurred:\n\n* a\n* b"), ["a", "b"]);
        assert_eq!(split_errors("No path"), ["No path"]);
    }
}
