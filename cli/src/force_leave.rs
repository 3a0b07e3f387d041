//! `lictor force-leave`: forces a failed member into the left state.

use std::process::ExitCode;

use crate::client::{AgentOptions, Client};
use crate::error::{self, CommandError};
use crate::help;

/// Forces a failed member into the left state
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Forces a failed member into the left state, so that other agents stop trying to reach it. If the\n\
                  member is still alive, it rejoins the cluster.\n\n    \
                  $ lictor force-leave node5"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    /// Remove the member from the member list immediately.
    #[arg(long)]
    prune: bool,
    /// Node name of the member.
    node: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status_on_stdout(force_leave(args))
}

fn force_leave(args: Args) -> Result<(), CommandError> {
    let [node] = &args.node[..] else {
        return Err(help::after("A single node name must be specified to force leave.", &["force-leave"]));
    };
    Client::of_agent(args.client)
        .and_then(|client| client.call(|api| api.agent().force_leave(node, args.prune)))
        .map_err(|error| CommandError(error.message("force leaving")))
}
